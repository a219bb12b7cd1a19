//! The row types of all named objects. Times are wall clock nanoseconds since the Unix epoch, or 0 if the
//! event has not happened.

use serde::{Deserialize, Serialize};

use super::ids::{Identity, ObjectNumber};
use super::objects::{NamedObject, ObjectKind};
use super::rows::{self, Name};
use super::schedule::Schedule;

/// A group of executors and users that share processes. It is the unit of access control.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Colony {
    pub name: Name,
    /// The identity of the colony's owner.
    pub id: Identity,
    /// A paused colony assigns no work.
    pub paused: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecutorState {
    #[default]
    Pending,
    Approved,
    Rejected,
    Unregistered,
}

/// A worker that requests processes from its colony and runs them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Executor {
    pub colony: ObjectNumber,
    pub name: Name,
    pub id: Identity,
    /// The executor type, which determines the processes that it may run.
    pub kind: Name,
    pub location: Name,
    pub state: ExecutorState,
    pub commissioned: u64,
    pub last_seen: u64,
    /// The number of processes that the executor is running.
    pub running: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub colony: ObjectNumber,
    pub name: Name,
    pub id: Identity,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub colony: ObjectNumber,
    pub name: Name,
}

/// A function that an executor has registered, with statistics on its wait and run times in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    pub colony: ObjectNumber,
    pub executor: Name,
    pub name: Name,
    pub calls: u64,
    pub wait_time: DurationStats,
    pub run_time: DurationStats,
}

/// The minimum, maximum and sum of a set of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurationStats {
    pub min: u64,
    pub max: u64,
    pub sum: u64,
}

impl DurationStats {
    pub(super) fn add(&mut self, nanos: u64, is_first: bool) {
        self.min = if is_first { nanos } else { self.min.min(nanos) };
        self.max = self.max.max(nanos);
        self.sum = self.sum.saturating_add(nanos);
    }
}

/// A cron. Its body is the workflow that it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cron {
    pub colony: ObjectNumber,
    pub name: Name,
    pub creator: Identity,
    pub creator_name: Name,
    pub schedule: Schedule,
    /// The time of the next run. 0 means as soon as the previous workflow finishes.
    pub next_run: u64,
    pub last_run: u64,
    pub previous: Option<ObjectNumber>,
    pub waits_for_previous: bool,
}

/// A generator. Its body is the workflow that it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generator {
    pub colony: ObjectNumber,
    pub name: Name,
    pub creator: Identity,
    pub creator_name: Name,
    pub trigger: u32,
    pub timeout_secs: u32,
    pub packed: u32,
    pub first_pack: u64,
    pub last_run: u64,
    /// The cluster time at which the packed arguments time out, or 0 for none.
    pub deadline: u64,
}

/// One revision of a file. The revision with the highest object number is the latest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub colony: ObjectNumber,
    pub label: Name,
    pub name: Name,
    pub added: u64,
}

/// A snapshot of files. Its body lists their object numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub colony: ObjectNumber,
    pub label: Name,
    pub name: Name,
    pub added: u64,
}

