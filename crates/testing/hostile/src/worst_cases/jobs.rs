//! Worst cases of the jobs model.

use std::time::Duration;

use quorate_models::Command;
use quorate_models::jobs::{
    self, AssignAttempt, Colony, Executor, File, GRAPH_PROCESSES_MAX, Identity, JobSpec,
    JobsAction as Action, JobsSettings, JsonDocument, ListFilter, Name, NamedObject, NewCron, NewGenerator,
    ObjectNumber, Placement, ProcessLimits, ProcessOutcome, ProcessState, Resources, Salt, Schedule,
    Selection, WorkflowTemplate,
};

use super::{REQUEST_BYTES, Run, WorstCase};
use crate::generators::job_values::{fixed_name, graphs, objects, processes};

const SERVER: Identity = Identity([1; 32]);
const OWNER: Identity = Identity([2; 32]);
const EXECUTOR: Identity = Identity([3; 32]);
const TIMEOUT: Duration = Duration::from_secs(600);

pub(super) const CASES: &[WorstCase] = &[
    WorstCase { name: "a long queue that does not fit, then removed", run: scan_and_remove_queue },
    WorstCase { name: "processes that time out together", run: time_out },
    WorstCase { name: "an executor with many processes, then its colony removed", run: remove_executor },
    WorstCase { name: "dense workflows", run: dense_workflows },
    WorstCase { name: "wide crons and generators with large inputs", run: wide_recurring_workflows },
    WorstCase { name: "a process with many logs and attributes", run: remove_attachments },
    WorstCase { name: "snapshots of many files", run: snapshot_files },
];

fn colony() -> Name {
    fixed_name("colony")
}

fn command(sender: Identity, action: Action) -> Command {
    Command::Jobs(Box::new(jobs::Command { sender, action }))
}

fn job() -> JobSpec {
    JobSpec {
        spec: format!("\"{}\"", "s".repeat(600)),
        placement: Placement { executor_type: fixed_name("worker"), ..Placement::default() },
        limits: ProcessLimits { wait_secs: -1, run_secs: -1, retries: -1 },
        ..JobSpec::default()
    }
}

impl Run<'_> {
    fn act(&mut self, sender: Identity, action: Action) {
        self.apply(&command(sender, action));
    }

    /// The number of processes or files. Each has several rows.
    fn object_count(&self) -> usize {
        self.size / 4
    }

    fn add_colony(&mut self) {
        self.act(SERVER, Action::Bootstrap { salt: Salt([1; 16]) });
        self.act(SERVER, Action::AddColony { name: colony(), id: OWNER });
        let name = fixed_name("executor");
        let executor =
            Executor { name: name.clone(), id: EXECUTOR, kind: fixed_name("worker"), ..Executor::default() };
        self.act(
            OWNER,
            Action::AddExecutor { colony: colony(), executor, document: JsonDocument::default() },
        );
        self.act(OWNER, Action::SetExecutorApproval { colony: colony(), name, approved: true });
    }

    fn first_object<O: NamedObject>(&self, colony: ObjectNumber) -> ObjectNumber {
        objects::<O>(&self.machine.store().read(), colony).first().expect("the object exists").number
    }

    fn colony_number(&self) -> ObjectNumber {
        self.first_object::<Colony>(ObjectNumber(0))
    }

    fn running_process(&self) -> Option<ObjectNumber> {
        let filter = ListFilter::all(self.colony_number(), ProcessState::Running);
        processes(&self.machine.store().read(), &filter).first().copied()
    }

    fn submit_many(&mut self, job: &JobSpec) {
        for _ in 0..self.object_count() {
            self.act(EXECUTOR, Action::Submit { colony: colony(), job: job.clone() });
        }
    }

    fn assign(&mut self, offer: Resources) {
        let attempt = AssignAttempt(u128::from(self.machine.next_index().0).to_be_bytes());
        self.try_apply(&command(EXECUTOR, Action::Assign { colony: colony(), attempt, offer }));
    }

    /// Assigns a process and closes it. Returns false if none is ready.
    fn run_process(&mut self, outcome: ProcessOutcome) -> bool {
        self.assign(Resources::default());
        let Some(process) = self.running_process() else { return false };
        self.act(EXECUTOR, Action::Close { process, outcome });
        true
    }
}

fn scan_and_remove_queue(run: &mut Run<'_>) {
    run.add_colony();
    let mut large = job();
    large.placement.needs.cpu_millis = 64_000;
    run.submit_many(&large);
    run.assign(Resources { cpu_millis: 1000, ..Resources::default() });
    for paused in [true, false] {
        run.act(OWNER, Action::Pause { colony: colony(), paused });
    }
    run.act(OWNER, Action::RemoveProcesses(Selection::All { colony: colony(), state: None }));
}

fn time_out(run: &mut Run<'_>) {
    run.add_colony();
    let limits = ProcessLimits { wait_secs: TIMEOUT.as_secs() as i32, ..job().limits };
    run.submit_many(&JobSpec { limits, ..job() });
    run.wait(2 * TIMEOUT);
    run.act(SERVER, Action::Configure(JobsSettings { closed_max: 1, ..JobsSettings::default() }));
    run.wait(TIMEOUT);
}

