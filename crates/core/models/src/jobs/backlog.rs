//! What waits to be written to a history outside the cluster: closed processes, workflows that are over, and logs.
//!
//! Invariants: positions count from 1 without a gap, equally on all members; what an entry names is not forgotten for its age
//! while the entry is there; a backlog that is full loses its oldest entry.

use std::ops::ControlFlow;

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::ids::Number;
use super::policy::policy;
use super::reply::Reply;
use super::rows;
use super::tables::{JOBS_BACKLOG, JOBS_MARKS};
use super::turn::{ApplyContext, Done};

const KEY: &[u8] = b"position";

/// Something that changes no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ended {
    Process(Number),
    Graph(Number),
    /// With the log index of its command.
    Log {
        colony: Number,
        place: u64,
    },
}

/// An entry of the backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unwritten {
    pub position: u64,
    /// Nanoseconds of wall time.
    pub at: u64,
    pub what: Ended,
}

/// Up to `max` entries after a position.
#[must_use]
pub fn backlog(tables: &Tables, after: u64, max: usize) -> Vec<Unwritten> {
    let mut found = Vec::new();
    tables.scan(JOBS_BACKLOG, &after.saturating_add(1).to_be_bytes(), None, &mut |key, entry| {
        if found.len() == max {
            return ControlFlow::Break(());
        }
        let (at, what) = rows::read(entry.row);
        found.push(Unwritten { position: Number::of_key(key).0, at, what });
        ControlFlow::Continue(())
    });
    found
}

/// The position that was given out last.
#[must_use]
pub fn last_position(tables: &Tables) -> u64 {
    rows::mark(tables, KEY)
}

/// The position up to which nothing waits any more.
#[must_use]
pub fn written_position(tables: &Tables) -> u64 {
    last_position(tables) - tables.len(JOBS_BACKLOG)
}

pub(super) fn note_for_history(context: &mut ApplyContext<'_>, what: Ended) {
    let backlog_max = u64::from(policy(context.tables).backlog_max);
    if backlog_max == 0 {
        return;
    }
    if context.tables.len(JOBS_BACKLOG) >= backlog_max {
        drop_oldest(context.tables);
    }
    let position = last_position(context.tables) + 1;
    context.tables.put(JOBS_MARKS, KEY, &rows::write(&position), None);
    context.tables.put(JOBS_BACKLOG, &position.to_be_bytes(), &rows::write(&(context.now(), what)), None);
}

fn drop_oldest(tables: &mut Tables) {
    let oldest = written_position(tables) + 1;
    tables.remove(JOBS_BACKLOG, &oldest.to_be_bytes());
}

pub(super) fn written(context: &mut ApplyContext<'_>, through: u64) -> Done {
    for _ in written_position(context.tables)..through.min(last_position(context.tables)) {
        context.spend()?;
        drop_oldest(context.tables);
    }
    Ok(Reply::Done)
}

/// What ended at this wall time or later may not be in the history yet.
pub(super) fn unwritten_since(tables: &Tables) -> u64 {
    backlog(tables, written_position(tables), 1).first().map_or(u64::MAX, |oldest| oldest.at)
}
