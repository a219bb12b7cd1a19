//! Tests of dependencies in workflows, and of how a failure affects the other processes.

use quorate_models::SLICE_RECORDS_MAX;
use quorate_models::jobs::{
    JobSpec, JobsAction, JobsRejection, JobsResult, NewChild, ObjectNumber, ProcessState, Selection,
    get_graph, members_of_graph, parents_and_children,
};

use super::machine::{COLONY, JobsMachine, OWNER, USER, executor, job, name};

fn after(parents: &[u32]) -> JobSpec {
    JobSpec { parents: parents.to_vec(), ..job("worker") }
}

/// Submits a workflow that runs a, then b and c, then d.
fn diamond(machine: &mut JobsMachine) -> (ObjectNumber, [ObjectNumber; 4]) {
    let jobs = vec![after(&[]), after(&[0]), after(&[0]), after(&[1, 2])];
    let graph = machine.apply_stored(USER, JobsAction::SubmitGraph { colony: name(COLONY), jobs });
    let members = members_of_graph(&machine.store.read(), graph);
    (graph, members.try_into().expect("the workflow has four processes"))
}

fn state(machine: &JobsMachine, graph: ObjectNumber) -> ProcessState {
    get_graph(&machine.store.read(), graph).expect("the workflow exists").state()
}

#[test]
fn a_process_starts_once_all_before_it_have_succeeded() {
    let mut machine = JobsMachine::new(2);
    let (graph, [a, b, c, d]) = diamond(&mut machine);
    assert_eq!(
        (state(&machine, graph), machine.assign(0), machine.assign(1)),
        (ProcessState::Waiting, Some(a), None)
    );
    machine.succeed(0, a, "[1]");
    assert_eq!((machine.assign(0), machine.assign(1)), (Some(b), Some(c)));
    machine.succeed(0, b, "[2]");
    assert_eq!((state(&machine, graph), machine.assign(0)), (ProcessState::Running, None));
    machine.succeed(1, c, "[3]");
    assert_eq!(machine.assign(0), Some(d));
    assert_eq!(parents_and_children(&machine.store.read(), d), (vec![b, c], vec![]));
    machine.succeed(0, d, "");
    assert_eq!(state(&machine, graph), ProcessState::Successful);
}

#[test]
fn failure_fails_waiting_processes_and_keeps_finished_ones() {
    let mut machine = JobsMachine::new(2);
    let (graph, [a, b, c, d]) = diamond(&mut machine);
    machine.assign(0).expect("the root is ready");
    machine.succeed(0, a, "");
    machine.assign(0).expect("process b is ready");
    machine.fail(0, b);
    assert_eq!(state(&machine, graph), ProcessState::Failed);
    assert_eq!(
        [a, b, c, d].map(|item| machine.state(item)),
        [ProcessState::Successful, ProcessState::Failed, ProcessState::Failed, ProcessState::Failed]
    );
    assert_eq!(machine.assign(0), None);
}

#[test]
fn failure_also_ends_running_processes_and_keeps_their_output() {
    let mut machine = JobsMachine::new(2);
    let (_, [a, b, c, _]) = diamond(&mut machine);
    machine.assign(0).expect("the root is ready");
    machine.succeed(0, a, "");
    assert_eq!((machine.assign(0), machine.assign(1)), (Some(b), Some(c)));
    machine.apply_ok(executor(0), JobsAction::SetOutput { process: b, output: "[1]".to_owned() });
    machine.fail(0, b);
    machine.apply_ok(OWNER, JobsAction::RemoveExecutor { colony: name(COLONY), name: name("e1") });
    assert_eq!((machine.state(c), machine.assign(0)), (ProcessState::Failed, None));
    assert_eq!(quorate_models::jobs::outcomes(&machine.store.read(), b).len(), 2);
}

