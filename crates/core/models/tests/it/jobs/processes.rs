//! Processes: who gets them, how they end, and what is left of them.

use quorate_models::jobs::{
    Action, Attempt, Denied, Executor, Happened, Identity, Job, Limits, Needs, NewBlueprint, Number, Outcome,
    Refusal, Reply, Settings, State, Which,
};

use super::machine::{COLONY, Machine, OWNER, SERVER, USER, executor, job, name};

#[test]
fn the_greater_priority_goes_first_and_each_process_to_one_executor() {
    let mut machine = Machine::new(3);
    let low = machine.submit(job("worker"));
    let high = machine.submit(Job { priority: 5, ..job("worker") });
    let other = machine.submit(job("another"));
    assert_eq!([machine.assign(0), machine.assign(1), machine.assign(2)], [Some(high), Some(low), None]);
    assert_eq!(machine.state(other), State::Waiting);
    machine.succeed(0, high, "[1]");
    assert_eq!(machine.state(high), State::Successful);
}

#[test]
fn who_asks_again_under_the_same_number_gets_the_same_process() {
    let mut machine = Machine::new(2);
    let (first, second) = (machine.submit(job("worker")), machine.submit(job("worker")));
    let ask = |attempt| Action::Assign {
        colony: name(COLONY),
        attempt: Attempt([attempt; 16]),
        offer: Needs::default(),
    };
    assert_eq!(machine.apply(executor(0), ask(1)), Reply::Assigned(first));
    assert_eq!(machine.apply(executor(0), ask(1)), Reply::Assigned(first));
    // Another executor's numbers are its own.
    assert_eq!(machine.apply(executor(1), ask(1)), Reply::Assigned(second));
    // It was gone before it heard of it: the process waits again, and no try is counted.
    machine.done(executor(0), Action::GiveBack { process: first, attempt: Attempt([1; 16]) });
    assert_eq!((machine.state(first), machine.process(first).retries), (State::Waiting, 0));
    // Too late: it is another try's now.
    assert_eq!(machine.apply(executor(0), ask(2)), Reply::Assigned(first));
    machine.done(executor(0), Action::GiveBack { process: first, attempt: Attempt([1; 16]) });
    assert_eq!(machine.state(first), State::Running);
}

#[test]
fn named_executors_locations_and_needs_are_kept_to() {
    let mut machine = Machine::new(2);
    let colony = name(COLONY);
    let there = Executor {
        name: name("there"),
        id: executor(9),
        kind: name("worker"),
        location: name("Home"),
        ..Executor::default()
    };
    let document = Default::default();
    machine.made(OWNER, Action::AddExecutor { colony: colony.clone(), executor: there, document });
    machine
        .done(OWNER, Action::JudgeExecutor { colony: colony.clone(), name: name("there"), approved: true });
    let named = machine.submit(Job { executors: vec![name("e1"), name("there")], ..job("worker") });
    let mut at_home = job("worker");
    at_home.placement.location = name("HOME");
    let at_home = machine.submit(at_home);
    let mut large = job("worker");
    large.placement.needs = Needs { cpu_millis: 4000, ..Needs::default() };
    let large = machine.submit(large);
    let small = Needs { cpu_millis: 1000, ..Needs::default() };
    let attempt = Attempt([7; 16]);
    assert_eq!(
        machine.apply(executor(0), Action::Assign { colony, attempt, offer: small }),
        Reply::NothingWaits
    );
    assert_eq!(machine.assign(0), Some(large));
    assert_eq!(machine.assign(1), Some(named));
    assert_eq!(machine.assign(1), None);
    assert_eq!(machine.assign(9), Some(at_home));
}

#[test]
fn only_the_executor_that_runs_a_process_closes_it_and_only_once() {
    let mut machine = Machine::new(2);
    let process = machine.submit(job("worker"));
    let close = |failed| {
        let outcome = match failed {
            true => Outcome::Failure { errors: "[]".to_owned() },
            false => Outcome::Success { out: "[\"done\"]".to_owned() },
        };
        Action::Close { process, outcome }
    };
    assert_eq!(machine.apply(executor(0), close(false)), Reply::Refused(Refusal::NotAssigned));
    machine.assign(0).expect("it waits");
    for (who, refusal) in [
        (executor(1), Refusal::NotYours),
        (USER, Refusal::NotYours),
        (OWNER, Denied::NotMember(name(COLONY)).into()),
    ] {
        assert_eq!(machine.apply(who, close(false)), Reply::Refused(refusal));
    }
    machine.done(executor(0), close(false));
    machine.done(executor(0), close(false));
    assert_eq!(machine.apply(executor(0), close(true)), Reply::Refused(Refusal::Closed(State::Successful)));
}

