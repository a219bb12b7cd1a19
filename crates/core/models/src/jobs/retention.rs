//! The periodic sweep, which unregisters stale executors and removes history that is too old or too large.
//!
//! Each colony is swept by its own task, so a colony with much to remove does not hold up the others. Nothing
//! is removed while it is still waiting to be written to the history database.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::apply_context::{ApplyContext, StepResult};
use super::command::JobsSettings;
use super::deadlines::DeadlineKind;
use super::ids::ObjectNumber;
use super::indexes::{ListKind, list_prefix, listed_number};
use super::object_rows::{Executor, ExecutorState};
use super::objects::{self, ObjectKind};
use super::process::{NANOS_PER_SECOND, Process, ProcessState};
use super::query::{count_processes, get_graph, get_process};
use super::space::{self, space_max, space_used};
use super::tables::{JOBS_LISTS, JOBS_NAMES};
use super::tasks::{Task, TaskCause};
use super::{backlog, executors, logs, policy, removal, rows};

pub(super) const SWEEP_INTERVAL_NANOS: u64 = 60 * NANOS_PER_SECOND;
const CLOSED_STATES: [ProcessState; 3] =
    [ProcessState::Successful, ProcessState::Failed, ProcessState::Cancelled];

/// For each closed state, the key at which a pass over its list continues.
type ListCursors = [Vec<u8>; 3];

pub(super) fn schedule_sweep(context: &mut ApplyContext<'_>, delay_nanos: u64) {
    let at = context.timestamps.cluster_time.0.saturating_add(delay_nanos);
    DeadlineKind::Sweep.of(ObjectNumber(0), ObjectNumber(0)).set(context.tables, 0, at);
}

pub(super) fn sweep(context: &mut ApplyContext<'_>) {
    if policy::needs_sweeps(context) {
        start_unless_pending(context, ObjectNumber(0), Task::SweepColonies { from: Vec::new() });
        schedule_sweep(context, SWEEP_INTERVAL_NANOS);
    }
}

fn start_unless_pending(context: &mut ApplyContext<'_>, colony: ObjectNumber, task: Task) {
    if !TaskCause::RETENTION.is_pending_in(context.tables, colony) {
        TaskCause::RETENTION.attribute(context, |context| task.start(context, colony));
    }
}

pub(super) fn sweep_colonies(context: &mut ApplyContext<'_>, from: &mut Vec<u8>) -> StepResult {
    space::count_existing_history(context)?;
    let prefix = objects::name_prefix(ObjectKind::Colony, ObjectNumber(0), b"");
    while let Some(key) = rows::next_key(context.tables, JOBS_NAMES, &prefix, from) {
        context.spend(8)?;
        if let Some(colony) = objects::number_by_name_key(context.tables, &key) {
            let stage = RetentionStage::Executors { from: Vec::new() };
            start_unless_pending(context, colony, Task::ApplyRetention(stage));
        }
        *from = rows::successor(key);
    }
    Ok(())
}

/// The progress of the sweep of one colony.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RetentionStage {
    Executors { from: Vec<u8> },
    Logs,
    Closed(ListCursors),
    Space(ListCursors),
}

impl RetentionStage {
    pub fn run(&mut self, context: &mut ApplyContext<'_>, colony: ObjectNumber) -> StepResult {
        let retention = u64::from(context.meta.settings.retention_secs) * NANOS_PER_SECOND;
        let cutoff_ns = if retention == 0 { 0 } else { context.now().saturating_sub(retention) };
        loop {
            *self = match self {
                Self::Executors { from } => {
                    sweep_executors(context, colony, from)?;
                    Self::Logs
                }
                Self::Logs => {
                    logs::sweep_logs(context, colony, cutoff_ns)?;
                    Self::Closed(ListCursors::default())
                }
                Self::Closed(cursors) => {
                    sweep_closed(context, colony, cutoff_ns, cursors)?;
                    Self::Space(ListCursors::default())
                }
                Self::Space(cursors) => return sweep_space(context, colony, cursors),
            };
        }
    }
}

