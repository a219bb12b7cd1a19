//! Things that come from another system, with the ids, times and states that they had there.
//!
//! Invariants: a batch is taken only where it goes on from the one before, so none is taken twice; a workflow comes whole.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::aliases::{self, imported_as};
use super::command::{Job, Kept, Outcome, Recurring};
use super::graph::{Graph, GraphBody};
use super::ids::{Id, Identity, Number};
use super::indexes::{self, Clock, Due};
use super::objects::{self, Object, What};
use super::parties::{
    Blueprint, Change, Colony, Cron, Definition, Executor, ExecutorState, File, Function, Generator,
    Location, Snapshot, User,
};
use super::process::{Process, State, deadline, priority_time};
use super::query::{graph_of, process_of};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::space::{self, Way};
use super::tables::JOBS_MARKS;
use super::turn::{ApplyContext, Done};
use super::work::{self, Initiator, Origin};
use super::{access, attributes, directory, generators, logs, numbering, workflows};

const KEY: &[u8] = b"import";
/// Sets the places of imported logs apart from log indexes.
const IMPORTED_LOG: u64 = 1 << 63;

/// How far an import has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// What the importer calls that which it reads.
    pub source: Name,
    /// Records of the source that are done with.
    pub done: u64,
    /// Those of them that are not in the cluster.
    pub left_out: u64,
}

#[must_use]
pub fn progress(tables: &Tables) -> Progress {
    rows::mark(tables, KEY)
}

/// What became of some records of a source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Batch {
    pub source: Name,
    /// Records before these; 0 begins an import.
    pub after: u64,
    /// `None`: the importer leaves the record out.
    pub items: Vec<Option<Item>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Item {
    pub colony: Name,
    /// `None`: it has none, or gets a new one.
    pub id: Option<Id>,
    pub thing: Thing,
}

/// Numbers in these rows mean nothing: they are set as the thing is taken.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Thing {
    Colony {
        owner: Identity,
    },
    User(User, Kept),
    Executor(Executor, Kept),
    Location(Location, Kept),
    Function(Function, Kept),
    File(File, Kept),
    Snapshot {
        row: Snapshot,
        files: Vec<Id>,
    },
    Definition(Definition, Kept),
    Blueprint(Blueprint, Kept),
    Change {
        row: Change,
        blueprint: Id,
        document: Kept,
    },
    Cron {
        row: Cron,
        previous: Option<Id>,
        starts: Recurring,
    },
    Generator(Generator, Recurring),
    /// `argument` is a JSON text, in its quotes.
    Argument {
        generator: Id,
        argument: String,
    },
    Process(Box<Run>),
    Graph {
        by: GraphBody,
        times: Times,
        members: Vec<(Option<Id>, Run)>,
    },
    Log {
        process: Option<Id>,
        executor: Name,
        at: u64,
        message: String,
    },
}

/// Nanoseconds of wall time, 0 where there was none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Times {
    pub submitted: u64,
    pub started: u64,
    pub ended: u64,
}

/// A process, as far as it has come.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub job: Job,
    pub initiator: Identity,
    pub initiator_name: Name,
    pub state: State,
    pub times: Times,
    /// Who runs it, or did; empty: nobody.
    pub executor: Name,
    pub retries: u32,
    /// What a cron handed on, as a JSON array; empty: nothing.
    pub input: String,
    pub outcome: Option<Outcome>,
    /// Kind, key and value.
    pub attributes: Vec<(u8, Name, String)>,
}