#[test]
fn what_runs_too_long_is_tried_again_and_fails_in_the_end() {
    let mut machine = Machine::new(1);
    let limits = Limits { wait_secs: 5, run_secs: 2, retries: 1 };
    let process = machine.submit(Job { limits, ..job("worker") });
    machine.assign(0).expect("it waits");
    machine.pass(1);
    assert_eq!(machine.state(process), State::Running);
    machine.pass(2);
    assert_eq!((machine.state(process), machine.process(process).retries), (State::Waiting, 1));
    machine.assign(0).expect("it waits again");
    machine.pass(3);
    assert_eq!(machine.state(process), State::Failed);
    let process = machine.submit(Job { limits, ..job("nobody") });
    machine.pass(6);
    assert_eq!(machine.state(process), State::Failed);
    assert!(quorate_models::jobs::outcome(&machine.store.read(), process).is_some(), "it says why");
}

#[test]
fn a_paused_colony_gives_out_no_work_until_it_goes_on() {
    let mut machine = Machine::new(1);
    let process = machine.submit(job("worker"));
    let pause = |paused| Action::Pause { colony: name(COLONY), paused };
    assert_eq!(machine.apply(USER, pause(true)), Reply::Refused(Denied::NotColonyOwner.into()));
    machine.made(OWNER, pause(true));
    let ask = Action::Assign { colony: name(COLONY), attempt: Attempt::default(), offer: Needs::default() };
    assert_eq!(machine.apply(executor(0), ask), Reply::Paused);
    machine.made(OWNER, pause(false));
    assert_eq!(machine.assign(0), Some(process));
}

#[test]
fn an_executor_that_is_removed_or_silent_loses_what_it_has() {
    let mut machine = Machine::new(2);
    let process = machine.submit(job("worker"));
    machine.assign(0).expect("it waits");
    machine.done(OWNER, Action::RemoveExecutor { colony: name(COLONY), name: name("e0") });
    assert_eq!((machine.state(process), machine.process(process).retries), (State::Waiting, 0));
    assert_eq!(machine.assign(1), Some(process));
    machine.done(SERVER, Action::Configure(Settings { stale_after_secs: 100, ..Settings::default() }));
    machine.pass(200);
    // It runs something, for however long that takes.
    assert_eq!(machine.state(process), State::Running);
    machine.succeed(1, process, "");
    machine.pass(70);
    let ask = Action::Assign { colony: name(COLONY), attempt: Attempt::default(), offer: Needs::default() };
    assert_eq!(machine.apply(executor(1), ask), Reply::Refused(Denied::NotMember(name(COLONY)).into()));
}

#[test]
fn nothing_is_left_of_what_was_removed() {
    let mut machine = Machine::new(1);
    let (rows, bytes) = (machine.rows(), machine.live_bytes());
    for number in 0..20 {
        let process =
            machine.submit(Job { channels: vec![name("c")], executors: vec![name("e0")], ..job("worker") });
        machine.assign(0).expect("it waits");
        machine.done(executor(0), Action::AddLog { process, message: "on my way".to_owned() });
        let (key, value) = (name("k"), "v".to_owned());
        machine.done(executor(0), Action::AddAttribute { process, kind: 1, key, value });
        let payload = b"hello".to_vec();
        let kind = name("data");
        let say = Action::Say { process, channel: name("c"), sequence: 1, in_reply_to: 0, kind, payload };
        machine.done(USER, say);
        match number % 3 {
            0 => machine.succeed(0, process, "[1]"),
            1 => machine.fail(0, process),
            _ => machine.done(USER, Action::Cancel { process }),
        }
        if number % 2 == 0 {
            machine.done(USER, Action::RemoveProcesses(Which::One(process)));
        }
    }
    machine.checkpoint();
    machine.done(OWNER, Action::RemoveProcesses(Which::All { colony: name(COLONY), state: None }));
    // What is said on channels goes by itself.
    machine.pass(601);
    assert_eq!((machine.rows(), machine.live_bytes()), (rows, bytes));
    machine.done(SERVER, Action::RemoveColony { name: name(COLONY) });
    assert_eq!((machine.rows(), machine.live_bytes()), (0, 0));
}

