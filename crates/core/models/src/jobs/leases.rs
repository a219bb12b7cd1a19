//! Executor leases. An executor whose lease expires loses its running processes, regardless of their
//! execution time limits.
//!
//! Leases are measured in cluster time, so they do not expire while the cluster has no leader.

use quorate_store::Tables;

use super::apply_context::{ActionResult, ApplyContext};
use super::deadlines::DeadlineKind;
use super::ids::{Identity, ObjectNumber};
use super::object_rows::Executor;
use super::objects::{self, StoredObject};
use super::policy::{JobsPolicy, policy};
use super::process::NANOS_PER_SECOND;
use super::result::JobsResult;
use super::tables::{JOBS_IDENTITIES, JOBS_LEASES};
use super::tasks::Task;
use super::{memory, rows};

impl JobsPolicy {
    /// Returns the minimum interval between lease renewals. Leases are extended by this amount to compensate.
    /// Returns 0 if leases are disabled.
    #[must_use]
    pub fn renewal_nanos(&self) -> u64 {
        u64::from(self.lease_secs) * NANOS_PER_SECOND / 4
    }
}

/// Returns the executors with this identity, in any colony, that are running at least one process.
#[must_use]
pub fn busy_executors(tables: &Tables, identity: Identity) -> Vec<StoredObject<Executor>> {
    let keys = rows::keys_with_prefix(tables, JOBS_IDENTITIES, &identity.0, usize::MAX);
    let executor = |key: &Vec<u8>| {
        objects::get::<Executor>(tables, ObjectNumber::from_key(tables.get(JOBS_IDENTITIES, key)?.row))
    };
    keys.iter().filter_map(executor).filter(|executor| executor.value.running > 0).collect()
}

pub(super) fn renew_leases(context: &mut ApplyContext<'_>) -> ActionResult {
    for executor in busy_executors(context.tables, context.sender) {
        let colony = executor.value.colony;
        let renewed = Executor { last_seen: context.now(), ..executor.value };
        memory::charge_to(context, colony, |context| {
            objects::update(context.tables, executor.number, &renewed);
            extend_lease(context, colony, executor.number);
        });
    }
    Ok(JobsResult::Done)
}

pub(super) fn extend_lease(context: &mut ApplyContext<'_>, colony: ObjectNumber, executor: ObjectNumber) {
    let policy = policy(context.tables);
    drop_lease(context.tables, colony, executor);
    if policy.lease_secs > 0 {
        let nanos = u64::from(policy.lease_secs) * NANOS_PER_SECOND + policy.renewal_nanos();
        let end = context.timestamps.cluster_time.0.saturating_add(nanos);
        context.tables.put(JOBS_LEASES, &executor.key(), &rows::encode(&end), None);
        DeadlineKind::Lease.of(colony, executor).set(context.tables, 0, end);
    }
}

pub(super) fn drop_lease(tables: &mut Tables, colony: ObjectNumber, executor: ObjectNumber) {
    if let Some(end) = tables.get(JOBS_LEASES, &executor.key()).map(|entry| rows::decode(entry.row)) {
        tables.remove(JOBS_LEASES, &executor.key());
        DeadlineKind::Lease.of(colony, executor).set(tables, end, 0);
    }
}

/// Expires an executor's lease. The executor remains a member of its colony and may request work again.
pub(super) fn expire_lease(context: &mut ApplyContext<'_>, colony: ObjectNumber, executor: ObjectNumber) {
    drop_lease(context.tables, colony, executor);
    if policy(context.tables).lease_secs > 0 {
        Task::ReleaseProcesses { executor, started_through: context.now(), is_timeout: true }
            .start(context, colony);
    }
}