pub(super) fn import(context: &mut ApplyContext<'_>, batch: &Batch) -> Done {
    access::server_owner(context.tables, context.by)?;
    let mut progress = match progress(context.tables) {
        _ if batch.after == 0 => Progress { source: batch.source.clone(), ..Progress::default() },
        before if before.source == batch.source && before.done == batch.after => before,
        _ => return Err(Refusal::OutOfTurn.into()),
    };
    let is_taken = |item: &Item| {
        matches!(item.thing, Thing::Colony { .. }) && access::colony(context.tables, &item.colony).is_ok()
    };
    if batch.items.iter().flatten().any(is_taken) {
        return Err(Refusal::Exists(What::Colony).into());
    }
    for item in &batch.items {
        progress.done += 1;
        progress.left_out += u64::from(item.as_ref().and_then(|item| take(context, item)).is_none());
    }
    context.tables.put(JOBS_MARKS, KEY, &rows::write(&progress), None);
    Ok(Reply::Done)
}

/// `None`: its name or its key is taken, or what it belongs to is not there.
fn take(context: &mut ApplyContext<'_>, Item { colony, id, thing }: &Item) -> Option<()> {
    let (name, colony) = (colony, access::colony(context.tables, colony).ok().map(|colony| colony.number));
    let number = match thing.clone() {
        Thing::Colony { owner } => {
            directory::add_object(context, &Colony { name: name.clone(), id: owner, paused: false }, b"")
                .ok()?
        }
        Thing::User(row, kept) => take_member(context, row.id, &User { colony: colony?, ..row }, &kept)?,
        Thing::Executor(row, kept) => take_executor(context, colony?, row, &kept)?,
        Thing::Location(row, kept) => keep(context, &Location { colony: colony?, ..row }, &kept)?,
        Thing::Function(row, kept) => keep(context, &Function { colony: colony?, ..row }, &kept)?,
        Thing::File(row, kept) => keep(context, &File { colony: colony?, ..row }, &kept)?,
        Thing::Definition(row, kept) => keep(context, &Definition { colony: colony?, ..row }, &kept)?,
        Thing::Blueprint(row, kept) => keep(context, &Blueprint { colony: colony?, ..row }, &kept)?,
        Thing::Snapshot { row, files } => {
            let files: Vec<Number> =
                files.into_iter().filter_map(|file| imported_as(context.tables, file)).collect();
            directory::add_object(context, &Snapshot { colony: colony?, ..row }, &rows::write(&files)).ok()?
        }
        Thing::Change { row, blueprint, document } => {
            let blueprint = imported_as(context.tables, blueprint)?;
            keep(context, &Change { colony: colony?, blueprint, ..row }, &document)?
        }
        Thing::Cron { row, previous, starts } => {
            let previous = previous.and_then(|graph| imported_as(context.tables, graph));
            let cron = Cron { colony: colony?, previous, ..row };
            let number = directory::add_object(context, &cron, &rows::write(&starts)).ok()?;
            indexes::set_deadline(context.tables, Clock::Wall, Due::Cron, number, 0, cron.next);
            number
        }
        Thing::Generator(row, starts) => {
            let generator = Generator { colony: colony?, packed: 0, deadline: 0, ..row };
            directory::add_object(context, &generator, &rows::write(&starts)).ok()?
        }
        Thing::Argument { generator, argument } => {
            let generator = objects::get(context.tables, imported_as(context.tables, generator)?)?;
            generators::add_argument(context, &generator, &argument);
            return Some(());
        }
        Thing::Process(run) => take_process(context, colony?, *id, &run, &Origin::default()),
        Thing::Graph { by, times, members } => take_graph(context, colony?, &by, times, &members)?,
        Thing::Log { process, executor, at, message } => {
            let colony = colony?;
            let is_there = |number: &Number| {
                process_of(context.tables, *number).is_some_and(|process| process.colony == colony)
            };
            let process = process.and_then(|id| imported_as(context.tables, id)).filter(is_there);
            let executor = directory::named::<Executor>(context.tables, colony, &executor)
                .map(|found| found.number)
                .unwrap_or_default();
            let place = IMPORTED_LOG | numbering::next_number(context).0;
            logs::put_log(context.tables, colony, process, executor, (at, place), &message);
            return Some(());
        }
    };
    aliases::add(context.tables, number, *id);
    Some(())
}

