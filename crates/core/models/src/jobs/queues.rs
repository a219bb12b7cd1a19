//! The queues of processes that are ready for assignment.
//!
//! A process is in the queue for its colony, executor type and location, or in one queue for each executor
//! that it names. An executor checks the heads of at most four queues, so assignment stays fast with many
//! waiting processes or many executors. Each queue is ordered by priority time.

use std::ops::ControlFlow;

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::ids::ObjectNumber;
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
    let key_for = |executor: &Name| {
        let mut key = queue_prefix(process.colony, &placement.executor_type, &placement.location, executor);
        key.extend_from_slice(&sortable_bytes(process.priority_time));
        key.extend_from_slice(&number.key());
        key
    };
    executors.iter().map(key_for).collect()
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

pub(super) fn enqueue(tables: &mut Tables, number: ObjectNumber, process: &Process) {
    let needs = process.placement.as_ref().map(|placement| placement.needs).unwrap_or_default();
    for key in queue_keys(tables, number, process) {
        tables.put(JOBS_QUEUES, &key, &rows::encode(&needs), None);
    }
}

pub(super) fn dequeue(tables: &mut Tables, number: ObjectNumber, process: &Process) {
    for key in queue_keys(tables, number, process) {
        tables.remove(JOBS_QUEUES, &key);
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
    let mut best: Option<[u8; POSITION_BYTES]> = None;
    for location in locations {
        for name in [&anywhere, &executor.name] {
            let prefix = queue_prefix(executor.colony, &executor.kind, location, name);
            tables.scan(JOBS_QUEUES, &prefix, rows::prefix_end(&prefix).as_deref(), &mut |key, entry| {
                let position: [u8; POSITION_BYTES] = key[prefix.len()..]
                    .try_into()
                    .expect("a queue key ends with the priority time and the process number");
                if best.is_some_and(|best| best <= position) {
                    return ControlFlow::Break(());
                }
                if !rows::decode::<Resources>(entry.row).fit_within(offer) {
                    return ControlFlow::Continue(());
                }
                best = Some(position);
                ControlFlow::Break(())
            });
        }
    }
    best.map(|position| ObjectNumber::from_key(&position[POSITION_BYTES / 2..]))
}

/// Returns whether an assignment request from this executor would currently succeed.
#[must_use]
pub fn has_work(tables: &Tables, executor: &Executor, offer: Resources) -> bool {
    first_assignable(tables, executor, offer).is_some()
}
