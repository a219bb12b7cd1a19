//! Permanent removal of processes, workflows, named objects and entire colonies.
//!
//! A colony, workflow or process loses its own row first, which makes it and everything in it invisible and
//! frees its name. Tasks then reclaim the dependent rows. A removal by selection is a task that removes the
//! selected objects one by one, and spares those that were created after the command. See `hiding` for how it
//! takes effect at once.

use quorate_store::TableId;
use serde::{Deserialize, Serialize};

use super::apply_context::{ActionResult, ActionStop, ApplyContext, StepResult};
use super::command::Selection;
use super::edges::EdgeKind;
use super::graph::ProcessGraph;
use super::hiding::RemovalBound;
use super::ids::ObjectNumber;
use super::indexes::{self, ListKind, list_prefix, listed_number};
use super::object_rows::{
    Blueprint, BlueprintChange, BlueprintDefinition, Cron, Executor, File, Function, Generator, Location,
    Snapshot, User,
};
use super::objects::{self, NamedObject, ObjectKind};
use super::policy::policy;
use super::process::{Process, ProcessState};
use super::query::{errors_key, get_graph, get_process};
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::space::{self, SpaceChange};
use super::tables::{
    JOBS_CHANNELS, JOBS_EDGES, JOBS_IDENTITIES, JOBS_INPUTS, JOBS_LISTS, JOBS_NAMES, JOBS_OUTCOMES,
    JOBS_TARGETS,
};
use super::tasks::{Task, TaskCause};
use super::{access, attributes, crons, generators, leases, logs};

/// Removes the rows that start with `prefix`.
pub(super) fn remove_with_prefix(
    context: &mut ApplyContext<'_>,
    table: TableId,
    prefix: &[u8],
) -> StepResult {
    while let Some(key) = rows::first_key(context.tables, table, prefix) {
        context.spend(1)?;
        rows::remove(context.tables, table, &key);
    }
    Ok(())
}

pub(super) fn delete_process(context: &mut ApplyContext<'_>, number: ObjectNumber, process: &Process) {
    space::account_process(context.tables, number, SpaceChange::Subtract);
    // Dequeuing reads the targets, so they are removed afterward.
    indexes::update_process(context, number, Some(process), None);
    for key in rows::keys_with_prefix(context.tables, JOBS_TARGETS, &number.key(), usize::MAX) {
        context.charge(1);
        context.tables.remove(JOBS_TARGETS, &key);
    }
    rows::remove(context.tables, JOBS_OUTCOMES, &number.key());
    if process.state == ProcessState::Failed {
        rows::remove(context.tables, JOBS_OUTCOMES, &errors_key(number));
    }
    Task::RemoveAttachments { process: number }.start(context, process.colony);
}

/// Removes a process that clients no longer see. Its workflow goes first, because it would otherwise change
/// its state and become visible again.
pub(super) fn delete_hidden(context: &mut ApplyContext<'_>, number: ObjectNumber, process: &Process) {
    if let Some(graph) = process.graph
        && let Some(row) = get_graph(context.tables, graph)
    {
        delete_graph(context, graph, &row);
    }
    if let Some(process) = get_process(context.tables, number) {
        delete_process(context, number, &process);
    }
}

pub(super) fn remove_attachments(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    process: ObjectNumber,
) -> StepResult {
    // As in Colonies, logs outlive their process, provided that another limit bounds them.
    if policy(context.tables).logs_max == 0 {
        logs::remove_process_logs(context, process, colony)?;
    }
    attributes::remove_attributes(context, process)?;
    remove_with_prefix(context, JOBS_CHANNELS, &process.key())?;
    remove_with_prefix(context, JOBS_EDGES, &process.key())
}

pub(super) fn delete_graph(context: &mut ApplyContext<'_>, number: ObjectNumber, graph: &ProcessGraph) {
    indexes::update_graph(context.tables, number, Some(graph), None);
    rows::remove(context.tables, JOBS_INPUTS, &number.key());
    if let Some(cron) = graph.cron {
        crons::on_workflow_finished(context, cron, number);
    }
    Task::RemoveMembers { graph: number, next: 0 }.start(context, graph.colony);
}

