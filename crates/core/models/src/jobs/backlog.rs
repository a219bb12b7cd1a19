//! The backlog of closed processes, finished workflows and logs that have yet to be written to an external
//! history.
//!
//! Invariants:
//!
//! - Positions start at 1, have no gaps, and are the same on all members.
//! - Retention does not remove an object while a backlog entry refers to it.
//! - A full backlog drops its oldest entry.

use std::ops::ControlFlow;

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::apply_context::{ActionResult, ApplyContext, StepResult};
use super::ids::ObjectNumber;
use super::policy::policy;
use super::result::JobsResult;
use super::rows;
use super::tables::{JOBS_BACKLOG, JOBS_SINGLETONS};
use super::tasks::Task;

const KEY: &[u8] = b"position";

/// A reference to an object that is final and will not change again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryItem {
    Process(ObjectNumber),
    Graph(ObjectNumber),
    /// A log message, identified by its colony and the Raft log index of its command.
    Log {
        colony: ObjectNumber,
        log_index: u64,
    },
}

/// An entry of the backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogEntry {
    pub position: u64,
    /// Wall clock time in nanoseconds.
    pub time_ns: u64,
    pub item: HistoryItem,
}

/// Returns up to `max` entries after the position `after`.
#[must_use]
pub fn backlog(tables: &Tables, after: u64, max: usize) -> Vec<BacklogEntry> {
    let mut entries = Vec::new();
    tables.scan(JOBS_BACKLOG, &after.saturating_add(1).to_be_bytes(), None, &mut |key, entry| {
        if entries.len() == max {
            return ControlFlow::Break(());
        }
        let (time_ns, item) = rows::decode(entry.row);
        entries.push(BacklogEntry { position: ObjectNumber::from_key(key).0, time_ns, item });
        ControlFlow::Continue(())
    });
    entries
}

/// Returns the most recently assigned position.
#[must_use]
pub fn last_position(tables: &Tables) -> u64 {
    rows::read_singleton(tables, KEY)
}

/// Returns the highest position that is no longer in the backlog.
#[must_use]
pub fn written_position(tables: &Tables) -> u64 {
    last_position(tables) - tables.len(JOBS_BACKLOG)
}

pub(super) fn add_to_backlog(context: &mut ApplyContext<'_>, item: HistoryItem) {
    let backlog_max = u64::from(policy(context.tables).backlog_max);
    if backlog_max == 0 {
        return;
    }
    if context.tables.len(JOBS_BACKLOG) >= backlog_max {
        drop_oldest(context.tables);
    }
    let position = last_position(context.tables) + 1;
    context.tables.put(JOBS_SINGLETONS, KEY, &rows::encode(&position), None);
    context.tables.put(JOBS_BACKLOG, &position.to_be_bytes(), &rows::encode(&(context.now(), item)), None);
}

fn drop_oldest(tables: &mut Tables) {
    let oldest = written_position(tables) + 1;
    tables.remove(JOBS_BACKLOG, &oldest.to_be_bytes());
}

pub(super) fn mark_written(context: &mut ApplyContext<'_>, through: u64) -> ActionResult {
    let through = through.min(last_position(context.tables));
    Task::TruncateBacklog { through }.start(context, ObjectNumber(0));
    Ok(JobsResult::Done)
}

/// Drops the entries up to the position `through`.
pub(super) fn truncate(context: &mut ApplyContext<'_>, through: u64) -> StepResult {
    for _ in written_position(context.tables)..through {
        context.spend(1)?;
        drop_oldest(context.tables);
    }
    Ok(())
}

/// Returns the wall clock time of the oldest backlog entry. Objects that finished at or after it may not be
/// in the history yet.
pub(super) fn unwritten_since(tables: &Tables) -> u64 {
    backlog(tables, written_position(tables), 1).first().map_or(u64::MAX, |oldest| oldest.time_ns)
}
