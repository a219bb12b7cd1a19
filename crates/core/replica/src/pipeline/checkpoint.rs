//! The checkpoint stage, which writes frozen memtables in the background and reclaims dead space.
//!
//! Invariant: the log loop learns of a checkpoint only once it is durable. A checkpoint that runs out of
//! space is retained and retried, and its memtable stays in memory until it succeeds. On a full disk the
//! reserve is used for checkpoints but never for merges, which simply restart later. A checkpoint that panics
//! is retained and retried in the same way, but less and less often.

use std::sync::Arc;

use quorate_consensus::Membership;
use quorate_ids::LogIndex;
use quorate_store::{
    BodyLocation, ErasureStep, FoldStep, MergeStep, PendingCheckpoint, RewriteStep, Store, StoreError,
    WritePacer,
};

use super::containment::{FaultHook, Task, catch_panic};
use super::reserve::{DiskReserve, retry_with_space};
use crate::frame::{DiskSpace, SnapshotId};
use crate::pipeline::{ApplyInput, LogInput, StageOutput, TransferInput};

/// The number of index entries processed in one merge step.
const MERGE_ENTRIES_PER_STEP: u64 = 16 * 1024;
/// The maximum number of merge steps that a checkpoint performs itself, one for each excess run, because
/// steady writes may leave no time for background work. This many steps merge several times more than a
/// checkpoint adds.
const MERGE_STEPS_TO_CATCH_UP: usize = 64;
/// The number of record bytes processed in one rewrite step.
const REWRITE_BYTES_PER_STEP: usize = 256 * 1024;
/// The maximum number of consecutive rewrite steps while the segments are mostly dead. Together they read
/// twice the maximum memtable size, so that more space is reclaimed than the next checkpoint adds.
const REWRITE_STEPS_TO_CATCH_UP: usize = 128;
/// The number of fold steps in one step of background work. Folding writes the changed rows of a paged table
/// into its leaves, and each leaf takes two steps.
const FOLD_STEPS: usize = 128;
/// The number of erasure steps in one step of background work.
const ERASURE_STEPS: usize = 8;
/// The bounds on the number of calls to [`CheckpointStage::retry`] that pass after a panic. Drivers call it
/// five times per second.
const PANIC_BACKOFF_RETRIES_MIN: u32 = 5;
const PANIC_BACKOFF_RETRIES_MAX: u32 = 320;

/// The delay before a checkpoint that has panicked is written again, in calls to [`CheckpointStage::retry`].
#[derive(Clone, Copy)]
struct PanicBackoff {
    retries: u32,
    remaining: u32,
}

/// A pacer that lets a test's hook interrupt a checkpoint between two writes.
struct HookedPacer<'a> {
    pacer: &'a mut dyn WritePacer,
    hook: Option<Arc<dyn FaultHook>>,
}

impl WritePacer for HookedPacer<'_> {
    fn on_write(&mut self, bytes: usize, direct: bool) {
        self.pacer.on_write(bytes, direct);
        if let Some(hook) = &self.hook {
            hook.on_task(Task::Checkpoint, &[]);
        }
    }
}

/// A checkpoint to write.
#[derive(Debug)]
pub struct CheckpointInput {
    pub frozen: PendingCheckpoint,
    pub point: SnapshotId,
    pub membership: Membership,
}

/// The stage that writes checkpoints.
pub struct CheckpointStage {
    store: Store,
    /// The checkpoint that ran out of disk space or panicked, and is waiting to be retried.
    stuck: Option<CheckpointInput>,
    /// Present if the last attempt panicked.
    backoff: Option<PanicBackoff>,
    hook: Option<Arc<dyn FaultHook>>,
    corrupt_records: Vec<BodyLocation>,
    reserve: Arc<DiskReserve>,
    /// The reserve of the WAL's disk, which differs from `reserve` only if that is a separate disk.
    log_reserve: Arc<DiskReserve>,
    reported_space: DiskSpace,
    /// Whether a merge ran out of space. No merge starts until a checkpoint succeeds or the disk's state
    /// changes.
    merge_blocked: bool,
    /// Whether the last background step found nothing to do.
    is_idle: bool,
}

impl CheckpointStage {
    #[must_use]
    pub fn new(store: Store, reserve: Arc<DiskReserve>, log_reserve: Arc<DiskReserve>) -> Self {
        Self {
            store,
            stuck: None,
            backoff: None,
            hook: None,
            corrupt_records: Vec::new(),
            reserve,
            log_reserve,
            reported_space: DiskSpace::Enough,
            merge_blocked: false,
            is_idle: false,
        }
    }

    pub(crate) fn set_fault_hook(&mut self, hook: Option<Arc<dyn FaultHook>>) {
        self.hook = hook;
    }

