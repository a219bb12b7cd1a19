//! Tracks the readies that have been returned to the caller but are not durable yet.
//!
//! Invariants: ready numbers increase, and `durable` is the term and vote of the last hard state known to be
//! durable.

use std::collections::VecDeque;

use quorate_ids::LogIndex;

/// A term and the vote cast in it (0 means no vote).
pub(crate) type TermAndVote = (u64, u64);

/// The parts of one ready that must become durable.
#[derive(Clone, Debug)]
pub(crate) struct UnpersistedReady {
    pub(crate) number: u64,
    pub(crate) term_and_vote: Option<TermAndVote>,
    pub(crate) changes_log: bool,
    pub(crate) snapshot: Option<LogIndex>,
    pub(crate) must_sync: bool,
}

/// The queue of readies that are not durable yet.
#[derive(Clone, Debug)]
pub(crate) struct OutstandingReadies {
    readies: VecDeque<UnpersistedReady>,
    durable: TermAndVote,
    last_number: u64,
}

impl OutstandingReadies {
    pub(crate) fn new(durable: TermAndVote) -> Self {
        Self { readies: VecDeque::new(), durable, last_number: 0 }
    }

    pub(crate) fn push(&mut self, ready: UnpersistedReady) {
        assert!(ready.number > self.last_number, "ready numbers must increase");
        assert!(ready.must_sync || !ready.changes_log, "a ready that changes the log must be synced");
        self.last_number = ready.number;
        self.readies.push_back(ready);
    }

    /// Records that all readies up to `number` are durable. Returns the index of the last snapshot among
    /// them, if any.
    pub(crate) fn mark_persisted(&mut self, number: u64) -> Option<LogIndex> {
        assert!(
            number <= self.last_number,
            "ready {number} was never returned (the last one was {})",
            self.last_number
        );
        let mut snapshot = None;
        while self.readies.front().is_some_and(|ready| ready.number <= number) {
            let ready = self.readies.pop_front().expect("the queue is not empty");
            if let Some((term, vote)) = ready.term_and_vote {
                let (term_before, vote_before) = std::mem::replace(&mut self.durable, (term, vote));
                assert!(term >= term_before, "the term must not decrease");
                assert!(
                    term > term_before || vote_before == 0 || vote == vote_before,
                    "the vote must not change within a term"
                );
            }
            snapshot = ready.snapshot.or(snapshot);
        }
        snapshot
    }

    /// Returns the durable term and vote.
    pub(crate) fn durable(&self) -> TermAndVote {
        self.durable
    }

    /// Returns whether any entries or snapshot are not durable yet.
    pub(crate) fn has_unpersisted_log(&self) -> bool {
        self.readies.iter().any(|ready| ready.changes_log)
    }

    /// Returns whether a snapshot is not durable yet.
    pub(crate) fn has_unpersisted_snapshot(&self) -> bool {
        self.readies.iter().any(|ready| ready.snapshot.is_some())
    }

    pub(crate) fn len(&self) -> usize {
        self.readies.len()
    }
}
