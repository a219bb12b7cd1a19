//! Exchanges feature versions with peers, and keeps commands out of the log until every member supports them.

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId, Monotonic};
use quorate_models::ModelId;
use quorate_store::TableId;

use super::LogLoopConfig;
use super::outbox::Outbox;
use crate::command_kinds::{CommandKinds, FeatureVersion};
use crate::envelope::Envelope;
use crate::frame::{ForwardRejection, Frame, Priority};
use crate::membership::MemberList;
use crate::mutants::planted;
use crate::peering::MembershipState;
use crate::peering::feature_versions::{FeatureVersions, UNSUPPORTED_KIND_MESSAGE, VersionSupport};
use crate::pipeline::TransferInput;
use crate::pipeline::proposals::ProposalRequest;

/// The interval at which a member announces its feature version, in election timeouts.
const ANNOUNCE_INTERVAL_TIMEOUTS: u64 = 1;

/// The feature versions of this binary, of its peers and of the log.
///
/// Invariants:
///
/// - A command is proposed only if every member has announced its feature version, or the log already
///   requires it.
/// - Every change to the peers' versions is passed to the transfer stage, which persists it.
pub(super) struct VersionGate {
    local_id: MemberId,
    election_timeout_nanos: u64,
    supported: CommandKinds,
    cluster: FeatureVersions,
    next_announcement: Monotonic,
}

impl VersionGate {
    pub fn new(config: &LogLoopConfig, cluster: FeatureVersions) -> Self {
        Self {
            local_id: config.identity.member,
            election_timeout_nanos: config.election_timeout_nanos,
            supported: config.kinds,
            cluster,
            next_announcement: Monotonic::default(),
        }
    }

    /// Repeats the announcement when it is due.
    pub fn tick(&mut self, membership_state: &MembershipState, now: Monotonic, out: &mut Outbox) {
        if now >= self.next_announcement {
            self.next_announcement = now.plus(ANNOUNCE_INTERVAL_TIMEOUTS * self.election_timeout_nanos);
            membership_state.others().for_each(|member| self.announce_to(member.id, out));
        }
    }

    pub fn announce_to(&self, peer: MemberId, out: &mut Outbox) {
        out.send(peer, Priority::Control, &Frame::FeatureVersion(self.supported.local_version));
    }

    pub fn record_announcement(&mut self, peer: MemberId, version: FeatureVersion, out: &mut Outbox) {
        if self.cluster.record_reported(peer, version) {
            self.persist(out);
        }
    }

    /// Records that `peer` sent a frame other than an announcement.
    pub fn record_other_frame(&mut self, peer: MemberId) {
        self.cluster.record_contact(peer);
    }

    pub fn peer_disconnected(&mut self, peer: MemberId) {
        self.cluster.connection_lost(peer);
    }

    /// Drops the versions of peers that are no longer in `members`.
    pub fn retain_members(&mut self, members: &MemberList, out: &mut Outbox) {
        if self.cluster.retain_members(|member| members.get(member).is_some()) {
            self.persist(out);
        }
    }

    fn persist(&self, out: &mut Outbox) {
        out.push(TransferInput::PersistFeatureVersions(self.cluster.reported_versions().clone()));
    }

    /// Returns whether `member` runs a binary that is too old for entries that the log already holds.
    pub fn is_older_than_log(&self, member: MemberId) -> bool {
        self.cluster.is_older_than_log(member)
    }

    /// Checks that every member supports `command`.
    pub fn check_proposal(
        &mut self,
        model: ModelId,
        command: &Bytes,
        membership_state: &MembershipState,
    ) -> Result<(), ForwardRejection> {
        let Some(required) = self.supported.required_version(model, command) else {
            return Err(ForwardRejection::UnsupportedCommand);
        };
        match self.cluster.check_support(required, membership_state.others().map(|member| member.id)) {
            _ if planted!(IgnoreFeatureVersions) => Ok(()),
            VersionSupport::Supported => Ok(()),
            // The request is retried shortly.
            VersionSupport::NotYetReported => Err(ForwardRejection::Overloaded),
            VersionSupport::TooNewFor(member) => {
                if self.cluster.mark_blocking(member) {
                    let name = membership_state.members.get(member).map_or("", |member| &member.name);
                    tracing::warn!(
                        %member, name,
                        "rejecting requests because a member runs an older version of Quorate that does \
                         not support them; upgrade or remove that member"
                    );
                }
                Err(ForwardRejection::UnsupportedCommand)
            }
        }
    }

    /// Checks whether `leader` supports `request`. A leader that does not support it would be unable even to
    /// reject it.
    pub fn check_forwarding(&self, leader: MemberId, request: &ProposalRequest) -> VersionSupport {
        let required = match request {
            ProposalRequest::Command { model, command, .. } => {
                self.supported.required_version(*model, command)
            }
            ProposalRequest::Membership(request) => {
                self.supported.required_version(ModelId::MEMBER, &request.encode())
            }
        };
        match required {
            _ if planted!(IgnoreFeatureVersions) => VersionSupport::Supported,
            Some(required) => self.cluster.check_support(required, std::iter::once(leader)),
            None => VersionSupport::TooNewFor(self.local_id),
        }
    }

    /// Records the version that a committed entry requires. Fails if this binary does not support the entry.
    pub fn record_committed(&mut self, index: LogIndex, envelope: &Envelope) -> Result<(), String> {
        match self.supported.required_version(envelope.model, &envelope.command) {
            Some(required) => {
                self.cluster.record_logged(required);
                Ok(())
            }
            None if planted!(IgnoreFeatureVersions) => Ok(()),
            None => Err(format!(
                "log entry {index} {UNSUPPORTED_KIND_MESSAGE}: the other members run a newer version. \
                 Start that version on this member; no data is lost"
            )),
        }
    }

    /// Records the version that a snapshot's non-empty tables require. Fails if this binary does not know one
    /// of them.
    pub fn record_snapshot(&mut self, tables: &[TableId]) -> Result<(), String> {
        let required = self
            .supported
            .version_implied_by(tables)
            .map_err(|table| format!("a snapshot contains {table}"))?;
        self.cluster.record_logged(required);
        Ok(())
    }

    #[cfg(test)]
    pub fn set_supported(&mut self, supported: CommandKinds) {
        self.supported = supported;
    }
}
