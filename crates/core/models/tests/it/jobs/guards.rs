//! Tests of history space limits, retried assignment attempts and nonces.

use quorate_models::SLICE_RECORDS_MAX;
use quorate_models::jobs::tables::{JOBS_ATTEMPTS, JOBS_GRAPHS, JOBS_LOGS, JOBS_NONCES, JOBS_PROCESSES};
use quorate_models::jobs::{
    self, AssignAttempt, JobsAction, JobsPolicy, JobsRejection, JobsResult, Nonce, ObjectNumber,
    ProcessState, Resources, Selection,
};

use super::machine::{COLONY, JobsMachine, OWNER, SERVER, USER, executor, job, name};

/// Sets the space limit, lets the sweeps run, and returns the colony's usage in bytes.
fn set_space_limit(machine: &mut JobsMachine, bytes_max: u64) -> u64 {
    machine.apply_ok(SERVER, JobsAction::SetSpace { bytes_max });
    machine.advance_secs(70);
    let tables = machine.store.read();
    jobs::space_used(
        &tables,
        jobs::check_colony_owner(&tables, &name(COLONY), OWNER).expect("the colony exists").number,
    )
}

/// Runs the first waiting process, which leaves 10,000 bytes in an attribute and 10,000 in its outcome.
fn run(machine: &mut JobsMachine, logs: usize) -> ObjectNumber {
    let (process, text) = (machine.assign(0).expect("a process is waiting"), "x".repeat(10_000));
    (0..logs)
        .for_each(|_| machine.apply_ok(executor(0), JobsAction::AddLog { process, message: "m".into() }));
    machine.apply_ok(
        executor(0),
        JobsAction::AddAttribute { process, kind: 1, key: name("k"), value: text.clone() },
    );
    machine.succeed(0, process, &text);
    process
}

fn submit_and_run(machine: &mut JobsMachine, logs: usize) -> ObjectNumber {
    machine.submit(job("worker"));
    run(machine, logs)
}

fn exist<const N: usize>(machine: &JobsMachine, processes: [ObjectNumber; N]) -> [bool; N] {
    processes.map(|number| jobs::get_process(&machine.store.read(), number).is_some())
}

#[test]
fn oldest_history_is_removed_until_the_rest_fits() {
    let mut machine = JobsMachine::new(1);
    let [waiting, cancelled] = [(); 2].map(|()| machine.submit(job("other")));
    let first = submit_and_run(&mut machine, SLICE_RECORDS_MAX + 1);
    machine.checkpoint();
    assert!(set_space_limit(&mut machine, u64::MAX) > 500_000, "existing history is counted");
    machine.apply_ok(USER, JobsAction::Cancel { process: cancelled });
    let [second, third, fourth] = [(); 3].map(|()| submit_and_run(&mut machine, 1));
    let bytes = set_space_limit(&mut machine, 50_000);
    assert!((40_000..50_000).contains(&bytes), "{bytes}");
    assert_eq!(exist(&machine, [first, cancelled, second]), [false; 3]);
    assert_eq!(exist(&machine, [waiting, third, fourth]), [true; 3]);
    assert_eq!(machine.store.read().len(JOBS_LOGS), 2 * 2);
    assert_eq!(
        [0, 50_000].map(|max| set_space_limit(&mut machine, max)),
        [0, bytes],
        "recounting gives the same total"
    );
    machine
        .apply_ok(OWNER, JobsAction::RemoveProcesses(Selection::All { colony: name(COLONY), state: None }));
    assert_eq!(set_space_limit(&mut machine, 50_000), 0);
}

#[test]
fn space_limit_spares_open_workflows_and_unwritten_history() {
    let mut machine = JobsMachine::new(1);
    machine.apply_stored(
        USER,
        JobsAction::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"), job("other")] },
    );
    let needed = run(&mut machine, 0);
    machine.apply_ok(SERVER, JobsAction::SetPolicy(JobsPolicy { backlog_max: 10, ..JobsPolicy::default() }));
    let unwritten = submit_and_run(&mut machine, 1);
    set_space_limit(&mut machine, 1);
    assert_eq!((exist(&machine, [needed, unwritten]), machine.store.read().len(JOBS_LOGS)), ([true; 2], 2));
    machine.apply_ok(SERVER, JobsAction::MarkWritten { through: u64::MAX });
    set_space_limit(&mut machine, 1);
    assert_eq!(exist(&machine, [needed, unwritten]), [true, false]);
}

#[test]
fn workflow_is_removed_completely_even_if_part_frees_enough() {
    let mut machine = JobsMachine::new(1);
    machine
        .apply_stored(USER, JobsAction::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"); 2] });
    run(&mut machine, 0);
    run(&mut machine, SLICE_RECORDS_MAX + 1);
    let bytes = set_space_limit(&mut machine, u64::MAX);
    assert_eq!(set_space_limit(&mut machine, bytes - 1), 0);
    assert_eq!([JOBS_PROCESSES, JOBS_GRAPHS].map(|table| machine.store.read().len(table)), [0, 0]);
}

#[test]
fn attempt_retried_after_another_strands_no_process() {
    let mut machine = JobsMachine::new(1);
    let [first, second, _] = [(); 3].map(|()| machine.submit(job("worker")));
    let assigned = [1, 2, 1].map(|attempt| {
        let (attempt, offer) = (AssignAttempt([attempt; 16]), Resources::default());
        machine.apply(executor(0), JobsAction::Assign { colony: name(COLONY), attempt, offer })
    });
    assert_eq!(assigned, [first, second, first].map(JobsResult::Assigned));
    machine.apply_ok(executor(0), JobsAction::Unassign { process: first, attempt: AssignAttempt([1; 16]) });
    assert_eq!(machine.state(first), ProcessState::Waiting);
    machine.succeed(0, second, "[]");
    assert_eq!(machine.store.read().len(JOBS_ATTEMPTS), 0);
}

#[test]
fn nonce_is_accepted_once_and_evicted_when_old() {
    let mut machine = JobsMachine::new(0);
    let results = [(10, 1), (10, 1), (15, 2), (10, 3), (30, 4)].map(|(issued, attempt)| {
        let nonce = Nonce {
            issued,
            digest: [1; 16],
            attempt: AssignAttempt([attempt; 16]),
            forget_before: issued - 5,
        };
        machine.apply(USER, JobsAction::UseNonce(nonce))
    });
    assert_eq!(
        results,
        [
            JobsResult::Done,
            JobsResult::Done,
            JobsResult::Done,
            JobsResult::Rejected(JobsRejection::Replayed),
            JobsResult::Done
        ]
    );
    let tables = machine.store.read();
    assert_eq!(tables.len(JOBS_NONCES), 1);
    assert_eq!(
        [SERVER, OWNER, USER, executor(0)].map(|identity| jobs::is_known_identity(&tables, identity)),
        [true, true, true, false]
    );
}

#[test]
fn restored_cluster_does_not_reuse_object_numbers() {
    let [mut original, mut restored] = [JobsMachine::new(1), JobsMachine::new(1)];
    let lost = [(); 3].map(|()| original.submit(job("worker")));
    assert!(lost.is_sorted_by(|previous, next| previous < next));
    restored.advance_secs(1);
    assert!(restored.submit(job("worker")) > lost[2]);
}
