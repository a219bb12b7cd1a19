//! Cluster-wide policy in addition to the settings: the history backlog, executor leases and log retention.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::apply_context::{ActionResult, ApplyContext};
use super::result::JobsResult;
use super::tables::JOBS_SINGLETONS;
use super::{backlog, retention, rows};

const KEY: &[u8] = b"policy";

/// The cluster-wide policy. All of its features are disabled until it is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsPolicy {
    /// The maximum number of entries waiting to be written to the history. 0 disables the history.
    pub backlog_max: u32,
    /// An executor that has not been seen for this long loses its running processes. 0 disables leases.
    pub lease_secs: u32,
    /// The number of log messages retained per colony. They are also subject to the retention time of closed
    /// processes. With 0, logs are removed only with their process.
    pub logs_max: u32,
}

#[must_use]
pub fn policy(tables: &Tables) -> JobsPolicy {
    rows::read_singleton(tables, KEY)
}

pub(super) fn set_policy(context: &mut ApplyContext<'_>, policy: JobsPolicy) -> ActionResult {
    if policy.backlog_max == 0 {
        backlog::mark_written(context, u64::MAX)?;
    }
    let was_enabled = needs_sweeps(context);
    context.tables.put(JOBS_SINGLETONS, KEY, &rows::encode(&policy), None);
    if needs_sweeps(context) && !was_enabled {
        retention::schedule_sweep(context, retention::SWEEP_INTERVAL_NANOS);
    }
    Ok(JobsResult::Done)
}

/// Returns whether any setting requires periodic sweeps.
pub(super) fn needs_sweeps(context: &ApplyContext<'_>) -> bool {
    context.meta.needs_sweeps() || policy(context.tables).logs_max > 0 || super::space_max(context.tables) > 0
}
