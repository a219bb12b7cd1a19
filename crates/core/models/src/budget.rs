//! The work budget of a command, which [`crate::Models::apply`] enforces for every model.
//!
//! Invariants:
//!
//! - All members count the same work for a command, and so reject the same commands. Only tables that are
//!   identical on all members are counted, and an attempt that had to load something is not counted at all.
//! - A command is rejected only while it can be undone completely, that is, until one of its slices has
//!   changed the tables. Up to and including that slice, all slices share one budget.
//! - A command that has only a [`BudgetShare`] is never applied in part: it completes within that share, or it
//!   is rejected.
//! - A command that cannot be rejected runs to completion. If it exceeds the budget, that is reported as an
//!   *overrun*, and is a bug in its model.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_store::{BodyLocation, StepBudget, StepOverBudget, Tables, Work, WorkKind};

use crate::mutants::planted;
use crate::{ApplyCursor, ApplyStep, EntryTimestamps, Model, TABLES};

/// The work budget of feature version 1. It determines which commands are rejected, so changing it, or
/// changing the work that a released command does, requires a new feature version.
pub const WORK_BUDGET: Work =
    Work { rows_read: 1_500_000, bytes_read: 160 << 20, rows_written: 500_000, bytes_written: 160 << 20 };

/// The byte limits grow by this multiple of the command's size, so that the largest command can be stored.
const BYTES_PER_COMMAND_BYTE: u64 = 2;
/// The number of rows that a sliced command may read, beyond the budget, for each row that it writes.
const READS_PER_ROW_WRITTEN: u64 = 16;

/// Whether each table is counted, by table ID. Local tables are not, because members compact them at their
/// own pace.
static COUNTED_TABLES: [bool; 256] = {
    let (mut counted, mut model) = ([false; 256], 0);
    while model < TABLES.len() {
        let mut index = 0;
        while index < TABLES[model].len() {
            counted[TABLES[model][index].id.0 as usize] = TABLES[model][index].compared;
            index += 1;
        }
        model += 1;
    }
    counted
};

/// The part of the work budget that a log entry grants its command: the budget halved some number of times.
///
/// A client may have many commands in flight only if each has a small share, which bounds how long they can
/// delay others. The default is the whole budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BudgetShare {
    halvings: u8,
}

impl BudgetShare {
    pub const FULL: Self = Self { halvings: 0 };
    /// Enough for an ordinary put or compare-and-swap.
    pub const SMALLEST: Self = Self { halvings: 13 };

    /// Returns the budget halved this many times, or `None` if that is less than [`Self::SMALLEST`].
    #[must_use]
    pub fn from_halvings(halvings: u8) -> Option<Self> {
        (halvings <= Self::SMALLEST.halvings).then_some(Self { halvings })
    }

    #[must_use]
    pub fn halvings(self) -> u8 {
        self.halvings
    }

    /// Returns this share doubled `times` times, but at most the whole budget.
    #[must_use]
    pub fn doubled(self, times: u8) -> Self {
        Self { halvings: self.halvings.saturating_sub(times) }
    }

    /// Returns this share of `budget`.
    #[must_use]
    pub fn of(self, budget: Work) -> Work {
        Work {
            rows_read: budget.rows_read >> self.halvings,
            bytes_read: budget.bytes_read >> self.halvings,
            rows_written: budget.rows_written >> self.halvings,
            bytes_written: budget.bytes_written >> self.halvings,
        }
    }
}

/// The reason why a command that is in the log was rejected, independently of its model. All members reject
/// it alike, and it changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyRejection {
    #[error(
        "request exceeds the work budget of {limit} {kind}; nothing was changed; split it into smaller \
         requests"
    )]
    OverBudget { kind: WorkKind, limit: u64 },
    /// The command needs more than its [`BudgetShare`]. The member that proposed it tries a larger one.
    #[error("request exceeds its share of the work budget; nothing was changed; retry it")]
    OverShare,
    /// The members could not apply the command, and the cluster has skipped its entry.
    #[error(
        "the request triggered a bug in Quorate and had no effect; do not retry it. The members' logs have \
         the details under log entry {index}"
    )]
    Skipped { index: quorate_ids::LogIndex },
}

/// The limits of one command, and the work that it has done so far.
#[derive(Clone, Debug)]
pub struct CommandBudget {
    limits: Work,
    used: Work,
    is_partial_share: bool,
    can_reject: bool,
    has_overrun: bool,
    is_restarting: bool,
    retained_bodies: BTreeMap<BodyLocation, Bytes>,
}

impl Default for CommandBudget {
    fn default() -> Self {
        Self::new(WORK_BUDGET, 0)
    }
}

impl CommandBudget {
    /// Creates the budget for a command whose encoding has `command_bytes` bytes.
    #[must_use]
    pub fn new(budget: Work, command_bytes: usize) -> Self {
        Self::with_share(budget, BudgetShare::FULL, command_bytes)
    }

    /// Like [`Self::new`], for a command that has only `share` of the budget.
    #[must_use]
    pub fn with_share(budget: Work, share: BudgetShare, command_bytes: usize) -> Self {
        let bytes = BYTES_PER_COMMAND_BYTE * command_bytes as u64;
        let limits = share.of(budget).saturating_add(Work {
            bytes_read: bytes,
            bytes_written: bytes,
            ..Work::default()
        });
        Self {
            limits,
            used: Work::default(),
            is_partial_share: share != BudgetShare::FULL,
            can_reject: true,
            has_overrun: false,
            is_restarting: false,
            retained_bodies: BTreeMap::new(),
        }
    }

