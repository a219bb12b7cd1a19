//! The values inside jobs commands, and the existing objects that the commands act on.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use quorate_models::jobs::import::{
    self, ImportBatch, ImportItem, ImportedObject, ImportedProcess, ProcessTimes,
};
use quorate_models::jobs::{
    self, Blueprint, BlueprintChange, BlueprintDefinition, Colony, Cron, DurationStats, Executor,
    ExecutorState, File, Function, GRAPH_PROCESSES_MAX, Generator, GraphBody, Identity, JobSpec,
    JsonDocument, ListFilter, Location, NAME_BYTES_MAX, Name, NamedObject, NewBlueprint, NewCron, ObjectId,
    ObjectNumber, Placement, ProcessLimits, ProcessOutcome, ProcessState, Resources, ScanCursor, Schedule,
    Snapshot, StoredObject, User, WorkflowTemplate,
};
use quorate_store::Tables;

use crate::draw::Draw;

/// Existing objects are picked from this many candidates.
const CANDIDATES_MAX: usize = 32;
/// The limits of the Colonies API.
const PRIORITY_MAX: i64 = 50_000;
const EXECUTOR_NAMES_MAX: usize = 10_000;
const DEPENDENCIES_MAX: usize = 100_000;
pub(super) const TRIGGER_MAX: u32 = 10_000;
const IMPORTED_RECORDS_MAX: usize = 500;

pub(crate) fn fixed_name(text: &str) -> Name {
    text.try_into().expect("the name is short enough")
}

