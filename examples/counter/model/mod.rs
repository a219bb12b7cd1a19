//! Named counters. Each issues 1, 2, 3, ..., and never the same number twice.
//!
//! A command consists of its kind (1), its version (1) and the counter's name. A row holds the last number as
//! 8 big-endian bytes.

use bytes::Bytes;
use quorate_store::{TableId, Tables};

use crate::{Cursor, Kind, Level, Model, ModelId, EntryTimestamps, Step, Table};

const COUNTERS: TableId = TableId(0x70);
const NEXT: u8 = 1;
const VERSION: u8 = 1;
const NAME_BYTES_MAX: usize = 255;

/// The counter model. All of its state is in its table.
pub struct Counter;

/// The command that issues the next number of the named counter.
#[derive(Clone, Debug, PartialEq)]
pub struct BootstrapStep(Bytes);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a counter's name must have from 1 to {NAME_BYTES_MAX} bytes")]
pub struct Malformed;

/// Encodes the command for the next number. It is validated here, because a command that members cannot
/// decode must never reach the log.
pub fn next(name: &[u8]) -> Result<Bytes, Malformed> {
    let command = [&[NEXT, VERSION], name].concat().into();
    Counter::decode(&command).map(|_| command)
}

/// Returns the last number issued, or 0 before the first.
pub fn last(tables: &Tables, name: &[u8]) -> u64 {
    let number = |row: &[u8]| u64::from_be_bytes(row.try_into().expect("the model writes 8-byte rows"));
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
