//! Workflows: who waits for whom, and what one that fails means for the others.

use quorate_models::SLICE_RECORDS_MAX;
use quorate_models::jobs::{
    Action, Child, Job, Number, Refusal, Reply, State, Which, graph_of, members_of_graph,
    parents_and_children,
};

use super::machine::{COLONY, Machine, OWNER, USER, executor, job, name};

fn after(parents: &[u32]) -> Job {
    Job { parents: parents.to_vec(), ..job("worker") }
}

/// a, then b and c, then d.
fn diamond(machine: &mut Machine) -> (Number, [Number; 4]) {
    let jobs = vec![after(&[]), after(&[0]), after(&[0]), after(&[1, 2])];
    let graph = machine.made(USER, Action::SubmitGraph { colony: name(COLONY), jobs });
    let members = members_of_graph(&machine.store.read(), graph);
    (graph, members.try_into().expect("four"))
}

fn state(machine: &Machine, graph: Number) -> State {
    graph_of(&machine.store.read(), graph).expect("it is there").state()
}

#[test]
fn a_process_starts_once_all_before_it_have_succeeded() {
    let mut machine = Machine::new(2);
    let (graph, [a, b, c, d]) = diamond(&mut machine);
    assert_eq!(
        (state(&machine, graph), machine.assign(0), machine.assign(1)),
        (State::Waiting, Some(a), None)
    );
    machine.succeed(0, a, "[1]");
    assert_eq!((machine.assign(0), machine.assign(1)), (Some(b), Some(c)));
    machine.succeed(0, b, "[2]");
    assert_eq!((state(&machine, graph), machine.assign(0)), (State::Running, None));
    machine.succeed(1, c, "[3]");
    assert_eq!(machine.assign(0), Some(d));
    assert_eq!(parents_and_children(&machine.store.read(), d), (vec![b, c], vec![]));
    machine.succeed(0, d, "");
    assert_eq!(state(&machine, graph), State::Successful);
}

#[test]
fn what_waits_behind_a_failure_fails_and_what_was_done_stays() {
    let mut machine = Machine::new(2);
    let (graph, [a, b, c, d]) = diamond(&mut machine);
    machine.assign(0).expect("the root");
    machine.succeed(0, a, "");
    machine.assign(0).expect("b");
    machine.fail(0, b);
    assert_eq!(state(&machine, graph), State::Failed);
    assert_eq!(
        [a, b, c, d].map(|one| machine.state(one)),
        [State::Successful, State::Failed, State::Failed, State::Failed]
    );
    assert_eq!(machine.assign(0), None);
}

#[test]
fn children_are_added_while_a_workflow_runs() {
    let mut machine = Machine::new(1);
    let (graph, [a, b, c, _]) = diamond(&mut machine);
    let child =
        |insert, before| Action::AddChild(Child { graph, parent: a, before, insert, job: job("worker") });
    assert_eq!(machine.apply(executor(0), child(true, None)), Reply::Refused(Refusal::NotAssigned));
    machine.assign(0).expect("the root");
    let between = machine.made(executor(0), child(true, None));
    let relations = |machine: &Machine, of| parents_and_children(&machine.store.read(), of);
    assert_eq!(relations(&machine, a).1, [between]);
    assert_eq!(relations(&machine, between), (vec![a], vec![b, c]));
    assert_eq!(relations(&machine, b).0, [between]);
    let beside = machine.made(executor(0), child(false, Some(b)));
    assert_eq!(relations(&machine, b).0, [between, beside]);
    machine.succeed(0, a, "");
    assert_eq!(
        (machine.assign(0), machine.assign(0), machine.assign(0)),
        (Some(between), Some(beside), None)
    );
}

#[test]
fn a_workflow_is_cancelled_and_removed_as_a_whole() {
    let mut machine = Machine::new(1);
    let rows = machine.rows();
    let (graph, [a, b, ..]) = diamond(&mut machine);
    machine.assign(0).expect("the root");
    assert_eq!(machine.apply(USER, Action::Cancel { process: b }), Reply::Refused(Refusal::InGraph));
    let remove = |process| Action::RemoveProcesses(Which::One(process));
    assert_eq!(machine.apply(USER, remove(b)), Reply::Refused(Refusal::InGraph));
    assert_eq!(
        machine.apply(USER, Action::RemoveGraphs(Which::One(graph))),
        Reply::Refused(Refusal::Running)
    );
    machine.done(USER, Action::CancelGraph { graph });
    assert_eq!((state(&machine, graph), machine.state(a)), (State::Cancelled, State::Cancelled));
    machine.done(USER, Action::RemoveGraphs(Which::One(graph)));
    diamond(&mut machine);
    machine
        .done(OWNER, Action::RemoveGraphs(Which::All { colony: name(COLONY), state: Some(State::Waiting) }));
    assert_eq!(machine.rows(), rows);
}

#[test]
fn nothing_is_left_of_what_takes_more_than_a_slice_to_remove() {
    let mut machine = Machine::new(1);
    let rows = machine.rows();
    // The one that fails comes first, and goes first.
    let chained = (2..1000).map(|place: u32| after(&Vec::from_iter(place.saturating_sub(5).max(1)..place)));
    let jobs = [after(&[]), job("another")].into_iter().chain(chained).collect();
    machine.made(USER, Action::SubmitGraph { colony: name(COLONY), jobs });
    let process = machine.assign(0).expect("the first");
    for _ in 0..=SLICE_RECORDS_MAX {
        machine.done(executor(0), Action::AddLog { process, message: "m".into() });
    }
    machine.fail(0, process);
    machine
        .done(OWNER, Action::RemoveGraphs(Which::All { colony: name(COLONY), state: Some(State::Failed) }));
    assert_eq!(machine.rows(), rows);

    let executors = (0..=SLICE_RECORDS_MAX).map(|one| name(&format!("{one:04}"))).collect();
    let process = machine.submit(Job { executors, ..job("worker") });
    machine.done(USER, Action::RemoveProcesses(Which::One(process)));
    assert_eq!(machine.rows(), rows);
}
