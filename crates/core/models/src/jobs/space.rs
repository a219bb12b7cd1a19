//! The space that the history of each colony takes: its closed processes with outcomes and attributes, and its logs. Beyond a bound
//! the oldest of them go.
//!
//! Nothing is weighed while there is no bound. What is there when one is set is weighed by the sweeps, in slices.
//!
//! Invariant: a colony's sum is the weight of all of its history that lies before the [`Meter`]'s marks.

use std::ops::ControlFlow;

use quorate_store::{Location, TableId, Tables};
use serde::{Deserialize, Serialize};

use super::ids::Number;
use super::indexes::Listed;
use super::logs::BY_COLONY;
use super::process::{Process, State};
use super::query::{graph_of, process_of};
use super::removal::SWEEP_ON_NANOS;
use super::reply::Reply;
use super::rows;
use super::tables::{JOBS_ATTRIBUTES, JOBS_LOGS, JOBS_OUTCOMES, JOBS_PROCESSES, JOBS_SPACE};
use super::turn::{Done, Stop, Turn};
use crate::SLICE_RECORDS_MAX;

/// What a body takes beside itself, roughly: its record, its row, its places in indexes.
const BESIDE_BODY_BYTES: u64 = 128;
/// Behind all keys of processes and logs.
const END: &[u8] = &[u8::MAX];

#[derive(Debug, Default, Serialize, Deserialize)]
struct Meter {
    /// Of each colony; 0: no bound.
    bytes_max: u64,
    /// Rows with keys before these are weighed.
    processes_before: Vec<u8>,
    logs_before: Vec<u8>,
    /// A process or a workflow that has begun to go. It goes whole, though a part of it made room enough.
    going: Option<Number>,
}

/// Whether something becomes a part of the history, or leaves it.
#[derive(Clone, Copy)]
pub(super) enum Way {
    In,
    Out,
}

fn meter(tables: &Tables) -> Option<Meter> {
    tables.get(JOBS_SPACE, b"").map(|entry| rows::read(entry.row))
}

/// The bytes of history that each colony may keep; 0: any.
#[must_use]
pub fn space_max(tables: &Tables) -> u64 {
    meter(tables).map_or(0, |meter| meter.bytes_max)
}

/// The bytes of history that a colony has, as far as they are weighed.
#[must_use]
pub fn space_of(tables: &Tables, colony: Number) -> u64 {
    tables.get(JOBS_SPACE, &colony.key()).map_or(0, |entry| rows::read(entry.row))
}

/// Of the rows that begin with `prefix`.
fn weight(tables: &Tables, table: TableId, prefix: &[u8]) -> u64 {
    let mut bytes = 0;
    tables.scan(table, prefix, rows::end_of(prefix).as_deref(), &mut |_, entry| {
        bytes += entry.body.map_or(0, |Location { len, .. }| u64::from(len)) + BESIDE_BODY_BYTES;
        ControlFlow::Continue(())
    });
    bytes
}

fn first_key(tables: &Tables, table: TableId, from: &[u8]) -> Option<Vec<u8>> {
    let mut first = None;
    tables.scan(table, from, None, &mut |key, _| {
        first = Some(key.to_vec());
        ControlFlow::Break(())
    });
    first
}

