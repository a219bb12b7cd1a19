//! Crons and generators.

use quorate_models::jobs::{
    Action, Command, ListOf, NewCron, NewGenerator, Number, Recurring, Schedule, State, Submitted, find,
    graphs_of, members_of_graph, process_and_body,
};

use super::machine::{COLONY, Machine, OWNER, USER, job, name};

fn cron(every_secs: u32, waits_for_previous: bool) -> NewCron {
    NewCron {
        colony: name(COLONY),
        name: name("tick"),
        schedule: Schedule { interval_secs: every_secs, ..Schedule::default() },
        next: (1_700_000_000 + u64::from(every_secs)) * 1_000_000_000,
        waits_for_previous,
        starts: Recurring { text: "{}".to_owned(), jobs: vec![job("worker")] },
    }
}

fn graphs(machine: &Machine) -> Vec<Number> {
    let tables = machine.store.read();
    let colony =
        find::<quorate_models::jobs::Colony>(&tables, Number(0), b"\x04mine").expect("it is there").number;
    let mut all = Vec::new();
    for state in State::ALL {
        graphs_of(&tables, &ListOf::all(colony, state), |graph| {
            all.push(graph);
            std::ops::ControlFlow::Continue(())
        });
    }
    all.sort_unstable();
    all
}

fn submitted(machine: &Machine, process: Number) -> Submitted {
    let at = process_and_body(&machine.store.read(), process).expect("it is there").1;
    Submitted::read(&machine.store.load(at).expect("a body"))
}

#[test]
fn a_cron_starts_its_workflow_at_each_time_once() {
    let mut machine = Machine::new(1);
    let number = machine.made(USER, Action::AddCron(cron(10, false)));
    machine.pass(9);
    assert_eq!(graphs(&machine).len(), 0);
    machine.pass(31);
    assert_eq!(graphs(&machine).len(), 4);
    // A leader before this one said the same, and is heard late.
    let planned = 1_700_000_010 * 1_000_000_000;
    let late = Action::Fire { cron: number, planned, next: planned + 5 };
    machine.done(Command { by: Default::default(), action: late.clone() }.by, late);
    assert_eq!(graphs(&machine).len(), 4);
    machine.done(USER, Action::RemoveCron { cron: number });
    machine.pass(20);
    assert_eq!(graphs(&machine).len(), 4);
}

#[test]
fn a_cron_waits_for_the_workflow_before_and_hands_its_output_on() {
    let mut machine = Machine::new(1);
    machine.made(USER, Action::AddCron(cron(10, true)));
    machine.pass(35);
    assert_eq!(graphs(&machine).len(), 1);
    let first = machine.assign(0).expect("it waits");
    machine.checkpoint();
    machine.succeed(0, first, "[\"x\",2]");
    machine.checkpoint();
    machine.pass(1);
    let graphs = graphs(&machine);
    assert_eq!(graphs.len(), 2);
    let second = members_of_graph(&machine.store.read(), graphs[1])[0];
    assert_eq!(submitted(&machine, second).input, "[\"x\",2]");
    // One that was cancelled does not hold it up for ever.
    machine.done(USER, Action::CancelGraph { graph: graphs[1] });
    machine.pass(11);
    assert_eq!(self::graphs(&machine).len(), 3);
}

#[test]
fn a_cron_hands_on_no_more_than_all_its_roots_together_may_hold() {
    let mut machine = Machine::new(1);
    let starts = Recurring { text: "{}".to_owned(), jobs: vec![job("worker"); 1000] };
    machine.made(USER, Action::AddCron(NewCron { starts, ..cron(10, false) }));
    machine.pass(11);
    for out in ["[1]".to_owned(), format!("[\"{}\"]", "x".repeat(1 << 20))] {
        let process = machine.assign(0).expect("it waits");
        machine.succeed(0, process, &out);
    }
    machine.checkpoint();
    machine.pass(10);
    let graph = graphs(&machine)[1];
    let next = members_of_graph(&machine.store.read(), graph)[0];
    assert_eq!(submitted(&machine, next).input, "[1]");
}

#[test]
fn a_generator_starts_with_what_was_packed() {
    let mut machine = Machine::new(1);
    let starts = Recurring { text: "{}".to_owned(), jobs: vec![job("worker")] };
    let new = NewGenerator { colony: name(COLONY), name: name("g"), trigger: 3, timeout_secs: 10, starts };
    let generator = machine.made(USER, Action::AddGenerator(new));
    for argument in ["\"a\"", "\"b\"", "\"c\"", "\"d\""] {
        machine.done(USER, Action::Pack { generator, argument: argument.to_owned() });
        machine.checkpoint();
    }
    let first = machine.assign(0).expect("three were packed");
    assert_eq!(submitted(&machine, first).arguments, "[\"a\",\"b\",\"c\"]");
    assert_eq!(machine.assign(0), None);
    machine.pass(11);
    let second = machine.assign(0).expect("it waited for ten seconds");
    assert_eq!(submitted(&machine, second).arguments, "[\"d\"]");
    machine.pass(30);
    assert_eq!(machine.assign(0), None);
    machine.done(
        OWNER,
        Action::RemoveGraphs(quorate_models::jobs::Which::All { colony: name(COLONY), state: None }),
    );
}

#[test]
fn what_is_too_large_to_be_copied_to_each_first_process_is_not_handed_on() {
    let mut machine = Machine::new(1);
    let starts = Recurring { text: "{}".to_owned(), jobs: vec![job("worker"); 1000] };
    let cron = machine.made(USER, Action::AddCron(NewCron { starts, ..cron(10, false) }));
    machine.made(USER, Action::RunCron { cron });
    for out in ["[1]".to_owned(), format!("[\"{}\"]", "x".repeat(140_000))] {
        let process = machine.assign(0).expect("one waits");
        machine.succeed(0, process, &out);
    }
    machine.made(USER, Action::RunCron { cron });
    let graph = graphs(&machine)[1];
    let first = members_of_graph(&machine.store.read(), graph)[0];
    assert!(submitted(&machine, first).input == "[1]");
}
