//! Imports objects from another system, preserving their IDs, times and states.
//!
//! Invariants:
//!
//! - A batch is accepted only if it directly follows the previous one, so no batch is imported twice.
//! - A workflow is imported atomically.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::aliases::{self, number_by_alias};
use super::apply_context::{ActionResult, ApplyContext};
use super::command::{JobSpec, JsonDocument, ProcessOutcome, WorkflowTemplate};
use super::deadlines::DeadlineKind;
use super::graph::{GraphBody, ProcessGraph};
use super::ids::{Identity, ObjectId, ObjectNumber};
use super::lifecycle::{self, Initiator, ProcessOrigin};
use super::object_rows::{
    Blueprint, BlueprintChange, BlueprintDefinition, Colony, Cron, Executor, ExecutorState, File, Function,
    Generator, Location, Snapshot, User,
};
use super::objects::{self, NamedObject, ObjectKind};
use super::process::{Process, ProcessState, deadline, priority_time};
use super::query::{get_graph, get_process};
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::space::{self, SpaceChange};
use super::tables::JOBS_SINGLETONS;
use super::tasks::TaskCause;
use super::{access, attributes, colonies, generators, indexes, logs, memory, numbering, workflows};

const KEY: &[u8] = b"import";
/// A flag that distinguishes the sequence numbers of imported logs from Raft log indexes.
const IMPORTED_LOG: u64 = 1 << 63;

/// The progress of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportProgress {
    /// The importer's name for its data source.
    pub source: Name,
    /// The number of source records processed.
    pub processed: u64,
    /// The number of processed records that were not imported.
    pub skipped: u64,
}

#[must_use]
pub fn progress(tables: &Tables) -> ImportProgress {
    rows::read_singleton(tables, KEY)
}

/// A run of consecutive source records, converted for import.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportBatch {
    pub source: Name,
    /// The number of records that precede this batch. 0 starts a new import.
    pub after: u64,
    /// One element per record. `None` means that the importer skipped the record.
    pub items: Vec<Option<ImportItem>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportItem {
    pub colony: Name,
    /// The original ID. `None` if the object has no ID or should get a new one.
    pub id: Option<ObjectId>,
    pub object: ImportedObject,
}

/// An object to import. Object numbers in these rows are ignored and assigned during the import.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ImportedObject {
    Colony {
        owner: Identity,
    },
    User(User, JsonDocument),
    Executor(Executor, JsonDocument),
    Location(Location, JsonDocument),
    Function(Function, JsonDocument),
    File(File, JsonDocument),
    Snapshot {
        row: Snapshot,
        files: Vec<ObjectId>,
    },
    Definition(BlueprintDefinition, JsonDocument),
    Blueprint(Blueprint, JsonDocument),
    Change {
        row: BlueprintChange,
        blueprint: ObjectId,
        document: JsonDocument,
    },
    Cron {
        row: Cron,
        previous: Option<ObjectId>,
        workflow: WorkflowTemplate,
    },
    Generator(Generator, WorkflowTemplate),
    /// A packed generator argument. `argument` is a JSON string, including its quotes.
    Argument {
        generator: ObjectId,
        argument: String,
    },
    Process(Box<ImportedProcess>),
    Graph {
        initiator: GraphBody,
        times: ProcessTimes,
        members: Vec<(Option<ObjectId>, ImportedProcess)>,
    },
    Log {
        process: Option<ObjectId>,
        executor: Name,
        time_ns: u64,
        message: String,
    },
}

/// Wall clock times in nanoseconds, or 0 if the event has not happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessTimes {
    pub submitted: u64,
    pub started: u64,
    pub ended: u64,
}

/// A process to import, in its current state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ImportedProcess {
    pub job: JobSpec,
    pub initiator: Identity,
    pub initiator_name: Name,
    pub state: ProcessState,
    pub times: ProcessTimes,
    /// The executor that runs or ran the process. Empty if there is none.
    pub executor: Name,
    pub retries: u32,
    /// The input passed on by a cron, as a JSON array. Empty if there is none.
    pub input: String,
    pub outcome: Option<ProcessOutcome>,
    /// The kind, key and value of each attribute.
    pub attributes: Vec<(u8, Name, String)>,
}