fn sweep_executors(context: &mut ApplyContext<'_>, colony: ObjectNumber, from: &mut Vec<u8>) -> StepResult {
    let stale_after = u64::from(context.meta.settings.stale_after_secs) * NANOS_PER_SECOND;
    if stale_after == 0 {
        return Ok(());
    }
    let stale_times = 1..context.now().saturating_sub(stale_after);
    let prefix = objects::name_prefix(ObjectKind::Executor, colony, b"");
    while let Some(key) = rows::next_key(context.tables, JOBS_NAMES, &prefix, from) {
        context.spend(2)?;
        let number = objects::number_by_name_key(context.tables, &key);
        if let Some(executor) = number.and_then(|number| objects::get::<Executor>(context.tables, number))
            && executor.value.state == ExecutorState::Approved
            && executor.value.running == 0
            && stale_times.contains(&executor.value.last_seen)
        {
            executors::unregister(context, &executor);
        }
        *from = rows::successor(key);
    }
    Ok(())
}

/// A closed process and its key in the list of its state.
struct ListedProcess {
    key: Vec<u8>,
    process: Process,
}

impl ListedProcess {
    fn next(tables: &Tables, colony: ObjectNumber, state: ProcessState, from: &[u8]) -> Option<Self> {
        let key = rows::next_key(tables, JOBS_LISTS, &list_prefix(ListKind::Process, colony, state), from)?;
        let process = get_process(tables, listed_number(&key)).expect("a listed process exists");
        Some(Self { key, process })
    }

    /// Removes the process. If it belongs to a workflow, removes that instead, provided that the whole
    /// workflow ended before `before_ns`. Returns the key at which the list continues.
    fn delete(self, context: &mut ApplyContext<'_>, before_ns: u64) -> Vec<u8> {
        match self.process.graph {
            None => removal::delete_process(context, listed_number(&self.key), &self.process),
            Some(number) => {
                let graph = get_graph(context.tables, number);
                if let Some(graph) = graph.filter(|graph| graph.is_finished() && graph.ended < before_ns) {
                    removal::delete_graph(context, number, &graph);
                }
            }
        }
        rows::successor(self.key)
    }
}

/// Removes closed processes that exceed the retained count, and successful ones that are too old. As in
/// Colonies, failures are kept regardless of their age.
fn sweep_closed(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    cutoff_ns: u64,
    cursors: &mut ListCursors,
) -> StepResult {
    let JobsSettings { closed_max, .. } = context.meta.settings;
    let unwritten = backlog::unwritten_since(context.tables);
    for (state, from) in CLOSED_STATES.into_iter().zip(cursors) {
        while let Some(listed) = ListedProcess::next(context.tables, colony, state, from) {
            context.spend(1)?;
            let is_surplus =
                closed_max > 0 && count_processes(context.tables, colony, state) > u64::from(closed_max);
            let before_ns = match state {
                _ if is_surplus => unwritten,
                ProcessState::Successful => unwritten.min(cutoff_ns),
                _ => 0,
            };
            if listed.process.ended >= before_ns {
                break;
            }
            let graph = listed.process.graph.and_then(|graph| get_graph(context.tables, graph));
            *from = if is_surplus || graph.is_none_or(|graph| graph.state() == ProcessState::Successful) {
                listed.delete(context, before_ns)
            } else {
                rows::successor(listed.key)
            };
        }
    }
    Ok(())
}

/// Removes a colony's oldest history until the rest fits the space limit.
fn sweep_space(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    cursors: &mut ListCursors,
) -> StepResult {
    let (bytes_max, unwritten) = (space_max(context.tables), backlog::unwritten_since(context.tables));
    let fits = |context: &ApplyContext<'_>| bytes_max == 0 || space_used(context.tables, colony) <= bytes_max;
    while !fits(context) {
        context.spend(2)?;
        let heads = CLOSED_STATES.into_iter().zip(cursors.iter_mut()).filter_map(|(state, from)| {
            Some((ListedProcess::next(context.tables, colony, state, from)?, from))
        });
        let oldest = heads
            .filter(|(listed, _)| listed.process.ended < unwritten)
            .min_by_key(|(listed, _)| listed.process.ended);
        let before_ns = oldest.as_ref().map_or(unwritten, |(listed, _)| listed.process.ended);
        logs::remove_oldest_logs(context, colony, |context, time_ns| time_ns < before_ns && !fits(context))?;
        let Some((listed, from)) = oldest.filter(|_| !fits(context)) else { break };
        *from = listed.delete(context, unwritten);
    }
    Ok(())
}