impl Turn<'_> {
    pub(super) fn set_space(&mut self, bytes_max: u64) -> Done {
        let was_swept = self.sweeps();
        if bytes_max == 0 {
            for key in rows::keys_below(self.tables, JOBS_SPACE, b"", usize::MAX) {
                self.tables.remove(JOBS_SPACE, &key);
            }
        }
        self.change_meter(|meter| meter.bytes_max = bytes_max);
        if self.sweeps() && !was_swept {
            self.plan_sweep_in(SWEEP_ON_NANOS);
        }
        Ok(Reply::Done)
    }

    fn meter(&self) -> Meter {
        meter(self.tables).unwrap_or_default()
    }

    fn change_meter(&mut self, change: impl FnOnce(&mut Meter)) {
        let mut meter = self.meter();
        change(&mut meter);
        self.tables.put(JOBS_SPACE, b"", &rows::write(&meter), None);
    }

    fn book(&mut self, colony: Number, bytes: u64, way: Way) {
        let before = space_of(self.tables, colony);
        let sum = match way {
            Way::In => before + bytes,
            Way::Out => before.saturating_sub(bytes),
        };
        if sum == 0 {
            self.tables.remove(JOBS_SPACE, &colony.key());
        } else {
            self.tables.put(JOBS_SPACE, &colony.key(), &rows::write(&sum), None);
        }
    }

    /// Called while all of the process is in the tables.
    pub(super) fn weigh_process(&mut self, number: Number, way: Way) {
        let key = number.key();
        if key[..] < self.meter().processes_before[..]
            && let Some(process) = process_of(self.tables, number).filter(|process| process.state.is_closed())
        {
            let parts = [JOBS_PROCESSES, JOBS_OUTCOMES, JOBS_ATTRIBUTES];
            self.book(process.colony, parts.iter().map(|table| weight(self.tables, *table, &key)).sum(), way);
        }
    }

    /// The same of a log, by its key among those of its colony.
    pub(super) fn weigh_log(&mut self, key: &[u8], way: Way) {
        if *key < self.meter().logs_before[..] {
            self.book(Number::of_key(&key[1..]), weight(self.tables, JOBS_LOGS, key), way);
        }
    }

    /// Weighs what was there before the bound.
    fn catch_up(&mut self) -> Result<(), Stop> {
        let behind = |key: &[u8]| [key, &[0]].concat();
        while let Some(key) = first_key(self.tables, JOBS_PROCESSES, &self.meter().processes_before) {
            self.spend()?;
            self.change_meter(|meter| meter.processes_before = behind(&key));
            self.weigh_process(Number::of_key(&key), Way::In);
        }
        self.change_meter(|meter| meter.processes_before = END.to_vec());
        while let Some(key) =
            first_key(self.tables, JOBS_LOGS, &self.meter().logs_before.max(vec![BY_COLONY]))
        {
            self.spend()?;
            self.change_meter(|meter| meter.logs_before = behind(&key));
            self.weigh_log(&key, Way::In);
        }
        self.change_meter(|meter| meter.logs_before = END.to_vec());
        Ok(())
    }

    /// Forgets the oldest of a colony's history until the rest fits; but nothing that waits to be written to a database.
    pub(super) fn sweep_space(&mut self, colony: Number) -> Result<(), Stop> {
        let Meter { bytes_max, logs_before, going, .. } = self.meter();
        if bytes_max == 0 {
            return Ok(());
        }
        if logs_before != END {
            self.catch_up()?;
        }
        going.map_or(Ok(()), |number| self.forget_whole(number))?;
        let fits = |turn: &Self| space_of(turn.tables, colony) <= bytes_max;
        if fits(self) {
            return Ok(());
        }
        let unwritten = self.unwritten_since();
        for (ended, number) in self.oldest_closed(colony, unwritten)? {
            self.forget_oldest_logs(colony, |turn, at| at < ended && !fits(turn))?;
            if fits(self) {
                return Ok(());
            }
            self.forget_whole(number)?;
        }
        self.forget_oldest_logs(colony, |turn, at| at < unwritten && !fits(turn))
    }

    /// Processes that may go, or their workflows, each with its end, oldest first: more than a slice can remove, or all.
    fn oldest_closed(&mut self, colony: Number, before: u64) -> Result<Vec<(u64, Number)>, Stop> {
        let mut oldest = Vec::new();
        for state in State::ALL.into_iter().filter(|state| state.is_closed()) {
            let enough = oldest.len() + SLICE_RECORDS_MAX;
            self.each_listed((Listed::Process, colony, state), |turn, number| {
                let Process { ended, graph, .. } = process_of(turn.tables, number).expect("it is listed");
                if ended >= before || oldest.len() > enough {
                    return Ok(ControlFlow::Break(()));
                }
                let workflow = graph.and_then(|graph| graph_of(turn.tables, graph));
                if workflow.is_none_or(|workflow| workflow.is_over() && workflow.ended < before) {
                    oldest.push((ended, graph.unwrap_or(number)));
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        oldest.sort_unstable();
        Ok(oldest)
    }

    /// A process or a workflow, if it is still there.
    fn forget_whole(&mut self, number: Number) -> Result<(), Stop> {
        let forgotten = match process_of(self.tables, number) {
            Some(process) => self.forget_process(number, &process),
            None => self.forget_graph(number),
        };
        self.change_meter(|meter| meter.going = forgotten.is_err().then_some(number));
        forgotten
    }
}
