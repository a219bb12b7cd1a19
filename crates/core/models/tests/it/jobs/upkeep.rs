//! History, leases and imports.

use quorate_models::jobs::import::{Batch, Item, Run, Thing, Times, progress};
use quorate_models::jobs::tables::{JOBS_ALIASES, JOBS_LOGS, JOBS_PROCESSES};
use quorate_models::jobs::{
    self, Action, Denied, Ended, GraphBody, Id, Job, Policy, Refusal, Reply, Settings, State,
};

use super::machine::{COLONY, Machine, OWNER, SERVER, executor, job, name};

fn with(policy: Policy) -> Machine {
    let mut machine = Machine::new(2);
    machine.done(SERVER, Action::SetPolicy(policy));
    machine
}

fn log(machine: &mut Machine) {
    machine.done(
        executor(0),
        Action::AddExecutorLog { colony: name(COLONY), executor: name("e0"), message: "m".into() },
    );
}

fn kept(machine: &Machine) -> [u64; 2] {
    [JOBS_PROCESSES, JOBS_LOGS].map(|table| machine.store.read().len(table))
}

#[test]
fn nothing_goes_for_its_age_before_the_history_has_it() {
    let mut machine = with(Policy { backlog_max: 10, logs_max: 10, ..Policy::default() });
    machine.done(SERVER, Action::Configure(Settings { retention_secs: 1, ..Settings::default() }));
    let process = machine.submit(job("worker"));
    machine.assign(0);
    machine.succeed(0, process, "[]");
    log(&mut machine);
    assert_eq!(jobs::backlog(&machine.store.read(), 0, 1)[0].what, Ended::Process(process));
    for (through, left) in [(0, [1, 1]), (1, [0, 1]), (1, [0, 1]), (u64::MAX, [0, 0])] {
        machine.done(SERVER, Action::Written { through });
        machine.pass(130);
        assert_eq!(kept(&machine), left, "through {through}");
    }
}

#[test]
fn a_backlog_and_logs_that_are_too_many_lose_their_oldest() {
    let mut machine = with(Policy { backlog_max: 2, logs_max: 3, ..Policy::default() });
    let process = machine.submit(job("worker"));
    machine.assign(0);
    machine.done(executor(0), Action::AddLog { process, message: "first".into() });
    (0..5).for_each(|_| log(&mut machine));
    machine.pass(130);
    assert_eq!(kept(&machine), [1, 3]);
    let backlog = jobs::backlog(&machine.store.read(), 0, 9);
    assert_eq!(backlog.iter().map(|entry| entry.position).collect::<Vec<_>>(), [5, 6]);
}

#[test]
fn an_executor_keeps_its_process_for_as_long_as_it_is_heard_of() {
    let mut machine = with(Policy { lease_secs: 8, ..Policy::default() });
    let process = machine.submit(job("worker"));
    machine.assign(0);
    for _ in 0..3 {
        machine.pass(8);
        machine.done(executor(0), Action::Renew);
    }
    assert_eq!(machine.assign(1), None);
    machine.pass(12);
    assert_eq!(machine.assign(1), Some(process));
}

#[test]
fn an_imported_workflow_goes_on_under_its_ids_and_comes_once() {
    let mut machine = with(Policy::default());
    let member = |id, state, parents: &[u32]| {
        let job = Job { parents: parents.to_vec(), ..job("worker") };
        (
            Some(Id([id; 32])),
            Run {
                job,
                state,
                executor: name("e0"),
                attributes: vec![(1, name("k"), "v".into())],
                ..Run::default()
            },
        )
    };
    let members = vec![
        member(1, State::Waiting, &[1]),
        member(2, State::Running, &[2]),
        member(3, State::Successful, &[]),
    ];
    let thing = Thing::Graph { by: GraphBody::default(), times: Times::default(), members };
    let item = Some(Item { colony: name(COLONY), id: Some(Id([9; 32])), thing });
    let batch = |after, item| Action::Import(Batch { source: name("s"), after, items: vec![item] });
    assert_eq!(machine.apply(OWNER, batch(0, None)), Reply::Refused(Denied::NotServerOwner.into()));
    machine.done(SERVER, batch(0, None));
    machine.done(SERVER, batch(1, item.clone()));
    assert_eq!(machine.apply(SERVER, batch(1, item)), Reply::Refused(Refusal::OutOfTurn));
    let told = progress(&machine.store.read());
    assert_eq!((told.done, told.left_out), (2, 1));

    let [last, running] =
        [1, 2].map(|id| jobs::imported_as(&machine.store.read(), Id([id; 32])).expect("there"));
    assert_eq!(machine.assign(1), None);
    machine.succeed(0, running, "[]");
    assert_eq!(machine.assign(1), Some(last));
    let attribute = jobs::attribute_id(Id([1; 32]), "k", 1);
    assert_eq!(jobs::process_with(&machine.store.read(), attribute), Some(last));
    machine.done(SERVER, Action::RemoveColony { name: name(COLONY) });
    assert_eq!(jobs::process_with(&machine.store.read(), attribute), None);
    assert_eq!(machine.store.read().len(JOBS_ALIASES), 0);
}