#[test]
fn children_are_added_while_a_workflow_runs() {
    let mut machine = JobsMachine::new(1);
    let (graph, [a, b, c, _]) = diamond(&mut machine);
    let child = |insert, before| {
        JobsAction::AddChild(NewChild { graph, parent: a, before, insert, job: job("worker") })
    };
    assert_eq!(
        machine.apply(executor(0), child(true, None)),
        JobsResult::Rejected(JobsRejection::NotAssigned)
    );
    machine.assign(0).expect("the root is ready");
    let between = machine.apply_stored(executor(0), child(true, None));
    let relations = |machine: &JobsMachine, process| parents_and_children(&machine.store.read(), process);
    assert_eq!(relations(&machine, a).1, [between]);
    assert_eq!(relations(&machine, between), (vec![a], vec![b, c]));
    assert_eq!(relations(&machine, b).0, [between]);
    let sibling = machine.apply_stored(executor(0), child(false, Some(b)));
    assert_eq!(relations(&machine, b).0, [between, sibling]);
    machine.succeed(0, a, "");
    assert_eq!(
        (machine.assign(0), machine.assign(0), machine.assign(0)),
        (Some(between), Some(sibling), None)
    );
}

#[test]
fn ready_process_waits_for_a_child_that_is_added_before_it() {
    let mut machine = JobsMachine::new(1);
    let graph = machine
        .apply_stored(USER, JobsAction::SubmitGraph { colony: name(COLONY), jobs: vec![after(&[]); 2] });
    let [first, second] = members_of_graph(&machine.store.read(), graph)[..] else { panic!("two processes") };
    assert_eq!(machine.assign(0), Some(first));
    let child = NewChild { graph, parent: first, before: Some(second), insert: false, job: job("worker") };
    let between = machine.apply_stored(executor(0), JobsAction::AddChild(child));
    for (done, next) in [(first, between), (between, second)] {
        assert_eq!(machine.assign(0), None);
        machine.succeed(0, done, "");
        assert_eq!(machine.assign(0), Some(next));
    }
}

#[test]
fn workflow_is_cancelled_and_removed_as_a_unit() {
    let mut machine = JobsMachine::new(1);
    let rows = machine.rows();
    let (graph, [a, b, ..]) = diamond(&mut machine);
    machine.assign(0).expect("the root is ready");
    assert_eq!(
        machine.apply(USER, JobsAction::Cancel { process: b }),
        JobsResult::Rejected(JobsRejection::InGraph)
    );
    let remove = |process| JobsAction::RemoveProcesses(Selection::One(process));
    assert_eq!(machine.apply(USER, remove(b)), JobsResult::Rejected(JobsRejection::InGraph));
    assert_eq!(
        machine.apply(USER, JobsAction::RemoveGraphs(Selection::One(graph))),
        JobsResult::Rejected(JobsRejection::Running)
    );
    machine.apply_ok(USER, JobsAction::CancelGraph { graph });
    assert_eq!(
        (state(&machine, graph), machine.state(a)),
        (ProcessState::Cancelled, ProcessState::Cancelled)
    );
    machine.apply_ok(USER, JobsAction::RemoveGraphs(Selection::One(graph)));
    diamond(&mut machine);
    machine.apply_ok(
        OWNER,
        JobsAction::RemoveGraphs(Selection::All { colony: name(COLONY), state: Some(ProcessState::Waiting) }),
    );
    assert_eq!(machine.rows(), rows);
}

#[test]
fn removal_over_several_steps_leaves_no_rows() {
    let mut machine = JobsMachine::new(1);
    let rows = machine.rows();
    // The process that fails is the first member, so it is removed first.
    let chained = (2..1000).map(|index: u32| after(&Vec::from_iter(index.saturating_sub(5).max(1)..index)));
    let jobs = [after(&[]), job("another")].into_iter().chain(chained).collect();
    machine.apply_stored(USER, JobsAction::SubmitGraph { colony: name(COLONY), jobs });
    let process = machine.assign(0).expect("the first process is ready");
    for _ in 0..=SLICE_RECORDS_MAX {
        machine.apply_ok(executor(0), JobsAction::AddLog { process, message: "m".into() });
    }
    machine.fail(0, process);
    machine.apply_ok(
        OWNER,
        JobsAction::RemoveGraphs(Selection::All { colony: name(COLONY), state: Some(ProcessState::Failed) }),
    );
    machine.finish_tasks();
    assert_eq!(machine.rows(), rows);

    let executors = (0..=SLICE_RECORDS_MAX).map(|item| name(&format!("{item:04}"))).collect();
    let process = machine.submit(JobSpec { executors, ..job("worker") });
    machine.apply_ok(USER, JobsAction::RemoveProcesses(Selection::One(process)));
    machine.finish_tasks();
    assert_eq!(machine.rows(), rows);
}