pub(super) fn import(context: &mut ApplyContext<'_>, batch: &ImportBatch) -> ActionResult {
    access::check_server_owner(context.tables, context.sender)?;
    // The objects of a removed colony may still hold the IDs that the batch brings.
    if TaskCause::REMOVED_COLONY.is_pending(context.tables) {
        return Err(JobsRejection::ColonyRemovalPending.into());
    }
    let mut progress = match progress(context.tables) {
        _ if batch.after == 0 => ImportProgress { source: batch.source.clone(), ..ImportProgress::default() },
        before if before.source == batch.source && before.processed == batch.after => before,
        _ => return Err(JobsRejection::OutOfSequence.into()),
    };
    let is_existing_colony = |item: &ImportItem| {
        matches!(item.object, ImportedObject::Colony { .. })
            && access::colony(context.tables, &item.colony).is_ok()
    };
    if batch.items.iter().flatten().any(is_existing_colony) {
        return Err(JobsRejection::Exists(ObjectKind::Colony).into());
    }
    for item in &batch.items {
        progress.processed += 1;
        let imported = item.as_ref().and_then(|item| {
            let colony = access::colony(context.tables, &item.colony).map(|colony| colony.number);
            memory::charge_to(context, colony.unwrap_or_default(), |context| import_item(context, item))
        });
        progress.skipped += u64::from(imported.is_none());
    }
    context.tables.put(JOBS_SINGLETONS, KEY, &rows::encode(&progress), None);
    Ok(JobsResult::Done)
}

/// Imports one object. Returns `None` if its name or identity is already in use, or if its parent object does
/// not exist.
fn import_item(context: &mut ApplyContext<'_>, ImportItem { colony, id, object }: &ImportItem) -> Option<()> {
    let (name, colony) = (colony, access::colony(context.tables, colony).ok().map(|colony| colony.number));
    let number = match object.clone() {
        ImportedObject::Colony { owner } => {
            colonies::add_object(context, &Colony { name: name.clone(), id: owner, paused: false }, b"")
                .ok()?
        }
        ImportedObject::User(row, json) => {
            import_member(context, row.id, &User { colony: colony?, ..row }, &json)?
        }
        ImportedObject::Executor(row, json) => import_executor(context, colony?, row, &json)?,
        ImportedObject::Location(row, json) => {
            import_object(context, &Location { colony: colony?, ..row }, &json)?
        }
        ImportedObject::Function(row, json) => {
            import_object(context, &Function { colony: colony?, ..row }, &json)?
        }
        ImportedObject::File(row, json) => import_object(context, &File { colony: colony?, ..row }, &json)?,
        ImportedObject::Definition(row, json) => {
            import_object(context, &BlueprintDefinition { colony: colony?, ..row }, &json)?
        }
        ImportedObject::Blueprint(row, json) => {
            import_object(context, &Blueprint { colony: colony?, ..row }, &json)?
        }
        ImportedObject::Snapshot { row, files } => {
            let files: Vec<ObjectNumber> =
                files.into_iter().filter_map(|file| number_by_alias(context.tables, file)).collect();
            colonies::add_object(context, &Snapshot { colony: colony?, ..row }, &rows::encode(&files)).ok()?
        }
        ImportedObject::Change { row, blueprint, document } => {
            let blueprint = number_by_alias(context.tables, blueprint)?;
            import_object(context, &BlueprintChange { colony: colony?, blueprint, ..row }, &document)?
        }
        ImportedObject::Cron { row, previous, workflow } => {
            let previous = previous.and_then(|graph| number_by_alias(context.tables, graph));
            let cron = Cron { colony: colony?, previous, ..row };
            let number = colonies::add_object(context, &cron, &rows::encode(&workflow)).ok()?;
            DeadlineKind::Cron.of(cron.colony, number).set(context.tables, 0, cron.next_run);
            number
        }
        ImportedObject::Generator(row, workflow) => {
            let generator = Generator { colony: colony?, packed: 0, deadline: 0, ..row };
            colonies::add_object(context, &generator, &rows::encode(&workflow)).ok()?
        }
        ImportedObject::Argument { generator, argument } => {
            let generator =
                objects::get::<Generator>(context.tables, number_by_alias(context.tables, generator)?)?;
            memory::charge_to(context, generator.value.colony, |context| {
                generators::add_argument(context, &generator, &argument)
            });
            return Some(());
        }
        ImportedObject::Process(imported) => {
            import_process(context, colony?, *id, &imported, &ProcessOrigin::default())
        }
        ImportedObject::Graph { initiator, times, members } => {
            import_graph(context, colony?, &initiator, times, &members)?
        }
        ImportedObject::Log { process, executor, time_ns, message } => {
            let colony = colony?;
            let exists = |number: &ObjectNumber| {
                get_process(context.tables, *number).is_some_and(|process| process.colony == colony)
            };
            let process = process.and_then(|id| number_by_alias(context.tables, id)).filter(exists);
            let executor = colonies::find_by_name::<Executor>(context.tables, colony, &executor)
                .map(|stored| stored.number)
                .unwrap_or_default();
            let sequence = IMPORTED_LOG | numbering::next_number(context).0;
            logs::put_log(context.tables, colony, process, executor, (time_ns, sequence), &message);
            return Some(());
        }
    };
    aliases::add(context.tables, number, *id);
    Some(())
}

