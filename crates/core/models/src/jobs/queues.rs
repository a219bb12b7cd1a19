//! The queues of processes that are ready for assignment.
//!
//! A process is in the queue for its colony, executor type and location, or in one queue for each executor
//! that it names. An executor checks the heads of at most four queues, so assignment stays fast with many
//! waiting processes or many executors.
//!
//! A queue has two orders. Every process is listed by its resource requirements and then by priority time, so
//! a search skips any number of equally demanding processes at once. A process that requires resources is
//! also listed by priority time alone, which finds the best match at once if most processes fit.

use std::ops::ControlFlow;

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::apply_context::ApplyContext;
use super::ids::ObjectNumber;
use super::memory::ROW_OVERHEAD_BYTES;
use super::object_rows::Executor;
use super::process::Process;
use super::rows::{self, Name};
use super::tables::{JOBS_QUEUES, JOBS_TARGETS};

/// The resources that a process requires, or that an executor has available. 0 means no requirement or no
/// limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    pub storage_bytes: u64,
}

impl Resources {
    /// Returns whether the resources in `offer` satisfy these requirements.
    #[must_use]
    pub fn fit_within(self, offer: Self) -> bool {
        let fits = |need, offer| offer == 0 || need <= offer;
        fits(self.cpu_millis, offer.cpu_millis)
            && fits(self.memory_bytes, offer.memory_bytes)
            && fits(self.storage_bytes, offer.storage_bytes)
    }
}

/// The constraints on where a process may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub executor_type: Name,
    /// Empty means any location.
    pub location: Name,
    pub function: Name,
    pub needs: Resources,
}

/// The length of a queue key's suffix: the priority time and the process number.
const POSITION_BYTES: usize = 16;
/// The byte after a queue's prefix, which selects one of its two orders.
const BY_POSITION: u8 = 0;
const BY_NEEDS: u8 = 1;
/// The number of processes that a search examines in priority order before it searches by requirements.
const SKIPPED_PROCESSES_MAX: usize = 128;
/// The number of distinct requirements that a search examines in one queue, smallest first.
const DISTINCT_NEEDS_MAX: usize = 1024;
/// The work that is counted for a search.
pub(super) const LOOKUP_WORK: usize = 256;

/// The end of a queue key. The lowest position is assigned first.
type QueuePosition = [u8; POSITION_BYTES];

fn position_of(key: &[u8]) -> QueuePosition {
    *key.last_chunk().expect("a queue key ends with the priority time and the process number")
}

fn needs_prefix(queue: &[u8], needs: Resources) -> Vec<u8> {
    let amounts = [needs.cpu_millis, needs.memory_bytes, needs.storage_bytes].map(u64::to_be_bytes);
    [queue, &[BY_NEEDS], amounts.as_flattened()].concat()
}

fn queue_prefix(colony: ObjectNumber, executor_type: &Name, location: &Name, executor: &Name) -> Vec<u8> {
    [colony.key().to_vec(), Name::keys(&[executor_type, &location.to_lowercase(), executor])].concat()
}

pub(super) fn sortable_bytes(time: i64) -> [u8; 8] {
    (time.cast_unsigned() ^ (1 << 63)).to_be_bytes()
}

/// Returns the keys of a process in all of its queues.
fn queue_keys(tables: &Tables, number: ObjectNumber, process: &Process) -> Vec<Vec<u8>> {
    let Some(placement) = &process.placement else { return Vec::new() };
    let mut executors = targets(tables, number);
    if executors.is_empty() {
        executors.push(Name::default());
    }
    let position = [sortable_bytes(process.priority_time), number.key()];
    let mut keys = Vec::new();
    for executor in &executors {
        let queue = queue_prefix(process.colony, &placement.executor_type, &placement.location, executor);
        keys.push([&needs_prefix(&queue, placement.needs), position.as_flattened()].concat());
        if placement.needs != Resources::default() {
            keys.push([&queue, &[BY_POSITION][..], position.as_flattened()].concat());
        }
    }
    keys
}

/// Returns the executors that may run a process. If empty, any executor of the right type may.
#[must_use]
pub fn targets(tables: &Tables, number: ObjectNumber) -> Vec<Name> {
    let mut names = Vec::new();
    let prefix = number.key();
    tables.scan(JOBS_TARGETS, &prefix, rows::prefix_end(&prefix).as_deref(), &mut |_, entry| {
        names.push(rows::decode(entry.row));
        ControlFlow::Continue(())
    });
    names
}

pub(super) fn put_targets(tables: &mut Tables, number: ObjectNumber, executors: &[Name]) {
    for (index, executor) in executors.iter().enumerate() {
        let key = [&number.key()[..], &(index as u32).to_be_bytes()].concat();
        tables.put(JOBS_TARGETS, &key, &rows::encode(executor), None);
    }
}

