//! The ways in which a member stops serving: a fatal error, removal, or a merge into another cluster.

use quorate_consensus::{Consensus, Entry};
use quorate_ids::{LogIndex, MemberId};
use quorate_models::ModelId;

use super::envelope_of;
use super::outbox::Outbox;
use crate::joining::{JoinPolicy, JoinResponse, MembershipOffer, MergeRejection};
use crate::membership::MembershipRequest;
use crate::opening::BOOTSTRAP_INDEX;
use crate::peering::MembershipState;
use crate::pipeline::Effect;
use crate::request::RequestError;

/// The maximum log length of a cluster that can count as unused. Such a log has one empty entry per start and
/// a few `Publish` requests. A longer log is not scanned.
const UNUSED_LOG_ENTRIES_MAX: u64 = 10_000;

/// An accepted offer to join another cluster, and the ID of the request that made it.
pub(super) struct AcceptedMerge {
    pub request_id: u64,
    pub offer: MembershipOffer,
}

/// The progress of a merge into another cluster.
#[derive(Default)]
enum MergeState {
    #[default]
    None,
    /// New requests are rejected while the work in progress finishes.
    Draining(AcceptedMerge),
    /// The member has abandoned its own cluster.
    Abandoned,
}

/// Whether this member still serves clients and takes part in Raft.
///
/// Invariants:
///
/// - A failure is permanent, and its first reason is the one that is reported.
/// - A member abandons its cluster only after checking that no entry in its log holds client data. From then
///   on it does not propose, vote or acknowledge.
#[derive(Default)]
pub(super) struct Lifecycle {
    failure: Option<String>,
    merge: MergeState,
}

impl Lifecycle {
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Records a fatal error. If it is the first, returns the error with which to fail all pending requests.
    #[must_use]
    pub fn fail(&mut self, reason: String) -> Option<RequestError> {
        if self.has_failed() {
            return None;
        }
        tracing::error!(%reason, "this member has failed and stopped serving");
        self.failure = Some(reason.clone());
        Some(RequestError::Stopped { reason })
    }

    pub fn participates_in_raft(&self, membership_state: &MembershipState) -> bool {
        !self.has_failed() && !membership_state.removed && !matches!(self.merge, MergeState::Abandoned)
    }

    /// Returns the error for new requests if this member no longer serves clients.
    pub fn rejection(&self, membership_state: &MembershipState) -> Option<RequestError> {
        if self.is_merging() {
            return Some(RequestError::JoiningOtherCluster);
        }
        if let Some(reason) = &self.failure {
            return Some(RequestError::Stopped { reason: reason.clone() });
        }
        membership_state.is_removed().then(removed_error)
    }

    fn is_merging(&self) -> bool {
        !matches!(self.merge, MergeState::None)
    }

    pub fn is_draining(&self) -> bool {
        matches!(self.merge, MergeState::Draining(_))
    }

    /// Checks the conditions for a merge that do not depend on the log. `is_admitting` means that this member
    /// is in the middle of admitting another one.
    pub fn check_available_for_merge(
        &self,
        membership_state: &MembershipState,
        join_policy: JoinPolicy,
        is_shutting_down: bool,
        is_admitting: bool,
    ) -> Result<(), MergeRejection> {
        if self.has_failed() || membership_state.is_removed() || is_shutting_down {
            Err(MergeRejection::NotServing)
        } else if join_policy.allows(JoinPolicy::Anyone).is_err() {
            Err(MergeRejection::JoinNotAllowed)
        } else if self.is_merging() {
            Err(MergeRejection::AlreadyMerging)
        } else if is_admitting {
            Err(MergeRejection::IsAdmitting)
        } else {
            Ok(())
        }
    }

    pub fn begin_merge(&mut self, merge: AcceptedMerge) {
        tracing::info!(cluster = %merge.offer.cluster, member = %merge.offer.member, "accepted a merge offer; abandoning this member's own cluster");
        self.merge = MergeState::Draining(merge);
    }

    /// Ends the draining. Returns the merge if the cluster is still unused, and otherwise rejects the offer.
    #[must_use]
    pub fn finish_draining(
        &mut self,
        unused: Result<(), MergeRejection>,
        out: &mut Outbox,
    ) -> Option<AcceptedMerge> {
        let MergeState::Draining(merge) = std::mem::take(&mut self.merge) else {
            unreachable!("the caller has checked that the member is draining")
        };
        if let Err(rejection) = unused {
            tracing::warn!(reason = %rejection, "cancelled the merge into another cluster");
            out.push(Effect::JoinResponse {
                request_id: merge.request_id,
                response: JoinResponse::Rejected(rejection.into()),
            });
            return None;
        }
        self.merge = MergeState::Abandoned;
        Some(merge)
    }
}

/// Returns the error for requests to a member that was removed.
pub(super) fn removed_error() -> RequestError {
    RequestError::Stopped { reason: "this member was removed from the cluster".to_owned() }
}

/// Checks that the cluster has never had another member, and that its log holds only empty entries and this
/// member's own `Publish` and `RecordIncarnation` requests.
pub(super) fn check_cluster_unused(
    membership_state: &MembershipState,
    consensus: &Consensus,
    last_index: LogIndex,
) -> Result<(), MergeRejection> {
    let local_id = membership_state.identity.member;
    if !membership_state.members.has_only_ever_had(local_id)
        || membership_state.membership.voters != [local_id]
    {
        return Err(MergeRejection::HadOtherMembers);
    }
    if last_index.0 > UNUSED_LOG_ENTRIES_MAX {
        return Err(MergeRejection::HasUserData);
    }
    let (compacted, entries) = consensus.log();
    // A log that was compacted since the bootstrap does not show what it held.
    if compacted != BOOTSTRAP_INDEX || !entries.iter().all(|entry| is_bootstrap_entry(entry, local_id)) {
        return Err(MergeRejection::HasUserData);
    }
    Ok(())
}

fn is_bootstrap_entry(entry: &Entry, local_id: MemberId) -> bool {
    use MembershipRequest::{Publish, RecordIncarnation};
    match envelope_of(entry) {
        None => true,
        Some(Err(_)) => false,
        Some(Ok(envelope)) => {
            let request = MembershipRequest::decode(&envelope.command);
            let is_own =
                matches!(request, Ok(Publish { id, .. } | RecordIncarnation { id, .. }) if id == local_id);
            envelope.model == ModelId::MEMBER && is_own
        }
    }
}
