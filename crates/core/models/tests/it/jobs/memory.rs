//! Tests of the quota on rows in memory.

use quorate_models::Model as _;
use quorate_models::jobs::tables::JOBS_GRAPHS;
use quorate_models::jobs::{
    self, JobSpec, Jobs, JobsAction, JobsRejection, JobsResult, JobsSettings, NewCron, NewGenerator,
    ObjectNumber, Schedule, Selection, WorkflowTemplate,
};

use super::machine::{COLONY, JobsMachine, OWNER, SERVER, USER, executor, job, name};

const QUOTA: u64 = 1 << 20;
const FULL: JobsResult = JobsResult::Rejected(JobsRejection::MemoryFull { bytes_max: QUOTA });

fn machine_with_quota() -> JobsMachine {
    let mut machine = JobsMachine::new(1);
    let settings = JobsSettings { memory_bytes_max: QUOTA, ..JobsSettings::default() };
    machine.apply_ok(SERVER, JobsAction::Configure(settings));
    machine
}

fn used(machine: &JobsMachine) -> u64 {
    let tables = machine.store.read();
    let colony = jobs::check_colony_owner(&tables, &name(COLONY), OWNER).expect("the colony exists");
    jobs::memory_used(&tables, colony.number)
}

/// Repeats an action until the quota rejects it, and returns what it created.
fn fill(machine: &mut JobsMachine, action: &JobsAction) -> Vec<ObjectNumber> {
    let mut created = Vec::new();
    while let JobsResult::Stored(number) = machine.apply(USER, action.clone()) {
        created.push(number);
        assert!(created.len() < 10_000, "the quota must be reached");
    }
    assert_eq!(machine.apply(USER, action.clone()), FULL);
    created
}

fn submit(colony: &str) -> JobsAction {
    JobsAction::Submit { colony: name(colony), job: job(&"t".repeat(255)) }
}

#[test]
fn full_colony_can_finish_and_remove_work_and_leaves_memory_for_others() {
    let mut machine = machine_with_quota();
    machine.apply_stored(SERVER, JobsAction::AddColony { name: name("other"), id: OWNER });
    let user = jobs::User { name: name("u"), id: USER, ..jobs::User::default() };
    machine.apply_stored(
        OWNER,
        JobsAction::AddUser { colony: name("other"), user, document: Default::default() },
    );
    let (empty, process) = (used(&machine), machine.submit(job("worker")));
    fill(&mut machine, &submit(COLONY));
    assert!((QUOTA * 7 / 10..QUOTA * 8 / 10).contains(&used(&machine)), "{}", used(&machine));
    assert!(fill(&mut machine, &submit("other")).len() > 100);

    machine.restart();
    assert_eq!(machine.assign(0), Some(process));
    assert_eq!(machine.apply(executor(0), JobsAction::AddLog { process, message: "m".to_owned() }), FULL);
    machine.succeed(0, process, "[1]");
    machine
        .apply_ok(OWNER, JobsAction::RemoveProcesses(Selection::All { colony: name(COLONY), state: None }));
    machine.finish_tasks();
    // The executor's row now holds the time at which it was last seen.
    assert!((empty..empty + 10).contains(&used(&machine)), "{empty} {}", used(&machine));
    machine.apply_stored(USER, submit(COLONY));
}

#[test]
fn full_colony_can_register_an_executor() {
    let mut machine = machine_with_quota();
    fill(&mut machine, &submit(COLONY));
    machine.add_executor("e1", executor(1), &"t".repeat(255));
    assert!(machine.assign(1).is_some());
}

#[test]
fn blocked_processes_cannot_outgrow_the_quota_when_they_are_queued() {
    let mut machine = machine_with_quota();
    let executors = (0..100).map(|index| name(&index.to_string())).collect();
    let child = JobSpec { executors, parents: vec![0], ..job(&"t".repeat(255)) };
    fill(&mut machine, &JobsAction::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"), child] });
    while let Some(parent) = machine.assign(0) {
        machine.succeed(0, parent, "");
    }
    let tables = machine.store.read();
    let bytes: u64 = Jobs::TABLES.iter().map(|table| tables.row_bytes(table.id)).sum();
    assert!((QUOTA / 2..QUOTA).contains(&bytes), "{bytes}");
}

#[test]
fn crons_and_generators_start_nothing_while_their_colony_is_full() {
    let mut machine = machine_with_quota();
    let workflow = WorkflowTemplate { spec: "{}".to_owned(), jobs: vec![job("worker")] };
    let cron = NewCron {
        colony: name(COLONY),
        name: name("c"),
        schedule: Schedule { interval_secs: 1000, ..Schedule::default() },
        next_run_ns: 1_700_000_001 * 1_000_000_000,
        waits_for_previous: false,
        workflow: workflow.clone(),
    };
    let cron = machine.apply_stored(USER, JobsAction::AddCron(cron));
    let generator =
        NewGenerator { colony: name(COLONY), name: name("g"), trigger: 9, timeout_secs: 1, workflow };
    let generator = machine.apply_stored(USER, JobsAction::AddGenerator(generator));
    machine.apply_ok(USER, JobsAction::Pack { generator, argument: "\"a\"".to_owned() });
    let processes = fill(&mut machine, &submit(COLONY));
    assert_eq!(machine.apply(USER, JobsAction::RunCron { cron }), FULL);
    machine.advance_secs(30);
    assert_eq!(machine.store.read().len(JOBS_GRAPHS), 0);

    for process in &processes[..10] {
        machine.apply_ok(USER, JobsAction::RemoveProcesses(Selection::One(*process)));
    }
    machine.advance_secs(30);
    assert_eq!(machine.store.read().len(JOBS_GRAPHS), 1, "the generator kept its argument");
}