/// Returns the size of the queue rows that a process has whenever it is ready.
pub(super) fn queued_bytes(context: &mut ApplyContext<'_>, number: ObjectNumber, process: &Process) -> i64 {
    let Some(placement) = &process.placement else { return 0 };
    let (keys, row) = (queue_keys(context.tables, number, process), rows::encode(&placement.needs));
    // Reading a target costs a fraction of writing a row.
    context.charge(keys.len() / 4);
    keys.iter().map(|key| (key.len() + row.len()) as u64 + ROW_OVERHEAD_BYTES).sum::<u64>().cast_signed()
}

pub(super) fn enqueue(context: &mut ApplyContext<'_>, number: ObjectNumber, process: &Process) {
    let needs = process.placement.as_ref().map(|placement| placement.needs).unwrap_or_default();
    for key in queue_keys(context.tables, number, process) {
        context.charge(1);
        context.tables.put(JOBS_QUEUES, &key, &rows::encode(&needs), None);
    }
}

pub(super) fn dequeue(context: &mut ApplyContext<'_>, number: ObjectNumber, process: &Process) {
    for key in queue_keys(context.tables, number, process) {
        context.charge(1);
        context.tables.remove(JOBS_QUEUES, &key);
    }
}

/// Returns the first queued process that the executor may run with the resources in `offer`.
pub(super) fn first_assignable(
    tables: &Tables,
    executor: &Executor,
    offer: Resources,
) -> Option<ObjectNumber> {
    let anywhere = Name::default();
    let locations =
        if executor.location.is_empty() { vec![&anywhere] } else { vec![&anywhere, &executor.location] };
    let queues = locations.into_iter().flat_map(|location| {
        [&anywhere, &executor.name].map(|name| queue_prefix(executor.colony, &executor.kind, location, name))
    });
    let best = queues.filter_map(|queue| first_fitting(tables, &queue, offer)).min();
    best.map(|position| ObjectNumber::from_key(&position[POSITION_BYTES / 2..]))
}

/// Returns the position of the first process in a queue whose requirements fit within `offer`.
fn first_fitting(tables: &Tables, queue: &[u8], offer: Resources) -> Option<QueuePosition> {
    let prefix = [queue, &[BY_POSITION]].concat();
    let (mut fitting, mut skipped) = (None, 0);
    tables.scan(JOBS_QUEUES, &prefix, rows::prefix_end(&prefix).as_deref(), &mut |key, entry| {
        if rows::decode::<Resources>(entry.row).fit_within(offer) {
            fitting = Some(position_of(key));
            return ControlFlow::Break(());
        }
        skipped += 1;
        if skipped < SKIPPED_PROCESSES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if skipped == SKIPPED_PROCESSES_MAX {
        return first_fitting_by_needs(tables, queue, offer);
    }
    let undemanding = rows::first_key(tables, JOBS_QUEUES, &needs_prefix(queue, Resources::default()));
    fitting.into_iter().chain(undemanding.as_deref().map(position_of)).min()
}

/// Compares the first process of each distinct requirement.
fn first_fitting_by_needs(tables: &Tables, queue: &[u8], offer: Resources) -> Option<QueuePosition> {
    let prefix = [queue, &[BY_NEEDS]].concat();
    let (mut from, mut best) = (prefix.clone(), None);
    for _ in 0..DISTINCT_NEEDS_MAX {
        let Some(key) = rows::next_key(tables, JOBS_QUEUES, &prefix, &from) else { break };
        let [cpu_millis, memory_bytes, storage_bytes] =
            [0, 8, 16].map(|offset| ObjectNumber::from_key(&key[prefix.len() + offset..]).0);
        let needs = Resources { cpu_millis, memory_bytes, storage_bytes };
        // Skip all keys that share the part of this one that decides whether it fits.
        let decisive_bytes = if needs.fit_within(offer) {
            best = best.into_iter().chain([position_of(&key)]).min();
            24
        } else if !(Resources { cpu_millis, ..Resources::default() }).fit_within(offer) {
            break;
        } else if !(Resources { storage_bytes: 0, ..needs }).fit_within(offer) {
            8
        } else {
            16
        };
        from =
            rows::prefix_end(&key[..prefix.len() + decisive_bytes]).expect("the prefix has a byte below 255");
    }
    best
}

/// Returns whether an assignment request from this executor would currently succeed.
#[must_use]
pub fn has_work(tables: &Tables, executor: &Executor, offer: Resources) -> bool {
    first_assignable(tables, executor, offer).is_some()
}
