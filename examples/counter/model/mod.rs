//! Named counters. Each issues 1, 2, 3, ..., and never the same number twice.
//!
//! A command consists of its kind (1), its version (1) and the counter's name. A row holds the last number as
//! 8 big-endian bytes.

use bytes::Bytes;
use quorate_store::{TableId, Tables};

use crate::{
    ApplyCursor, ApplyStep, CommandKind, EntryTimestamps, FeatureVersion, Model, ModelId, TableSpec,
};

const COUNTERS: TableId = TableId(0x70);
const NEXT: u8 = 1;
const VERSION: u8 = 1;
const NAME_BYTES_MAX: usize = 255;

/// The counter model. All of its state is in its table.
pub struct Counter;

/// The command that issues the next number of the named counter.
#[derive(Clone, Debug, PartialEq)]
pub struct NextNumber(Bytes);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a counter's name must have from 1 to {NAME_BYTES_MAX} bytes")]
pub struct InvalidName;

/// Encodes the command for the next number. It is validated here, because a command that members cannot
/// decode must never reach the log.
pub fn next(name: &[u8]) -> Result<Bytes, InvalidName> {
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
    const TABLES: &'static [TableSpec] = &[TableSpec::compared(COUNTERS, Self::ID).filled_by(NEXT)];
    const COMMAND_KINDS: &'static [CommandKind] = &[CommandKind {
        model: Self::ID,
        first: NEXT,
        last: NEXT,
        version: VERSION,
        since: FeatureVersion(2),
    }];
    type Command = NextNumber;
    type CommandResult = u64;
    type DecodeError = InvalidName;
    type Feed = ();
    type LeaderState = ();

    fn open(_: &Tables) -> Self {
        Self
    }

    fn new_feed(_: usize) {}

    fn restart_feed(&self, (): &()) {}

    fn decode(command: &Bytes) -> Result<NextNumber, InvalidName> {
        match &command[..] {
            [NEXT, VERSION, name @ ..] if (1..=NAME_BYTES_MAX).contains(&name.len()) => {
                Ok(NextNumber(command.slice(2..)))
            }
            _ => Err(InvalidName),
        }
    }

    fn needs_disk_space(_: &NextNumber) -> bool {
        true
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        NextNumber(name): &NextNumber,
        _: &EntryTimestamps,
        _: &mut ApplyCursor,
    ) -> ApplyStep<u64> {
        let number = last(tables, name) + 1;
        tables.put(COUNTERS, name, &number.to_be_bytes(), None);
        ApplyStep::Done(number)
    }

    fn publish(&mut self, _: &u64, (): &()) -> bool {
        false
    }
}
