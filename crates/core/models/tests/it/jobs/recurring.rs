//! Tests of crons and generators.

use quorate_models::jobs::{
    Command, JobsAction, ListFilter, NewCron, NewGenerator, ObjectNumber, ProcessOutcome, ProcessState,
    START_INPUT_BYTES_MAX, ScanCursor, Schedule, StartInput, WorkflowTemplate, find, members_of_graph,
    outcome, start_input, visit_graphs,
};

use super::machine::{COLONY, JobsMachine, OWNER, USER, job, name};

fn cron(every_secs: u32, waits_for_previous: bool) -> NewCron {
    NewCron {
        colony: name(COLONY),
        name: name("tick"),
        schedule: Schedule { interval_secs: every_secs, ..Schedule::default() },
        next_run_ns: (1_700_000_000 + u64::from(every_secs)) * 1_000_000_000,
        waits_for_previous,
        workflow: WorkflowTemplate { spec: "{}".to_owned(), jobs: vec![job("worker")] },
    }
}

fn graphs(machine: &JobsMachine) -> Vec<ObjectNumber> {
    let tables = machine.store.read();
    let colony = find::<quorate_models::jobs::Colony>(&tables, ObjectNumber(0), b"\x04mine")
        .expect("the colony exists")
        .number;
    let mut all = Vec::new();
    for state in ProcessState::ALL {
        visit_graphs(&tables, &ListFilter::all(colony, state), &mut ScanCursor::default(), |graph| {
            all.push(graph);
            std::ops::ControlFlow::Continue(())
        });
    }
    all.sort_unstable();
    all
}

fn input_of(machine: &JobsMachine, process: ObjectNumber) -> StartInput {
    let process = machine.process(process);
    let location = start_input(&machine.store.read(), &process).expect("the process has an input");
    StartInput::decode(&machine.store.load(location).expect("the body is readable"))
}

#[test]
fn cron_fires_once_per_scheduled_time() {
    let mut machine = JobsMachine::new(1);
    let number = machine.apply_stored(USER, JobsAction::AddCron(cron(10, false)));
    machine.advance_secs(9);
    assert_eq!(graphs(&machine).len(), 0);
    machine.advance_secs(31);
    assert_eq!(graphs(&machine).len(), 4);
    // A previous leader proposed the same run, and its command arrives late.
    let planned = 1_700_000_010 * 1_000_000_000;
    let late = JobsAction::FireCron { cron: number, planned, next: planned + 5 };
    machine.apply_ok(Command { sender: Default::default(), action: late.clone() }.sender, late);
    assert_eq!(graphs(&machine).len(), 4);
    machine.apply_ok(USER, JobsAction::RemoveCron { cron: number });
    machine.advance_secs(20);
    assert_eq!(graphs(&machine).len(), 4);
}

#[test]
fn cron_waits_for_previous_workflow_and_passes_its_output() {
    let mut machine = JobsMachine::new(1);
    machine.apply_stored(USER, JobsAction::AddCron(cron(10, true)));
    machine.advance_secs(35);
    assert_eq!(graphs(&machine).len(), 1);
    let first = machine.assign(0).expect("a process is waiting");
    machine.checkpoint();
    machine.succeed(0, first, "[\"x\",2]");
    machine.checkpoint();
    machine.advance_secs(1);
    let graphs = graphs(&machine);
    assert_eq!(graphs.len(), 2);
    let second = members_of_graph(&machine.store.read(), graphs[1])[0];
    assert_eq!(input_of(&machine, second), StartInput::Outputs("[\"x\",2]".to_owned()));
    // A cancelled workflow does not block the cron forever.
    machine.apply_ok(USER, JobsAction::CancelGraph { graph: graphs[1] });
    machine.advance_secs(11);
    assert_eq!(self::graphs(&machine).len(), 3);
}

