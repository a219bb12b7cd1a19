//! Permanent removal of processes with their dependent rows, of workflows and of entire colonies, and
//! automatic removal of old data.
//!
//! Large removals run in slices. Dependent rows are removed before their owner, so that the next slice can
//! find the remainder. A slice never ends in the middle of a process or a workflow; only their logs,
//! attributes and channels are removed ahead of them.

use std::ops::ControlFlow;

use quorate_store::TableId;

use super::apply_context::{ActionResult, ActionStop, ApplyContext, SLICE_OVERFLOW_COUNT};
use super::command::{JobsSettings, Selection};
use super::ids::ObjectNumber;
use super::indexes::{self, DeadlineClock, DeadlineKind, ListKind, list_prefix};
use super::object_rows::{
    Blueprint, BlueprintChange, BlueprintDefinition, Colony, Cron, Executor, ExecutorState, File, Function,
    Generator, Location, Snapshot, User,
};
use super::objects::{self, ObjectKind};
use super::process::{NANOS_PER_SECOND, Process, ProcessState};
use super::query::{count_processes, edges, get_graph, get_process};
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::space::{self, SpaceChange};
use super::tables::{JOBS_EDGES, JOBS_IDENTITIES, JOBS_LISTS, JOBS_OUTCOMES, JOBS_TARGETS};
use super::workflows::EdgeKind;
use super::{access, attributes, backlog, crons, generators, lifecycle, logs, policy};

/// The interval between sweeps. The shorter one below applies when a sweep could not finish its work.
const SWEEP_INTERVAL_NANOS: u64 = 60 * NANOS_PER_SECOND;
pub(super) const SWEEP_CONTINUE_NANOS: u64 = NANOS_PER_SECOND / 50;

/// Removes the rows that start with `prefix`, until the slice's budget is exhausted.
pub(super) fn remove_with_prefix(
    context: &mut ApplyContext<'_>,
    table: TableId,
    prefix: &[u8],
) -> Result<(), ActionStop> {
    const BATCH_SIZE: usize = 256;
    loop {
        let keys = rows::keys_with_prefix(context.tables, table, prefix, BATCH_SIZE);
        if keys.is_empty() {
            return Ok(());
        }
        for key in keys {
            context.charge_record()?;
            rows::remove(context.tables, table, &key);
        }
    }
}

pub(super) fn delete_process(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    process: &Process,
) -> Result<(), ActionStop> {
    context.charge_record()?;
    delete_attachments(context, number, process)?;
    remove_with_prefix(context, JOBS_EDGES, &number.key())?;
    space::account_process(context.tables, number, SpaceChange::Subtract);
    // Dequeuing reads the targets, so they are removed afterward.
    indexes::update_process(context, number, Some(process), None);
    context.atomically(|context| remove_with_prefix(context, JOBS_TARGETS, &number.key()))?;
    rows::remove(context.tables, JOBS_OUTCOMES, &number.key());
    Ok(())
}

/// Removes the logs, attributes and channel entries of a process. Their number is unbounded.
fn delete_attachments(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    process: &Process,
) -> Result<(), ActionStop> {
    logs::remove_process_logs(context, number, process.colony)?;
    space::account_process(context.tables, number, SpaceChange::Subtract);
    let removed = attributes::remove_attributes(context, number);
    // If the slice ended early, the remaining attributes still count toward the colony's space.
    space::account_process(context.tables, number, SpaceChange::Add);
    removed?;
    remove_with_prefix(context, super::tables::JOBS_CHANNELS, &number.key())
}

pub(super) fn delete_graph(context: &mut ApplyContext<'_>, number: ObjectNumber) -> Result<(), ActionStop> {
    let members = edges(context.tables, number, EdgeKind::Member);
    let for_each_member =
        |context: &mut ApplyContext<'_>,
         delete: fn(&mut ApplyContext<'_>, ObjectNumber, &Process) -> Result<(), ActionStop>| {
            members.iter().try_for_each(|&member| {
                get_process(context.tables, member)
                    .map_or(Ok(()), |process| delete(context, member, &process))
            })
        };
    context.charge_record()?;
    for_each_member(context, delete_attachments)?;
    // This must be atomic: a workflow that lost some of its processes would change state, and the next slice
    // would not find it in its list.
    context.atomically(|context| {
        for_each_member(context, delete_process)?;
        remove_with_prefix(context, JOBS_EDGES, &number.key())
    })?;
    if let Some(graph) = get_graph(context.tables, number) {
        indexes::update_graph(context.tables, number, Some(&graph), None);
    }
    Ok(())
}

