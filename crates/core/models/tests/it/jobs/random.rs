//! Random histories: after each command the indexes are what the rows say, and no process is with two executors.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use proptest::prelude::*;
use quorate_models::jobs::tables::{JOBS_DEADLINES, JOBS_LANES, JOBS_LISTS, JOBS_PROCESSES};
use quorate_models::jobs::{Action, Job, Limits, Number, Process, Reply, State, Which};

use super::machine::{COLONY, Machine, OWNER, USER, executor, job, name};

const EXECUTORS: u8 = 3;

#[derive(Clone, Debug)]
enum Step {
    Submit { named: bool, run_secs: i32 },
    SubmitGraph(Vec<bool>),
    Assign(u8),
    Close { which: usize, fails: bool },
    Cancel(usize),
    Remove(usize),
    Pass(u64),
    RemoveExecutor(u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (any::<bool>(), -1..4i32).prop_map(|(named, run_secs)| Step::Submit { named, run_secs }),
        2 => proptest::collection::vec(any::<bool>(), 1..6).prop_map(Step::SubmitGraph),
        8 => (0..EXECUTORS).prop_map(Step::Assign),
        6 => (any::<usize>(), any::<bool>()).prop_map(|(which, fails)| Step::Close { which, fails }),
        1 => any::<usize>().prop_map(Step::Cancel),
        1 => any::<usize>().prop_map(Step::Remove),
        3 => (1..5u64).prop_map(Step::Pass),
        1 => (0..EXECUTORS).prop_map(Step::RemoveExecutor),
    ]
}

/// All processes that there are.
fn processes(machine: &Machine) -> BTreeMap<Number, Process> {
    let tables = machine.store.read();
    let mut numbers = Vec::new();
    tables.scan(JOBS_PROCESSES, b"", None, &mut |key, _| {
        numbers.push(Number(u64::from_be_bytes(key.try_into().expect("eight bytes"))));
        ControlFlow::Continue(())
    });
    drop(tables);
    numbers.into_iter().map(|number| (number, machine.process(number))).collect()
}

fn take(machine: &mut Machine, step: &Step, holds: &mut BTreeMap<Number, u8>) {
    let all = processes(machine);
    let some = |which: usize| all.keys().nth(which % all.len().max(1)).copied().unwrap_or(Number(9999));
    match step {
        Step::Submit { named, run_secs } => {
            let executors = if *named { vec![name("e0"), name("e1")] } else { Vec::new() };
            let limits = Limits { run_secs: *run_secs, wait_secs: 8, retries: 1 };
            machine.submit(Job { executors, limits, ..job("worker") });
        }
        Step::SubmitGraph(chained) => {
            let jobs = chained.iter().enumerate().map(|(place, chained)| {
                let parents = if *chained && place > 0 { vec![place as u32 - 1] } else { Vec::new() };
                Job { parents, ..job("worker") }
            });
            machine.made(USER, Action::SubmitGraph { colony: name(COLONY), jobs: jobs.collect() });
        }
        Step::Assign(which) => {
            let attempt = quorate_models::jobs::Attempt(u128::from(machine.log_index).to_le_bytes());
            let ask = Action::Assign { colony: name(COLONY), attempt, offer: Default::default() };
            if let Reply::Assigned(process) = machine.apply(executor(*which), ask) {
                assert_eq!(all[&process].state, State::Waiting, "what is given out was waiting");
                assert_eq!(holds.insert(process, *which), None, "it was with nobody else");
            }
        }
        Step::Close { which, fails } => {
            let running: Vec<_> = holds.iter().map(|(process, which)| (*process, *which)).collect();
            if let Some((process, which)) = running.get(which % running.len().max(1)) {
                if *fails { machine.fail(*which, *process) } else { machine.succeed(*which, *process, "[7]") }
            }
        }
        Step::Cancel(which) => drop(machine.apply(USER, Action::Cancel { process: some(*which) })),
        Step::Remove(which) => {
            drop(machine.apply(USER, Action::RemoveProcesses(Which::One(some(*which)))));
        }
        Step::Pass(seconds) => machine.pass(*seconds),
        Step::RemoveExecutor(which) => {
            drop(machine.apply(
                OWNER,
                Action::RemoveExecutor { colony: name(COLONY), name: name(&format!("e{which}")) },
            ));
        }
    }
    // Deadlines, cancellations and removals take processes from their executors.
    let all = processes(machine);
    holds.retain(|process, _| all.get(process).is_some_and(|process| process.state == State::Running));
}

fn check(machine: &Machine, holds: &BTreeMap<Number, u8>) {
    let all = processes(machine);
    let tables = machine.store.read();
    let running: BTreeSet<Number> = all
        .iter()
        .filter(|(_, process)| process.state == State::Running)
        .map(|(number, _)| *number)
        .collect();
    assert_eq!(running, holds.keys().copied().collect(), "what runs is with an executor");
    let graphs = tables.len(quorate_models::jobs::tables::JOBS_GRAPHS);
    assert_eq!(tables.len(JOBS_LISTS), all.len() as u64 + graphs, "each process is in one list");
    let ready = all.values().filter(|process| process.is_ready()).count();
    let mut waiting = BTreeSet::new();
    tables.scan(JOBS_LANES, b"", None, &mut |key, _| {
        let number = Number(u64::from_be_bytes(key[key.len() - 8..].try_into().expect("eight bytes")));
        assert!(all[&number].is_ready(), "only what can be taken stands in a lane");
        waiting.insert(number);
        ControlFlow::Continue(())
    });
    assert_eq!(waiting.len(), ready, "all that can be taken does");
    let due = all.values().filter(|process| process.deadline != 0).count();
    assert_eq!(tables.len(JOBS_DEADLINES), due as u64, "deadlines are those of the processes");
    for table in <quorate_models::jobs::Jobs as quorate_models::Model>::TABLES {
        assert_eq!(tables.hash(table.id), tables.rehash(table.id));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
    #[test]
    fn indexes_follow_from_the_rows_whatever_happens(steps in proptest::collection::vec(step(), 1..80)) {
        let mut machine = Machine::new(EXECUTORS);
        let mut holds = BTreeMap::new();
        for (at, step) in steps.iter().enumerate() {
            take(&mut machine, step, &mut holds);
            check(&machine, &holds);
            if at % 16 == 15 {
                machine.checkpoint();
            }
        }
    }
}
