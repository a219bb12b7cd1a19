//! Tests of how processes are assigned, closed and removed.

use quorate_models::jobs::{
    AccessDenied, AssignAttempt, Executor, Identity, JobSpec, JobsAction, JobsEventKind, JobsRejection,
    JobsResult, JobsSettings, NewBlueprint, ObjectNumber, ProcessLimits, ProcessOutcome, ProcessState,
    Resources, Selection,
};

use super::machine::{COLONY, JobsMachine, OWNER, SERVER, USER, executor, job, name};

#[test]
fn higher_priority_is_assigned_first_and_each_process_only_once() {
    let mut machine = JobsMachine::new(3);
    let low = machine.submit(job("worker"));
    let high = machine.submit(JobSpec { priority: 5, ..job("worker") });
    let other = machine.submit(job("another"));
    assert_eq!([machine.assign(0), machine.assign(1), machine.assign(2)], [Some(high), Some(low), None]);
    assert_eq!(machine.state(other), ProcessState::Waiting);
    machine.succeed(0, high, "[1]");
    assert_eq!(machine.state(high), ProcessState::Successful);
}

#[test]
fn retried_attempt_gets_the_same_process() {
    let mut machine = JobsMachine::new(2);
    let (first, second) = (machine.submit(job("worker")), machine.submit(job("worker")));
    let assign = |attempt| JobsAction::Assign {
        colony: name(COLONY),
        attempt: AssignAttempt([attempt; 16]),
        offer: Resources::default(),
    };
    assert_eq!(machine.apply(executor(0), assign(1)), JobsResult::Assigned(first));
    assert_eq!(machine.apply(executor(0), assign(1)), JobsResult::Assigned(first));
    // Attempts are scoped to their executor.
    assert_eq!(machine.apply(executor(1), assign(1)), JobsResult::Assigned(second));
    // The executor disconnected before it learned of the assignment. The process waits again, and no retry is
    // counted.
    machine.apply_ok(executor(0), JobsAction::Unassign { process: first, attempt: AssignAttempt([1; 16]) });
    assert_eq!((machine.state(first), machine.process(first).retries), (ProcessState::Waiting, 0));
    // Giving the process back has no effect once another attempt has been assigned it.
    assert_eq!(machine.apply(executor(0), assign(2)), JobsResult::Assigned(first));
    machine.apply_ok(executor(0), JobsAction::Unassign { process: first, attempt: AssignAttempt([1; 16]) });
    assert_eq!(machine.state(first), ProcessState::Running);
}

#[test]
fn assignment_respects_named_executors_locations_and_resources() {
    let mut machine = JobsMachine::new(2);
    let colony = name(COLONY);
    let local = Executor {
        name: name("there"),
        id: executor(9),
        kind: name("worker"),
        location: name("Home"),
        ..Executor::default()
    };
    let document = Default::default();
    machine
        .apply_stored(OWNER, JobsAction::AddExecutor { colony: colony.clone(), executor: local, document });
    machine.apply_ok(
        OWNER,
        JobsAction::SetExecutorApproval { colony: colony.clone(), name: name("there"), approved: true },
    );
    let named = machine.submit(JobSpec { executors: vec![name("e1"), name("there")], ..job("worker") });
    let mut at_home = job("worker");
    at_home.placement.location = name("HOME");
    let at_home = machine.submit(at_home);
    let mut large = job("worker");
    large.placement.needs = Resources { cpu_millis: 4000, ..Resources::default() };
    let large = machine.submit(large);
    let small = Resources { cpu_millis: 1000, ..Resources::default() };
    let attempt = AssignAttempt([7; 16]);
    assert_eq!(
        machine.apply(executor(0), JobsAction::Assign { colony, attempt, offer: small }),
        JobsResult::NoWork
    );
    assert_eq!(machine.assign(0), Some(large));
    assert_eq!(machine.assign(1), Some(named));
    assert_eq!(machine.assign(1), None);
    assert_eq!(machine.assign(9), Some(at_home));
}

#[test]
fn only_the_executor_that_runs_a_process_closes_it_and_only_once() {
    let mut machine = JobsMachine::new(2);
    let process = machine.submit(job("worker"));
    let close = |failed| {
        let outcome = match failed {
            true => ProcessOutcome::Failure { errors: "[]".to_owned() },
            false => ProcessOutcome::Success { output: "[\"done\"]".to_owned() },
        };
        JobsAction::Close { process, outcome }
    };
    assert_eq!(machine.apply(executor(0), close(false)), JobsResult::Rejected(JobsRejection::NotAssigned));
    machine.assign(0).expect("a process is waiting");
    for (sender, rejection) in [
        (executor(1), JobsRejection::NotOwner),
        (USER, JobsRejection::NotOwner),
        (OWNER, AccessDenied::NotMember(name(COLONY)).into()),
    ] {
        assert_eq!(machine.apply(sender, close(false)), JobsResult::Rejected(rejection));
    }
    machine.apply_ok(executor(0), close(false));
    machine.apply_ok(executor(0), close(false));
    assert_eq!(
        machine.apply(executor(0), close(true)),
        JobsResult::Rejected(JobsRejection::Closed(ProcessState::Successful))
    );
}

