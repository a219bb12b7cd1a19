//! The replicated record of erasures. An erasure removes from the files of every member whatever any model
//! has removed from its tables (`docs/decisions/0063-erasure.md`).
//!
//! Erasures are numbered from 1. One is *requested* by a client, *begun* by the leader once the models have
//! finished the removals that precede the request, and *reported* by each member that has carried it out.
//! `docs/formats/erasure.md` specifies the encoding. Invariants:
//!
//! - An erasure covers all earlier ones, so only the latest numbers are stored.
//! - No reported number exceeds the begun one, which does not exceed the requested one.
//! - Carrying out an erasure that has begun needs no further log entry, and thus no quorum.

mod command;
mod leader;

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId};
use quorate_store::{TableId, Tables};
use serde::{Deserialize, Serialize};

use self::command::kind;
pub use self::command::{Command, DecodeError, decode, encode};
pub use self::leader::ErasureLeaderState;
use crate::{
    ApplyCursor, ApplyStep, CommandKind, EntryTimestamps, FeatureVersion, Model, ModelId, TableSpec,
};

/// The [`ErasureState`] under the empty key, and under the ID of each member the last number it reported.
pub const ERASURES: TableId = TableId(0x07);

/// The maximum number of reports. It is twice the size limit of a cluster, so the reports that are dropped
/// belong to former members.
const REPORTS_MAX: u64 = 256;

/// The latest erasures of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureState {
    /// The number of the last erasure that was requested, or 0.
    pub requested: u64,
    /// The log index of that request.
    pub requested_at: u64,
    /// The number of the last erasure that the members were told to carry out, or 0.
    pub begun: u64,
}

fn get<T: Default + serde::de::DeserializeOwned>(tables: &Tables, key: &[u8]) -> T {
    tables.get(ERASURES, key).map_or_else(T::default, |entry| decode_row(entry.row))
}

fn decode_row<T: serde::de::DeserializeOwned>(row: &[u8]) -> T {
    postcard::from_bytes(row).expect("the model encoded this row and the store verified it")
}

fn put(tables: &mut Tables, key: &[u8], value: &impl Serialize) {
    let row = postcard::to_extend(value, Vec::new()).expect("the model's rows are serializable");
    tables.put(ERASURES, key, &row, None);
}

#[must_use]
pub fn state(tables: &Tables) -> ErasureState {
    get(tables, b"")
}

/// Returns the number of the last erasure that a member has reported, or 0.
#[must_use]
pub fn report_of(tables: &Tables, member: MemberId) -> u64 {
    get(tables, &member.0.to_be_bytes())
}

fn drop_oldest_report(tables: &mut Tables) {
    let mut reports = Vec::new();
    tables.scan(ERASURES, &[0], None, &mut |key, entry| {
        reports.push((decode_row::<u64>(entry.row), key.to_vec()));
        ControlFlow::Continue(())
    });
    if let Some((_, key)) = reports.into_iter().min() {
        tables.remove(ERASURES, &key);
    }
}

/// The model for erasures. The result of each command is the state after it.
#[derive(Debug)]
pub struct Erasures;

impl Model for Erasures {
    const ID: ModelId = ModelId::ERASURE;
    const TABLES: &'static [TableSpec] = &[TableSpec::compared(ERASURES, Self::ID).filled_by(kind::REQUEST)];
    const COMMAND_KINDS: &'static [CommandKind] = &[CommandKind {
        model: Self::ID,
        first: kind::REQUEST,
        last: kind::REPORT,
        version: 1,
        since: FeatureVersion::BASE,
    }];
    type Command = Command;
    type CommandResult = ErasureState;
    type DecodeError = DecodeError;
    type Feed = ();
    type LeaderState = ErasureLeaderState;

    fn open(_: &Tables) -> Self {
        Self
    }

    fn new_feed(_: usize) {}

    fn restart_feed(&self, (): &()) {}

    fn decode(command: &Bytes) -> Result<Command, DecodeError> {
        decode(command)
    }

    fn needs_disk_space(_: &Command) -> bool {
        false
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        _: &mut ApplyCursor,
    ) -> ApplyStep<ErasureState> {
        let mut state = state(tables);
        match *command {
            Command::Request => {
                let LogIndex(index) = timestamps.index;
                (state.requested, state.requested_at) = (state.requested + 1, index);
                put(tables, b"", &state);
            }
            Command::Begin { number } if state.begun < number && number <= state.requested => {
                state.begun = number;
                put(tables, b"", &state);
            }
            Command::Report { member, number }
                if report_of(tables, member) < number && number <= state.begun =>
            {
                put(tables, &member.0.to_be_bytes(), &number);
                if tables.len(ERASURES) > 1 + REPORTS_MAX {
                    drop_oldest_report(tables);
                }
            }
            Command::Begin { .. } | Command::Report { .. } => {}
        }
        ApplyStep::Done(state)
    }

    fn publish(&mut self, _: &ErasureState, (): &()) -> bool {
        false
    }
}
