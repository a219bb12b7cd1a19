//! What goes for good: processes with all that belongs to them, workflows, whole colonies; and by itself what is old.
//!
//! What is many goes in slices: what belongs to a thing before the thing itself, so that the next slice finds the rest.
//! A slice never ends in the middle of a process or a workflow: only their logs, attributes and channels are removed ahead of them.

use std::ops::ControlFlow;

use quorate_store::TableId;

use super::command::{Settings, Which};
use super::ids::Number;
use super::indexes::{self, Clock, Due, Listed, list_prefix};
use super::objects::{self, What};
use super::parties::{
    Blueprint, Change, Colony, Cron, Definition, Executor, ExecutorState, File, Function, Generator,
    Location, Snapshot, User,
};
use super::process::{NANOS_PER_SECOND, Process, State};
use super::query::{edges, graph_of, number_in, process_of};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::space::{self, Way};
use super::tables::{JOBS_EDGES, JOBS_IDENTITIES, JOBS_LISTS, JOBS_OUTCOMES, JOBS_TARGETS};
use super::turn::{ApplyContext, BEYOND_A_SLICE, Done, Stop};
use super::workflows::Role;
use super::{access, attributes, backlog, crons, generators, logs, policy, work};

/// Between two looks at what is old; sooner where there was more than one look could take.
const SWEEP_NANOS: u64 = 60 * NANOS_PER_SECOND;
pub(super) const SWEEP_ON_NANOS: u64 = NANOS_PER_SECOND / 50;

/// Removes the rows that begin with `prefix`, as far as this slice goes.
pub(super) fn forget_below(
    context: &mut ApplyContext<'_>,
    table: TableId,
    prefix: &[u8],
) -> Result<(), Stop> {
    const AT_ONCE: usize = 256;
    loop {
        let keys = rows::keys_below(context.tables, table, prefix, AT_ONCE);
        if keys.is_empty() {
            return Ok(());
        }
        for key in keys {
            context.spend()?;
            rows::remove(context.tables, table, &key);
        }
    }
}

pub(super) fn forget_process(
    context: &mut ApplyContext<'_>,
    number: Number,
    process: &Process,
) -> Result<(), Stop> {
    context.spend()?;
    forget_additions(context, number, process)?;
    forget_below(context, JOBS_EDGES, &number.key())?;
    space::weigh_process(context.tables, number, Way::Out);
    // The lanes are left by what stands in the targets.
    indexes::change(context, number, Some(process), None);
    context.at_once(|context| forget_below(context, JOBS_TARGETS, &number.key()))?;
    rows::remove(context.tables, JOBS_OUTCOMES, &number.key());
    Ok(())
}

/// What was added to a process while it ran, of which there may be any number.
fn forget_additions(context: &mut ApplyContext<'_>, number: Number, process: &Process) -> Result<(), Stop> {
    logs::forget_logs_of(context, number, process.colony)?;
    space::weigh_process(context.tables, number, Way::Out);
    let forgotten = attributes::forget_attributes(context, number);
    // What is left of it counts.
    space::weigh_process(context.tables, number, Way::In);
    forgotten?;
    forget_below(context, super::tables::JOBS_CHANNELS, &number.key())
}

pub(super) fn forget_graph(context: &mut ApplyContext<'_>, number: Number) -> Result<(), Stop> {
    let members = edges(context.tables, number, Role::Member);
    let each = |context: &mut ApplyContext<'_>,
                forget: fn(&mut ApplyContext<'_>, Number, &Process) -> Result<(), Stop>| {
        members.iter().try_for_each(|&member| {
            process_of(context.tables, member).map_or(Ok(()), |process| forget(context, member, &process))
        })
    };
    context.spend()?;
    each(context, forget_additions)?;
    // Without some of its processes it would be in another state, and be looked for in vain.
    context.at_once(|context| {
        each(context, forget_process)?;
        forget_below(context, JOBS_EDGES, &number.key())
    })?;
    if let Some(graph) = graph_of(context.tables, number) {
        indexes::change_graph(context.tables, number, Some(&graph), None);
    }
    Ok(())
}

