//! Publishes the member's status when it changes.

use quorate_ids::{LogIndex, Monotonic};

use super::outbox::Outbox;
use crate::pipeline::Effect;
use crate::pipeline::replay::Replay;
use crate::request::Status;

/// The last published status, and the progress of log replay after a start.
///
/// Invariant: the term, the commit index and the applied index never decrease, and `replayed` never reverts to false.
pub(super) struct StatusPublisher {
    published: Status,
    replay: Replay,
}

impl StatusPublisher {
    pub fn new(replay: Replay) -> Self {
        Self { published: Status::default(), replay }
    }

    pub fn current(&self) -> &Status {
        &self.published
    }

    /// Records that the log was overwritten from index `first` on.
    pub fn log_replaced_from(&mut self, first: LogIndex) {
        self.replay.replaced_from(first);
    }

    /// Records that a snapshot at `index` has replaced the log.
    pub fn log_replaced_by_snapshot(&mut self, index: LogIndex) {
        self.replay.replaced_by(index);
    }

    /// Advances the replay state and returns whether replay has finished.
    pub fn update_replay(&mut self, applied: LogIndex, has_leader: bool, now: Monotonic) -> bool {
        self.replay.is_done(applied, has_leader, now)
    }

    pub fn publish(&mut self, status: Status, out: &mut Outbox) {
        let previous = &self.published;
        if status == *previous {
            return;
        }
        if status.replayed && !previous.replayed && self.replay.lacks(status.applied) {
            tracing::warn!(
                applied = %status.applied,
                "shows what it knows without a leader, having heard of none for ten election timeouts: that may lack what \
                 was committed last"
            );
        }
        assert!(status.term >= previous.term, "the term never decreases");
        assert!(status.committed >= previous.committed, "the commit index never decreases");
        assert!(status.applied >= previous.applied, "the applied index never decreases");
        assert!(status.replayed || !previous.replayed, "the log is replayed once");
        self.published = status.clone();
        out.push(Effect::Status(status));
    }
}