fn remove_executor(run: &mut Run<'_>) {
    run.add_colony();
    run.submit_many(&job());
    for _ in 0..run.object_count() {
        run.assign(Resources::default());
    }
    run.act(OWNER, Action::RemoveExecutor { colony: colony(), name: fixed_name("executor") });
    run.wait(Duration::ZERO);
    run.act(SERVER, Action::RemoveColony { name: colony() });
}

/// Returns the largest workflow, with about as many dependencies and executor names as the API accepts.
fn dense_workflow() -> Vec<JobSpec> {
    let mut executors: Vec<Name> = (1..10).map(|number| fixed_name(&number.to_string())).collect();
    executors.push(fixed_name("executor"));
    let with_parents = |index: u32| JobSpec {
        parents: (0..index.min(100)).collect(),
        executors: executors.clone(),
        ..job()
    };
    (0..GRAPH_PROCESSES_MAX as u32).map(with_parents).collect()
}

fn dense_workflows(run: &mut Run<'_>) {
    run.add_colony();
    let submit = |run: &mut Run<'_>| {
        run.act(EXECUTOR, Action::SubmitGraph { colony: colony(), jobs: dense_workflow() })
    };
    submit(run);
    // The hundredth success makes all other processes ready.
    for _ in 0..100 {
        assert!(run.run_process(ProcessOutcome::Success { output: "[1]".to_owned() }));
        run.wait(Duration::ZERO);
    }
    let filter = ListFilter::all(run.colony_number(), ProcessState::Running);
    let graph = graphs(&run.machine.store().read(), &filter)[0];
    run.act(EXECUTOR, Action::CancelGraph { graph });
    run.wait(Duration::ZERO);
    submit(run);
    assert!(run.run_process(ProcessOutcome::Failure { errors: "[]".to_owned() }));
    run.wait(Duration::ZERO);
    run.act(OWNER, Action::RemoveGraphs(Selection::All { colony: colony(), state: None }));
}

fn wide_recurring_workflows(run: &mut Run<'_>) {
    run.add_colony();
    // The outputs of one run become the inputs of the next.
    let argument = format!("\"{}\"", "a".repeat((run.size / 2).min(REQUEST_BYTES / 2)));
    let workflow = WorkflowTemplate { spec: "{}".to_owned(), jobs: vec![job(); GRAPH_PROCESSES_MAX] };
    let cron = NewCron {
        colony: colony(),
        name: fixed_name("cron"),
        schedule: Schedule {
            interval_secs: TIMEOUT.as_secs() as u32,
            random: false,
            expression: Name::default(),
            timezone: Name::default(),
        },
        next_run_ns: run.clock.wall.0,
        waits_for_previous: false,
        workflow: workflow.clone(),
    };
    run.act(EXECUTOR, Action::AddCron(cron.clone()));
    run.wait(Duration::ZERO);
    while run.run_process(ProcessOutcome::Success { output: format!("[{argument}]") }) {}
    run.wait(TIMEOUT);
    let dense = WorkflowTemplate { jobs: dense_workflow(), ..workflow.clone() };
    run.act(EXECUTOR, Action::AddCron(NewCron { name: fixed_name("a dense cron"), workflow: dense, ..cron }));
    let cron = run.first_object::<jobs::Cron>(run.colony_number());
    run.try_apply(&command(EXECUTOR, Action::RunCron { cron }));

    let generator = NewGenerator {
        colony: colony(),
        name: fixed_name("generator"),
        trigger: 100,
        timeout_secs: 1,
        workflow,
    };
    run.act(EXECUTOR, Action::AddGenerator(generator));
    let generator = run.first_object::<jobs::Generator>(run.colony_number());
    for _ in 0..199 {
        run.try_apply(&command(EXECUTOR, Action::Pack { generator, argument: argument.clone() }));
    }
}

fn remove_attachments(run: &mut Run<'_>) {
    run.add_colony();
    run.act(EXECUTOR, Action::Submit { colony: colony(), job: job() });
    run.assign(Resources::default());
    let process = run.running_process().expect("the process was assigned");
    for number in 0..run.object_count() {
        run.act(EXECUTOR, Action::AddLog { process, message: "message".to_owned() });
        let key = fixed_name(&number.to_string());
        run.try_apply(&command(
            EXECUTOR,
            Action::AddAttribute { process, kind: 1, key, value: String::new() },
        ));
    }
    run.act(EXECUTOR, Action::Close { process, outcome: ProcessOutcome::Success { output: String::new() } });
    run.act(EXECUTOR, Action::RemoveProcesses(Selection::One(process)));
}

fn snapshot_files(run: &mut Run<'_>) {
    run.add_colony();
    let (label, repeated) = (fixed_name("/label"), fixed_name("repeated"));
    for number in 0..run.object_count() {
        let name = if number % 2 == 0 { repeated.clone() } else { fixed_name(&number.to_string()) };
        let file = File { label: label.clone(), name, ..File::default() };
        run.act(EXECUTOR, Action::AddFile { colony: colony(), file, document: JsonDocument::default() });
    }
    let name = fixed_name("snapshot");
    run.try_apply(&command(EXECUTOR, Action::AddSnapshot { colony: colony(), label: label.clone(), name }));
    run.act(EXECUTOR, Action::RemoveFiles { colony: colony(), label, name: repeated });
    run.act(SERVER, Action::RemoveColony { name: colony() });
}