#[test]
fn cron_input_is_stored_once_for_all_roots() {
    let mut machine = JobsMachine::new(1);
    let workflow = WorkflowTemplate { spec: "{}".to_owned(), jobs: vec![job("worker"); 1000] };
    machine.apply_stored(USER, JobsAction::AddCron(NewCron { workflow, ..cron(10, false) }));
    machine.advance_secs(11);
    let output = format!("[\"{}\"]", "x".repeat(1 << 20));
    let process = machine.assign(0).expect("a process is waiting");
    machine.succeed(0, process, &output);
    machine.checkpoint();
    let bytes = machine.live_bytes();
    machine.advance_secs(10);
    assert!(machine.live_bytes() - bytes < 2 << 20);
    let graph = graphs(&machine)[1];
    let roots = members_of_graph(&machine.store.read(), graph);
    for root in [roots[0], roots[999]] {
        assert!(input_of(&machine, root) == StartInput::Outputs(output.clone()));
    }
}

#[test]
fn generator_starts_with_the_packed_arguments() {
    let mut machine = JobsMachine::new(1);
    let workflow = WorkflowTemplate { spec: "{}".to_owned(), jobs: vec![job("worker")] };
    let new = NewGenerator { colony: name(COLONY), name: name("g"), trigger: 3, timeout_secs: 10, workflow };
    let generator = machine.apply_stored(USER, JobsAction::AddGenerator(new));
    for argument in ["\"a\"", "\"b\"", "\"c\"", "\"d\""] {
        machine.apply_ok(USER, JobsAction::Pack { generator, argument: argument.to_owned() });
        machine.checkpoint();
    }
    let first = machine.assign(0).expect("three arguments trigger the generator");
    assert_eq!(input_of(&machine, first), StartInput::Arguments("[\"a\",\"b\",\"c\"]".to_owned()));
    assert_eq!(machine.assign(0), None);
    machine.advance_secs(11);
    let second = machine.assign(0).expect("the timeout triggers the generator");
    assert_eq!(input_of(&machine, second), StartInput::Arguments("[\"d\"]".to_owned()));
    machine.advance_secs(30);
    assert_eq!(machine.assign(0), None);
    machine.apply_ok(
        OWNER,
        JobsAction::RemoveGraphs(quorate_models::jobs::Selection::All { colony: name(COLONY), state: None }),
    );
}

#[test]
fn run_fails_if_the_previous_outputs_exceed_the_input_limit() {
    let mut machine = JobsMachine::new(1);
    let workflow = WorkflowTemplate { spec: "{}".to_owned(), jobs: vec![job("worker"); 1000] };
    let cron = machine.apply_stored(USER, JobsAction::AddCron(NewCron { workflow, ..cron(10, false) }));
    machine.apply_stored(USER, JobsAction::RunCron { cron });
    for output in ["[1]".to_owned(), format!("[\"{}\"]", "x".repeat(START_INPUT_BYTES_MAX))] {
        let process = machine.assign(0).expect("a process is waiting");
        machine.succeed(0, process, &output);
    }
    machine.apply_stored(USER, JobsAction::RunCron { cron });
    machine.finish_tasks();
    let graph = graphs(&machine)[1];
    let members = members_of_graph(&machine.store.read(), graph);
    assert!(members.iter().all(|member| machine.state(*member) == ProcessState::Failed));
    let location = outcome(&machine.store.read(), members[0]).expect("the first process has errors");
    let reported = ProcessOutcome::decode(&machine.store.load(location).expect("the body is readable"));
    assert!(matches!(reported, ProcessOutcome::Failure { errors } if errors.contains("exceed 16 MiB")));
    // The failed run does not block the next one.
    machine.apply_stored(USER, JobsAction::RunCron { cron });
    let graph = graphs(&machine)[2];
    let first = members_of_graph(&machine.store.read(), graph)[0];
    assert_eq!(machine.state(first), ProcessState::Waiting);
}

#[test]
fn new_cron_runs_on_time_after_a_clock_jump_is_corrected() {
    let mut machine = JobsMachine::new(0);
    // A run that a leader starts while its clock is a year ahead.
    let planned = (1_700_000_000 + 365 * 86_400) * 1_000_000_000;
    let early = NewCron { name: name("early"), next_run_ns: planned, ..cron(10, false) };
    let early = machine.apply_stored(USER, JobsAction::AddCron(early));
    let next = planned + 10_000_000_000;
    machine.apply_ok(Default::default(), JobsAction::FireCron { cron: early, planned, next });
    machine.apply_stored(USER, JobsAction::AddCron(cron(10, false)));
    machine.advance_secs(10);
    assert_eq!(graphs(&machine).len(), 2);
}
