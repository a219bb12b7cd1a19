//! Group commit: collects what must become durable, and hands it to the log writer one batch at a time.

use std::sync::Arc;

use quorate_consensus::{Entry, HardState, Message};
use quorate_ids::{LogIndex, Monotonic};

use super::outbox::Outbox;
use crate::frame::SnapshotId;
use crate::membership::MemberList;
use crate::pipeline::LogBatch;

/// The actions that must wait until a batch is durable.
#[derive(Debug, Default)]
pub(super) struct AfterWrite {
    /// The last Raft `Ready` that the batch covers.
    pub ready_number: Option<u64>,
    /// Messages that promise durability to a peer.
    pub messages: Vec<Message>,
    /// A snapshot to install, and the store generation that holds it.
    pub install: Option<(SnapshotId, u64)>,
    /// A member list whose commit the batch records.
    pub members: Option<Arc<MemberList>>,
}

/// The batch that the log writer is writing, and the actions that wait for it.
struct InFlightWrite {
    number: u64,
    started_at: Monotonic,
    after: AfterWrite,
}

/// The batch that is being written to the WAL, and the batch that accumulates behind it.
///
/// Invariants:
///
/// - At most one batch is in flight.
/// - An [`AfterWrite`] is handed out only when its batch and all earlier batches are durable.
/// - The entries of the next batch are contiguous and end at `last_index`.
pub(super) struct WalPipeline {
    stall_timeout_nanos: u64,
    next: LogBatch,
    next_needs_write: bool,
    after_next: AfterWrite,
    in_flight: Option<InFlightWrite>,
    batches_started: u64,
    /// The end of the log, including entries that are not durable yet.
    last_index: LogIndex,
}

impl WalPipeline {
    pub fn new(last_index: LogIndex, election_timeout_nanos: u64) -> Self {
        Self {
            stall_timeout_nanos: election_timeout_nanos / 2,
            next: LogBatch::default(),
            next_needs_write: false,
            after_next: AfterWrite::default(),
            in_flight: None,
            batches_started: 0,
            last_index,
        }
    }

    pub fn last_index(&self) -> LogIndex {
        self.last_index
    }

    pub fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Returns whether the write in flight has taken more than half an election timeout.
    pub fn is_stalled(&self, now: Monotonic) -> bool {
        self.in_flight.as_ref().is_some_and(|write| now.since(write.started_at) > self.stall_timeout_nanos)
    }

    /// Adds the durable state of a Raft `Ready` to the next batch. `entries` replace the log from their first
    /// index on.
    pub fn append(&mut self, entries: Vec<Entry>, hard_state: Option<HardState>, must_sync: bool) {
        self.next_needs_write |= must_sync || !entries.is_empty();
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            assert!(first.index <= self.last_index.next(), "the log must have no gaps");
            self.last_index = last.index;
            let retained = self.next.entries.partition_point(|entry| entry.index < first.index);
            self.next.entries.truncate(retained);
        }
        self.next.entries.extend(entries);
        if hard_state.is_some() {
            self.next.hard_state = hard_state;
        }
    }

    /// Holds back the acknowledgement of a `Ready`, and its messages, until the next batch is durable.
    pub fn acknowledge_after_write(&mut self, ready_number: u64, messages: Vec<Message>) {
        self.after_next.ready_number = Some(ready_number);
        self.after_next.messages.extend(messages);
    }

    /// Forces a write, so that the commit of the entry that produced `members` becomes durable.
    pub fn persist_membership(&mut self, members: Arc<MemberList>) {
        self.after_next.members = Some(members);
        self.next_needs_write = true;
    }

    /// Restarts the log after a snapshot, which is installed once the WAL refers to it.
    pub fn restart_at(&mut self, point: SnapshotId, generation: u64) {
        self.next.entries.clear();
        self.next.restart = Some((point, generation));
        self.next_needs_write = true;
        self.after_next.install = Some((point, generation));
        self.last_index = point.index;
    }

    /// Switches the store to a snapshot of entries that the log holds and keeps. The snapshot is installed
    /// once the WAL refers to it.
    pub fn switch_store(&mut self, point: SnapshotId, generation: u64) {
        self.next.store_generation = Some(generation);
        self.next_needs_write = true;
        self.after_next.install = Some((point, generation));
    }

    /// Lets the WAL free the entries up to and including `index`.
    pub fn release_through(&mut self, index: LogIndex) {
        self.next.release = self.next.release.max(Some(index));
    }

    /// Has the WAL replace its files for the erasure with this number.
    pub fn begin_erasure(&mut self, number: u64) {
        self.next.erasure = Some(number);
        self.next_needs_write = true;
    }

    /// Hands the next batch to the log writer, unless a write is in flight.
    ///
    /// If the batch needs no write, its deferred actions are returned to be run at once. A new commit index
    /// alone can wait for a later batch, because losing it in a crash is harmless.
    #[must_use]
    pub fn flush(&mut self, now: Monotonic, out: &mut Outbox) -> Option<AfterWrite> {
        if self.is_writing() {
            return None;
        }
        let after = std::mem::take(&mut self.after_next);
        let only_releases = self.next.release.is_some() && after.ready_number.is_none();
        if !self.next_needs_write && self.next.restart.is_none() && !only_releases {
            assert!(self.next.entries.is_empty(), "entries are acknowledged only after they are written");
            assert!(after.members.is_none(), "a member list is durable only after its commit is written");
            return Some(after);
        }
        self.batches_started += 1;
        let number = self.batches_started;
        self.next_needs_write = false;
        self.in_flight = Some(InFlightWrite { number, started_at: now, after });
        out.push(LogBatch { number, ..std::mem::take(&mut self.next) });
        None
    }

    /// Records that batch `number` is durable, and returns its deferred actions.
    #[must_use]
    pub fn complete(&mut self, number: u64) -> AfterWrite {
        let write = self.in_flight.take().expect("a write is in flight");
        assert_eq!(write.number, number, "writes complete in order");
        write.after
    }

    pub fn assert_invariants(&self, is_installing_snapshot: bool) {
        if !is_installing_snapshot {
            assert!(self.after_next.install.is_none(), "a snapshot counts as installing until it is visible");
        }
        if let Some(write) = &self.in_flight {
            assert_eq!(write.number, self.batches_started, "the batch in flight must be the newest");
        }
        if let (Some(first), Some(last)) = (self.next.entries.first(), self.next.entries.last()) {
            assert!(self.next_needs_write, "a batch with entries needs a write");
            assert_eq!(last.index, self.last_index, "the next batch ends at the end of the log");
            assert_eq!(
                last.index.0 - first.index.0 + 1,
                self.next.entries.len() as u64,
                "a batch must have no gaps"
            );
        }
        assert_eq!(
            self.next.restart.map(|(_, generation)| generation).or(self.next.store_generation),
            self.after_next.install.map(|(_, generation)| generation),
            "a snapshot is installed after its WAL record"
        );
    }
}