fn collect_candidate<T>(candidates: &mut Vec<T>, candidate: T) -> ControlFlow<()> {
    candidates.push(candidate);
    if candidates.len() < CANDIDATES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

/// Returns the first objects of one kind in a colony. The colonies themselves are in colony 0.
pub(crate) fn objects<O: NamedObject>(tables: &Tables, colony: ObjectNumber) -> Vec<StoredObject<O>> {
    let mut candidates = Vec::new();
    jobs::list(tables, colony, b"", |object| collect_candidate(&mut candidates, object));
    candidates
}

/// Returns the first processes of a list.
pub(crate) fn processes(tables: &Tables, filter: &ListFilter) -> Vec<ObjectNumber> {
    let mut candidates = Vec::new();
    jobs::visit_processes(tables, filter, &mut ScanCursor::default(), |number| {
        collect_candidate(&mut candidates, number)
    });
    candidates
}

/// Returns the first workflows of a list.
pub(crate) fn graphs(tables: &Tables, filter: &ListFilter) -> Vec<ObjectNumber> {
    let mut candidates = Vec::new();
    jobs::visit_graphs(tables, filter, &mut ScanCursor::default(), |number| {
        collect_candidate(&mut candidates, number)
    });
    candidates
}

/// A colony, and one of its approved executors, which sends the commands that need a member.
pub(super) struct Actor {
    pub colony: Name,
    pub colony_number: ObjectNumber,
    pub owner: Identity,
    pub executor: Executor,
}

/// A running process, and the identity of its executor.
pub(super) struct Running {
    pub number: ObjectNumber,
    pub graph: Option<ObjectNumber>,
    pub executor: Identity,
}

impl Draw<'_> {
    pub(super) fn job_name(&mut self, count: usize) -> Name {
        fixed_name(&self.name(count, NAME_BYTES_MAX))
    }

    pub(super) fn identity(&mut self) -> Identity {
        Identity(self.array())
    }

    pub(super) fn json_string(&mut self) -> String {
        format!("\"{}\"", self.text(usize::MAX))
    }

    pub(super) fn json_array(&mut self) -> String {
        if self.one_in(5) { "[]".to_owned() } else { format!("[{}]", self.json_string()) }
    }

    pub(super) fn document(&mut self) -> JsonDocument {
        JsonDocument(format!("{{\"field\":{}}}", self.json_string()))
    }

    pub(super) fn server_owner(&self) -> Option<Identity> {
        jobs::meta(self.tables).map(|meta| meta.server)
    }

    pub(super) fn object<O: NamedObject>(&mut self, colony: ObjectNumber) -> Option<StoredObject<O>> {
        self.pick(objects(self.tables, colony))
    }

    /// Picks a colony, usually the first, so that one of them grows.
    pub(super) fn colony(&mut self) -> Option<StoredObject<Colony>> {
        let mut colonies = objects(self.tables, ObjectNumber(0));
        colonies.truncate(if self.one_in(4) { CANDIDATES_MAX } else { 1 });
        self.pick(colonies)
    }

    pub(super) fn actor(&mut self) -> Option<Actor> {
        let colony = self.colony()?;
        let mut executors = objects::<Executor>(self.tables, colony.number);
        executors.retain(|executor| executor.value.state == ExecutorState::Approved);
        let executor = self.pick(executors)?.value;
        Some(Actor {
            colony: colony.value.name,
            colony_number: colony.number,
            owner: colony.value.id,
            executor,
        })
    }

    pub(super) fn process(&mut self, colony: ObjectNumber, state: ProcessState) -> Option<ObjectNumber> {
        self.pick(processes(self.tables, &ListFilter::all(colony, state)))
    }

    pub(super) fn graph(&mut self, colony: ObjectNumber) -> Option<ObjectNumber> {
        let by_state = ProcessState::ALL.map(|state| graphs(self.tables, &ListFilter::all(colony, state)));
        self.pick(by_state.concat())
    }

    pub(super) fn running(&mut self) -> Option<Running> {
        let colony = self.colony()?.number;
        let number = self.process(colony, ProcessState::Running)?;
        let process = jobs::get_process(self.tables, number)?;
        let executor = jobs::get::<Executor>(self.tables, process.executor?)?.value.id;
        Some(Running { number, graph: process.graph, executor })
    }

    /// Returns a name that usually matches, so that most processes can be assigned.
    fn placement_name(&mut self, usual: &str) -> Name {
        if self.one_in(10) { self.job_name(2) } else { fixed_name(usual) }
    }

    pub(super) fn executor(&mut self) -> Executor {
        Executor {
            name: self.job_name(6),
            id: self.identity(),
            kind: self.placement_name("worker"),
            location: self.placement_name(""),
            ..Executor::default()
        }
    }

    pub(super) fn resources(&mut self) -> Resources {
        let [cpu_millis, memory_bytes, storage_bytes] =
            [(); 3].map(|()| if self.one_in(8) { self.number(u64::MAX) } else { 0 });
        Resources { cpu_millis, memory_bytes, storage_bytes }
    }

    fn limit_secs(&mut self) -> i32 {
        if self.flag() { -1 } else { self.number(i32::MAX as u64).max(1) as i32 }
    }

    fn job_naming_up_to(&mut self, executors_max: usize) -> JobSpec {
        let executors = self.rare_list(executors_max, |draw, index| draw.job_name(6 + index * index));
        JobSpec {
            spec: self.document().0,
            placement: Placement {
                executor_type: self.placement_name("worker"),
                location: self.placement_name(""),
                function: self.job_name(2),
                needs: self.resources(),
            },
            executors: BTreeSet::from_iter(executors).into_iter().collect(),
            priority: self.signed().clamp(-PRIORITY_MAX, PRIORITY_MAX) as i32,
            limits: ProcessLimits {
                wait_secs: self.limit_secs(),
                run_secs: self.limit_secs(),
                retries: self.signed().clamp(i32::MIN.into(), i32::MAX.into()) as i32,
            },
            label: self.job_name(2),
            channels: self.list(10_000, |_, index| fixed_name(&format!("n{index}"))),
            parents: Vec::new(),
        }
    }

    pub(super) fn job(&mut self) -> JobSpec {
        self.job_naming_up_to(EXECUTOR_NAMES_MAX / 10)
    }

    /// Returns an acyclic workflow: a chain, a fan-out, a dense graph, or independent jobs.
    pub(super) fn workflow(&mut self) -> Vec<JobSpec> {
        let shape = self.below(4);
        let mut jobs = self.list(GRAPH_PROCESSES_MAX, |draw, index| {
            let parents = match shape {
                0 => index.saturating_sub(1)..index,
                1 => 0..index.min(1),
                2 => index.saturating_sub(DEPENDENCIES_MAX / GRAPH_PROCESSES_MAX)..index,
                _ => 0..0,
            };
            draw.bytes_left = draw.bytes_left.saturating_sub(6 * parents.len());
            let job = draw.job_naming_up_to(EXECUTOR_NAMES_MAX / GRAPH_PROCESSES_MAX);
            JobSpec { parents: parents.map(|parent| parent as u32).collect(), ..job }
        });
        if self.flag() {
            // A job may precede its parents in the specification.
            let last = jobs.len() as u32 - 1;
            jobs.reverse();
            jobs.iter_mut().flat_map(|job| &mut job.parents).for_each(|parent| *parent = last - *parent);
        }
        jobs
    }

    pub(super) fn template(&mut self) -> WorkflowTemplate {
        WorkflowTemplate { spec: self.document().0, jobs: self.workflow() }
    }

    pub(super) fn outcome(&mut self) -> ProcessOutcome {
        match self.below(6) {
            0 => ProcessOutcome::Failure { errors: self.json_array() },
            1 => ProcessOutcome::Success { output: String::new() },
            _ => ProcessOutcome::Success { output: self.json_array() },
        }
    }

    fn schedule(&mut self) -> Schedule {
        let interval_secs = self.number_u32();
        let expression = self.one_of(["* * * * * *", "0 0 0 29 2 *", "0 30 2 * * *"]);
        Schedule {
            interval_secs,
            random: interval_secs > 0 && self.flag(),
            expression: fixed_name(if interval_secs > 0 { "" } else { expression }),
            timezone: fixed_name(self.one_of(["", "Europe/Stockholm"])),
        }
    }

    pub(super) fn new_cron(&mut self, colony: Name, name: Name) -> Option<NewCron> {
        let schedule = self.schedule();
        let next_run_ns = schedule.next_after(self.clock.wall).ok()?.0;
        Some(NewCron {
            colony,
            name,
            schedule,
            next_run_ns,
            waits_for_previous: self.flag(),
            workflow: self.template(),
        })
    }

    pub(super) fn new_blueprint(&mut self, colony: Name, blueprint: Blueprint) -> NewBlueprint {
        let cron_name =
            jobs::reconcile_cron_name(&blueprint.kind, &blueprint.location).ok().filter(|_| self.flag());
        NewBlueprint {
            cron: cron_name.and_then(|name| self.new_cron(colony.clone(), name)),
            colony,
            blueprint,
            document: self.document(),
            change: Some(self.document()),
            job: self.maybe(Self::job),
        }
    }

    /// Returns a wall clock time as an importer could report it.
    fn imported_time(&mut self) -> u64 {
        if self.flag() { self.clock.wall.0 } else { self.number(i64::MAX as u64) }
    }

    fn imported_times(&mut self) -> ProcessTimes {
        ProcessTimes {
            submitted: self.imported_time(),
            started: self.imported_time(),
            ended: self.imported_time(),
        }
    }

    /// Returns one of a few IDs, so that imported objects refer to each other and collide.
    fn imported_id(&mut self) -> ObjectId {
        ObjectId([self.below(12) as u8; 32])
    }

    fn imported_process(&mut self, job: JobSpec) -> ImportedProcess {
        let state = self.one_of(ProcessState::ALL);
        ImportedProcess {
            job,
            initiator: self.identity(),
            initiator_name: self.job_name(2),
            state,
            times: self.imported_times(),
            executor: self.job_name(6),
            retries: self.number_u32(),
            input: self.maybe(Self::json_array).unwrap_or_default(),
            outcome: state.is_closed().then(|| self.outcome()),
            attributes: self
                .rare_list(1000, |draw, index| (1, draw.job_name(index + 2), draw.text(usize::MAX))),
        }
    }

    fn imported_object(&mut self) -> ImportedObject {
        let (colony, name, time) = (ObjectNumber(0), self.job_name(6), self.imported_time());
        let (label, creator, document) = (self.job_name(2), self.identity(), self.document());
        let generation = self.number(i64::MAX as u64);
        match self.below(15) {
            0 => ImportedObject::User(User { colony, name, id: creator }, document),
            1 => {
                let state = self.one_of([ExecutorState::Approved, ExecutorState::Unregistered]);
                ImportedObject::Executor(Executor { state, last_seen: time, ..self.executor() }, document)
            }
            2 => ImportedObject::Location(Location { colony, name }, document),
            3 => {
                let stats = DurationStats { min: time, max: time, sum: self.number(u64::MAX) };
                let calls = u64::from(self.number_u32());
                let row = Function {
                    colony,
                    executor: name,
                    name: label,
                    calls,
                    wait_time: stats,
                    run_time: stats,
                };
                ImportedObject::Function(row, document)
            }
            4 => ImportedObject::File(File { colony, label, name, added: time }, document),
            5 => {
                let files = self.list(1000, |draw, _| draw.imported_id());
                ImportedObject::Snapshot { row: Snapshot { colony, label, name, added: time }, files }
            }
            6 => ImportedObject::Definition(BlueprintDefinition { colony, name, kind: label }, document),
            7 => ImportedObject::Blueprint(
                Blueprint { name, kind: label, generation, ..Blueprint::default() },
                document,
            ),
            8 => {
                let row = BlueprintChange { generation, time_ns: time, ..BlueprintChange::default() };
                ImportedObject::Change { row, blueprint: self.imported_id(), document }
            }
            9 => ImportedObject::Argument { generator: self.imported_id(), argument: self.json_string() },
            10 => {
                let (process, message) = (self.maybe(Self::imported_id), self.text(usize::MAX));
                ImportedObject::Log { process, executor: name, time_ns: time, message }
            }
            _ => self.imported_work(name, creator),
        }
    }

    /// Returns an imported object that contains jobs.
    fn imported_work(&mut self, name: Name, creator: Identity) -> ImportedObject {
        let (colony, creator_name, last_run) = (ObjectNumber(0), self.job_name(2), self.imported_time());
        match self.below(4) {
            0 => {
                let row = Cron {
                    colony,
                    name,
                    creator,
                    creator_name,
                    schedule: self.schedule(),
                    next_run: self.imported_time().max(1),
                    last_run,
                    previous: None,
                    waits_for_previous: self.flag(),
                };
                ImportedObject::Cron {
                    row,
                    previous: self.maybe(Self::imported_id),
                    workflow: self.template(),
                }
            }
            1 => {
                let row = Generator {
                    colony,
                    name,
                    creator,
                    creator_name,
                    trigger: self.number_u32().clamp(1, TRIGGER_MAX),
                    timeout_secs: self.number_u32(),
                    packed: 0,
                    first_pack: 0,
                    last_run,
                    deadline: 0,
                };
                ImportedObject::Generator(row, self.template())
            }
            2 => {
                let job = self.job();
                ImportedObject::Process(Box::new(self.imported_process(job)))
            }
            _ => {
                let jobs = self.workflow().into_iter();
                let members =
                    jobs.map(|job| (self.maybe(Self::imported_id), self.imported_process(job))).collect();
                let initiator = GraphBody { initiator: creator, initiator_name: creator_name };
                ImportedObject::Graph { initiator, times: self.imported_times(), members }
            }
        }
    }

    /// Returns a batch for an existing colony, or one that begins with a new colony.
    pub(super) fn import_batch(&mut self) -> ImportBatch {
        let existing = self.colony().filter(|_| !self.one_in(4)).map(|colony| colony.value.name);
        let colony = existing.clone().unwrap_or_else(|| self.job_name(100));
        let items = self.list(IMPORTED_RECORDS_MAX, |draw, index| {
            let is_colony = index == 0 && existing.is_none();
            let object = if is_colony {
                ImportedObject::Colony { owner: draw.identity() }
            } else {
                draw.imported_object()
            };
            let id = draw.maybe(Self::imported_id).filter(|_| !is_colony);
            (!draw.one_in(20)).then(|| ImportItem { colony: colony.clone(), id, object })
        });
        ImportBatch { source: fixed_name("source"), after: import::progress(self.tables).processed, items }
    }
}
