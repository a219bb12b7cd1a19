//! Publishes the member's status when it changes.

use quorate_ids::{LogIndex, Monotonic};

use super::outbox::Outbox;
use crate::pipeline::Effect;
use crate::pipeline::replay::ReplayTracker;
use crate::request::ReplicaStatus;

/// The last published status, and the progress of log replay after a start.
///
/// Invariant: the term, the commit index and the applied index never decrease, and `replayed` never reverts
/// to false.
pub(super) struct StatusPublisher {
    published: ReplicaStatus,
    replay: ReplayTracker,
}

impl StatusPublisher {
    pub fn new(replay: ReplayTracker) -> Self {
        Self { published: ReplicaStatus::default(), replay }
    }

    pub fn current(&self) -> &ReplicaStatus {
        &self.published
    }

    /// Records that the log was overwritten from index `first` on.
    pub fn log_replaced_from(&mut self, first: LogIndex) {
        self.replay.on_log_overwritten(first);
    }

    /// Records that a snapshot at `index` has replaced the log.
    pub fn log_replaced_by_snapshot(&mut self, index: LogIndex) {
        self.replay.on_snapshot_installed(index);
    }

    /// Advances the replay state and returns whether replay has finished.
    pub fn update_replay(&mut self, applied: LogIndex, has_leader: bool, now: Monotonic) -> bool {
        self.replay.is_done(applied, has_leader, now)
    }

    pub fn publish(&mut self, status: ReplicaStatus, out: &mut Outbox) {
        let previous = &self.published;
        if status == *previous {
            return;
        }
        if status.replayed && !previous.replayed && self.replay.may_be_stale(status.applied) {
            tracing::warn!(
                applied = %status.applied,
                "no leader for 10 election timeouts; serving serializable reads from local state, which \
                 may lack the latest committed writes"
            );
        }
        assert!(status.term >= previous.term, "the term never decreases");
        assert!(status.committed >= previous.committed, "the commit index never decreases");
        assert!(status.applied >= previous.applied, "the applied index never decreases");
        assert!(status.replayed || !previous.replayed, "a completed replay must stay complete");
        self.published = status.clone();
        out.push(Effect::Status(status));
    }
}
