//! Who gets what: the processes that may be taken, in lanes.
//!
//! A process stands in the lane of its colony, executor type and location, or in one for each executor that it names. An
//! executor looks at the heads of at most four lanes, so that neither the processes that wait nor the executors are many for
//! it. Within a lane the order is that of priority.

use std::ops::ControlFlow;

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::ids::Number;
use super::parties::Executor;
use super::process::Process;
use super::rows::{self, Name};
use super::tables::{JOBS_LANES, JOBS_TARGETS};

/// What a process takes, or what an executor has left; 0: nothing, or no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Needs {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    pub storage_bytes: u64,
}

impl Needs {
    /// Whether an executor with so much left has enough.
    #[must_use]
    pub fn fit(self, offer: Self) -> bool {
        let fits = |need, offer| offer == 0 || need <= offer;
        fits(self.cpu_millis, offer.cpu_millis)
            && fits(self.memory_bytes, offer.memory_bytes)
            && fits(self.storage_bytes, offer.storage_bytes)
    }
}

/// Where a process may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub executor_type: Name,
    /// Empty: anywhere.
    pub location: Name,
    pub function: Name,
    pub needs: Needs,
}

/// The order within a lane, and the process.
const PLACE_BYTES: usize = 16;

fn lane(colony: Number, executor_type: &Name, location: &Name, executor: &Name) -> Vec<u8> {
    [colony.key().to_vec(), Name::keys(&[executor_type, &location.folded(), executor])].concat()
}

pub(super) fn ordered(time: i64) -> [u8; 8] {
    (time.cast_unsigned() ^ (1 << 63)).to_be_bytes()
}

/// The keys of a process in its lanes.
fn places(tables: &Tables, number: Number, process: &Process) -> Vec<Vec<u8>> {
    let Some(placement) = &process.placement else { return Vec::new() };
    let mut executors = targets(tables, number);
    if executors.is_empty() {
        executors.push(Name::default());
    }
    let place = |executor: &Name| {
        let mut key = lane(process.colony, &placement.executor_type, &placement.location, executor);
        key.extend_from_slice(&ordered(process.priority_time));
        key.extend_from_slice(&number.key());
        key
    };
    executors.iter().map(place).collect()
}

/// The executors that a process is for; none: any of its type.
#[must_use]
pub fn targets(tables: &Tables, number: Number) -> Vec<Name> {
    let mut names = Vec::new();
    let prefix = number.key();
    tables.scan(JOBS_TARGETS, &prefix, rows::end_of(&prefix).as_deref(), &mut |_, entry| {
        names.push(rows::read(entry.row));
        ControlFlow::Continue(())
    });
    names
}

pub(super) fn put_targets(tables: &mut Tables, number: Number, executors: &[Name]) {
    for (place, executor) in executors.iter().enumerate() {
        let key = [&number.key()[..], &(place as u32).to_be_bytes()].concat();
        tables.put(JOBS_TARGETS, &key, &rows::write(executor), None);
    }
}

pub(super) fn enter(tables: &mut Tables, number: Number, process: &Process) {
    let needs = process.placement.as_ref().map(|placement| placement.needs).unwrap_or_default();
    for key in places(tables, number, process) {
        tables.put(JOBS_LANES, &key, &rows::write(&needs), None);
    }
}

pub(super) fn leave(tables: &mut Tables, number: Number, process: &Process) {
    for key in places(tables, number, process) {
        tables.remove(JOBS_LANES, &key);
    }
}

/// The first process that an executor may take with what it has left.
pub(super) fn first(tables: &Tables, executor: &Executor, offer: Needs) -> Option<Number> {
    let anywhere = Name::default();
    let locations =
        if executor.location.is_empty() { vec![&anywhere] } else { vec![&anywhere, &executor.location] };
    let mut best: Option<[u8; PLACE_BYTES]> = None;
    for location in locations {
        for name in [&anywhere, &executor.name] {
            let lane = lane(executor.colony, &executor.kind, location, name);
            tables.scan(JOBS_LANES, &lane, rows::end_of(&lane).as_deref(), &mut |key, entry| {
                let place: [u8; PLACE_BYTES] =
                    key[lane.len()..].try_into().expect("a lane's keys end with the place in it");
                if best.is_some_and(|best| best <= place) {
                    return ControlFlow::Break(());
                }
                if !rows::read::<Needs>(entry.row).fit(offer) {
                    return ControlFlow::Continue(());
                }
                best = Some(place);
                ControlFlow::Break(())
            });
        }
    }
    best.map(|place| Number::of_key(&place[PLACE_BYTES / 2..]))
}

/// Whether an executor that asks now would get something.
#[must_use]
pub fn has_work(tables: &Tables, executor: &Executor, offer: Needs) -> bool {
    first(tables, executor, offer).is_some()
}
