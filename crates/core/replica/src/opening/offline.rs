//! Reads the data of a stopped member: its log, and its tables after replaying that log.
//!
//! Recovery and replay write to their disks, so all functions here must be given copy-on-write disks.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_consensus::Entry;
use quorate_disk::Disk;
use quorate_ids::{LogIndex, MemberIdentity};
use quorate_models::ChangeFeeds;
use quorate_store::{CheckpointExport, Store, Unpaced};
use quorate_wal::{HardState, Wal, WalRecord};

use super::{OpenConfig, OpenError, ReplicaStages, open};
use crate::peering::lost_log;
use crate::pipeline::log_writer::decode_entry;
use crate::pipeline::{ApplyInput, CurrentTime, LogInput, StageInput, StageOutput};

/// The memory budget of the change feeds, which have no watchers here.
const FEED_BYTES: usize = 1 << 20;

/// The log of a stopped member.
#[derive(Clone, Debug)]
pub struct StoredLog {
    pub identity: MemberIdentity,
    /// The index of the store's checkpoint, or `None` if its manifest is missing or unreadable.
    pub checkpoint: Option<LogIndex>,
    /// The highest index that the member had recorded as committed. The record lags, so later entries may be
    /// committed and acknowledged too.
    pub committed: LogIndex,
    pub last: LogIndex,
    /// The entries that the WAL still holds, in order. They may begin before the checkpoint.
    pub entries: Vec<Entry>,
}

/// The reason why a stopped member's log cannot be replayed up to the requested index.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("the member has not received any data from its cluster yet; use another member's data directory")]
    NoData,
    #[error(
        "the store's checkpoint already includes all entries up to index {checkpoint}, so the replay cannot \
         stop before that; choose a later index, or use an older backup"
    )]
    BeforeCheckpoint { checkpoint: LogIndex },
    #[error("cannot replay log entry {index}: {reason}")]
    Entry { index: LogIndex, reason: String },
    #[error("cannot take a checkpoint of the replayed tables: {reason}")]
    Checkpoint { reason: String },
}

/// Recovers the WAL on `wal_disk` and returns its contents. It does not load the tables.
pub fn read_log(
    wal_disk: &Arc<dyn Disk>,
    disk: &dyn Disk,
    config: &quorate_wal::Config,
) -> Result<StoredLog, OpenError> {
    let (_, recovered) = Wal::open(wal_disk.clone(), config.clone(), None)?;
    let checkpoint = Store::read_checkpoint_index(disk, recovered.store_generation);
    let decode = |(index, term, payload)| decode_entry(index, term, payload).ok_or(OpenError::Entry(index));
    Ok(StoredLog {
        identity: recovered.identity,
        checkpoint,
        committed: recovered.hard_state.commit.max(checkpoint.unwrap_or_default()),
        last: recovered.last_index,
        entries: recovered.entries.into_iter().map(decode).collect::<Result<_, _>>()?,
    })
}

/// Replays the log up to and including `last`, or to its end if that comes first, and returns a checkpoint of
/// the result.
///
/// Every entry counts as committed, as in a force-new-cluster recovery, because an acknowledged write may be
/// in an entry that this member never learned was committed. Later entries are never applied, but an entry
/// that one of them skips is skipped.
pub fn replay_to_checkpoint(
    wal_disk: &Arc<dyn Disk>,
    disk: &Arc<dyn Disk>,
    config: OpenConfig,
    last: LogIndex,
) -> Result<CheckpointExport, ReplayError> {
    let log_end = commit_whole_log(wal_disk, &config)?;
    let last = last.min(log_end);
    // A member that has lost entries must not vote, but what it has may be all that is left.
    lost_log::clear(disk.as_ref()).map_err(OpenError::LostLogFile)?;
    let stages = open(wal_disk, disk, config, None, ChangeFeeds::new(FEED_BYTES), CurrentTime::default())?;
    match stages.store.durable_index() {
        LogIndex::ZERO => return Err(ReplayError::NoData),
        checkpoint if last < checkpoint => return Err(ReplayError::BeforeCheckpoint { checkpoint }),
        _ => {}
    }
    let mut replay = OfflineReplay { stages, last, log_end, inputs: VecDeque::new() };
    let applied = replay.run_catching_panics();
    if replay.stages.apply.applied_index() < last {
        let paused = replay.stages.apply.pause_reason();
        let paused = paused.map(|reason| format!("it failed in this replay or on the member: {reason}"));
        let reason =
            applied.err().or(paused).unwrap_or_else(|| "it needs a record that is corrupt".to_owned());
        return Err(ReplayError::Entry { index: replay.stages.apply.applied_index().next(), reason });
    }
    applied.map_err(|reason| ReplayError::Checkpoint { reason })?;
    if replay.stages.store.durable_index() < last {
        replay.inputs.push_back(StageInput::Apply(ApplyInput::CheckpointNow));
        replay.run_catching_panics().map_err(|reason| ReplayError::Checkpoint { reason })?;
    }
    let export = replay.stages.store.export();
    if export.meta().applied_index != last {
        return Err(ReplayError::Checkpoint { reason: format!("it does not reach index {last}") });
    }
    Ok(export)
}

