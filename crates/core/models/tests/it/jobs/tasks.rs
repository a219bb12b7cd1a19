//! Tests of work that takes several commands, of its pacing, and of fairness between colonies.

use std::ops::ControlFlow;

use quorate_ids::LogIndex;
use quorate_models::Model as _;
use quorate_models::jobs::tables::{JOBS_EDGES, JOBS_GRAPHS, JOBS_PROCESSES};
use quorate_models::jobs::{
    self, AssignAttempt, Command, File, JobSpec, Jobs, JobsAction, JobsRejection, JobsResult, ListFilter,
    NewChild, NewCron, ObjectNumber, ProcessLimits, ProcessState, Resources, STEP_WORK_MAX, ScanCursor,
    Schedule, Selection, WorkflowTemplate,
};

use super::machine::{COLONY, JobsMachine, OWNER, SERVER, USER, executor, job, name};

/// More processes than one command can change.
const MANY: usize = STEP_WORK_MAX as usize / 2;
const OTHER: &str = "other";

fn colony_number(machine: &JobsMachine, colony: &str) -> ObjectNumber {
    jobs::check_colony_owner(&machine.store.read(), &name(colony), OWNER).expect("the colony exists").number
}

fn count(machine: &JobsMachine, state: ProcessState) -> usize {
    let colony = colony_number(machine, COLONY);
    jobs::counts(&machine.store.read(), colony).processes[state as usize] as usize
}

fn listed(machine: &JobsMachine, state: ProcessState) -> Vec<ObjectNumber> {
    let filter = ListFilter::all(colony_number(machine, COLONY), state);
    let (mut cursor, mut numbers) = (ScanCursor::default(), Vec::new());
    while !cursor.is_finished() {
        jobs::visit_processes(&machine.store.read(), &filter, &mut cursor, |number| {
            numbers.push(number);
            ControlFlow::Continue(())
        });
    }
    numbers
}

fn add_colony(machine: &mut JobsMachine, colony: &str) {
    machine.apply_stored(SERVER, JobsAction::AddColony { name: name(colony), id: OWNER });
    let user = jobs::User { name: name("u"), id: USER, ..jobs::User::default() };
    machine.apply_stored(
        OWNER,
        JobsAction::AddUser { colony: name(colony), user, document: Default::default() },
    );
}

fn add_cron(machine: &mut JobsMachine, colony: &str, jobs: Vec<JobSpec>) -> ObjectNumber {
    let cron = NewCron {
        colony: name(colony),
        name: name(&format!("tick{}", machine.log_index)),
        schedule: Schedule { interval_secs: 1, ..Schedule::default() },
        next_run_ns: (1_700_000_001 + machine.seconds) * 1_000_000_000,
        waits_for_previous: false,
        workflow: WorkflowTemplate { spec: "{}".to_owned(), jobs },
    };
    machine.apply_stored(USER, JobsAction::AddCron(cron))
}

/// Returns two layers of `width` jobs. Each job of the second depends on all of the first.
fn dense_workflow(width: u32) -> Vec<JobSpec> {
    let child = JobSpec { parents: (0..width).collect(), ..job("worker") };
    [vec![job("worker"); width as usize], vec![child; width as usize]].concat()
}

/// A workflow whose running root has added `MANY` children.
struct GrownWorkflow {
    graph: ObjectNumber,
    root: ObjectNumber,
}