#[test]
fn timed_out_process_is_retried_and_eventually_fails() {
    let mut machine = JobsMachine::new(1);
    let limits = ProcessLimits { wait_secs: 5, run_secs: 2, retries: 1 };
    let process = machine.submit(JobSpec { limits, ..job("worker") });
    machine.assign(0).expect("a process is waiting");
    machine.advance_secs(1);
    assert_eq!(machine.state(process), ProcessState::Running);
    machine.advance_secs(2);
    assert_eq!((machine.state(process), machine.process(process).retries), (ProcessState::Waiting, 1));
    machine.assign(0).expect("the process was requeued");
    machine.advance_secs(3);
    assert_eq!(machine.state(process), ProcessState::Failed);
    let process = machine.submit(JobSpec { limits, ..job("nobody") });
    machine.advance_secs(6);
    assert_eq!(machine.state(process), ProcessState::Failed);
    assert!(
        quorate_models::jobs::outcome(&machine.store.read(), process).is_some(),
        "the outcome records the reason"
    );
}

#[test]
fn paused_colony_assigns_no_work_until_resumed() {
    let mut machine = JobsMachine::new(1);
    let process = machine.submit(job("worker"));
    let pause = |paused| JobsAction::Pause { colony: name(COLONY), paused };
    assert_eq!(machine.apply(USER, pause(true)), JobsResult::Rejected(AccessDenied::NotColonyOwner.into()));
    machine.apply_stored(OWNER, pause(true));
    let assign = JobsAction::Assign {
        colony: name(COLONY),
        attempt: AssignAttempt::default(),
        offer: Resources::default(),
    };
    assert_eq!(machine.apply(executor(0), assign), JobsResult::Paused);
    machine.apply_stored(OWNER, pause(false));
    assert_eq!(machine.assign(0), Some(process));
}

#[test]
fn removed_executor_loses_its_processes_and_idle_one_becomes_stale() {
    let mut machine = JobsMachine::new(2);
    let process = machine.submit(job("worker"));
    machine.assign(0).expect("a process is waiting");
    machine.apply_ok(OWNER, JobsAction::RemoveExecutor { colony: name(COLONY), name: name("e0") });
    assert_eq!((machine.state(process), machine.process(process).retries), (ProcessState::Waiting, 0));
    assert_eq!(machine.assign(1), Some(process));
    machine.apply_ok(
        SERVER,
        JobsAction::Configure(JobsSettings { stale_after_secs: 100, ..JobsSettings::default() }),
    );
    machine.advance_secs(200);
    // An executor that is running a process never becomes stale.
    assert_eq!(machine.state(process), ProcessState::Running);
    machine.succeed(1, process, "");
    machine.advance_secs(70);
    let assign = JobsAction::Assign {
        colony: name(COLONY),
        attempt: AssignAttempt::default(),
        offer: Resources::default(),
    };
    assert_eq!(
        machine.apply(executor(1), assign),
        JobsResult::Rejected(AccessDenied::NotMember(name(COLONY)).into())
    );
}

#[test]
fn removal_leaves_no_rows_or_bodies() {
    let mut machine = JobsMachine::new(1);
    let (rows, bytes) = (machine.rows(), machine.live_bytes());
    for number in 0..20 {
        let process = machine.submit(JobSpec {
            channels: vec![name("c")],
            executors: vec![name("e0")],
            ..job("worker")
        });
        machine.assign(0).expect("a process is waiting");
        machine.apply_ok(executor(0), JobsAction::AddLog { process, message: "on my way".to_owned() });
        let (key, value) = (name("k"), "v".to_owned());
        machine.apply_ok(executor(0), JobsAction::AddAttribute { process, kind: 1, key, value });
        let payload = b"hello".to_vec();
        let kind = name("data");
        let append = JobsAction::AppendToChannel {
            process,
            channel: name("c"),
            sequence: 1,
            in_reply_to: 0,
            kind,
            payload,
        };
        machine.apply_ok(USER, append);
        match number % 3 {
            0 => machine.succeed(0, process, "[1]"),
            1 => machine.fail(0, process),
            _ => machine.apply_ok(USER, JobsAction::Cancel { process }),
        }
        if number % 2 == 0 {
            machine.apply_ok(USER, JobsAction::RemoveProcesses(Selection::One(process)));
        }
    }
    machine.checkpoint();
    machine
        .apply_ok(OWNER, JobsAction::RemoveProcesses(Selection::All { colony: name(COLONY), state: None }));
    // Channels are removed automatically after a delay.
    machine.advance_secs(601);
    assert_eq!((machine.rows(), machine.live_bytes()), (rows, bytes));
    machine.apply_ok(SERVER, JobsAction::RemoveColony { name: name(COLONY) });
    assert_eq!((machine.rows(), machine.live_bytes()), (0, 0));
}

