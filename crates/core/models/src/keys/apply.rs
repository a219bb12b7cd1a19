//! Applies commands to the tables.
//!
//! Invariants:
//!
//! - A command that changes keys creates exactly one revision, in which its changes are numbered from 0. A
//!   command that changes no key creates none.
//! - The revision in `KEYS_META` advances only in a command's last slice, so readers pinned at it see nothing
//!   of a command in progress.
//! - Everything that determines what later slices write is in the cursor. Only the result, the events and the
//!   progress of comparisons are kept solely in memory ([`CommandOutput`]). After a restart between slices no
//!   client is waiting for that result, watchers read that revision from `HISTORY`, and comparisons start over.
//! - The size of a result is proportional to its command. Keys and values are read afterwards; see `deferred`.

use std::sync::Arc;

use quorate_codec::{ByteReader, put_varint, put_varints};
use quorate_ids::{LogIndex, Revision};
use quorate_store::Tables;

use super::command::Command;
use super::compact::{CompactionProgress, HistoryPins};
use super::compare::{CompareProgress, CompareStep};
use super::deferred::{DeferredRange, DeferredResult};
use super::moves;
use super::ops::{LeafOp, plan_slice};
use super::result::{KeyEvent, KeysError, KeysResult, OpResult};
use super::rows::{
    Rev, compacted_revision, current_revision, last_imported_change, set_compacted_revision,
    set_current_revision,
};
use super::txn::{flatten, nest_results};
use super::watch::{REVISION_EVENTS_BYTES_MAX, REVISION_LOADED_BYTES_MAX, RevisionEvents, event_bytes};
use crate::accounts::{AuthCheck, users_state};
use crate::{ApplyCursor, ApplyStep, EntryTimestamps};

/// The keys model. It holds only caches, which [`Keys::open`] rebuilds.
pub struct Keys {
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    pub(super) compaction: CompactionProgress,
    pub(super) history_pins: HistoryPins,
    /// The last imported change, while an import is in progress.
    pub(super) importing: Option<Rev>,
    pub(super) scratch: Vec<u8>,
    pub(super) output: CommandOutput,
    /// The authentication state against which the commands of all models are checked.
    pub(crate) auth_check: AuthCheck,
    events: Vec<Arc<RevisionEvents>>,
}

/// The in-memory results and events that the current command has produced so far.
#[derive(Default)]
pub(super) struct CommandOutput {
    /// The log index of the command. It distinguishes this state from that of another command.
    index: LogIndex,
    pub results: Vec<OpResult>,
    pub deferred: Vec<DeferredRange>,
    comparisons: CompareProgress,
    /// The leases that the command has removed.
    pub ended_leases: Vec<i64>,
    events: Vec<KeyEvent>,
    events_bytes: usize,
    events_loaded_bytes: usize,
    /// Set if the events are too large for memory or some were produced before a restart. Watchers then read
    /// this revision from `HISTORY`.
    events_lost: bool,
}

impl CommandOutput {
    pub(super) fn push_event(&mut self, event: KeyEvent) {
        if crate::mutants::planted!(DropWatchEvent) && event.kv.meta.mod_revision.0.is_multiple_of(64) {
            return;
        }
        self.events_bytes += event_bytes(&event);
        self.events_loaded_bytes += event.loaded_bytes();
        if self.events_bytes > REVISION_EVENTS_BYTES_MAX
            || self.events_loaded_bytes > REVISION_LOADED_BYTES_MAX
        {
            self.events_lost = true;
            self.events = Vec::new();
        }
        if !self.events_lost {
            self.events.push(event);
        }
    }
}

/// The progress of a sliced command, as stored in [`ApplyCursor::state`].
#[derive(Debug, PartialEq)]
pub(super) struct CommandProgress {
    /// The revision being created, and the sub-revision of its next change.
    pub next: Rev,
    /// The index of the operation (or lease) in progress.
    pub op_index: usize,
    /// The number of keys that this operation has deleted so far.
    pub deleted: u64,
    /// The branch that each transaction takes, outermost first. Empty until all are chosen.
    pub path: Vec<bool>,
}

const CURSOR_FORMAT_VERSION: u8 = 1;

impl CommandProgress {
    pub(super) fn has_changes(&self) -> bool {
        self.next.sub > 0
    }

    /// Returns the store's revision as seen by this command.
    pub(super) fn revision(&self) -> Revision {
        Revision(if self.has_changes() { self.next.main } else { self.next.main - 1 })
    }