fn grow_workflow(machine: &mut JobsMachine) -> GrownWorkflow {
    let graph = machine
        .apply_stored(USER, JobsAction::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker")] });
    let root = machine.assign(0).expect("the root is ready");
    for _ in 0..MANY {
        let child = NewChild { graph, parent: root, before: None, insert: false, job: job("worker") };
        machine.apply_stored(executor(0), JobsAction::AddChild(child));
    }
    GrownWorkflow { graph, root }
}

#[test]
fn removed_colony_is_invisible_at_once_and_swept_across_restarts() {
    let mut machine = JobsMachine::new(1);
    let GrownWorkflow { graph, .. } = grow_workflow(&mut machine);
    let last = (0..MANY).map(|_| machine.submit(job("worker"))).last().expect("processes were submitted");
    add_cron(&mut machine, COLONY, vec![job("worker")]);
    machine.apply_ok(SERVER, JobsAction::RemoveColony { name: name(COLONY) });
    assert!(jobs::get_process(&machine.store.read(), last).is_some(), "one command cannot remove it all");
    assert!(!jobs::has_unfinished_work(&machine.store.read(), LogIndex(machine.log_index)));
    assert_eq!(
        machine.apply(USER, JobsAction::Cancel { process: last }),
        JobsResult::Rejected(JobsRejection::NoProcess)
    );
    assert_eq!(
        machine.apply(USER, JobsAction::CancelGraph { graph }),
        JobsResult::Rejected(JobsRejection::NoGraph)
    );

    add_colony(&mut machine, COLONY);
    machine.add_executor("e0", executor(0), "worker");
    let new = machine.submit(job("worker"));
    assert_eq!([machine.assign(0), machine.assign(0)], [Some(new), None]);
    for _ in 0..100 {
        machine.restart();
        let rows = machine.rows();
        machine.advance_secs(1);
        assert!(rows - machine.rows() <= STEP_WORK_MAX, "the leader pauses after each full step");
    }
    assert_eq!((machine.has_tasks(), machine.store.read().len(JOBS_PROCESSES)), (false, 1));
    assert_eq!(machine.state(new), ProcessState::Running);
    machine.apply_ok(SERVER, JobsAction::RemoveColony { name: name(COLONY) });
    assert_eq!((machine.rows(), machine.live_bytes()), (0, 0));
}

#[test]
fn tasks_continue_with_a_full_disk() {
    let command = Command { sender: Default::default(), action: JobsAction::Expire { term: 1 } };
    assert!(!Jobs::needs_disk_space(&Box::new(command)));
}

#[test]
fn removing_all_processes_spares_later_ones() {
    let mut machine = JobsMachine::new(1);
    (0..MANY).for_each(|_| _ = machine.submit(job("worker")));
    machine
        .apply_ok(OWNER, JobsAction::RemoveProcesses(Selection::All { colony: name(COLONY), state: None }));
    let index = LogIndex(machine.log_index);
    assert!(jobs::has_unfinished_work(&machine.store.read(), index));
    let later = machine.submit(job("another"));
    assert_eq!((listed(&machine, ProcessState::Waiting), machine.assign(0)), (vec![later], None));
    machine.finish_tasks();
    assert!(!jobs::has_unfinished_work(&machine.store.read(), index));
    assert_eq!(machine.store.read().len(JOBS_PROCESSES), 1);
    assert_eq!(machine.state(later), ProcessState::Waiting);
}

#[test]
fn removal_by_state_spares_a_process_that_enters_the_state_later() {
    let mut machine = JobsMachine::new(0);
    let (rows, spared) = (machine.rows(), machine.submit(job("worker")));
    for _ in 0..MANY {
        let process = machine.submit(job("worker"));
        machine.apply_ok(USER, JobsAction::Cancel { process });
    }
    let cancelled = Selection::All { colony: name(COLONY), state: Some(ProcessState::Cancelled) };
    machine.apply_ok(OWNER, JobsAction::RemoveProcesses(cancelled));
    let (colony, index) = (colony_number(&machine, COLONY), LogIndex(machine.log_index));
    let unfinished = |data| jobs::unfinished_removals(&machine.store.read(), colony, data);
    assert_eq!(
        [jobs::RemovedData::Processes, jobs::RemovedData::Objects].map(unfinished),
        [vec![index], vec![]]
    );
    machine.apply_ok(USER, JobsAction::Cancel { process: spared });
    assert_eq!(listed(&machine, ProcessState::Cancelled), [spared]);
    machine.finish_tasks();
    machine.apply_ok(USER, JobsAction::RemoveProcesses(Selection::One(spared)));
    assert_eq!(machine.rows(), rows);
}

#[test]
fn removed_processes_and_workflows_do_not_return_when_they_time_out() {
    for are_workflows in [false, true] {
        let mut machine = JobsMachine::new(0);
        let rows = machine.rows();
        let hasty =
            JobSpec { limits: ProcessLimits { wait_secs: 1, run_secs: -1, retries: 0 }, ..job("worker") };
        let waiting = Selection::All { colony: name(COLONY), state: Some(ProcessState::Waiting) };
        let (submit, remove) = if are_workflows {
            let jobs = vec![hasty, job("worker")];
            (JobsAction::SubmitGraph { colony: name(COLONY), jobs }, JobsAction::RemoveGraphs(waiting))
        } else {
            (JobsAction::Submit { colony: name(COLONY), job: hasty }, JobsAction::RemoveProcesses(waiting))
        };
        (0..MANY).for_each(|_| _ = machine.apply_stored(USER, submit.clone()));
        machine.apply_ok(OWNER, remove);
        assert!(machine.has_tasks() && listed(&machine, ProcessState::Waiting).is_empty());
        machine.seconds += 2;
        machine.finish_tasks();
        assert_eq!(machine.rows(), rows);
    }
}

#[test]
fn processes_of_a_removed_workflow_are_never_assigned() {
    let mut machine = JobsMachine::new(1);
    let rows = machine.rows();
    let GrownWorkflow { graph, root } = grow_workflow(&mut machine);
    machine.succeed(0, root, "");
    assert!(machine.has_tasks());
    machine.finish_tasks();
    let members = jobs::members_of_graph(&machine.store.read(), graph);
    assert!(members[1..].iter().all(|child| machine.process(*child).is_ready()));
    machine.apply_ok(OWNER, JobsAction::RemoveGraphs(Selection::All { colony: name(COLONY), state: None }));
    assert!(machine.has_tasks() && jobs::visible_process(&machine.store.read(), members[MANY]).is_none());
    assert_eq!(machine.assign(0), None);
    machine.finish_tasks();
    assert_eq!(machine.rows(), rows);
}

#[test]
fn cascades_reach_every_process_of_a_grown_workflow() {
    for state in [ProcessState::Failed, ProcessState::Cancelled] {
        let mut machine = JobsMachine::new(1);
        let GrownWorkflow { graph, root } = grow_workflow(&mut machine);
        match state {
            ProcessState::Failed => machine.fail(0, root),
            _ => machine.apply_ok(USER, JobsAction::CancelGraph { graph }),
        }
        assert!(count(&machine, state) < MANY, "one command cannot end them all");
        assert_eq!(machine.assign(0), None);
        machine.finish_tasks();
        assert_eq!(count(&machine, state), MANY + 1);
    }
}

#[test]
fn removed_executor_loses_all_of_many_processes() {
    let mut machine = JobsMachine::new(1);
    for _ in 0..MANY {
        machine.submit(job("worker"));
        machine.assign(0);
    }
    machine.apply_ok(OWNER, JobsAction::RemoveExecutor { colony: name(COLONY), name: name("e0") });
    assert!(count(&machine, ProcessState::Running) > 0, "one command cannot requeue them all");
    machine.finish_tasks();
    assert_eq!(count(&machine, ProcessState::Waiting), MANY);
}

#[test]
fn file_name_can_be_reused_while_its_revisions_are_removed() {
    let mut machine = JobsMachine::new(0);
    let add = |machine: &mut JobsMachine, label: &str| {
        let file = File { label: name(label), name: name("f"), ..File::default() };
        machine.apply_stored(
            USER,
            JobsAction::AddFile { colony: name(COLONY), file, document: Default::default() },
        )
    };
    (0..MANY).for_each(|_| _ = add(&mut machine, "/a"));
    machine
        .apply_ok(USER, JobsAction::RemoveFiles { colony: name(COLONY), label: name("/a"), name: name("f") });
    assert!(machine.has_tasks());
    let [new, _, _, longer, latest] =
        ["/a", "/a/z", "/ab", "/a/bb", "/a/z"].map(|label| add(&mut machine, label));
    machine.finish_tasks();
    let colony = colony_number(&machine, COLONY);
    assert_eq!(jobs::count_objects(&machine.store.read(), jobs::ObjectKind::File, colony), 5);
    let snapshot = JobsAction::AddSnapshot { colony: name(COLONY), label: name("/a/"), name: name("s") };
    let snapshot = machine.apply_stored(USER, snapshot);
    let body = jobs::get::<jobs::Snapshot>(&machine.store.read(), snapshot).and_then(|stored| stored.body);
    let body = machine.store.load(body.expect("the snapshot has a body")).expect("the body is readable");
    assert_eq!(jobs::Snapshot::files(&body), [new, longer, latest]);
}

#[test]
fn mass_timeout_in_one_colony_delays_another_by_one_step() {
    let mut machine = JobsMachine::new(0);
    add_colony(&mut machine, OTHER);
    let hasty = JobSpec { limits: ProcessLimits { wait_secs: 1, run_secs: -1, retries: 0 }, ..job("worker") };
    (0..MANY).for_each(|_| _ = machine.submit(hasty.clone()));
    let other = machine.apply_stored(USER, JobsAction::Submit { colony: name(OTHER), job: hasty });
    machine.seconds += 2;
    (0..2).for_each(|_| machine.apply_ok(Default::default(), JobsAction::Expire { term: 1 }));
    assert_eq!(machine.state(other), ProcessState::Failed);
    assert!((1..MANY / 2).contains(&count(&machine, ProcessState::Failed)));
}

#[test]
fn wide_crons_are_paced_and_do_not_starve_another_colony() {
    const SECONDS: u64 = 10;
    let mut machine = JobsMachine::new(0);
    add_colony(&mut machine, OTHER);
    (0..20).for_each(|_| _ = add_cron(&mut machine, COLONY, dense_workflow(316)));
    add_cron(&mut machine, OTHER, vec![job("worker")]);
    machine.advance_millis(SECONDS * 1000);
    let other = colony_number(&machine, OTHER);
    let tables = machine.store.read();
    let small = jobs::counts(&tables, other).graphs[0];
    let wide = tables.len(JOBS_GRAPHS) - small;
    assert!(small >= SECONDS - 2, "{small}");
    assert!((SECONDS..3 * SECONDS).contains(&wide), "{wide}");
    assert!(tables.len(JOBS_EDGES) < wide * 3000, "edges are packed");
}

#[test]
fn dense_workflow_runs_to_completion() {
    let mut machine = JobsMachine::new(1);
    machine.apply_stored(USER, JobsAction::SubmitGraph { colony: name(COLONY), jobs: dense_workflow(100) });
    for _layer in 0..2 {
        let running: Vec<_> = std::iter::from_fn(|| machine.assign(0)).collect();
        assert_eq!(running.len(), 100);
        running[1..].iter().for_each(|process| machine.succeed(0, *process, ""));
        assert_eq!(machine.assign(0), None);
        machine.succeed(0, running[0], "");
    }
    assert_eq!(count(&machine, ProcessState::Successful), 200);
}

#[test]
fn assignment_finds_the_oldest_fitting_process_behind_many_that_do_not_fit() {
    let mut machine = JobsMachine::new(1);
    let mut submit = |cpu_millis, memory_bytes| {
        let mut job = job("worker");
        job.placement.needs = Resources { cpu_millis, memory_bytes, storage_bytes: 0 };
        machine.submit(job)
    };
    (0..2000).for_each(|index| _ = [submit(9000 + index, 1), submit(1, 9000 + index)]);
    let fitting = [submit(500, 500), submit(0, 0), submit(1, 1), submit(500, 500)];
    let offer = Resources { cpu_millis: 1000, memory_bytes: 1000, storage_bytes: 0 };
    let assigned = [0, 1, 2, 3, 4].map(|attempt| {
        machine.apply(
            executor(0),
            JobsAction::Assign { colony: name(COLONY), attempt: AssignAttempt([attempt; 16]), offer },
        )
    });
    assert_eq!(assigned[..4], fitting.map(JobsResult::Assigned));
    assert_eq!(assigned[4], JobsResult::NoWork);
}

#[test]
fn long_list_is_read_in_pages_in_both_directions() {
    let mut machine = JobsMachine::new(0);
    let submitted: Vec<_> = (0..MANY).map(|_| machine.submit(job("worker"))).collect();
    let list = |machine: &JobsMachine, state| {
        let filter = ListFilter::all(colony_number(machine, COLONY), state);
        let (mut cursor, mut numbers) = (ScanCursor::default(), Vec::new());
        while !cursor.is_finished() {
            let before = numbers.len();
            jobs::visit_processes(&machine.store.read(), &filter, &mut cursor, |number| {
                numbers.push(number);
                ControlFlow::Continue(())
            });
            assert!(numbers.len() - before < MANY);
        }
        numbers
    };
    assert_eq!(list(&machine, ProcessState::Waiting), submitted);
    submitted
        .iter()
        .rev()
        .for_each(|process| machine.apply_ok(USER, JobsAction::Cancel { process: *process }));
    assert_eq!(list(&machine, ProcessState::Cancelled), submitted);
}

#[test]
fn attributes_of_a_process_are_limited_in_total() {
    let mut machine = JobsMachine::new(1);
    let process = machine.submit(job("worker"));
    machine.assign(0);
    let mut set = |key| {
        let value = "x".repeat(9 << 20);
        machine.apply(executor(0), JobsAction::AddAttribute { process, kind: 1, key: name(key), value })
    };
    assert_eq!([set("a"), set("a")], [JobsResult::Done, JobsResult::Done]);
    assert!(matches!(set("b"), JobsResult::Rejected(JobsRejection::TooLarge { .. })));
}

#[test]
fn named_objects_are_limited_per_kind_and_colony() {
    let mut machine = JobsMachine::new(0);
    add_colony(&mut machine, OTHER);
    machine
        .apply_ok(SERVER, JobsAction::Configure(jobs::JobsSettings { objects_max: 1, ..Default::default() }));
    let add = |colony| JobsAction::AddFile {
        colony: name(colony),
        file: File::default(),
        document: Default::default(),
    };
    let file = machine.apply_stored(USER, add(COLONY));
    let rejection = JobsRejection::TooManyObjects { kind: jobs::ObjectKind::File, max: 1 };
    assert_eq!(machine.apply(USER, add(COLONY)), JobsResult::Rejected(rejection));
    machine.apply_stored(USER, add(OTHER));
    machine.apply_ok(USER, JobsAction::RemoveFile { file });
    machine.apply_stored(USER, add(COLONY));
}

#[test]
fn blueprint_is_counted_under_its_current_kind_and_retains_a_bounded_history() {
    let mut machine = JobsMachine::new(0);
    let rows = machine.rows();
    let new = |kind, generation| jobs::NewBlueprint {
        colony: name(COLONY),
        blueprint: jobs::Blueprint { name: name("b"), kind: name(kind), generation, ..Default::default() },
        document: Default::default(),
        change: Some(Default::default()),
        cron: None,
        job: None,
    };
    for kind in ["old", "new"] {
        let definition =
            jobs::BlueprintDefinition { name: name(kind), kind: name(kind), ..Default::default() };
        machine.apply_stored(
            OWNER,
            JobsAction::AddDefinition { colony: name(COLONY), definition, document: Default::default() },
        );
    }
    machine.apply_stored(USER, JobsAction::AddBlueprint(new("old", 1)));
    (2..1100).for_each(|generation| {
        _ = machine.apply_stored(USER, JobsAction::UpdateBlueprint(new("new", generation)))
    });
    let colony = colony_number(&machine, COLONY);
    assert_eq!(jobs::count_objects(&machine.store.read(), jobs::ObjectKind::BlueprintChange, colony), 1000);
    let remove_definition = |kind| JobsAction::RemoveDefinition { colony: name(COLONY), name: name(kind) };
    machine.apply_ok(OWNER, remove_definition("old"));
    assert_eq!(machine.apply(OWNER, remove_definition("new")), JobsResult::Rejected(JobsRejection::InUse(1)));
    machine.apply_ok(USER, JobsAction::RemoveBlueprint { colony: name(COLONY), name: name("b"), job: None });
    machine.apply_ok(OWNER, remove_definition("new"));
    assert_eq!(machine.rows(), rows);
}