/// Goes through a list in its order, a few at a time: what is visited may go, and the rest need not be looked at.
pub(super) fn each_listed(
    context: &mut ApplyContext<'_>,
    (listed, colony, state): (Listed, Number, State),
    mut visit: impl FnMut(&mut ApplyContext<'_>, Number) -> Result<ControlFlow<()>, Stop>,
) -> Result<(), Stop> {
    const AT_ONCE: usize = 64;
    let mut from = list_prefix(listed, colony, state);
    let end = rows::end_of(&from);
    loop {
        let mut keys = Vec::with_capacity(AT_ONCE);
        context.tables.scan(JOBS_LISTS, &from, end.as_deref(), &mut |key, _| {
            keys.push(key.to_vec());
            if keys.len() == AT_ONCE { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let Some(last) = keys.last() else { return Ok(()) };
        from = [&last[..], &[0]].concat();
        for key in keys {
            if visit(context, Number::of_key(&key[key.len() - 8..]))?.is_break() {
                return Ok(());
            }
        }
    }
}

pub(super) fn remove_processes(context: &mut ApplyContext<'_>, which: &Which) -> Done {
    let (colony, state) = match which {
        Which::One(number) => {
            let (process, _) = context.process_and_member(*number)?;
            if process.graph.is_some() {
                return Err(Refusal::InGraph.into());
            }
            if process.state == State::Running {
                return Err(Refusal::Running.into());
            }
            forget_process(context, *number, &process)?;
            return Ok(Reply::Done);
        }
        Which::All { colony, state } => {
            (access::colony_owner(context.tables, colony, context.by)?.number, *state)
        }
    };
    for state in State::ALL.into_iter().filter(|one| state.is_none_or(|state| state == *one)) {
        each_listed(context, (Listed::Process, colony, state), |context, number| {
            let Some(process) = process_of(context.tables, number) else {
                return Ok(ControlFlow::Continue(()));
            };
            if process.graph.is_none() {
                forget_process(context, number, &process)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(Reply::Done)
}

pub(super) fn remove_graphs(context: &mut ApplyContext<'_>, which: &Which) -> Done {
    let (colony, state) = match which {
        Which::One(number) => {
            let graph = graph_of(context.tables, *number).ok_or(Refusal::NoGraph)?;
            context.member_of(graph.colony)?;
            if graph.counts[State::Running as usize] > 0 {
                return Err(Refusal::Running.into());
            }
            forget_graph(context, *number)?;
            return Ok(Reply::Done);
        }
        Which::All { colony, state } => {
            (access::colony_owner(context.tables, colony, context.by)?.number, *state)
        }
    };
    for state in State::ALL.into_iter().filter(|one| state.is_none_or(|state| state == *one)) {
        forget_graphs(context, colony, state)?;
    }
    Ok(Reply::Done)
}

fn forget_graphs(context: &mut ApplyContext<'_>, colony: Number, state: State) -> Result<(), Stop> {
    each_listed(context, (Listed::Graph, colony, state), |context, number| {
        forget_graph(context, number)?;
        Ok(ControlFlow::Continue(()))
    })
}

pub(super) fn remove_colony(context: &mut ApplyContext<'_>, name: &Name) -> Done {
    access::server_owner(context.tables, context.by)?;
    let colony = access::colony(context.tables, name).map_err(|_| Stop::missing(What::Colony))?;
    for state in State::ALL {
        forget_graphs(context, colony.number, state)?;
        each_listed(context, (Listed::Process, colony.number, state), |context, number| {
            let Some(process) = process_of(context.tables, number) else {
                return Ok(ControlFlow::Continue(()));
            };
            forget_process(context, number, &process)?;
            Ok(ControlFlow::Continue(()))
        })?;
    }
    for what in What::IN_COLONY {
        for number in objects::some_of(context.tables, what, colony.number, BEYOND_A_SLICE) {
            context.spend()?;
            forget_object(context, what, number);
        }
    }
    logs::forget_logs_of_colony(context, colony.number)?;
    objects::remove::<Colony>(context.tables, &colony);
    Ok(Reply::Done)
}

fn forget_object(context: &mut ApplyContext<'_>, what: What, number: Number) {
    fn drop_plain<O: objects::Object>(context: &mut ApplyContext<'_>, number: Number) {
        if let Some(found) = objects::get::<O>(context.tables, number) {
            objects::remove(context.tables, &found);
        }
    }
    match what {
        What::Colony => unreachable!("a colony lies in none"),
        What::Executor => {
            let executor = objects::get::<Executor>(context.tables, number);
            if let Some(executor) = executor {
                let identity = access::identity_key(executor.is.id, executor.is.colony);
                context.tables.remove(JOBS_IDENTITIES, &identity);
            }
            drop_plain::<Executor>(context, number);
        }
        What::User => {
            if let Some(user) = objects::get::<User>(context.tables, number) {
                context.tables.remove(JOBS_IDENTITIES, &access::identity_key(user.is.id, user.is.colony));
            }
            drop_plain::<User>(context, number);
        }
        What::Cron => {
            if let Some(cron) = objects::get::<Cron>(context.tables, number) {
                crons::drop_cron(context.tables, &cron);
            }
        }
        What::Generator => {
            if let Some(generator) = objects::get::<Generator>(context.tables, number) {
                generators::drop_generator(context.tables, &generator);
            }
        }
        What::Location => drop_plain::<Location>(context, number),
        What::Function => drop_plain::<Function>(context, number),
        What::File => drop_plain::<File>(context, number),
        What::Snapshot => drop_plain::<Snapshot>(context, number),
        What::Definition => drop_plain::<Definition>(context, number),
        What::Blueprint => drop_plain::<Blueprint>(context, number),
        What::Change => drop_plain::<Change>(context, number),
    }
}

pub(super) fn plan_sweep(context: &mut ApplyContext<'_>) {
    plan_sweep_in(context, SWEEP_NANOS);
}

pub(super) fn plan_sweep_in(context: &mut ApplyContext<'_>, nanos: u64) {
    let at = context.stamps.cluster_time.0.saturating_add(nanos);
    indexes::set_deadline(context.tables, Clock::Cluster, Due::Sweep, Number(0), 0, at);
}

/// Unregisters executors that nobody heard of, and forgets what was closed long ago.
pub(super) fn sweep(context: &mut ApplyContext<'_>) {
    if !policy::sweeps(context) {
        return;
    }
    let swept = sweep_colonies(context);
    plan_sweep_in(context, if swept.is_ok() { SWEEP_NANOS } else { SWEEP_ON_NANOS });
}

fn sweep_colonies(context: &mut ApplyContext<'_>) -> Result<(), Stop> {
    for colony in objects::some_of(context.tables, What::Colony, Number(0), usize::MAX) {
        sweep_executors(context, colony)?;
        sweep_closed(context, colony)?;
        space::sweep_space(context, colony)?;
    }
    Ok(())
}

fn sweep_executors(context: &mut ApplyContext<'_>, colony: Number) -> Result<(), Stop> {
    let Some(limit) = work::stale_before(context) else { return Ok(()) };
    let mut stale = Vec::new();
    objects::list::<Executor>(context.tables, colony, b"", |executor| {
        let is_idle = executor.is.state == ExecutorState::Approved && executor.is.running == 0;
        if is_idle && (1..limit).contains(&executor.is.heard) {
            stale.push(executor);
        }
        ControlFlow::Continue(())
    });
    for executor in stale {
        context.spend()?;
        work::unregister(context, &executor);
    }
    Ok(())
}

/// What is too old, and what is more than is kept.
fn sweep_closed(context: &mut ApplyContext<'_>, colony: Number) -> Result<(), Stop> {
    let Settings { retention_secs, closed_max, .. } = context.meta.settings;
    let retention = u64::from(retention_secs) * NANOS_PER_SECOND;
    let limit = if retention == 0 { 0 } else { context.now().saturating_sub(retention) };
    logs::sweep_logs(context, colony, limit)?;
    let unwritten = backlog::unwritten_since(context.tables);
    for state in State::ALL.into_iter().filter(|state| state.is_closed()) {
        each_listed(context, (Listed::Process, colony, state), |context, number| {
            // Its workflow may have taken it along.
            let Some(process) = process_of(context.tables, number) else {
                return Ok(ControlFlow::Continue(()));
            };
            let surplus = closed_max > 0 && number_in(context.tables, colony, state) > u64::from(closed_max);
            if process.ended >= unwritten || (process.ended >= limit && !surplus) {
                return Ok(ControlFlow::Break(()));
            }
            let over = |graph: &Number| {
                let graph = graph_of(context.tables, *graph).expect("a process knows its workflow");
                graph.is_over() && graph.ended < unwritten && (surplus || graph.ended < limit)
            };
            match process.graph {
                None => forget_process(context, number, &process)?,
                Some(graph) if over(&graph) => forget_graph(context, graph)?,
                // The others of its workflow are still needed, or young.
                Some(_) => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}
