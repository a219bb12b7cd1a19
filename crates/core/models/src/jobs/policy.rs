//! What holds for the whole cluster beyond its settings: history, leases of executors, how many logs are kept.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::reply::Reply;
use super::tables::{JOBS_BACKLOG, JOBS_MARKS};
use super::turn::{ApplyContext, Done};
use super::{removal, rows};

const KEY: &[u8] = b"policy";

/// A cluster that was never told has none of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Entries that may wait to be written to the history; 0: there is no history.
    pub backlog_max: u32,
    /// An executor that was not heard of for so long loses what it runs; 0: never.
    pub lease_secs: u32,
    /// Logs that are kept of each colony, and no longer than closed processes; 0: they go with their process alone.
    pub logs_max: u32,
}

#[must_use]
pub fn policy(tables: &Tables) -> Policy {
    rows::mark(tables, KEY)
}

pub(super) fn set_policy(context: &mut ApplyContext<'_>, policy: Policy) -> Done {
    if policy.backlog_max == 0 {
        removal::forget_below(context, JOBS_BACKLOG, b"")?;
    }
    let was_swept = sweeps(context);
    context.tables.put(JOBS_MARKS, KEY, &rows::write(&policy), None);
    if sweeps(context) && !was_swept {
        removal::plan_sweep(context);
    }
    Ok(Reply::Done)
}

/// Whether anything goes by itself.
pub(super) fn sweeps(context: &ApplyContext<'_>) -> bool {
    context.meta.sweeps() || policy(context.tables).logs_max > 0 || super::space_max(context.tables) > 0
}
