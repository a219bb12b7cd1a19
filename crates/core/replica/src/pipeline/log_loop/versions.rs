//! Exchanges feature versions with peers, and keeps commands out of the log until every member supports them.

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId, Monotonic};
use quorate_models::ModelId;
use quorate_store::TableId;

use super::LogLoopConfig;
use super::outbox::Outbox;
use crate::envelope::Envelope;
use crate::frame::{ForwardRefusal, Frame, Lane};
use crate::kinds::{Kinds, FeatureVersion};
use crate::membership::MemberList;
use crate::mutants::planted;
use crate::pipeline::TransferInput;
use crate::pipeline::proposals::Request;
use crate::roster::Roster;
use crate::roster::levels::{Fitness, Levels, TOO_OLD};

/// The interval at which a member announces its feature version, in election timeouts.
const ANNOUNCE_INTERVAL_TIMEOUTS: u64 = 1;

/// The feature versions of this binary, of its peers and of the log.
///
/// Invariants:
///
/// - A command is proposed only if every member has announced its feature version, or the log already requires it.
/// - Every change to the peers' versions is passed to the transfer stage, which persists it.
pub(super) struct FeatureVersions {
    me: MemberId,
    election_timeout_nanos: u64,
    supported: Kinds,
    cluster: Levels,
    next_announcement: Monotonic,
}

impl FeatureVersions {
    pub fn new(config: &LogLoopConfig, cluster: Levels) -> Self {
        Self {
            me: config.identity.member,
            election_timeout_nanos: config.election_timeout_nanos,
            supported: config.kinds,
            cluster,
            next_announcement: Monotonic::default(),
        }
    }

    /// Repeats the announcement when it is due.
    pub fn tick(&mut self, roster: &Roster, now: Monotonic, out: &mut Outbox) {
        if now >= self.next_announcement {
            self.next_announcement = now.plus(ANNOUNCE_INTERVAL_TIMEOUTS * self.election_timeout_nanos);
            roster.others().for_each(|member| self.announce_to(member.id, out));
        }
    }

    pub fn announce_to(&self, peer: MemberId, out: &mut Outbox) {
        out.send(peer, Lane::Control, &Frame::Level(self.supported.own));
    }

    pub fn record_announcement(&mut self, peer: MemberId, version: FeatureVersion, out: &mut Outbox) {
        if self.cluster.told(peer, version) {
            self.persist(out);
        }
    }

    /// Records that `peer` sent a frame other than an announcement.
    pub fn record_other_frame(&mut self, peer: MemberId) {
        self.cluster.heard(peer);
    }

    pub fn peer_disconnected(&mut self, peer: MemberId) {
        self.cluster.lost(peer);
    }

    /// Drops the versions of peers that are no longer in `members`.
    pub fn retain_members(&mut self, members: &MemberList, out: &mut Outbox) {
        if self.cluster.keep_only(|member| members.get(member).is_some()) {
            self.persist(out);
        }
    }

    fn persist(&self, out: &mut Outbox) {
        out.push(TransferInput::NoteLevels(self.cluster.told_by_all().clone()));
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
        roster: &Roster,
    ) -> Result<(), ForwardRefusal> {
        let Some(required) = self.supported.needs(model, command) else { return Err(ForwardRefusal::TooNew) };
        match self.cluster.judge(required, roster.others().map(|member| member.id)) {
            _ if planted!(IgnoreLevels) => Ok(()),
            Fitness::Known => Ok(()),
            // The request is retried shortly.
            Fitness::NotYetTold => Err(ForwardRefusal::Overloaded),
            Fitness::TooNewFor(member) => {
                if self.cluster.blames(member) {
                    let name = roster.members.get(member).map_or("", |member| &member.name);
                    tracing::warn!(
                        %member, name,
                        "requests are refused: this member runs an older version of Quorate, which does not know their \
                         kind. Upgrade it, or remove it"
                    );
                }
                Err(ForwardRefusal::TooNew)
            }
        }
    }

    /// Checks whether `leader` supports `request`. A leader that does not could not even reject it.
    pub fn check_forwarding(&self, leader: MemberId, request: &Request) -> Fitness {
        let required = match request {
            Request::Command { model, command } => self.supported.needs(*model, command),
            Request::Membership(request) => self.supported.needs(ModelId::MEMBER, &request.encode()),
        };
        match required {
            _ if planted!(IgnoreLevels) => Fitness::Known,
            Some(required) => self.cluster.judge(required, std::iter::once(leader)),
            None => Fitness::TooNewFor(self.me),
        }
    }

    /// Records the version that a committed entry requires. Fails if this binary does not support the entry.
    pub fn record_committed(&mut self, index: LogIndex, envelope: &Envelope) -> Result<(), String> {
        match self.supported.needs(envelope.model, &envelope.command) {
            Some(required) => {
                self.cluster.logged(required);
                Ok(())
            }
            None if planted!(IgnoreLevels) => Ok(()),
            None => Err(format!(
                "log entry {index} {TOO_OLD}: the other members run a newer one. Start that version here; nothing is lost"
            )),
        }
    }

    /// Records the version that a snapshot's non-empty tables require. Fails if this binary does not know one of them.
    pub fn record_snapshot(&mut self, tables: &[TableId]) -> Result<(), String> {
        let required = self.supported.shown_by(tables).map_err(|table| format!("a snapshot has {table}"))?;
        self.cluster.logged(required);
        Ok(())
    }

    #[cfg(test)]
    pub fn set_supported(&mut self, supported: Kinds) {
        self.supported = supported;
    }
}
