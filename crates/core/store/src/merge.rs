//! Merges runs, so that opening a store reads few of them and tombstones are eventually dropped.
//!
//! Runs are chosen by size, starting from the newest: an older run is included while it is at most twice as
//! large as all newer ones together. Each entry is therefore rewritten a logarithmic number of times.

use crate::checkpoint::{BackgroundWriter, ObsoleteFile, remove_if_exists};
use crate::config::run_path;
use crate::run::{MergedRuns, RunInfo, RunWriter};
use crate::{Store, StoreConfig, StoreError, Tables, WritePacer};

/// The state of a merge in progress.
pub(crate) struct RunMerge {
    /// The numbers of the input runs, from oldest to newest. They are adjacent in the manifest.
    inputs: Vec<u64>,
    merge: MergedRuns,
    writer: RunWriter,
    path: String,
    /// Whether the inputs include the oldest run. If so, tombstones hide nothing and can be dropped.
    includes_oldest: bool,
}

/// The result of one step of merging or similar background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeStep {
    /// There is nothing to merge.
    Idle,
    /// The step made progress; call again.
    More,
    /// The memtable has no capacity for more changes. Take a checkpoint, then call again.
    Full,
    /// The runs have been merged, and their space will be reclaimed.
    Done,
}

/// Chooses the runs to merge and returns the position of the first. The range always ends with the newest
/// run.
fn choose_runs(runs: &[RunInfo], config: &StoreConfig) -> Option<usize> {
    let mut start = runs.len().checked_sub(1)?;
    let mut total_bytes = runs[start].len;
    while start > 0 && runs[start - 1].len <= total_bytes.saturating_mul(2) {
        start -= 1;
        total_bytes += runs[start].len;
    }
    if runs.len() - start >= config.merge_width.max(2) {
        return Some(start);
    }
    (runs.len() > config.runs_max).then(|| runs.len() - config.merge_width.clamp(2, runs.len()))
}

impl Store {
    /// Merges about `entries_max` entries, starting a new merge if one is due. Blocks on disk I/O.
    /// Checkpoints may run between steps.
    pub fn merge_step(&self, entries_max: u64, pacer: &mut dyn WritePacer) -> Result<MergeStep, StoreError> {
        self.background_writer().run_guarded(|background| {
            if background.reindexing.is_some() || self.read().will_drop_old_runs() {
                // All current runs are about to be dropped.
                return Ok(MergeStep::Idle);
            }
            if background.merging.is_none() {
                background.merging = self.start_merge(background)?;
            }
            let Some(mut merging) = background.merging.take() else { return Ok(MergeStep::Idle) };
            let path = merging.path.clone();
            let result = match merging.step(entries_max, pacer) {
                Ok(false) => {
                    background.merging = Some(merging);
                    Ok(MergeStep::More)
                }
                Ok(true) => self.finish_merge(merging, background, pacer).map(|()| MergeStep::Done),
                Err(error) => Err(error),
            };
            if let Err(StoreError::NoSpace { .. } | StoreError::Corrupt { .. }) = result {
                // No manifest lists the partial output. If it cannot be deleted here, the next open deletes
                // it.
                let _ = remove_if_exists(self.disk(), &path);
            }
            result
        })
    }

    /// Aborts the merge in progress and frees its space. Returns false if there is none.
    pub fn abandon_merge(&self) -> bool {
        self.discard_merge(&mut self.background_writer())
    }

    pub(crate) fn discard_merge(&self, background: &mut BackgroundWriter) -> bool {
        let Some(merging) = background.merging.take() else { return false };
        // No manifest lists the partial output. If it cannot be deleted here, the next open deletes it.
        let _ = remove_if_exists(self.disk(), &merging.path);
        true
    }

    fn start_merge(&self, background: &mut BackgroundWriter) -> Result<Option<RunMerge>, StoreError> {
        let durable = self.durable_manifest();
        let config = self.read().config.clone();
        let merges_all = durable.runs.iter().any(|run| background.must_merge(run.number));
        let start = if merges_all { Some(0) } else { choose_runs(&durable.runs, &config) };
        let Some(start) = start else { return Ok(None) };
        let inputs = &durable.runs[start..];
        let merge = MergedRuns::open(self.disk(), background.generation, inputs)?;
        // Allocate the number only once the merge starts: a checkpoint that ran out of space may have left a
        // partial run with this number, which must be overwritten.
        let number = background.next_run_number;
        background.next_run_number += 1;
        let path = run_path(background.generation, number);
        Ok(Some(RunMerge {
            inputs: inputs.iter().map(|run| run.number).collect(),
            merge,
            writer: RunWriter::create(self.disk(), &path, number)?,
            path,
            includes_oldest: start == 0,
        }))
    }

    fn finish_merge(
        &self,
        merging: RunMerge,
        background: &mut BackgroundWriter,
        pacer: &mut dyn WritePacer,
    ) -> Result<(), StoreError> {
        let mut next = self.durable_manifest().as_ref().clone();
        let start = next
            .runs
            .iter()
            .position(|run| run.number == merging.inputs[0])
            .expect("only merges remove runs");
        let range = start..start + merging.inputs.len();
        assert!(next.runs[range.clone()].iter().map(|run| run.number).eq(merging.inputs.iter().copied()));
        let merged = merging.writer.finish(pacer)?;
        next.runs.splice(range, [merged]);
        next.counter += 1;
        next.next_run_number = background.next_run_number;
        next.commit(self.disk())?;
        self.publish_manifest(next, merging.inputs.into_iter().map(ObsoleteFile::Run).collect(), background);
        self.delete_obsolete_files(background)
    }

    /// Returns the number of runs in excess of [`StoreConfig::runs_max`].
    #[must_use]
    pub fn excess_runs(&self) -> usize {
        let runs = self.run_count();
        runs.saturating_sub(self.read().config.runs_max)
    }

    /// Returns the number of runs in the durable manifest.
    #[must_use]
    pub fn run_count(&self) -> usize {
        self.durable_manifest().runs.len()
    }
}

impl Tables {
    /// Returns whether the index was rebuilt and the checkpoint that drops the earlier runs is still pending.
    fn will_drop_old_runs(&self) -> bool {
        let frozen = self.frozen.iter().map(|frozen| &frozen.memtable);
        frozen.chain([&self.memtable]).any(|memtable| memtable.first_valid_run.is_some())
    }
}

impl RunMerge {
    /// Merges up to `entries_max` entries. Returns true once all inputs are exhausted.
    fn step(&mut self, entries_max: u64, pacer: &mut dyn WritePacer) -> Result<bool, StoreError> {
        for _ in 0..entries_max.max(1) {
            if !self.merge.advance()? {
                return Ok(true);
            }
            let change = self.merge.current();
            if change.2.is_some() || !self.includes_oldest {
                self.writer.push(change, pacer)?;
            }
        }
        Ok(false)
    }
}
