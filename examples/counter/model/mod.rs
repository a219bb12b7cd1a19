//! Counters by name: each hands out 1, 2, 3, ..., and no number twice.
//!
//! A command is its kind (1), its version (1) and the counter's name. A row is the last number, 8 bytes, big endian.

use bytes::Bytes;
use quorate_store::{TableId, Tables};

use crate::{Cursor, Kind, Level, Model, ModelId, EntryTimestamps, Step, Table};

const COUNTERS: TableId = TableId(0x70);
const NEXT: u8 = 1;
const VERSION: u8 = 1;
const NAME_BYTES_MAX: usize = 255;

/// The model. All that it knows is in its table.
pub struct Counter;

/// Takes the next number of the counter with this name.
#[derive(Clone, Debug, PartialEq)]
pub struct BootstrapStep(Bytes);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a counter is counted up by its name, which has from 1 to {NAME_BYTES_MAX} bytes")]
pub struct Malformed;

/// The command for the next number. What members could not decode must never reach the log.
pub fn next(name: &[u8]) -> Result<Bytes, Malformed> {
    let command = [&[NEXT, VERSION], name].concat().into();
    Counter::decode(&command).map(|_| command)
}

/// The last number that was handed out; 0 before the first.
pub fn last(tables: &Tables, name: &[u8]) -> u64 {
    let number = |row: &[u8]| u64::from_be_bytes(row.try_into().expect("the model wrote it"));
    tables.get(COUNTERS, name).map_or(0, |entry| number(entry.row))
}

impl Model for Counter {
    const ID: ModelId = ModelId::COUNTER;
    const TABLES: &'static [Table] = &[Table::compared(COUNTERS, Self::ID).filled_by(NEXT)];
    const KINDS: &'static [Kind] =
        &[Kind { model: Self::ID, first: NEXT, last: NEXT, version: VERSION, since: Level(2) }];
    type Command = BootstrapStep;
    type Reply = u64;
    type DecodeError = Malformed;
    type Feed = ();
    type Leader = ();

    fn open(_: &Tables) -> Self {
        Self
    }

    fn feed(_: usize) {}

    fn restart(&self, (): &()) {}

    fn decode(command: &Bytes) -> Result<BootstrapStep, Malformed> {
        match &command[..] {
            [NEXT, VERSION, name @ ..] if (1..=NAME_BYTES_MAX).contains(&name.len()) => {
                Ok(BootstrapStep(command.slice(2..)))
            }
            _ => Err(Malformed),
        }
    }

    fn takes_space(_: &BootstrapStep) -> bool {
        true
    }

    fn apply(&mut self, tables: &mut Tables, BootstrapStep(name): &BootstrapStep, _: &EntryTimestamps, _: &mut Cursor) -> Step<u64> {
        let number = last(tables, name) + 1;
        tables.put(COUNTERS, name, &number.to_be_bytes(), None);
        Step::Done(number)
    }

    fn publish(&mut self, _: &u64, (): &()) -> bool {
        false
    }
}
