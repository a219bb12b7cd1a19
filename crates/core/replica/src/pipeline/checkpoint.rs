//! The checkpoint stage: writes frozen fronts in the background, and gives dead space back.
//!
//! Invariant: the log loop hears of a checkpoint only once it is durable. A checkpoint that finds no space is kept and
//! tried again; its front stays in memory until then. On a full disk the reserve is drawn on for checkpoints, never for
//! merging: that begins again where it found no space.

use std::sync::Arc;

use quorate_consensus::Membership;
use quorate_ids::LogIndex;
use quorate_store::{FoldStep, Frozen, Location, MergeStep, Pace, RewriteStep, Store, StoreError};

use super::reserve::{Reserve, with_room};
use crate::frame::{SnapshotPoint, Space};
use crate::pipeline::{ApplyInput, LogInput, Output, TransferInput};

/// Index entries that one step of merging runs touches.
const MERGE_ENTRIES_PER_STEP: u64 = 16 * 1024;
/// For each run too many a checkpoint takes such a step itself, for under steady writes the background may never have the time.
/// It takes these at most, which is several times what it adds.
const MERGE_STEPS_TO_CATCH_UP: usize = 64;
/// Bytes of records that one step of rewriting a segment touches.
const REWRITE_BYTES_PER_STEP: usize = 256 * 1024;
/// So many such steps are taken at once while the segments are mostly dead: together they read twice what a front holds at most,
/// so that more comes back than the next checkpoint adds.
const REWRITE_STEPS_TO_CATCH_UP: usize = 128;
/// Steps of folding that one step of background work takes: two for each leaf of a paged table.
const FOLD_STEPS: usize = 128;

/// A checkpoint to write.
#[derive(Debug)]
pub struct CheckpointInput {
    pub frozen: Frozen,
    pub point: SnapshotPoint,
    pub membership: Membership,
}

/// The stage that writes checkpoints.
pub struct CheckpointStage {
    store: Store,
    stuck: Option<CheckpointInput>,
    damaged: Vec<Location>,
    reserve: Arc<Reserve>,
    /// That of the log, where it is on another disk.
    log_reserve: Arc<Reserve>,
    told: Space,
    /// A merge found no space: none is begun before a checkpoint, or the return of space, changed that.
    merge_blocked: bool,
    /// There was nothing to do in the background.
    rests: bool,
}

impl CheckpointStage {
    #[must_use]
    pub fn new(store: Store, reserve: Arc<Reserve>, log_reserve: Arc<Reserve>) -> Self {
        Self {
            store,
            stuck: None,
            damaged: Vec::new(),
            reserve,
            log_reserve,
            told: Space::Enough,
            merge_blocked: false,
            rests: false,
        }
    }

    /// How much space the store's disk has, if that changed.
    fn tell_space(&mut self, out: &mut Vec<Output>) {
        let space = if self.is_stuck() { Space::Last } else { self.reserve.space() };
        if std::mem::replace(&mut self.told, space) != space {
            out.push(LogInput::StoreSpace(space).into());
        }
    }

    fn look_for_space(&mut self) {
        let was_full = self.reserve.space().is_full();
        self.reserve.follow(self.store.data_bytes());
        self.reserve.look();
        if !Arc::ptr_eq(&self.reserve, &self.log_reserve) {
            self.log_reserve.look();
        }
        self.merge_blocked &= was_full == self.reserve.space().is_full();
    }

    /// Finds space for a checkpoint: what a merge holds that is under way, then a piece of the reserve.
    fn make_room(&mut self) -> bool {
        if self.store.abandon_merge() {
            self.merge_blocked = true;
            return true;
        }
        self.reserve.give()
    }

    /// Writes a checkpoint; blocks for the disk and the pace. One that finds no space is kept: [`Self::is_stuck`].
    pub fn step(&mut self, input: CheckpointInput, pace: &mut dyn Pace, out: &mut Vec<Output>) {
        assert!(self.stuck.is_none(), "one checkpoint is under way at a time");
        let meta = input.frozen.meta();
        assert_eq!(meta.applied_index, input.point.index, "the log is freed as far as the front goes");
        assert_eq!(meta.applied_term, input.point.term, "followers are offered what the front is");
        self.rests = false;
        let store = self.store.clone();
        let is_no_space = |error: &StoreError| matches!(error, StoreError::NoSpace { .. });
        let written = with_room(|| store.checkpoint(&input.frozen, pace), is_no_space, || self.make_room());
        self.merge_blocked &= written.is_err();
        self.look_for_space();
        match written {
            Ok(_) => {
                let CheckpointInput { point, membership, .. } = input;
                out.push(ApplyInput::CheckpointDone(Some(point.index)).into());
                out.push(LogInput::StoreNoSpace(false).into());
                out.push(LogInput::Checkpointed { point, membership }.into());
                out.extend(self.keep_runs_few(pace).err().map(|error| failed("merging runs", &error)));
            }
            Err(StoreError::NoSpace { .. }) => {
                self.stuck = Some(input);
                out.push(LogInput::StoreNoSpace(true).into());
            }
            // A snapshot took the tables' place meanwhile.
            Err(StoreError::Superseded { .. } | StoreError::NotPending) => {
                out.push(ApplyInput::CheckpointDone(None).into());
            }
            Err(error) => out.push(failed("a checkpoint", &error)),
        }
        self.tell_space(out);
    }