pub(super) fn remove_members(
    context: &mut ApplyContext<'_>,
    graph: ObjectNumber,
    next: &mut u64,
) -> StepResult {
    EdgeKind::Member.of(graph).visit(context, next, |context, member| {
        if let Some(process) = get_process(context.tables, member) {
            delete_process(context, member, &process);
        }
    })?;
    remove_with_prefix(context, JOBS_EDGES, &graph.key())
}

/// The removal of a colony's workflows, or of its processes that belong to no workflow.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ListRemoval {
    /// The prefix of the selected keys in the lists table.
    prefix: Vec<u8>,
    bound: RemovalBound,
    is_marked: bool,
    from: Vec<u8>,
    /// Whether all states are selected. An object can then escape a pass by changing to a state that the pass
    /// has left behind, so passes are repeated until one removes nothing.
    spans_states: bool,
    has_removed: bool,
}

impl ListRemoval {
    fn start(
        context: &mut ApplyContext<'_>,
        kind: ListKind,
        colony: ObjectNumber,
        state: Option<ProcessState>,
    ) {
        let mut prefix = list_prefix(kind, colony, state.unwrap_or_default());
        if state.is_none() {
            prefix.pop();
        }
        let spans_states = state.is_none();
        let entered_through = if spans_states { u64::MAX } else { context.now() };
        let bound = RemovalBound { through: context.last_number(), entered_through };
        Task::RemoveListed(Self { prefix, bound, spans_states, ..Self::default() }).start(context, colony);
    }

    pub fn run(&mut self, context: &mut ApplyContext<'_>) -> StepResult {
        let result = self.remove_selected(context);
        if result.is_ok() {
            self.bound.unmark(context.tables, &self.prefix);
        } else if !std::mem::replace(&mut self.is_marked, true) {
            self.bound.mark(context.tables, &self.prefix);
        }
        result
    }

    fn remove_selected(&mut self, context: &mut ApplyContext<'_>) -> StepResult {
        loop {
            while let Some(key) = rows::next_key(context.tables, JOBS_LISTS, &self.prefix, &self.from) {
                context.spend(1)?;
                let number = listed_number(&key);
                self.has_removed |=
                    number <= self.bound.through && delete_listed(context, number, key[0], self.bound);
                self.from = rows::successor(key);
            }
            if !(self.spans_states && std::mem::take(&mut self.has_removed)) {
                return Ok(());
            }
            self.from.clear();
        }
    }
}

/// Removes a workflow, or a process that belongs to none, if `bound` selects it. Returns whether it did.
fn delete_listed(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    list_kind: u8,
    bound: RemovalBound,
) -> bool {
    if list_kind == ListKind::Graph as u8 {
        let graph =
            get_graph(context.tables, number).filter(|graph| bound.selects(number, graph.entered_state));
        graph.map(|graph| delete_graph(context, number, &graph)).is_some()
    } else {
        let process = get_process(context.tables, number)
            .filter(|process| process.graph.is_none() && bound.selects(number, process.entered_state()));
        process.map(|process| delete_process(context, number, &process)).is_some()
    }
}

pub(super) fn remove_processes(context: &mut ApplyContext<'_>, selection: &Selection) -> ActionResult {
    match selection {
        Selection::One(number) => {
            let (process, _) = context.process_and_member(*number)?;
            if process.graph.is_some() {
                return Err(JobsRejection::InGraph.into());
            }
            if process.state == ProcessState::Running {
                return Err(JobsRejection::Running.into());
            }
            delete_process(context, *number, &process);
        }
        Selection::All { colony, state } => {
            let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
            ListRemoval::start(context, ListKind::Process, colony, *state);
        }
    }
    Ok(JobsResult::Done)
}

pub(super) fn remove_graphs(context: &mut ApplyContext<'_>, selection: &Selection) -> ActionResult {
    match selection {
        Selection::One(number) => {
            let graph = context.authorized_graph(*number)?;
            if graph.state() == ProcessState::Running {
                return Err(JobsRejection::Running.into());
            }
            delete_graph(context, *number, &graph);
        }
        Selection::All { colony, state } => {
            let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
            ListRemoval::start(context, ListKind::Graph, colony, *state);
        }
    }
    Ok(JobsResult::Done)
}