fn keep(context: &mut ApplyContext<'_>, row: &impl Object, document: &Kept) -> Option<Number> {
    directory::add_object(context, row, document.0.as_bytes()).ok()
}

fn take_member(
    context: &mut ApplyContext<'_>,
    id: Identity,
    row: &impl Object,
    document: &Kept,
) -> Option<Number> {
    if directory::is_member(context.tables, id, row.colony()) {
        return None;
    }
    let number = keep(context, row, document)?;
    directory::admit(context.tables, id, row.colony(), number);
    Some(number)
}

fn take_executor(
    context: &mut ApplyContext<'_>,
    colony: Number,
    row: Executor,
    document: &Kept,
) -> Option<Number> {
    let row = Executor { colony, running: 0, ..row };
    match row.state {
        ExecutorState::Unregistered => keep(context, &row, document),
        // Never heard of here: it is not stale, however long the move takes.
        _ => take_member(context, row.id, &Executor { heard: 0, ..row }, document),
    }
}

/// Its time to wait or to run begins anew. One whose executor is gone waits again.
fn take_process(
    context: &mut ApplyContext<'_>,
    colony: Number,
    id: Option<Id>,
    run: &Run,
    origin: &Origin<'_>,
) -> Number {
    let executor = directory::named::<Executor>(context.tables, colony, &run.executor).ok();
    let is_there = executor.as_ref().is_some_and(|found| found.is.state != ExecutorState::Unregistered);
    let state = if run.state == State::Running && !is_there { State::Waiting } else { run.state };
    let by = Initiator { id: run.initiator, name: run.initiator_name.clone() };
    let Times { submitted, started, ended } = run.times;
    let now = context.stamps.cluster_time.0;
    let origin = Origin { input: &run.input, ..*origin };
    let number = work::create_as(context, colony, &run.job, &by, &origin, |new| {
        let priority_time = priority_time(submitted, run.job.priority);
        let waiting = Process { state, submitted, priority_time, retries: run.retries, ..new };
        let executor = executor.map(|found| found.number);
        let begun = Process { queued: submitted, started, executor, ..waiting.clone() };
        match state {
            State::Waiting => waiting,
            State::Running => Process { deadline: deadline(now, run.job.limits.run_secs), ..begun },
            _ => Process { ended, deadline: 0, placement: None, ..begun },
        }
    });
    // The ids of its attributes follow from this one.
    aliases::add(context.tables, number, id);
    if let Some(outcome) = &run.outcome {
        work::put_outcome(context.tables, number, outcome);
    }
    for (kind, key, value) in &run.attributes {
        attributes::put_attribute(context, number, (*kind, key), value);
    }
    space::weigh_process(context.tables, number, Way::In);
    number
}

fn take_graph(
    context: &mut ApplyContext<'_>,
    colony: Number,
    by: &GraphBody,
    times: Times,
    members: &[(Option<Id>, Run)],
) -> Option<Number> {
    if members.is_empty() {
        return None;
    }
    let graph =
        workflows::add_graph(context, &Graph { colony, submitted: times.submitted, ..Graph::default() }, by);
    let mut numbers = Vec::with_capacity(members.len());
    for (id, run) in members {
        let is_open = |parent: &u32| members[*parent as usize].1.state != State::Successful;
        let waits_for_parents = run.job.parents.iter().any(is_open);
        let number = take_process(
            context,
            colony,
            *id,
            run,
            &Origin { graph: Some(graph), waits_for_parents, ..Origin::default() },
        );
        numbers.push(number);
    }
    workflows::connect_all(context.tables, graph, members.iter().map(|(_, run)| &run.job), &numbers);
    let before = graph_of(context.tables, graph)?;
    let ended = if before.is_over() { times.ended } else { 0 };
    indexes::change_graph(
        context.tables,
        graph,
        Some(&before),
        Some(&Graph { started: times.started, ended, ..before.clone() }),
    );
    Some(graph)
}
