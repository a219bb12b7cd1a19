//! What executors write down, for a process or beside one.
//!
//! A log of a process has two rows, by process and by colony, and one body that both own.

use std::ops::ControlFlow;

use quorate_store::{Location, Owners, Tables};
use serde::{Deserialize, Serialize};

use super::access::{self, Member};
use super::backlog::{self, Ended};
use super::ids::Number;
use super::parties::Executor;
use super::policy::policy;
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::space::{self, Way};
use super::tables::JOBS_LOGS;
use super::turn::{ApplyContext, Done, Stop};
use super::{directory, work};

const BY_PROCESS: u8 = 0;
pub(super) const BY_COLONY: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Row {
    /// 0: beside any process.
    process: Number,
    executor: Number,
}

/// A log, newest last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Log {
    pub process: Option<Number>,
    pub executor: Number,
    /// Nanoseconds of wall time.
    pub at: u64,
    pub message: Location,
}

/// Which logs.
#[derive(Clone, Copy, Debug)]
pub struct LogQuery {
    pub of: LogsOf,
    /// Only what came after, in nanoseconds of wall time.
    pub since: u64,
    pub max: usize,
    /// The newest of them, and not the oldest.
    pub latest: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum LogsOf {
    Process(Number),
    /// `None`: of all its executors.
    Colony {
        colony: Number,
        executor: Option<Number>,
    },
}

fn prefix(by: u8, number: Number) -> Vec<u8> {
    [&[by][..], &number.key()].concat()
}

/// `place` is that of the log's command.
fn key(by: u8, number: Number, at: u64, place: u64) -> Vec<u8> {
    [&prefix(by, number)[..], &at.to_be_bytes(), &place.to_be_bytes()].concat()
}

/// The logs that are asked for, oldest first.
#[must_use]
pub fn logs(tables: &Tables, query: &LogQuery) -> Vec<Log> {
    let (prefix, executor) = match query.of {
        LogsOf::Process(process) => (prefix(BY_PROCESS, process), None),
        LogsOf::Colony { colony, executor } => (prefix(BY_COLONY, colony), executor),
    };
    let from = [&prefix[..], &query.since.saturating_add(u64::from(query.since > 0)).to_be_bytes()].concat();
    let end = rows::end_of(&prefix);
    let mut found = Vec::new();
    let mut visit = |key: &[u8], entry: quorate_store::Entry<'_>| {
        let row: Row = rows::read(entry.row);
        if executor.is_none_or(|executor| executor == row.executor)
            && let Some(message) = entry.body
        {
            let at = u64::from_be_bytes(key[9..17].try_into().expect("keys of logs have their time"));
            let process = Some(row.process).filter(|process| process.0 != 0);
            found.push(Log { process, executor: row.executor, at, message });
        }
        if found.len() >= query.max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    if query.max > 0 && query.latest {
        tables.scan_reverse(JOBS_LOGS, &from, end.as_deref(), &mut visit);
        found.reverse();
    } else if query.max > 0 {
        tables.scan(JOBS_LOGS, &from, end.as_deref(), &mut visit);
    }
    found
}

/// The log that an entry of the backlog names.
#[must_use]
pub fn log(tables: &Tables, colony: Number, at: u64, place: u64) -> Option<Log> {
    let entry = tables.get(JOBS_LOGS, &key(BY_COLONY, colony, at, place))?;
    let Row { process, executor } = rows::read(entry.row);
    Some(Log { process: (process.0 != 0).then_some(process), executor, at, message: entry.body? })
}

pub(super) fn add_log(context: &mut ApplyContext<'_>, number: Number, message: &str) -> Done {
    let process = work::running_process(context, number)?;
    let executor = process.executor.expect("a process that runs has an executor");
    log_now(context, process.colony, Some(number), executor, message)
}

fn log_now(
    context: &mut ApplyContext<'_>,
    colony: Number,
    process: Option<Number>,
    executor: Number,
    message: &str,
) -> Done {
    let place = context.stamps.index.0;
    put_log(context.tables, colony, process, executor, (context.now(), place), message);
    backlog::note_for_history(context, Ended::Log { colony, place });
    Ok(Reply::Done)
}

pub(super) fn put_log(
    tables: &mut Tables,
    colony: Number,
    process: Option<Number>,
    executor: Number,
    (at, place): (u64, u64),
    message: &str,
) {
    let row = rows::write(&Row { process: process.unwrap_or_default(), executor });
    let by_colony = key(BY_COLONY, colony, at, place);
    let Some(process) = process else {
        rows::put_with_body(tables, JOBS_LOGS, &by_colony, &row, message.as_bytes());
        return space::weigh_log(tables, &by_colony, Way::In);
    };
    let keys = [key(BY_PROCESS, process, at, place), by_colony];
    let owners = Owners { first: (JOBS_LOGS, &keys[0]), second: Some((JOBS_LOGS, &keys[1])) };
    let body = tables.append(owners, &[message.as_bytes()]);
    keys.iter().for_each(|key| tables.put(JOBS_LOGS, key, &row, Some(body)));
    space::weigh_log(tables, &keys[1], Way::In);
}

pub(super) fn add_executor_log(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    executor: &Name,
    message: &str,
) -> Done {
    let (colony, member) = access::member(context.tables, colony, context.by, true)?;
    let Member::Executor(member) = member else { return Err(Refusal::NotAnExecutor.into()) };
    let named = directory::named::<Executor>(context.tables, colony.number, executor)?;
    if named.number != member.number {
        return Err(Refusal::NotYours.into());
    }
    log_now(context, colony.number, None, member.number, message)
}

/// Forgets the oldest logs of a colony: those from before `limit`, and those that are more than it keeps.
pub(super) fn sweep_logs(context: &mut ApplyContext<'_>, colony: Number, limit: u64) -> Result<(), Stop> {
    let logs_max = u64::from(policy(context.tables).logs_max);
    if logs_max == 0 {
        return Ok(());
    }
    let (of_colony, unwritten) = (prefix(BY_COLONY, colony), backlog::unwritten_since(context.tables));
    let mut count = context.tables.count(JOBS_LOGS, &of_colony, rows::end_of(&of_colony).as_deref());
    forget_oldest_logs(context, colony, |_, at| {
        count -= 1;
        at < unwritten && (at < limit || count >= logs_max)
    })
}

/// For as long as `goes` says so of the oldest one's time.
pub(super) fn forget_oldest_logs(
    context: &mut ApplyContext<'_>,
    colony: Number,
    mut goes: impl FnMut(&ApplyContext<'_>, u64) -> bool,
) -> Result<(), Stop> {
    let of_colony = prefix(BY_COLONY, colony);
    while let Some(oldest) = rows::keys_below(context.tables, JOBS_LOGS, &of_colony, 1).pop() {
        let time_and_place = &oldest[of_colony.len()..];
        if !goes(context, Number::of_key(time_and_place).0) {
            break;
        }
        context.spend()?;
        let row: Row = rows::read(context.tables.get(JOBS_LOGS, &oldest).expect("it was found").row);
        if row.process.0 != 0 {
            context.tables.remove(JOBS_LOGS, &[&prefix(BY_PROCESS, row.process), time_and_place].concat());
        }
        space::weigh_log(context.tables, &oldest, Way::Out);
        rows::remove(context.tables, JOBS_LOGS, &oldest);
    }
    Ok(())
}

pub(super) fn forget_logs_of(
    context: &mut ApplyContext<'_>,
    process: Number,
    colony: Number,
) -> Result<(), Stop> {
    let prefix = prefix(BY_PROCESS, process);
    while let Some(by_process) = rows::keys_below(context.tables, JOBS_LOGS, &prefix, 1).pop() {
        context.spend()?;
        let mut by_colony = self::prefix(BY_COLONY, colony);
        by_colony.extend_from_slice(&by_process[prefix.len()..]);
        space::weigh_log(context.tables, &by_colony, Way::Out);
        context.tables.remove(JOBS_LOGS, &by_colony);
        rows::remove(context.tables, JOBS_LOGS, &by_process);
    }
    Ok(())
}

/// Those of executors: the others went with their processes.
pub(super) fn forget_logs_of_colony(context: &mut ApplyContext<'_>, colony: Number) -> Result<(), Stop> {
    forget_oldest_logs(context, colony, |_, _| true)
}