/// Visits a list in order, in small batches. The visitor may remove the entry that it is given, and may stop
/// early.
pub(super) fn for_each_listed(
    context: &mut ApplyContext<'_>,
    (kind, colony, state): (ListKind, ObjectNumber, ProcessState),
    mut visit: impl FnMut(&mut ApplyContext<'_>, ObjectNumber) -> Result<ControlFlow<()>, ActionStop>,
) -> Result<(), ActionStop> {
    const BATCH_SIZE: usize = 64;
    let mut from = list_prefix(kind, colony, state);
    let end = rows::prefix_end(&from);
    loop {
        let mut keys = Vec::with_capacity(BATCH_SIZE);
        context.tables.scan(JOBS_LISTS, &from, end.as_deref(), &mut |key, _| {
            keys.push(key.to_vec());
            if keys.len() == BATCH_SIZE { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let Some(last) = keys.last() else { return Ok(()) };
        from = [&last[..], &[0]].concat();
        for key in keys {
            if visit(context, ObjectNumber::from_key(&key[key.len() - 8..]))?.is_break() {
                return Ok(());
            }
        }
    }
}

pub(super) fn remove_processes(context: &mut ApplyContext<'_>, selection: &Selection) -> ActionResult {
    let (colony, state) = match selection {
        Selection::One(number) => {
            let (process, _) = context.process_and_member(*number)?;
            if process.graph.is_some() {
                return Err(JobsRejection::InGraph.into());
            }
            if process.state == ProcessState::Running {
                return Err(JobsRejection::Running.into());
            }
            delete_process(context, *number, &process)?;
            return Ok(JobsResult::Done);
        }
        Selection::All { colony, state } => {
            (access::check_colony_owner(context.tables, colony, context.sender)?.number, *state)
        }
    };
    for state in
        ProcessState::ALL.into_iter().filter(|candidate| state.is_none_or(|state| state == *candidate))
    {
        for_each_listed(context, (ListKind::Process, colony, state), |context, number| {
            let Some(process) = get_process(context.tables, number) else {
                return Ok(ControlFlow::Continue(()));
            };
            if process.graph.is_none() {
                delete_process(context, number, &process)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(JobsResult::Done)
}

pub(super) fn remove_graphs(context: &mut ApplyContext<'_>, selection: &Selection) -> ActionResult {
    let (colony, state) = match selection {
        Selection::One(number) => {
            let graph = get_graph(context.tables, *number).ok_or(JobsRejection::NoGraph)?;
            context.member_of(graph.colony)?;
            if graph.counts[ProcessState::Running as usize] > 0 {
                return Err(JobsRejection::Running.into());
            }
            delete_graph(context, *number)?;
            return Ok(JobsResult::Done);
        }
        Selection::All { colony, state } => {
            (access::check_colony_owner(context.tables, colony, context.sender)?.number, *state)
        }
    };
    for state in
        ProcessState::ALL.into_iter().filter(|candidate| state.is_none_or(|state| state == *candidate))
    {
        delete_graphs(context, colony, state)?;
    }
    Ok(JobsResult::Done)
}

fn delete_graphs(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    state: ProcessState,
) -> Result<(), ActionStop> {
    for_each_listed(context, (ListKind::Graph, colony, state), |context, number| {
        delete_graph(context, number)?;
        Ok(ControlFlow::Continue(()))
    })
}

pub(super) fn remove_colony(context: &mut ApplyContext<'_>, name: &Name) -> ActionResult {
    access::check_server_owner(context.tables, context.sender)?;
    let colony =
        access::colony(context.tables, name).map_err(|_| ActionStop::not_found(ObjectKind::Colony))?;
    for state in ProcessState::ALL {
        delete_graphs(context, colony.number, state)?;
        for_each_listed(context, (ListKind::Process, colony.number, state), |context, number| {
            let Some(process) = get_process(context.tables, number) else {
                return Ok(ControlFlow::Continue(()));
            };
            delete_process(context, number, &process)?;
            Ok(ControlFlow::Continue(()))
        })?;
    }
    for kind in ObjectKind::IN_COLONY {
        for number in objects::first_numbers(context.tables, kind, colony.number, SLICE_OVERFLOW_COUNT) {
            context.charge_record()?;
            delete_object(context, kind, number);
        }
    }
    logs::remove_colony_logs(context, colony.number)?;
    objects::remove::<Colony>(context.tables, &colony);
    Ok(JobsResult::Done)
}

fn delete_object(context: &mut ApplyContext<'_>, kind: ObjectKind, number: ObjectNumber) {
    fn remove_object<O: objects::NamedObject>(context: &mut ApplyContext<'_>, number: ObjectNumber) {
        if let Some(stored) = objects::get::<O>(context.tables, number) {
            objects::remove(context.tables, &stored);
        }
    }
    match kind {
        ObjectKind::Colony => unreachable!("a colony does not belong to a colony"),
        ObjectKind::Executor => {
            let executor = objects::get::<Executor>(context.tables, number);
            if let Some(executor) = executor {
                let identity = access::identity_key(executor.value.id, executor.value.colony);
                context.tables.remove(JOBS_IDENTITIES, &identity);
            }
            remove_object::<Executor>(context, number);
        }
        ObjectKind::User => {
            if let Some(user) = objects::get::<User>(context.tables, number) {
                context
                    .tables
                    .remove(JOBS_IDENTITIES, &access::identity_key(user.value.id, user.value.colony));
            }
            remove_object::<User>(context, number);
        }
        ObjectKind::Cron => {
            if let Some(cron) = objects::get::<Cron>(context.tables, number) {
                crons::drop_cron(context.tables, &cron);
            }
        }
        ObjectKind::Generator => {
            if let Some(generator) = objects::get::<Generator>(context.tables, number) {
                generators::drop_generator(context.tables, &generator);
            }
        }
        ObjectKind::Location => remove_object::<Location>(context, number),
        ObjectKind::Function => remove_object::<Function>(context, number),
        ObjectKind::File => remove_object::<File>(context, number),
        ObjectKind::Snapshot => remove_object::<Snapshot>(context, number),
        ObjectKind::BlueprintDefinition => remove_object::<BlueprintDefinition>(context, number),
        ObjectKind::Blueprint => remove_object::<Blueprint>(context, number),
        ObjectKind::BlueprintChange => remove_object::<BlueprintChange>(context, number),
    }
}

pub(super) fn schedule_sweep(context: &mut ApplyContext<'_>) {
    schedule_sweep_in(context, SWEEP_INTERVAL_NANOS);
}

pub(super) fn schedule_sweep_in(context: &mut ApplyContext<'_>, nanos: u64) {
    let at = context.timestamps.cluster_time.0.saturating_add(nanos);
    indexes::set_deadline(
        context.tables,
        DeadlineClock::Cluster,
        DeadlineKind::Sweep,
        ObjectNumber(0),
        0,
        at,
    );
}

/// Unregisters stale executors and removes objects that are past their retention.
pub(super) fn sweep(context: &mut ApplyContext<'_>) {
    if !policy::needs_sweeps(context) {
        return;
    }
    let swept = sweep_colonies(context);
    schedule_sweep_in(context, if swept.is_ok() { SWEEP_INTERVAL_NANOS } else { SWEEP_CONTINUE_NANOS });
}

fn sweep_colonies(context: &mut ApplyContext<'_>) -> Result<(), ActionStop> {
    for colony in objects::first_numbers(context.tables, ObjectKind::Colony, ObjectNumber(0), usize::MAX) {
        sweep_executors(context, colony)?;
        sweep_closed(context, colony)?;
        space::sweep_space(context, colony)?;
    }
    Ok(())
}

fn sweep_executors(context: &mut ApplyContext<'_>, colony: ObjectNumber) -> Result<(), ActionStop> {
    let Some(cutoff_ns) = lifecycle::stale_before(context) else { return Ok(()) };
    let mut stale = Vec::new();
    objects::list::<Executor>(context.tables, colony, b"", |executor| {
        let is_idle = executor.value.state == ExecutorState::Approved && executor.value.running == 0;
        if is_idle && (1..cutoff_ns).contains(&executor.value.last_seen) {
            stale.push(executor);
        }
        ControlFlow::Continue(())
    });
    for executor in stale {
        context.charge_record()?;
        lifecycle::unregister(context, &executor);
    }
    Ok(())
}

/// Removes closed processes that are too old or exceed the retained count.
fn sweep_closed(context: &mut ApplyContext<'_>, colony: ObjectNumber) -> Result<(), ActionStop> {
    let JobsSettings { retention_secs, closed_max, .. } = context.meta.settings;
    let retention = u64::from(retention_secs) * NANOS_PER_SECOND;
    let cutoff_ns = if retention == 0 { 0 } else { context.now().saturating_sub(retention) };
    logs::sweep_logs(context, colony, cutoff_ns)?;
    let unwritten = backlog::unwritten_since(context.tables);
    for state in ProcessState::ALL.into_iter().filter(|state| state.is_closed()) {
        for_each_listed(context, (ListKind::Process, colony, state), |context, number| {
            // The process may already have been removed with its workflow.
            let Some(process) = get_process(context.tables, number) else {
                return Ok(ControlFlow::Continue(()));
            };
            let is_surplus =
                closed_max > 0 && count_processes(context.tables, colony, state) > u64::from(closed_max);
            if process.ended >= unwritten || (process.ended >= cutoff_ns && !is_surplus) {
                return Ok(ControlFlow::Break(()));
            }
            let is_removable = |graph: &ObjectNumber| {
                let graph = get_graph(context.tables, *graph).expect("the workflow of a process exists");
                graph.is_finished() && graph.ended < unwritten && (is_surplus || graph.ended < cutoff_ns)
            };
            match process.graph {
                None => delete_process(context, number, &process)?,
                Some(graph) if is_removable(&graph) => delete_graph(context, graph)?,
                // Other processes of the workflow are still needed or too recent.
                Some(_) => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}