    /// Makes the command run to completion whatever it costs. This is for the leader's own commands: nobody
    /// could make a rejected expiry smaller, and the leader would propose it again forever.
    #[must_use]
    pub fn never_rejecting(self) -> Self {
        Self { can_reject: false, ..self }
    }

    /// Returns the work of all slices so far, including one that was stopped at a limit.
    #[must_use]
    pub fn used(&self) -> Work {
        self.used
    }

    /// Returns whether the command exceeded its budget when it could not be rejected.
    #[must_use]
    pub fn has_overrun(&self) -> bool {
        self.has_overrun
    }

    /// Returns the first limit that the command exceeds once a slice with this work is added.
    fn exceeded_limit(&self, work: Work) -> Option<WorkKind> {
        let total = self.used.saturating_add(work);
        WorkKind::ALL.into_iter().find(|&kind| self.can_reject && total.get(kind) > self.limits.get(kind))
    }

    fn record_slice(&mut self, work: Work, has_changes: bool) {
        self.used = self.used.saturating_add(work);
        self.can_reject &= !has_changes;
        let reads_for_writes = self.used.rows_written.saturating_mul(READS_PER_ROW_WRITTEN);
        self.has_overrun |= work.exceeds(&self.limits)
            || self.used.rows_read > self.limits.rows_read.saturating_add(reads_for_writes);
    }

    fn reject(&mut self, work: Work, kind: WorkKind) -> ApplyRejection {
        self.used = self.used.saturating_add(work);
        if self.is_partial_share {
            return ApplyRejection::OverShare;
        }
        ApplyRejection::OverBudget { kind, limit: self.limits.get(kind) }
    }
}

/// Applies one slice of a command within the budget in `cursor`.
///
/// If the caller has begun a step, it stays open, so that the caller can still roll the slice back.
pub(crate) fn apply_within_budget<M: Model>(
    model: &mut M,
    tables: &mut Tables,
    command: &M::Command,
    timestamps: &EntryTimestamps,
    cursor: &mut ApplyCursor,
) -> Result<ApplyStep<M::CommandResult>, ApplyRejection> {
    let is_callers_step = tables.is_in_step();
    supply_retained_bodies(cursor);
    // A slice is interrupted only if it exceeds the whole budget by itself. The total is checked when it has
    // ended, because until then it may turn out to be an attempt that does not count.
    let budget = StepBudget {
        limits: if cursor.budget.can_reject { cursor.budget.limits } else { Work::UNLIMITED },
        counted_tables: &COUNTED_TABLES,
        counts_reads: !M::resumes_after_loading(command),
    };
    let step = match tables.run_step(budget, |tables| model.apply(tables, command, timestamps, cursor)) {
        Ok(step) => step,
        Err(over_budget) => {
            model.restore_after_rollback(tables);
            return reject_or_restart(cursor, tables.step_work(), over_budget);
        }
    };
    let work = tables.step_work();
    // After a slice with changes the command could no longer be rejected, and would outgrow its share.
    let would_continue = matches!(step, ApplyStep::More) && tables.step_has_changes();
    let outgrown = (would_continue && cursor.budget.is_partial_share).then_some(WorkKind::RowsWritten);
    if matches!(step, ApplyStep::NeedBodies(_)) {
        debug_assert!(!tables.step_has_changes(), "a slice that needs bodies must change nothing");
    } else if let Some(kind) = cursor.budget.exceeded_limit(work).or(outgrown) {
        tables.roll_back_step();
        model.restore_after_rollback(tables);
        return Err(cursor.budget.reject(work, kind));
    } else {
        cursor.budget.record_slice(work, tables.step_has_changes());
    }
    if !is_callers_step {
        tables.commit_step();
    }
    Ok(step)
}

/// Rejects a command whose slice was interrupted, unless the slice was missing data. A member that has the
/// data in memory may take a shorter path, so the command then starts again once the data is loaded.
fn reject_or_restart<R>(
    cursor: &mut ApplyCursor,
    work: Work,
    over_budget: StepOverBudget,
) -> Result<ApplyStep<R>, ApplyRejection> {
    let mut needed = over_budget.missing_leaves;
    needed.extend(over_budget.cold_bodies.into_iter().filter(|at| !cursor.loaded.contains_key(at)));
    if needed.is_empty() || planted!(RejectBeforeLoading) {
        return Err(cursor.budget.reject(work, over_budget.kind));
    }
    cursor.state.clear();
    cursor.budget.used = Work::default();
    cursor.budget.is_restarting = true;
    Ok(ApplyStep::NeedBodies(needed))
}

/// Gives every slice of a restarted command the bodies that were loaded for the restart. Models may drop them
/// between slices, and the command would then be interrupted at the same point forever.
fn supply_retained_bodies(cursor: &mut ApplyCursor) {
    let ApplyCursor { loaded, budget, .. } = cursor;
    if std::mem::take(&mut budget.is_restarting) {
        budget.retained_bodies.extend(loaded.clone());
    }
    loaded.extend(budget.retained_bodies.iter().map(|(at, body)| (*at, body.clone())));
}
