//! Reports what the log loop does: events for an observer, log lines for an operator, and a view of the Raft
//! log.

use quorate_consensus::{Consensus, Entry, Observation, Role};
use quorate_ids::{LogIndex, MemberId, Term};
use quorate_models::ModelId;

use super::outbox::Outbox;
use super::{envelope_of, is_leader, membership_change_of};
use crate::event::{MemberEvent, PeerInfo};
use crate::log_view::{LogContent, LogEntry};
use crate::membership::{MemberList, MembershipRequest};
use crate::peering::MembershipState;
use crate::pipeline::Effect;

/// The approximate size limit of the entries in one view of the log.
const LOG_VIEW_BYTES_MAX: usize = 1 << 20;

fn describe_peer(members: &MemberList, id: MemberId) -> PeerInfo {
    members.get(id).map_or_else(|| PeerInfo { id, ..PeerInfo::default() }, PeerInfo::from_member)
}

/// Publishes what Raft has observed since the last call.
pub(super) fn publish_observations(
    consensus: &mut Consensus,
    membership_state: &MembershipState,
    out: &mut Outbox,
) {
    if !consensus.is_observed() {
        return;
    }
    for observation in consensus.take_observations() {
        let became_leader = matches!(observation, Observation::Leader { .. });
        out.push(Effect::Event(to_event(observation, &membership_state.members)));
        if became_leader {
            // A new leader starts to replicate to every other member.
            membership_state.others().for_each(|member| {
                out.push(Effect::Event(MemberEvent::AddedPeer { peer: PeerInfo::from_member(member) }))
            });
        }
    }
}

fn to_event(observation: Observation, members: &MemberList) -> MemberEvent {
    use Observation::*;
    let describe = |id| describe_peer(members, id);
    MemberEvent::Consensus(match observation {
        ElectionTimeout { last_leader, again } => {
            ElectionTimeout { last_leader: last_leader.map(describe), again }
        }
        Candidate { term } => Candidate { term },
        VotesNeeded { needed } => VotesNeeded { needed },
        VoteGranted { from, term, tally } => VoteGranted { from: describe(from), term, tally },
        VoteRejected { from, term } => VoteRejected { from: describe(from), term },
        ElectionWon { tally } => ElectionWon { tally },
        Leader { term } => Leader { term },
        Follower { leader } => Follower { leader: leader.map(describe) },
        AppendRejected { peer, next } => AppendRejected { peer: describe(peer), next },
        Pipelining { peer } => Pipelining { peer: describe(peer) },
        PreviousMissing { previous, last } => PreviousMissing { previous, last },
        PreviousDiffers { previous, local_term, leader_term } => {
            PreviousDiffers { previous, local_term, leader_term }
        }
        Lost { count } => return MemberEvent::Lost { count },
    })
}

/// Publishes that this leader has appended a membership change to its log.
pub(super) fn publish_proposed_change(
    request: &MembershipRequest,
    consensus: &mut Consensus,
    membership_state: &MembershipState,
    out: &mut Outbox,
) {
    if !consensus.is_observed() {
        return;
    }
    let Some(change) = membership_change_of(request) else { return };
    let id = change.member();
    let mut after = membership_state.members.clone();
    if after.apply(request).is_err() {
        return;
    }
    let server =
        after.get(id).map_or_else(|| describe_peer(&membership_state.members, id), PeerInfo::from_member);
    let servers = after.iter().map(PeerInfo::from_member).collect();
    publish_observations(consensus, membership_state, out);
    out.push(Effect::Event(MemberEvent::UpdatingConfiguration { change, server, servers }));
}

/// Describes the member that `request` removes, if there is an observer. Call this before the request is
/// applied.
pub(super) fn describe_removed_peer(
    request: &MembershipRequest,
    consensus: &Consensus,
    members: &MemberList,
) -> Option<PeerInfo> {
    match request {
        MembershipRequest::Remove { id } if consensus.is_observed() => Some(describe_peer(members, *id)),
        _ => None,
    }
}

