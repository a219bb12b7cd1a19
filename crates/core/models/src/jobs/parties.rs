//! The rows of all that has a name. Times are nanoseconds of wall time since 1970, 0 where there was none.

use serde::{Deserialize, Serialize};

use super::ids::{Identity, Number};
use super::objects::{Object, What};
use super::rows::{self, Name};
use super::schedule::Schedule;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Colony {
    pub name: Name,
    /// Its owner.
    pub id: Identity,
    /// It gives out no work.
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Executor {
    pub colony: Number,
    pub name: Name,
    pub id: Identity,
    /// Which processes it may take.
    pub kind: Name,
    pub location: Name,
    pub state: ExecutorState,
    pub commissioned: u64,
    pub heard: u64,
    /// Processes that it runs.
    pub running: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub colony: Number,
    pub name: Name,
    pub id: Identity,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub colony: Number,
    pub name: Name,
}

/// A function that an executor says it can run, and how long that took so far, in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    pub colony: Number,
    pub executor: Name,
    pub name: Name,
    pub calls: u64,
    pub waited: Spread,
    pub ran: Spread,
}

/// The least, the greatest and the sum of some durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    pub least: u64,
    pub greatest: u64,
    pub sum: u64,
}

impl Spread {
    pub(super) fn add(&mut self, nanos: u64, is_first: bool) {
        self.least = if is_first { nanos } else { self.least.min(nanos) };
        self.greatest = self.greatest.max(nanos);
        self.sum = self.sum.saturating_add(nanos);
    }
}

/// Its body is what it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cron {
    pub colony: Number,
    pub name: Name,
    pub by: Identity,
    pub by_name: Name,
    pub schedule: Schedule,
    /// When it is due; 0: once the workflow before is closed.
    pub next: u64,
    pub last: u64,
    pub previous: Option<Number>,
    pub waits_for_previous: bool,
}

/// Its body is what it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generator {
    pub colony: Number,
    pub name: Name,
    pub by: Identity,
    pub by_name: Name,
    pub trigger: u32,
    pub timeout_secs: u32,
    pub packed: u32,
    pub first_pack: u64,
    pub last_run: u64,
    /// Cluster time at which what is packed is due; 0: it is not.
    pub deadline: u64,
}

/// One revision of a file: the greatest number is the newest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub colony: Number,
    pub label: Name,
    pub name: Name,
    pub added: u64,
}

/// Its body is the numbers of its files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub colony: Number,
    pub label: Name,
    pub name: Name,
    pub added: u64,
}

impl Snapshot {
    /// The files of a snapshot, from its body.
    #[must_use]
    pub fn files(body: &[u8]) -> Vec<Number> {
        rows::read(body)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub colony: Number,
    pub name: Name,
    /// Of the blueprints that it defines.
    pub kind: Name,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blueprint {
    pub colony: Number,
    pub name: Name,
    pub kind: Name,
    pub location: Name,
    pub generation: u64,
    pub created: u64,
    pub updated: u64,
}

/// An entry of a blueprint's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub colony: Number,
    pub blueprint: Number,
    pub generation: u64,
    pub at: u64,
    pub by: Identity,
}

macro_rules! objects {
    ($($object:ident: |$one:ident, $number:ident| $key:expr;)+) => {
        $(impl Object for $object {
            const WHAT: What = What::$object;

            fn colony(&self) -> Number {
                self.colony
            }

            fn key(&self, $number: Number) -> Vec<u8> {
                let $one = self;
                $key
            }
        })+
    };
}

impl Object for Colony {
    const WHAT: What = What::Colony;

    fn colony(&self) -> Number {
        Number(0)
    }

    fn key(&self, _: Number) -> Vec<u8> {
        Name::keys(&[&self.name])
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
    Definition: |one, _number| Name::keys(&[&one.name]);
    Blueprint: |one, _number| Name::keys(&[&one.name]);
    Change: |one, number| [one.blueprint.key(), number.key()].concat();
}

#[cfg(test)]
mod tests {
    use quorate_store::ROW_BYTES_MAX;

    use super::super::process::{Limits, Process, Tags};
    use super::*;
    use crate::jobs::{NAME_BYTES_MAX, Placement};

    /// A row that did not fit would stop every member, at each start again.
    #[test]
    fn rows_of_the_longest_names_and_greatest_numbers_fit() {
        let name = || Name::try_from("n".repeat(NAME_BYTES_MAX)).expect("just short enough");
        let (colony, by, most) = (Number(u64::MAX), Identity([u8::MAX; 32]), u64::MAX);
        let executor = Executor {
            colony,
            name: name(),
            id: by,
            kind: name(),
            location: name(),
            state: ExecutorState::Unregistered,
            commissioned: most,
            heard: most,
            running: u32::MAX,
        };
        // The longest name of a time zone has 32 letters.
        let timezone = Name::try_from("t".repeat(64)).expect("short");
        let schedule = Schedule { interval_secs: u32::MAX, random: true, expression: name(), timezone };
        let cron = Cron {
            colony,
            name: name(),
            by,
            by_name: name(),
            schedule,
            next: most,
            last: most,
            previous: Some(colony),
            waits_for_previous: true,
        };
        let blueprint = Blueprint {
            colony,
            name: name(),
            kind: name(),
            location: name(),
            generation: most,
            created: most,
            updated: most,
        };
        let limits = Limits { wait_secs: i32::MIN, run_secs: i32::MIN, retries: i32::MIN };
        let process = Process {
            colony,
            graph: Some(colony),
            priority_time: i64::MIN,
            submitted: most,
            queued: most,
            started: most,
            ended: most,
            deadline: most,
            executor: Some(colony),
            retries: u32::MAX,
            limits,
            tags: Tags { executor_type: u32::MAX, initiator: u32::MAX, label: u32::MAX },
            placement: Some(Placement {
                executor_type: name(),
                location: name(),
                function: name(),
                needs: super::super::lanes::Needs {
                    cpu_millis: most,
                    memory_bytes: most,
                    storage_bytes: most,
                },
            }),
            ..Process::default()
        };
        let lens = [
            rows::write(&executor).len(),
            rows::write(&cron).len(),
            rows::write(&blueprint).len(),
            rows::write(&process).len(),
        ];
        // One byte says what a thing is.
        assert!(lens.iter().all(|len| *len < ROW_BYTES_MAX), "{lens:?}");
    }
}
