//! Leadership transfer, on request or because the leader can no longer do its job.

use quorate_consensus::{Consensus, Membership, Role};
use quorate_ids::{MemberId, Monotonic};

use super::outbox::Outbox;
use super::space::DiskSpaceTracker;
use super::stalls::{PeerProgress, StallTracker};
use super::{LogLoopConfig, is_leader};
use crate::frame::{Frame, Priority};
use crate::pipeline::Effect;

/// Transfers leadership to another member.
///
/// Invariants:
///
/// - An automatic transfer starts at most once per election timeout.
/// - A member that is shutting down reports that it may stop only if it does not lead or has no possible
///   successor.
pub(super) struct LeadershipHandover {
    local_id: MemberId,
    election_timeout_nanos: u64,
    last_attempt: Option<Monotonic>,
    shutting_down: bool,
}

impl LeadershipHandover {
    pub fn new(config: &LogLoopConfig) -> Self {
        Self {
            local_id: config.identity.member,
            election_timeout_nanos: config.election_timeout_nanos,
            last_attempt: None,
            shutting_down: false,
        }
    }

    pub fn begin_shutdown(&mut self) {
        self.shutting_down = true;
    }

    pub fn is_shutting_down(&self) -> bool {
        self.shutting_down
    }

    /// Handles a request to make `to` the leader. A follower passes the request to its leader.
    pub fn request_transfer(
        &mut self,
        to: MemberId,
        consensus: &mut Consensus,
        now: Monotonic,
        out: &mut Outbox,
    ) {
        match consensus.leadership() {
            (Role::Leader, _, _) => self.transfer(to, consensus, now),
            (Role::Follower, Some(leader), term) => {
                out.send(leader, Priority::Control, &Frame::TransferLeadership { term, to })
            }
            _ => {}
        }
    }

    /// Transfers leadership to the best follower if this leader is shutting down, is stalled, or has a full
    /// disk while a majority has space. Steady progress counts first, then the length of the log.
    pub fn step_down_if_needed(
        &mut self,
        consensus: &mut Consensus,
        membership: &Membership,
        space: &DiskSpaceTracker,
        stalls: &StallTracker,
        now: Monotonic,
        out: &mut Outbox,
    ) {
        if !is_leader(consensus) {
            self.last_attempt = None;
            return self.allow_shutdown(out);
        }
        let full = space.is_full() && space.majority_has_space(consensus, &membership.voters);
        let must_step_down = self.shutting_down || stalls.is_stalled() || full;
        if !must_step_down || self.last_attempt.is_some_and(|at| now.since(at) < self.election_timeout_nanos)
        {
            return;
        }
        let is_improvement = |id| {
            self.shutting_down
                || stalls.should_yield_to(id, now)
                || (full && stalls.progress_of(id, now) != PeerProgress::Stalled)
        };
        let status = consensus.status();
        let candidates = status.progress.iter().filter(|&(&id, follower)| {
            id != self.local_id
                && membership.is_voter(id)
                && follower.recent_active
                && (!full || space.has_enough(id))
                && is_improvement(id)
        });
        match candidates.max_by_key(|&(&id, follower)| (stalls.progress_of(id, now), follower.matched)) {
            Some((&to, _)) => {
                let (stopping, stalled) = (self.shutting_down, stalls.is_stalled());
                tracing::info!(%to, stopping, full, stalled, "transferring leadership");
                self.transfer(to, consensus, now);
            }
            None => self.allow_shutdown(out),
        }
    }

    fn allow_shutdown(&self, out: &mut Outbox) {
        if self.shutting_down {
            out.push(Effect::MayStop);
        }
    }

    fn transfer(&mut self, to: MemberId, consensus: &mut Consensus, now: Monotonic) {
        self.last_attempt = Some(now);
        if let Err(error) = consensus.transfer_leadership(to) {
            tracing::debug!(%to, %error, "cannot transfer leadership");
        }
    }
}
