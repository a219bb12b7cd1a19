//! Leases of executors: one that is not heard of loses what it runs, whatever time its processes were given.
//!
//! A lease runs by cluster time, so none ends because nobody led.

use quorate_store::Tables;

use super::ids::{Identity, Number};
use super::indexes::{self, Clock, Due};
use super::objects::{self, Found};
use super::parties::Executor;
use super::policy::{Policy, policy};
use super::process::NANOS_PER_SECOND;
use super::reply::Reply;
use super::tables::{JOBS_IDENTITIES, JOBS_LEASES};
use super::turn::{ApplyContext, Done};
use super::{executors, rows, work};

impl Policy {
    /// Servers renew a lease no more often than this, and it lasts longer by as much. 0: there are no leases.
    #[must_use]
    pub fn renewal_nanos(&self) -> u64 {
        u64::from(self.lease_secs) * NANOS_PER_SECOND / 4
    }
}

/// The executors that somebody is, in whatever colony, and that run something.
#[must_use]
pub fn busy_executors(tables: &Tables, who: Identity) -> Vec<Found<Executor>> {
    let keys = rows::keys_below(tables, JOBS_IDENTITIES, &who.0, usize::MAX);
    let executor = |key: &Vec<u8>| {
        objects::get::<Executor>(tables, Number::of_key(tables.get(JOBS_IDENTITIES, key)?.row))
    };
    keys.iter().filter_map(executor).filter(|executor| executor.is.running > 0).collect()
}

pub(super) fn renew(context: &mut ApplyContext<'_>) -> Done {
    for executor in busy_executors(context.tables, context.by) {
        objects::change(context.tables, executor.number, &Executor { heard: context.now(), ..executor.is });
        extend_lease(context, executor.number);
    }
    Ok(Reply::Done)
}

pub(super) fn extend_lease(context: &mut ApplyContext<'_>, executor: Number) {
    let policy = policy(context.tables);
    drop_lease(context.tables, executor);
    if policy.lease_secs > 0 {
        let nanos = u64::from(policy.lease_secs) * NANOS_PER_SECOND + policy.renewal_nanos();
        let end = context.stamps.cluster_time.0.saturating_add(nanos);
        context.tables.put(JOBS_LEASES, &executor.key(), &rows::write(&end), None);
        indexes::set_deadline(context.tables, Clock::Cluster, Due::Lease, executor, 0, end);
    }
}

fn drop_lease(tables: &mut Tables, executor: Number) {
    if let Some(end) = tables.get(JOBS_LEASES, &executor.key()).map(|entry| rows::read(entry.row)) {
        tables.remove(JOBS_LEASES, &executor.key());
        indexes::set_deadline(tables, Clock::Cluster, Due::Lease, executor, end, 0);
    }
}

/// The executor stays a member of its colony, and may ask for work again.
pub(super) fn end_lease(context: &mut ApplyContext<'_>, executor: Number) {
    drop_lease(context.tables, executor);
    let executor = objects::get(context.tables, executor).filter(|_| policy(context.tables).lease_secs > 0);
    for process in executor.map(|executor| executors::run_by(context.tables, &executor)).unwrap_or_default() {
        work::run_out(context, process, "The executor was not heard of for as long as its lease lasts");
    }
}
