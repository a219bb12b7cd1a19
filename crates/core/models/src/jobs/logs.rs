//! Log messages written by executors, with or without an associated process.
//!
//! A process's log message has two rows, one keyed by process and one by colony, which share one body.

use std::ops::ControlFlow;

use quorate_store::{BodyLocation, RecordOwners, Tables};
use serde::{Deserialize, Serialize};

use super::access::{self, ColonyMember};
use super::apply_context::{ActionResult, ApplyContext, StepResult};
use super::backlog::{self, HistoryItem};
use super::ids::ObjectNumber;
use super::object_rows::Executor;
use super::policy::policy;
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::scan::{KeyRange, ScanCursor};
use super::space::{self, SpaceChange};
use super::tables::JOBS_LOGS;
use super::{colonies, lifecycle};

const BY_PROCESS: u8 = 0;
pub(super) const BY_COLONY: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LogRow {
    /// 0 if the message belongs to no process.
    process: ObjectNumber,
    executor: ObjectNumber,
}

/// One log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogMessage {
    pub process: Option<ObjectNumber>,
    pub executor: ObjectNumber,
    /// Wall clock time in nanoseconds.
    pub time_ns: u64,
    pub message: BodyLocation,
}

/// A filter that selects log messages.
#[derive(Clone, Copy, Debug)]
pub struct LogQuery {
    pub source: LogSource,
    /// Selects only messages after this wall clock time, in nanoseconds.
    pub since: u64,
    /// Whether the messages are visited newest first.
    pub latest: bool,
}

/// The process or colony whose log messages are read.
#[derive(Clone, Copy, Debug)]
pub enum LogSource {
    Process(ObjectNumber),
    /// An `executor` of `None` selects all executors of the colony.
    Colony {
        colony: ObjectNumber,
        executor: Option<ObjectNumber>,
    },
}

fn prefix(index_kind: u8, number: ObjectNumber) -> Vec<u8> {
    [&[index_kind][..], &number.key()].concat()
}

/// Returns the key of a log row. `sequence` is the Raft log index of the command that added the message.
fn key(index_kind: u8, number: ObjectNumber, time_ns: u64, sequence: u64) -> Vec<u8> {
    [&prefix(index_kind, number)[..], &time_ns.to_be_bytes(), &sequence.to_be_bytes()].concat()
}

/// Visits the next page of matching log messages.
pub fn visit_logs(
    tables: &Tables,
    query: &LogQuery,
    cursor: &mut ScanCursor,
    mut visit: impl FnMut(LogMessage) -> ControlFlow<()>,
) {
    let (prefix, executor) = match query.source {
        LogSource::Process(process) => (prefix(BY_PROCESS, process), None),
        LogSource::Colony { colony, executor } => (prefix(BY_COLONY, colony), executor),
    };
    let from = [&prefix[..], &query.since.saturating_add(u64::from(query.since > 0)).to_be_bytes()].concat();
    let range =
        KeyRange { table: JOBS_LOGS, from, end: rows::prefix_end(&prefix), is_reversed: query.latest };
    cursor.next_page(tables, range, |key, entry| {
        let row: LogRow = rows::decode(entry.row);
        let is_match = executor.is_none_or(|executor| executor == row.executor);
        let Some(message) = entry.body.filter(|_| is_match) else { return ControlFlow::Continue(()) };
        let time_ns = u64::from_be_bytes(key[9..17].try_into().expect("a log key contains a timestamp"));
        let process = Some(row.process).filter(|process| process.0 != 0);
        visit(LogMessage { process, executor: row.executor, time_ns, message })
    });
}

/// Returns the log message that a backlog entry refers to.
#[must_use]
pub fn log(tables: &Tables, colony: ObjectNumber, time_ns: u64, sequence: u64) -> Option<LogMessage> {
    let entry = tables.get(JOBS_LOGS, &key(BY_COLONY, colony, time_ns, sequence))?;
    let LogRow { process, executor } = rows::decode(entry.row);
    Some(LogMessage { process: (process.0 != 0).then_some(process), executor, time_ns, message: entry.body? })
}

pub(super) fn add_log(context: &mut ApplyContext<'_>, number: ObjectNumber, message: &str) -> ActionResult {
    let process = lifecycle::running_process(context, number)?;
    let executor = process.executor.expect("a running process has an executor");
    log_now(context, process.colony, Some(number), executor, message)
}