    /// Reports the free space of the store's disk, if it has changed.
    fn report_space(&mut self, out: &mut Vec<StageOutput>) {
        let lacks_space = self.is_stuck() && self.backoff.is_none();
        let space = if lacks_space { DiskSpace::Critical } else { self.reserve.space() };
        if std::mem::replace(&mut self.reported_space, space) != space {
            out.push(LogInput::StoreSpace(space).into());
        }
    }

    fn refresh_space(&mut self) {
        let was_full = self.reserve.space().is_full();
        self.reserve.grow_for(self.store.data_bytes());
        self.reserve.refresh();
        if !Arc::ptr_eq(&self.reserve, &self.log_reserve) {
            self.log_reserve.refresh();
        }
        self.merge_blocked &= was_full == self.reserve.space().is_full();
    }

    /// Frees space for a checkpoint, first by aborting a merge in progress and then by releasing a chunk of
    /// the reserve.
    fn try_free_space(&mut self) -> bool {
        if self.store.abandon_merge() {
            self.merge_blocked = true;
            return true;
        }
        self.reserve.release_chunk()
    }

    /// Writes a checkpoint, blocking on disk I/O and pacing. If it runs out of space or panics it is retained; see
    /// [`Self::is_stuck`].
    pub fn step(&mut self, input: CheckpointInput, pace: &mut dyn WritePacer, out: &mut Vec<StageOutput>) {
        // Only the installation of a snapshot lets the apply stage start a checkpoint while one is retained.
        let is_superseded = |stuck: CheckpointInput| stuck.point.index < self.store.durable_index();
        assert!(self.stuck.take().is_none_or(is_superseded), "only one checkpoint may be in progress");
        let meta = input.frozen.meta();
        assert_eq!(meta.applied_index, input.point.index, "the checkpoint's index must match its memtable");
        assert_eq!(meta.applied_term, input.point.term, "the checkpoint's term must match its memtable");
        self.is_idle = false;
        let store = self.store.clone();
        let is_no_space = |error: &StoreError| matches!(error, StoreError::NoSpace { .. });
        let mut pacer = HookedPacer { pacer: &mut *pace, hook: self.hook.clone() };
        let write = || store.checkpoint(&input.frozen, &mut pacer);
        let written = match catch_panic(|| retry_with_space(write, is_no_space, || self.try_free_space())) {
            Ok(written) => written,
            Err(message) => return self.retain_after_panic(input, &message, out),
        };
        self.backoff = None;
        self.merge_blocked &= written.is_err();
        self.refresh_space();
        match written {
            Ok(_) => {
                let CheckpointInput { point, membership, .. } = input;
                out.push(ApplyInput::CheckpointDone(Some(point.index)).into());
                out.push(LogInput::StoreNoSpace(false).into());
                out.push(LogInput::Checkpointed { point, membership }.into());
                out.extend(
                    self.merge_excess_runs(pace).err().map(|error| failure_output("merging runs", &error)),
                );
            }
            Err(StoreError::NoSpace { .. }) => {
                self.stuck = Some(input);
                out.push(LogInput::StoreNoSpace(true).into());
            }
            // A snapshot has replaced the tables in the meantime.
            Err(StoreError::Superseded { .. } | StoreError::NotPending) => {
                out.push(ApplyInput::CheckpointDone(None).into());
            }
            Err(error) => out.push(failure_output("writing a checkpoint", &error)),
        }
        self.report_space(out);
    }

    fn retain_after_panic(&mut self, input: CheckpointInput, message: &str, out: &mut Vec<StageOutput>) {
        let doubled = self.backoff.map_or(0, |backoff| 2 * backoff.retries);
        let retries = doubled.clamp(PANIC_BACKOFF_RETRIES_MIN, PANIC_BACKOFF_RETRIES_MAX);
        self.backoff = Some(PanicBackoff { retries, remaining: retries });
        self.stuck = Some(input);
        out.extend([Task::Checkpoint.report_panic(message), LogInput::CheckpointPanicked.into()]);
    }