fn import_object(
    context: &mut ApplyContext<'_>,
    row: &impl NamedObject,
    document: &JsonDocument,
) -> Option<ObjectNumber> {
    colonies::add_object(context, row, document.0.as_bytes()).ok()
}

fn import_member<O: NamedObject>(
    context: &mut ApplyContext<'_>,
    id: Identity,
    row: &O,
    document: &JsonDocument,
) -> Option<ObjectNumber> {
    if colonies::is_member(context.tables, O::KIND, id, row.colony()) {
        return None;
    }
    let number = import_object(context, row, document)?;
    colonies::register_identity(context.tables, O::KIND, id, row.colony(), number);
    Some(number)
}

fn import_executor(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    row: Executor,
    document: &JsonDocument,
) -> Option<ObjectNumber> {
    let row = Executor { colony, running: 0, ..row };
    match row.state {
        ExecutorState::Unregistered => import_object(context, &row, document),
        // Mark the executor as never seen, so that it does not become stale however long the migration takes.
        _ => import_member(context, row.id, &Executor { last_seen: 0, ..row }, document),
    }
}

/// Imports a process and restarts its wait or run timeout. A running process whose executor no longer exists
/// goes back to waiting.
fn import_process(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    id: Option<ObjectId>,
    imported: &ImportedProcess,
    origin: &ProcessOrigin<'_>,
) -> ObjectNumber {
    let executor = colonies::find_by_name::<Executor>(context.tables, colony, &imported.executor).ok();
    let exists = executor.as_ref().is_some_and(|stored| stored.value.state != ExecutorState::Unregistered);
    let state = if imported.state == ProcessState::Running && !exists {
        ProcessState::Waiting
    } else {
        imported.state
    };
    let initiator = Initiator { id: imported.initiator, name: imported.initiator_name.clone() };
    let ProcessTimes { submitted, started, ended } = imported.times;
    let now = context.timestamps.cluster_time.0;
    let origin = ProcessOrigin { input: &imported.input, ..*origin };
    let number = lifecycle::create_with(context, colony, &imported.job, &initiator, &origin, |new| {
        let priority_time = priority_time(submitted, imported.job.priority);
        let waiting = Process { state, submitted, priority_time, retries: imported.retries, ..new };
        let (executor, last_assignee) = executor.map(|stored| (stored.number, stored.value.id)).unzip();
        let running = Process { queued: submitted, started, executor, last_assignee, ..waiting.clone() };
        match state {
            ProcessState::Waiting => waiting,
            ProcessState::Running => {
                Process { deadline: deadline(now, imported.job.limits.run_secs), ..running }
            }
            _ => Process { ended, deadline: 0, placement: None, ..running },
        }
    });
    // The alias must be added first, because attribute IDs are derived from it.
    aliases::add(context.tables, number, id);
    if let Some(outcome) = &imported.outcome {
        lifecycle::put_outcome(context.tables, number, outcome);
    }
    for (kind, key, value) in &imported.attributes {
        attributes::put_attribute(context, number, (*kind, key), value);
    }
    space::account_process(context.tables, number, SpaceChange::Add);
    number
}

fn import_graph(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    initiator: &GraphBody,
    times: ProcessTimes,
    members: &[(Option<ObjectId>, ImportedProcess)],
) -> Option<ObjectNumber> {
    if members.is_empty() {
        return None;
    }
    let graph = workflows::add_graph(
        context,
        &ProcessGraph { colony, submitted: times.submitted, ..ProcessGraph::default() },
        initiator,
    );
    let mut numbers = Vec::with_capacity(members.len());
    for (id, imported) in members {
        let is_open = |parent: &&u32| members[**parent as usize].1.state != ProcessState::Successful;
        let open_parents = workflows::distinct_parents(&imported.job).iter().filter(is_open).count() as u32;
        let number = import_process(
            context,
            colony,
            *id,
            imported,
            &ProcessOrigin { graph: Some(graph), open_parents, ..ProcessOrigin::default() },
        );
        numbers.push(number);
    }
    workflows::connect_all(context, graph, members.iter().map(|(_, imported)| &imported.job), &numbers);
    let before = get_graph(context.tables, graph)?;
    let ended = if before.state().is_closed() { times.ended } else { 0 };
    indexes::update_graph(
        context.tables,
        graph,
        Some(&before),
        Some(&ProcessGraph { started: times.started, ended, ..before.clone() }),
    );
    Some(graph)
}
