//! Leadership transfer, on request or because the leader can no longer do its job.

use quorate_consensus::{Consensus, Membership, Role};
use quorate_ids::{MemberId, Monotonic};

use super::outbox::Outbox;
use super::space::DiskSpaceTracker;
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

    /// Transfers leadership to the most up-to-date follower if this leader is shutting down, its disk has
    /// stalled, or its disk is full while a majority has space.
    pub fn step_down_if_needed(
        &mut self,
        consensus: &mut Consensus,
        membership: &Membership,
        space: &DiskSpaceTracker,
        is_disk_stalled: bool,
        now: Monotonic,
        out: &mut Outbox,
    ) {
        if !is_leader(consensus) {
            self.last_attempt = None;
            return self.allow_shutdown(out);
        }
        let full = space.is_full() && space.majority_has_space(consensus, &membership.voters);
        let must_step_down = self.shutting_down || is_disk_stalled || full;
        if !must_step_down || self.last_attempt.is_some_and(|at| now.since(at) < self.election_timeout_nanos)
        {
            return;
        }
        let status = consensus.status();
        let candidates = status.progress.iter().filter(|&(&id, follower)| {
            id != self.local_id
                && membership.is_voter(id)
                && follower.recent_active
                && (!full || space.has_enough(id))
        });
        match candidates.max_by_key(|(_, follower)| follower.matched) {
            Some((&to, _)) => {
                tracing::info!(%to, stopping = self.shutting_down, full, "transferring leadership");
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