/// Publishes and logs a membership change that has taken effect. `removed` comes from
/// [`describe_removed_peer`].
pub(super) fn publish_applied_change(
    request: &MembershipRequest,
    removed: Option<PeerInfo>,
    last_index: LogIndex,
    consensus: &mut Consensus,
    membership_state: &MembershipState,
    out: &mut Outbox,
) {
    publish_observations(consensus, membership_state, out);
    if consensus.is_observed() && is_leader(consensus) {
        let local_id = membership_state.identity.member;
        match (request, removed) {
            (MembershipRequest::Add { id, .. } | MembershipRequest::Join { id, .. }, _)
                if *id != local_id =>
            {
                out.push(Effect::Event(MemberEvent::AddedPeer {
                    peer: describe_peer(&membership_state.members, *id),
                }));
            }
            (_, Some(peer)) if peer.id != local_id => {
                out.push(Effect::Event(MemberEvent::RemovedPeer { peer, last: last_index }))
            }
            _ => {}
        }
    }
    log_applied_change(request, &membership_state.members);
}

fn name_of(members: &MemberList, id: MemberId) -> Option<&str> {
    members.get(id).map(|member| member.name.as_str()).filter(|name| !name.is_empty())
}

pub(super) fn log_role(role: Role, leader: Option<MemberId>, term: Term, members: &MemberList) {
    let message = match (role, leader) {
        (Role::Leader, _) => "became leader",
        (Role::Follower, Some(_)) => "became follower",
        (Role::Follower, None) => "no leader is known; requests wait until a majority elects one",
        (Role::PreCandidate, _) => "no contact with a leader; starting a pre-vote",
        (Role::Candidate, _) => "starting an election",
    };
    let name = leader.and_then(|id| name_of(members, id));
    tracing::info!(leader = leader.map(tracing::field::display), name, term = term.0, "{message}");
}

fn log_applied_change(request: &MembershipRequest, members: &MemberList) {
    use MembershipRequest::{
        Add, Demote, Join, Move, Promote, Publish, RecordIncarnation, Remove, SkipEntry, Update,
    };
    let (message, id, urls) = match request {
        Add { id, peer_urls, is_learner: false, .. } => ("added a voter", id, Some(peer_urls)),
        Add { id, peer_urls, .. } | Join { id, peer_urls, .. } => ("added a learner", id, Some(peer_urls)),
        Remove { id } => ("removed a member", id, None),
        Update { id, peer_urls } => ("updated a member's peer URLs", id, Some(peer_urls)),
        Move { id, peer_urls, .. } => ("a member moved to a new address", id, Some(peer_urls)),
        Promote { id } => ("promoted a learner to voter", id, None),
        Demote { id, .. } => ("demoted a voter to learner", id, None),
        Publish { id, client_urls, .. } => ("a member published its client URLs", id, Some(client_urls)),
        SkipEntry { index } => return tracing::info!(%index, "committed a request to skip a log entry"),
        RecordIncarnation { id, incarnation } => {
            return tracing::debug!(member = %id, ?incarnation, "recorded a member's incarnation");
        }
    };
    let name = name_of(members, *id);
    tracing::info!(member = %id, name, urls = urls.map(|urls| urls.join(",")), "{message}");
}

/// Decodes up to `entries_max` log entries for display, starting at index `from`.
pub(super) fn view_entries(consensus: &Consensus, from: LogIndex, entries_max: usize) -> Vec<LogEntry> {
    consensus.entries_from(from, entries_max, LOG_VIEW_BYTES_MAX).iter().map(view_entry).collect()
}

fn view_entry(entry: &Entry) -> LogEntry {
    let content = match envelope_of(entry) {
        None => LogContent::NewTerm,
        Some(Err(reason)) => LogContent::Unknown { reason },
        Some(Ok(envelope)) if envelope.model == ModelId::MEMBER => {
            match MembershipRequest::decode(&envelope.command) {
                Ok(request) => LogContent::Membership(request),
                Err(error) => LogContent::Unknown { reason: error.to_string() },
            }
        }
        Some(Ok(envelope)) => LogContent::Command { model: envelope.model, command: envelope.command },
    };
    LogEntry { index: entry.index, term: entry.term, content }
}