#[test]
fn a_cluster_has_one_owner() {
    let mut machine = Machine::new(0);
    let found = || Action::Found { salt: Default::default() };
    machine.done(SERVER, found());
    let stranger = Identity([5; 32]);
    assert_eq!(machine.apply(stranger, found()), Reply::Refused(Refusal::AnotherOwner));
    machine.done(SERVER, Action::ChangeServer { to: stranger });
    machine.done(stranger, found());
    machine.done(SERVER, found());
    let add = Action::AddColony { name: name("x"), id: OWNER };
    assert_eq!(machine.apply(SERVER, add), Reply::Refused(Denied::NotServerOwner.into()));
}

#[test]
fn what_was_closed_long_ago_is_forgotten_if_the_cluster_is_told_so() {
    let mut machine = Machine::new(1);
    machine.done(SERVER, Action::Configure(Settings { retention_secs: 50, ..Settings::default() }));
    let old = machine.submit(job("worker"));
    machine.assign(0).expect("it waits");
    machine.succeed(0, old, "[1]");
    machine.pass(45);
    let new = machine.submit(job("worker"));
    machine.assign(0).expect("it waits");
    machine.succeed(0, new, "[1]");
    machine.pass(20);
    let left = |number| quorate_models::jobs::process_of(&machine.store.read(), number).is_some();
    assert_eq!((left(old), left(new)), (false, true));
}

#[test]
fn so_many_closed_processes_are_kept_with_whole_workflows() {
    let mut machine = Machine::new(1);
    machine.done(SERVER, Action::Configure(Settings { closed_max: 3, ..Settings::default() }));
    let graph = Action::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"); 2] };
    let graph = machine.made(USER, graph);
    let single: Vec<Number> = (0..5).map(|_| machine.submit(job("worker"))).collect();
    while let Some(process) = machine.assign(0) {
        machine.succeed(0, process, "[]");
    }
    let cancelled = machine.submit(job("worker"));
    machine.done(USER, Action::Cancel { process: cancelled });
    machine.pass(61);
    let tables = machine.store.read();
    assert!(quorate_models::jobs::graph_of(&tables, graph).is_none());
    let left = single.iter().filter(|number| quorate_models::jobs::process_of(&tables, **number).is_some());
    assert_eq!(left.collect::<Vec<_>>(), single[2..].iter().collect::<Vec<_>>());
    assert!(quorate_models::jobs::process_of(&tables, cancelled).is_some(), "there is room for it");
}

#[test]
fn a_colony_has_no_more_open_processes_than_it_may() {
    let mut machine = Machine::new(1);
    machine.done(SERVER, Action::Configure(Settings { open_max: 2, ..Settings::default() }));
    let first = machine.submit(job("worker"));
    assert_eq!(machine.assign(0), Some(first));
    let graph = |count| Action::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"); count] };
    assert_eq!(machine.apply(USER, graph(2)), Reply::Refused(Refusal::Full(2)));
    machine.made(USER, graph(1));
    let one_more = Action::Submit { colony: name(COLONY), job: job("worker") };
    assert_eq!(machine.apply(USER, one_more.clone()), Reply::Refused(Refusal::Full(2)));
    let blueprint = NewBlueprint {
        colony: name(COLONY),
        blueprint: Default::default(),
        document: Default::default(),
        change: Default::default(),
        cron: None,
        job: Some(job("worker")),
    };
    assert_eq!(machine.apply(USER, Action::AddBlueprint(blueprint)), Reply::Refused(Refusal::Full(2)));
    machine.succeed(0, first, "[]");
    machine.made(USER, one_more);
}

#[test]
fn watchers_hear_of_each_state_that_a_process_comes_to() {
    let mut machine = Machine::new(1);
    let before = machine.next_event();
    let process = machine.submit(job("worker"));
    assert_eq!(machine.assign(0), Some(process));
    machine.succeed(0, process, "[]");
    let told = machine.events(before);
    let states = told.iter().filter_map(|event| match &event.happened {
        Happened::Moved { process: moved, state, is_ready, .. } => {
            assert_eq!(*moved, process);
            Some((*state, *is_ready))
        }
        _ => None,
    });
    assert_eq!(
        states.collect::<Vec<_>>(),
        [(State::Waiting, true), (State::Running, false), (State::Successful, false)]
    );
}