    /// Allocates the sub-revision for the next change.
    pub(super) fn take_rev(&mut self) -> Rev {
        let rev = self.next;
        self.next.sub = rev.sub.checked_add(1).expect("a command changes fewer than 2^32 keys");
        rev
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        out.push(CURSOR_FORMAT_VERSION);
        put_varints(out, [self.next.main, u64::from(self.next.sub), self.op_index as u64, self.deleted]);
        put_varint(out, self.path.len() as u64);
        for bits in self.path.chunks(8) {
            out.push(bits.iter().enumerate().fold(0, |byte, (index, bit)| byte | u8::from(*bit) << index));
        }
        assert!(out.len() <= quorate_store::ROW_BYTES_MAX, "the cursor must fit in a row");
    }

    fn decode(state: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(state);
        if reader.u8()? != CURSOR_FORMAT_VERSION {
            return None;
        }
        let next = Rev { main: reader.varint()?, sub: u32::try_from(reader.varint()?).ok()? };
        let op_index = usize::try_from(reader.varint()?).ok()?;
        let deleted = reader.varint()?;
        let path_len = usize::try_from(reader.varint()?).ok()?;
        if reader.rest().len() != path_len.div_ceil(8) {
            return None;
        }
        let path = (0..path_len).map(|index| reader.rest()[index / 8] >> (index % 8) & 1 == 1).collect();
        Some(Self { next, op_index, deleted, path })
    }
}

impl Keys {
    /// Opens the model on the current contents of `tables`.
    #[must_use]
    pub fn open(tables: &Tables) -> Self {
        Self {
            revision: current_revision(tables),
            compacted: compacted_revision(tables),
            compaction: CompactionProgress::open(tables),
            history_pins: HistoryPins::default(),
            importing: last_imported_change(tables),
            scratch: Vec::new(),
            output: CommandOutput::default(),
            auth_check: AuthCheck::from_state(&users_state(tables)),
            events: Vec::new(),
        }
    }

    /// Returns the current revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the revision of the last compaction, or 0 if there was none.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Takes the events of the revisions created since the last call, in order, for the shared watch history.
    /// Call this after each `apply`. A revision whose events are too large for memory is returned without
    /// them; see [`RevisionEvents`].
    pub fn take_events(&mut self) -> Vec<Arc<RevisionEvents>> {
        std::mem::take(&mut self.events)
    }

    /// Applies a command, or one slice of it. The caller must have called [`Tables::begin_command`] once for
    /// the command.
    pub fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<KeysResult> {
        if let Some(step) = self.block_during_import(command) {
            return step;
        }
        let mut progress = self.resume(timestamps.index, cursor);
        let command = command.without_auth();
        match command {
            Command::Put(put) => self.run_ops(tables, command, &[LeafOp::Put(put)], cursor, progress),
            Command::DeleteRange(delete) => {
                self.run_ops(tables, command, &[LeafOp::Delete(delete)], cursor, progress)
            }
            Command::Txn(txn) => {
                if progress.path.is_empty() {
                    match self.output.comparisons.step(tables, txn, &mut cursor.loaded) {
                        CompareStep::Chosen(path) => progress.path = path,
                        CompareStep::More(comparisons) => {
                            self.output.comparisons = comparisons;
                            return self.end_slice(&progress, cursor);
                        }
                        CompareStep::NeedBodies(bodies) => return ApplyStep::NeedBodies(bodies),
                        CompareStep::Rejected(error) => return self.reject(error),
                    }
                }
                let mut leaves = Vec::new();
                flatten(txn, &mut progress.path.iter().copied(), &mut leaves);
                self.run_ops(tables, command, &leaves, cursor, progress)
            }
            Command::Move(_) => self.run_move(tables, command, cursor, progress),
            Command::LeaseRevoke { .. } | Command::LeaseExpire { .. } => {
                self.end_leases(tables, command, timestamps.term, progress, cursor)
            }
            _ if !cursor.is_at_start() => unreachable!("all other commands complete in one slice"),
            Command::ChangeUsers { change, .. } => ApplyStep::Done(self.change_users(tables, change)),
            Command::Authorized { .. } => {
                unreachable!("an authorized command never wraps another one")
            }
            Command::Compact { revision } => ApplyStep::Done(self.compact(tables, *revision)),
            Command::LeaseGrant { id, ttl_seconds } => {
                ApplyStep::Done(self.grant(tables, *id, *ttl_seconds, timestamps.cluster_time))
            }
            Command::Import(import) => ApplyStep::Done(self.import(tables, import, timestamps.cluster_time)),
            Command::EndImport { revision, compacted } => {
                ApplyStep::Done(self.end_import(tables, *revision, *compacted))
            }
            Command::Alarm { activate, member, alarm } => {
                ApplyStep::Done(self.alarm(tables, *activate, *member, *alarm))
            }
        }
    }