impl Snapshot {
    /// Decodes the list of files from a snapshot's body.
    #[must_use]
    pub fn files(body: &[u8]) -> Vec<ObjectNumber> {
        rows::decode(body)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlueprintDefinition {
    pub colony: ObjectNumber,
    pub name: Name,
    /// The kind of the blueprints that this definition describes.
    pub kind: Name,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blueprint {
    pub colony: ObjectNumber,
    pub name: Name,
    pub kind: Name,
    pub location: Name,
    pub generation: u64,
    pub created: u64,
    pub updated: u64,
}

/// An entry of a blueprint's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlueprintChange {
    pub colony: ObjectNumber,
    pub blueprint: ObjectNumber,
    pub generation: u64,
    pub time_ns: u64,
    pub author: Identity,
}

macro_rules! objects {
    ($($object:ident: |$one:ident, $number:ident| $key:expr;)+) => {
        $(impl NamedObject for $object {
            const KIND: ObjectKind = ObjectKind::$object;

            fn colony(&self) -> ObjectNumber {
                self.colony
            }

            fn key(&self, $number: ObjectNumber) -> Vec<u8> {
                let $one = self;
                $key
            }
        })+
    };
}

impl NamedObject for Colony {
    const KIND: ObjectKind = ObjectKind::Colony;

    fn colony(&self) -> ObjectNumber {
        ObjectNumber(0)
    }

    fn key(&self, _: ObjectNumber) -> Vec<u8> {
        Name::keys(&[&self.name])
    }
}

impl NamedObject for Blueprint {
    const KIND: ObjectKind = ObjectKind::Blueprint;

    fn colony(&self) -> ObjectNumber {
        self.colony
    }

    fn key(&self, _: ObjectNumber) -> Vec<u8> {
        self.name.key()
    }

    fn group(&self) -> Option<Vec<u8>> {
        Some(Name::keys(&[&self.kind, &self.location]))
    }
}

objects! {
    Executor: |one, _number| Name::keys(&[&one.name]);
    User: |one, _number| Name::keys(&[&one.name]);
    Location: |one, _number| Name::keys(&[&one.name]);
    Function: |one, _number| Name::keys(&[&one.executor, &one.name]);
    Cron: |one, number| [Name::keys(&[&one.name]), number.key().to_vec()].concat();
    Generator: |one, number| [Name::keys(&[&one.name]), number.key().to_vec()].concat();
    File: |one, number| [Name::keys(&[&one.label, &one.name]), number.key().to_vec()].concat();
    Snapshot: |one, _number| Name::keys(&[&one.name]);
    BlueprintDefinition: |one, _number| Name::keys(&[&one.name]);
    BlueprintChange: |one, number| [one.blueprint.key(), number.key()].concat();
}

#[cfg(test)]
mod tests {
    use quorate_store::ROW_BYTES_MAX;

    use super::super::process::{Process, ProcessLimits, ProcessTags};
    use super::*;
    use crate::jobs::{NAME_BYTES_MAX, Placement};

    /// An oversized row would crash every member, and again after each restart.
    #[test]
    fn largest_possible_rows_fit_the_row_limit() {
        let name =
            || Name::try_from("n".repeat(NAME_BYTES_MAX)).expect("the name has exactly the maximum length");
        let (colony, identity, largest) = (ObjectNumber(u64::MAX), Identity([u8::MAX; 32]), u64::MAX);
        let executor = Executor {
            colony,
            name: name(),
            id: identity,
            kind: name(),
            location: name(),
            state: ExecutorState::Unregistered,
            commissioned: largest,
            last_seen: largest,
            running: u32::MAX,
        };
        // The longest time zone name has 32 characters.
        let timezone = Name::try_from("t".repeat(64)).expect("the name is within the length limit");
        let schedule = Schedule { interval_secs: u32::MAX, random: true, expression: name(), timezone };
        let cron = Cron {
            colony,
            name: name(),
            creator: identity,
            creator_name: name(),
            schedule,
            next_run: largest,
            last_run: largest,
            previous: Some(colony),
            waits_for_previous: true,
        };
        let blueprint = Blueprint {
            colony,
            name: name(),
            kind: name(),
            location: name(),
            generation: largest,
            created: largest,
            updated: largest,
        };
        let limits = ProcessLimits { wait_secs: i32::MIN, run_secs: i32::MIN, retries: i32::MIN };
        let process = Process {
            colony,
            graph: Some(colony),
            priority_time: i64::MIN,
            submitted: largest,
            queued: largest,
            started: largest,
            ended: largest,
            deadline: largest,
            executor: Some(colony),
            last_assignee: Some(identity),
            retries: u32::MAX,
            open_parents: u32::MAX,
            attribute_bytes: largest,
            limits,
            tags: ProcessTags { executor_type: u32::MAX, initiator: u32::MAX, label: u32::MAX },
            placement: Some(Placement {
                executor_type: name(),
                location: name(),
                function: name(),
                needs: super::super::queues::Resources {
                    cpu_millis: largest,
                    memory_bytes: largest,
                    storage_bytes: largest,
                },
            }),
            ..Process::default()
        };
        let lens = [
            rows::encode(&executor).len(),
            rows::encode(&cron).len(),
            rows::encode(&blueprint).len(),
            rows::encode(&process).len(),
        ];
        // The comparison is strict because one more byte stores the object kind.
        assert!(lens.iter().all(|len| *len < ROW_BYTES_MAX), "{lens:?}");
    }
}