fn log_now(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    process: Option<ObjectNumber>,
    executor: ObjectNumber,
    message: &str,
) -> ActionResult {
    let sequence = context.timestamps.index.0;
    put_log(context.tables, colony, process, executor, (context.now(), sequence), message);
    backlog::add_to_backlog(context, HistoryItem::Log { colony, log_index: sequence });
    Ok(JobsResult::Done)
}

pub(super) fn put_log(
    tables: &mut Tables,
    colony: ObjectNumber,
    process: Option<ObjectNumber>,
    executor: ObjectNumber,
    (time_ns, sequence): (u64, u64),
    message: &str,
) {
    let row = rows::encode(&LogRow { process: process.unwrap_or_default(), executor });
    let by_colony = key(BY_COLONY, colony, time_ns, sequence);
    let Some(process) = process else {
        rows::put_with_body(tables, JOBS_LOGS, &by_colony, &row, message.as_bytes());
        return space::account_log(tables, &by_colony, SpaceChange::Add);
    };
    let keys = [key(BY_PROCESS, process, time_ns, sequence), by_colony];
    let owners = RecordOwners { first: (JOBS_LOGS, &keys[0]), second: Some((JOBS_LOGS, &keys[1])) };
    let body = tables.append(owners, &[message.as_bytes()]);
    keys.iter().for_each(|key| tables.put(JOBS_LOGS, key, &row, Some(body)));
    space::account_log(tables, &keys[1], SpaceChange::Add);
}

pub(super) fn add_executor_log(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    executor: &Name,
    message: &str,
) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, colony, context.sender, true)?;
    let ColonyMember::Executor(member) = member else { return Err(JobsRejection::NotAnExecutor.into()) };
    let named = colonies::find_by_name::<Executor>(context.tables, colony.number, executor)?;
    if named.number != member.number {
        return Err(JobsRejection::NotOwner.into());
    }
    log_now(context, colony.number, None, member.number, message)
}

/// Removes a colony's oldest log messages: those older than `cutoff_ns`, and those in excess of the maximum
/// count.
pub(super) fn sweep_logs(context: &mut ApplyContext<'_>, colony: ObjectNumber, cutoff_ns: u64) -> StepResult {
    let logs_max = u64::from(policy(context.tables).logs_max);
    if logs_max == 0 {
        return Ok(());
    }
    let (colony_prefix, unwritten) = (prefix(BY_COLONY, colony), backlog::unwritten_since(context.tables));
    let mut count =
        context.tables.count(JOBS_LOGS, &colony_prefix, rows::prefix_end(&colony_prefix).as_deref());
    remove_oldest_logs(context, colony, |_, time_ns| {
        count -= 1;
        time_ns < unwritten && (time_ns < cutoff_ns || count >= logs_max)
    })
}

/// Removes the oldest log message of a colony for as long as `should_remove` returns true for its time.
pub(super) fn remove_oldest_logs(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    mut should_remove: impl FnMut(&ApplyContext<'_>, u64) -> bool,
) -> StepResult {
    let colony_prefix = prefix(BY_COLONY, colony);
    while let Some(oldest) = rows::keys_with_prefix(context.tables, JOBS_LOGS, &colony_prefix, 1).pop() {
        let time_and_sequence = &oldest[colony_prefix.len()..];
        if !should_remove(context, ObjectNumber::from_key(time_and_sequence).0) {
            break;
        }
        context.spend(2)?;
        let row: LogRow = rows::decode(
            context.tables.get(JOBS_LOGS, &oldest).expect("the key was just returned by a scan").row,
        );
        if row.process.0 != 0 {
            context.tables.remove(JOBS_LOGS, &[&prefix(BY_PROCESS, row.process), time_and_sequence].concat());
        }
        space::account_log(context.tables, &oldest, SpaceChange::Subtract);
        rows::remove(context.tables, JOBS_LOGS, &oldest);
    }
    Ok(())
}

pub(super) fn remove_process_logs(
    context: &mut ApplyContext<'_>,
    process: ObjectNumber,
    colony: ObjectNumber,
) -> StepResult {
    let prefix = prefix(BY_PROCESS, process);
    while let Some(by_process) = rows::keys_with_prefix(context.tables, JOBS_LOGS, &prefix, 1).pop() {
        context.spend(2)?;
        let mut by_colony = self::prefix(BY_COLONY, colony);
        by_colony.extend_from_slice(&by_process[prefix.len()..]);
        space::account_log(context.tables, &by_colony, SpaceChange::Subtract);
        context.tables.remove(JOBS_LOGS, &by_colony);
        rows::remove(context.tables, JOBS_LOGS, &by_process);
    }
    Ok(())
}