    /// Returns the progress of the command, initializing it if this is the first slice.
    fn resume(&mut self, index: LogIndex, cursor: &ApplyCursor) -> CommandProgress {
        if cursor.is_at_start() {
            self.output = CommandOutput { index, ..CommandOutput::default() };
            let next = Rev { main: self.revision.next().0, sub: 0 };
            return CommandProgress { next, op_index: 0, deleted: 0, path: Vec::new() };
        }
        let progress = CommandProgress::decode(&cursor.state).expect("the cursor was written by this model");
        assert_eq!(progress.next.main, self.revision.next().0, "the cursor must belong to the next revision");
        if self.output.index != index {
            self.output = CommandOutput { index, events_lost: true, ..CommandOutput::default() };
        }
        progress
    }

    pub(super) fn reject(&self, error: KeysError) -> ApplyStep<KeysResult> {
        ApplyStep::Done(KeysResult::Rejected { revision: self.revision, error })
    }

    pub(super) fn end_slice(
        &self,
        progress: &CommandProgress,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<KeysResult> {
        progress.encode(&mut cursor.state);
        // Each slice reads different bodies.
        cursor.loaded.clear();
        ApplyStep::More
    }

    pub(super) fn run_ops(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        leaves: &[LeafOp<'_>],
        cursor: &mut ApplyCursor,
        mut progress: CommandProgress,
    ) -> ApplyStep<KeysResult> {
        let is_first_slice = progress.op_index == 0 && !progress.has_changes();
        if is_first_slice && let Err(error) = self.validate_ops(tables, leaves) {
            return self.reject(error);
        }
        let plan = plan_slice(tables, leaves, &progress, &mut cursor.loaded);
        if !plan.needed.is_empty() {
            return ApplyStep::NeedBodies(plan.needed);
        }
        self.run_slice(tables, &leaves[..plan.ops_end], &mut progress, &cursor.loaded);
        if progress.op_index < leaves.len() {
            return self.end_slice(&progress, cursor);
        }
        let revision = self.finish(tables, &progress);
        let mut results = std::mem::take(&mut self.output.results);
        // After a restart between slices, the earlier results are lost and no client is waiting for them.
        // Fill in placeholders.
        if results.len() < leaves.len() {
            let missing = leaves.len() - results.len();
            results.splice(0..0, leaves[..missing].iter().map(|leaf| leaf.empty_result(revision)));
        }
        let mut results = results.into_iter();
        let outline = match command {
            Command::Txn(txn) => {
                KeysResult::Txn(nest_results(txn, &mut progress.path.iter().copied(), &mut results, revision))
            }
            Command::Move(_) => moves::build_result(revision, results),
            _ => match results.next() {
                Some(OpResult::Put(put)) => KeysResult::Put(put),
                Some(OpResult::DeleteRange(delete)) => KeysResult::DeleteRange(delete),
                _ => unreachable!("a put or delete has exactly one result"),
            },
        };
        if self.output.deferred.is_empty() {
            return ApplyStep::Done(outline);
        }
        let ranges = std::mem::take(&mut self.output.deferred);
        let pin = self.history_pins.pin(self.compacted);
        ApplyStep::Done(KeysResult::Deferred(Box::new(DeferredResult { outline, ranges, pin })))
    }

    /// Completes a command and makes its changes visible.
    pub(super) fn finish(&mut self, tables: &mut Tables, progress: &CommandProgress) -> Revision {
        if !progress.has_changes() && !crate::mutants::planted!(BumpEmptyRevision) {
            return self.revision;
        }
        self.revision = Revision(progress.next.main);
        set_current_revision(tables, self.revision, &mut self.scratch);
        let events = std::mem::take(&mut self.output.events);
        let events = (!self.output.events_lost).then_some(events);
        self.events.push(Arc::new(RevisionEvents::new(self.revision, events)));
        self.revision
    }

    fn compact(&mut self, tables: &mut Tables, revision: Revision) -> KeysResult {
        let reject = |error| KeysResult::Rejected { revision: self.revision, error };
        if revision <= self.compacted {
            return reject(KeysError::Compacted { requested: revision, oldest: self.compacted });
        }
        if revision > self.revision {
            return reject(KeysError::FutureRevision { requested: revision, current: self.revision });
        }
        self.compacted = revision;
        set_compacted_revision(tables, revision, &mut self.scratch);
        KeysResult::Compact { revision: self.revision }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_round_trips_through_the_cursor() {
        for bits in [0, 1, 7, 8, 9, 64] {
            let path = (0..bits).map(|index| index % 3 == 0).collect();
            let progress =
                CommandProgress { next: Rev { main: 1 << 40, sub: 77 }, op_index: 3, deleted: 1 << 33, path };
            let mut state = Vec::new();
            progress.encode(&mut state);
            assert_eq!(CommandProgress::decode(&state), Some(progress));
        }
        assert_eq!(CommandProgress::decode(&[1, 2]), None);
    }
}