    /// True while a checkpoint waits for space.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.stuck.is_some()
    }

    /// True while no disk is anywhere near full.
    #[must_use]
    pub fn has_space(&self) -> bool {
        self.told == Space::Enough && self.log_reserve.space() == Space::Enough
    }

    /// Tries the checkpoint that found no space once more.
    pub fn retry(&mut self, pace: &mut dyn Pace, out: &mut Vec<Output>) {
        if let Some(input) = self.stuck.take() {
            self.step(input, pace, out);
        }
    }

    /// The index of the last durable checkpoint.
    #[must_use]
    pub fn durable_index(&self) -> LogIndex {
        self.store.durable_index()
    }

    /// True where a checkpoint should be made soon: so that a damaged file can go, or one that holds nothing any more, so
    /// that space comes back without waiting for more to be written.
    fn wants_checkpoint(&self) -> bool {
        let frees = || self.rests && self.store.has_vacated();
        self.stuck.is_none() && (self.store.wants_checkpoint() || frees())
    }

    /// A bounded piece of background work: merging runs, writing changes into the leaves of paged tables, rewriting segments,
    /// writing a damaged index anew, removing files. True if there is more.
    pub fn background(&mut self, pace: &mut dyn Pace, out: &mut Vec<Output>) -> bool {
        let more = self.look_after_files(pace).unwrap_or_else(|error| {
            out.push(failed("background work on the store", &error));
            false
        });
        out.extend(std::mem::take(&mut self.damaged).into_iter().map(|at| TransferInput::Mend(at).into()));
        if self.wants_checkpoint() {
            out.push(ApplyInput::CheckpointNow.into());
        }
        self.tell_space(out);
        more
    }

    fn look_after_files(&mut self, pace: &mut dyn Pace) -> Result<bool, StoreError> {
        self.look_for_space();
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
        self.store.collect()?;
        self.rests = !merged && !folded && !rewritten;
        Ok(merged || folded || rewritten)
    }

    /// True if there is more to fold.
    fn fold(&mut self) -> Result<bool, StoreError> {
        for _ in 0..FOLD_STEPS {
            match self.store.fold_step()? {
                FoldStep::More => {}
                FoldStep::Idle | FoldStep::Full => return Ok(false),
                FoldStep::Damaged(leaf) => {
                    self.damaged.push(leaf.at);
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// True where so much space is held by what nobody needs that giving it back can't wait until there is time.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.store.is_mostly_dead()
    }

    fn rewrite(&mut self) -> Result<RewriteStep, StoreError> {
        let step = match self.store.rewrite_step(REWRITE_BYTES_PER_STEP) {
            Err(StoreError::NoSpace { .. }) => RewriteStep::Full,
            step => step?,
        };
        if let RewriteStep::Damaged { records, .. } = &step {
            self.damaged.extend(records.iter().map(|record| record.at));
        }
        Ok(step)
    }

    /// A start reads all runs, and a snapshot has them.
    fn keep_runs_few(&mut self, pace: &mut dyn Pace) -> Result<(), StoreError> {
        for _ in 0..self.store.excess_runs().min(MERGE_STEPS_TO_CATCH_UP) {
            if !self.merge(pace)? {
                break;
            }
        }
        Ok(())
    }

    /// True if there is more to do for the index.
    fn merge(&mut self, pace: &mut dyn Pace) -> Result<bool, StoreError> {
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
                tracing::warn!(%error, "a part of the index on disk is damaged; all of it is written anew");
                self.store.condemn_index();
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }
}

fn failed(what: &str, error: &StoreError) -> Output {
    LogInput::Failed { reason: format!("{what} failed: {error}") }.into()
}

#[cfg(test)]
#[path = "checkpoint_tests.rs"]
mod tests;