pub(super) fn remove_colony(context: &mut ApplyContext<'_>, name: &Name) -> ActionResult {
    access::check_server_owner(context.tables, context.sender)?;
    let colony =
        access::colony(context.tables, name).map_err(|_| ActionStop::not_found(ObjectKind::Colony))?;
    objects::remove(context.tables, &colony);
    TaskCause::REMOVED_COLONY.attribute(context, |context| {
        for kind in ObjectKind::IN_COLONY {
            ObjectRemoval::start(context, kind, colony.number, b"");
        }
        ListRemoval::start(context, ListKind::Graph, colony.number, None);
        ListRemoval::start(context, ListKind::Process, colony.number, None);
        Task::RemoveLogs.start(context, colony.number);
    });
    Ok(JobsResult::Done)
}

/// The removal of a colony's named objects of one kind whose keys share a prefix.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ObjectRemoval {
    /// The key in the names table at which the removal continues. It starts with the prefix.
    from: Vec<u8>,
    prefix_len: usize,
    /// Objects with a greater number are spared.
    through: ObjectNumber,
}

impl ObjectRemoval {
    pub fn start(context: &mut ApplyContext<'_>, kind: ObjectKind, colony: ObjectNumber, prefix: &[u8]) {
        let from = objects::name_prefix(kind, colony, prefix);
        let removal = Self { prefix_len: from.len(), from, through: context.last_number() };
        Task::RemoveObjects(removal).start(context, colony);
    }

    pub fn run(&mut self, context: &mut ApplyContext<'_>) -> StepResult {
        let prefix = self.from[..self.prefix_len].to_vec();
        let kind = ObjectKind::IN_COLONY.into_iter().find(|kind| *kind as u8 == prefix[0]);
        let kind = kind.expect("only objects of a colony are removed by prefix");
        while let Some(key) = rows::next_key(context.tables, JOBS_NAMES, &prefix, &self.from) {
            context.spend(4)?;
            let number = objects::number_by_name_key(context.tables, &key);
            if let Some(number) = number.filter(|number| *number <= self.through) {
                delete_object(context, kind, number);
            }
            self.from = rows::successor(key);
        }
        Ok(())
    }
}

fn delete_object(context: &mut ApplyContext<'_>, kind: ObjectKind, number: ObjectNumber) {
    fn take<O: NamedObject>(context: &mut ApplyContext<'_>, number: ObjectNumber) -> Option<O> {
        let stored = objects::get::<O>(context.tables, number)?;
        objects::remove(context.tables, &stored);
        Some(stored.value)
    }
    match kind {
        ObjectKind::Colony => unreachable!("a colony does not belong to a colony"),
        ObjectKind::Executor => {
            if let Some(executor) = take::<Executor>(context, number) {
                context.tables.remove(
                    JOBS_IDENTITIES,
                    &access::identity_key(ObjectKind::Executor, executor.id, executor.colony),
                );
                leases::drop_lease(context.tables, executor.colony, number);
            }
        }
        ObjectKind::User => {
            if let Some(user) = take::<User>(context, number) {
                context
                    .tables
                    .remove(JOBS_IDENTITIES, &access::identity_key(ObjectKind::User, user.id, user.colony));
            }
        }
        ObjectKind::Cron => {
            if let Some(cron) = objects::get::<Cron>(context.tables, number) {
                crons::drop_cron(context.tables, &cron);
            }
        }
        ObjectKind::Generator => {
            if let Some(generator) = objects::get::<Generator>(context.tables, number) {
                generators::drop_generator(context, &generator);
            }
        }
        ObjectKind::Location => drop(take::<Location>(context, number)),
        ObjectKind::Function => drop(take::<Function>(context, number)),
        ObjectKind::File => drop(take::<File>(context, number)),
        ObjectKind::Snapshot => drop(take::<Snapshot>(context, number)),
        ObjectKind::BlueprintDefinition => drop(take::<BlueprintDefinition>(context, number)),
        ObjectKind::Blueprint => drop(take::<Blueprint>(context, number)),
        ObjectKind::BlueprintChange => _ = take::<BlueprintChange>(context, number),
    }
}