/// Marks all entries of the WAL as committed, and returns the last index.
fn commit_whole_log(wal_disk: &Arc<dyn Disk>, config: &OpenConfig) -> Result<LogIndex, OpenError> {
    let (mut wal, recovered) = Wal::open(wal_disk.clone(), config.wal.clone(), None)?;
    let term = recovered.hard_state.term.max(recovered.last_term);
    let hard_state = HardState { term, commit: recovered.last_index, ..recovered.hard_state };
    wal.append(&[WalRecord::HardState(hard_state)])?;
    wal.write_mark()?;
    Ok(recovered.last_index)
}

/// Runs a member's stages on the caller's thread, without peers and with a clock that stands still. Using
/// the real log loop makes this replay decide everything exactly as a restart would.
struct OfflineReplay {
    stages: ReplicaStages,
    last: LogIndex,
    /// The end of the stored log. A sole voter appends to it, but the member itself never decided that.
    log_end: LogIndex,
    inputs: VecDeque<StageInput>,
}

impl OfflineReplay {
    fn run_catching_panics(&mut self) -> Result<(), String> {
        let outcome = catch_unwind(AssertUnwindSafe(|| self.run_until_idle()));
        outcome.unwrap_or_else(|_| Err("it causes a panic, which is a bug; see the message above".to_owned()))
    }

    fn run_until_idle(&mut self) -> Result<(), String> {
        let now = CurrentTime::default();
        loop {
            let mut outputs = self.stages.log_loop.run_iteration(now);
            while let Some(input) = self.inputs.pop_front() {
                self.deliver(input, &mut outputs);
            }
            if self.stages.apply.has_work() {
                outputs.extend(self.stages.apply.work(now));
            }
            outputs.extend(self.stages.log_loop.run_iteration(now));
            if let Some(reason) = &self.stages.log_loop.status().failed {
                return Err(reason.clone());
            }
            self.inputs.extend(outputs.into_iter().filter_map(|output| match output {
                StageOutput::ToStage(input) => Some(input),
                // Effects are for clients and peers, and there are none.
                StageOutput::Effect(_) => None,
            }));
            if self.inputs.is_empty() && !self.stages.apply.has_work() {
                return Ok(());
            }
        }
    }

    fn deliver(&mut self, input: StageInput, outputs: &mut Vec<StageOutput>) {
        let stages = &mut self.stages;
        match input {
            StageInput::Log(input) => stages.log_loop.step(input, CurrentTime::default()),
            StageInput::Writer(batch) => {
                let report: LogInput = stages.log_writer.step(batch);
                outputs.push(report.into());
            }
            StageInput::Apply(ApplyInput::Entries(mut entries)) => {
                entries.retain(|committed| committed.entry.index <= self.log_end);
                let wanted = entries.partition_point(|committed| committed.entry.index <= self.last);
                if wanted < entries.len() {
                    stages.apply.look_past_end(&entries.split_off(wanted));
                }
                stages.apply.step(ApplyInput::Entries(entries));
            }
            // A sole voter elects itself. It must not do a leader's work, such as expiring leases.
            StageInput::Apply(ApplyInput::Lead { .. }) | StageInput::Transfer(_) => {}
            StageInput::Apply(input) => stages.apply.step(input),
            StageInput::Checkpoint(input) => stages.checkpoint.step(input, &mut Unpaced, outputs),
        }
    }
}