#[test]
fn a_cluster_has_one_owner() {
    let mut machine = JobsMachine::new(0);
    let bootstrap = || JobsAction::Bootstrap { salt: Default::default() };
    machine.apply_ok(SERVER, bootstrap());
    let other_server = Identity([5; 32]);
    assert_eq!(machine.apply(other_server, bootstrap()), JobsResult::Rejected(JobsRejection::AnotherOwner));
    machine.apply_ok(SERVER, JobsAction::ChangeServer { to: other_server });
    machine.apply_ok(other_server, bootstrap());
    machine.apply_ok(SERVER, bootstrap());
    let add = JobsAction::AddColony { name: name("x"), id: OWNER };
    assert_eq!(machine.apply(SERVER, add), JobsResult::Rejected(AccessDenied::NotServerOwner.into()));
}

#[test]
fn retention_removes_old_successful_processes() {
    let mut machine = JobsMachine::new(1);
    let failed = machine.submit(job("worker"));
    machine.assign(0).expect("a process is waiting");
    machine.fail(0, failed);
    machine.apply_ok(
        SERVER,
        JobsAction::Configure(JobsSettings { retention_secs: 50, ..JobsSettings::default() }),
    );
    let old = machine.submit(job("worker"));
    machine.assign(0).expect("a process is waiting");
    machine.succeed(0, old, "[1]");
    machine.advance_secs(45);
    let new = machine.submit(job("worker"));
    machine.assign(0).expect("a process is waiting");
    machine.succeed(0, new, "[1]");
    machine.advance_secs(20);
    let exists = |number| quorate_models::jobs::get_process(&machine.store.read(), number).is_some();
    assert_eq!([old, new, failed].map(exists), [false, true, true]);
}

#[test]
fn closed_process_limit_removes_entire_workflows() {
    let mut machine = JobsMachine::new(1);
    machine
        .apply_ok(SERVER, JobsAction::Configure(JobsSettings { closed_max: 3, ..JobsSettings::default() }));
    let graph = JobsAction::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"); 2] };
    let graph = machine.apply_stored(USER, graph);
    let single: Vec<ObjectNumber> = (0..5).map(|_| machine.submit(job("worker"))).collect();
    while let Some(process) = machine.assign(0) {
        machine.succeed(0, process, "[]");
    }
    let cancelled = machine.submit(job("worker"));
    machine.apply_ok(USER, JobsAction::Cancel { process: cancelled });
    machine.advance_secs(61);
    let tables = machine.store.read();
    assert!(quorate_models::jobs::get_graph(&tables, graph).is_none());
    let remaining =
        single.iter().filter(|number| quorate_models::jobs::get_process(&tables, **number).is_some());
    assert_eq!(remaining.collect::<Vec<_>>(), single[2..].iter().collect::<Vec<_>>());
    assert!(
        quorate_models::jobs::get_process(&tables, cancelled).is_some(),
        "the limit applies to each state separately"
    );
}

#[test]
fn open_process_limit_is_enforced() {
    let mut machine = JobsMachine::new(1);
    machine.apply_ok(SERVER, JobsAction::Configure(JobsSettings { open_max: 2, ..JobsSettings::default() }));
    let first = machine.submit(job("worker"));
    assert_eq!(machine.assign(0), Some(first));
    let graph = |count| JobsAction::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"); count] };
    assert_eq!(machine.apply(USER, graph(2)), JobsResult::Rejected(JobsRejection::ColonyFull(2)));
    machine.apply_stored(USER, graph(1));
    let one_more = JobsAction::Submit { colony: name(COLONY), job: job("worker") };
    assert_eq!(machine.apply(USER, one_more.clone()), JobsResult::Rejected(JobsRejection::ColonyFull(2)));
    let blueprint = NewBlueprint {
        colony: name(COLONY),
        blueprint: Default::default(),
        document: Default::default(),
        change: Default::default(),
        cron: None,
        job: Some(job("worker")),
    };
    assert_eq!(
        machine.apply(USER, JobsAction::AddBlueprint(blueprint)),
        JobsResult::Rejected(JobsRejection::ColonyFull(2))
    );
    machine.succeed(0, first, "[]");
    machine.apply_stored(USER, one_more);
}

#[test]
fn each_state_change_emits_an_event() {
    let mut machine = JobsMachine::new(1);
    let before = machine.next_event();
    let process = machine.submit(job("worker"));
    assert_eq!(machine.assign(0), Some(process));
    machine.succeed(0, process, "[]");
    let events = machine.events(before);
    let states = events.iter().filter_map(|event| match &event.kind {
        JobsEventKind::ProcessChanged { process: moved, state, is_ready, .. } => {
            assert_eq!(*moved, process);
            Some((*state, *is_ready))
        }
        _ => None,
    });
    assert_eq!(
        states.collect::<Vec<_>>(),
        [(ProcessState::Waiting, true), (ProcessState::Running, false), (ProcessState::Successful, false)]
    );
}