    /// Returns whether a checkpoint is waiting to be retried.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.stuck.is_some()
    }

    /// Returns whether neither disk is close to full.
    #[must_use]
    pub fn has_space(&self) -> bool {
        self.reported_space == DiskSpace::Enough && self.log_reserve.space() == DiskSpace::Enough
    }

    /// Retries the retained checkpoint, unless it panicked too recently.
    pub fn retry(&mut self, pace: &mut dyn WritePacer, out: &mut Vec<StageOutput>) {
        if let Some(backoff) = self.backoff.as_mut().filter(|backoff| backoff.remaining > 0) {
            backoff.remaining -= 1;
        } else if let Some(input) = self.stuck.take() {
            self.step(input, pace, out);
        }
    }

    /// Returns the index of the last durable checkpoint.
    #[must_use]
    pub fn durable_index(&self) -> LogIndex {
        self.store.durable_index()
    }

    /// Returns whether a checkpoint should be taken soon, to drop a corrupt file or to reclaim a vacated
    /// segment without waiting for more writes.
    fn needs_checkpoint(&self) -> bool {
        let would_free_space = || self.is_idle && self.store.has_vacated_segments();
        self.stuck.is_none() && (self.store.needs_checkpoint() || would_free_space())
    }

    /// Performs a bounded amount of background work: merging runs, folding paged tables, rewriting segments,
    /// erasing, rebuilding a corrupt index and deleting files. Returns true if more remains.
    pub fn run_background_work(&mut self, pace: &mut dyn WritePacer, out: &mut Vec<StageOutput>) -> bool {
        let more = self.maintain_files(pace).unwrap_or_else(|error| {
            out.push(failure_output("background work on the store", &error));
            false
        });
        out.extend(
            std::mem::take(&mut self.corrupt_records).into_iter().map(|at| TransferInput::Repair(at).into()),
        );
        if self.needs_checkpoint() {
            out.push(ApplyInput::CheckpointNow.into());
        }
        self.report_space(out);
        more
    }

    fn maintain_files(&mut self, pace: &mut dyn WritePacer) -> Result<bool, StoreError> {
        self.refresh_space();
        let erased = self.erase()?;
        let merged = self.merge(pace)? | (self.store.reindex_step()? == MergeStep::More);
        let folded = self.fold()?;
        let mut step = self.rewrite()?;
        for _ in 1..REWRITE_STEPS_TO_CATCH_UP {
            if !matches!(step, RewriteStep::More | RewriteStep::Vacated { .. }) || !self.is_behind() {
                break;
            }
            step = self.rewrite()?;
        }
        let rewritten = step == RewriteStep::More;
        self.store.collect_garbage()?;
        self.is_idle = !merged && !folded && !rewritten;
        Ok(merged || folded || rewritten || erased)
    }

    /// Runs steps of the requested erasure, and returns true if it made progress.
    fn erase(&mut self) -> Result<bool, StoreError> {
        for steps in 0..ERASURE_STEPS {
            match self.store.erasure_step() {
                Ok(ErasureStep::More) => continue,
                Ok(ErasureStep::Idle) | Err(StoreError::NoSpace { .. }) => {}
                Ok(ErasureStep::Corrupt(leaf)) => self.corrupt_records.push(leaf.at),
                Err(error) => return Err(error),
            }
            return Ok(steps > 0);
        }
        Ok(true)
    }

    /// Returns whether an erasure is in progress. It may be waiting for readers, which do not wake this stage.
    #[must_use]
    pub fn is_erasing(&self) -> bool {
        self.store.is_erasing()
    }

    /// Runs fold steps, and returns true if more remain.
    fn fold(&mut self) -> Result<bool, StoreError> {
        for _ in 0..FOLD_STEPS {
            match self.store.fold_step()? {
                FoldStep::More => {}
                FoldStep::Idle | FoldStep::Full => return Ok(false),
                FoldStep::Corrupt(leaf) => {
                    self.corrupt_records.push(leaf.at);
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns whether so much space is dead that reclaiming it cannot wait for idle time.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.store.is_mostly_dead()
    }

    fn rewrite(&mut self) -> Result<RewriteStep, StoreError> {
        let step = match self.store.rewrite_step(REWRITE_BYTES_PER_STEP) {
            Err(StoreError::NoSpace { .. }) => RewriteStep::Full,
            step => step?,
        };
        if let RewriteStep::Corrupt { records, .. } = &step {
            self.corrupt_records.extend(records.iter().map(|record| record.at));
        }
        Ok(step)
    }

    /// Merges excess runs. Their number matters because startup reads all of them and snapshots include them.
    fn merge_excess_runs(&mut self, pace: &mut dyn WritePacer) -> Result<(), StoreError> {
        for _ in 0..self.store.excess_runs().min(MERGE_STEPS_TO_CATCH_UP) {
            if !self.merge(pace)? {
                break;
            }
        }
        Ok(())
    }

    /// Runs one merge step, and returns true if the index needs more work.
    fn merge(&mut self, pace: &mut dyn WritePacer) -> Result<bool, StoreError> {
        if self.merge_blocked {
            return Ok(false);
        }
        match self.store.merge_step(MERGE_ENTRIES_PER_STEP, pace) {
            Ok(step) => Ok(step == MergeStep::More),
            Err(StoreError::NoSpace { .. }) => {
                self.merge_blocked = true;
                Ok(false)
            }
            Err(error @ StoreError::Corrupt { .. }) => {
                tracing::warn!(%error, "the on-disk index is corrupt; rebuilding it from memory");
                self.store.mark_index_for_rebuild();
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }
}

fn failure_output(operation: &str, error: &StoreError) -> StageOutput {
    LogInput::Failed { reason: format!("{operation} failed: {error}") }.into()
}

#[cfg(test)]
#[path = "checkpoint_tests.rs"]
mod tests;
