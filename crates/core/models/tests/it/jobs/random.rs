//! Random histories. After each command, the indexes must match the rows and no process may be assigned to
//! two executors.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use proptest::prelude::*;
use quorate_models::jobs::tables::{JOBS_DEADLINES, JOBS_LISTS, JOBS_PROCESSES, JOBS_QUEUES};
use quorate_models::jobs::{
    JobSpec, JobsAction, JobsResult, ObjectNumber, Process, ProcessLimits, ProcessState, Selection,
};

use super::machine::{COLONY, JobsMachine, OWNER, USER, executor, job, name};

const EXECUTORS: u8 = 3;

#[derive(Clone, Debug)]
enum TestStep {
    Submit { named: bool, run_secs: i32 },
    SubmitGraph(Vec<bool>),
    Assign(u8),
    Close { choice: usize, fails: bool },
    Cancel(usize),
    Remove(usize),
    Pass(u64),
    RemoveExecutor(u8),
}

fn step() -> impl Strategy<Value = TestStep> {
    prop_oneof![
        4 => (any::<bool>(), -1..4i32).prop_map(|(named, run_secs)| TestStep::Submit { named, run_secs }),
        2 => proptest::collection::vec(any::<bool>(), 1..6).prop_map(TestStep::SubmitGraph),
        8 => (0..EXECUTORS).prop_map(TestStep::Assign),
        6 => (any::<usize>(), any::<bool>()).prop_map(|(choice, fails)| TestStep::Close { choice, fails }),
        1 => any::<usize>().prop_map(TestStep::Cancel),
        1 => any::<usize>().prop_map(TestStep::Remove),
        3 => (1..5u64).prop_map(TestStep::Pass),
        1 => (0..EXECUTORS).prop_map(TestStep::RemoveExecutor),
    ]
}

/// Returns all processes.
fn processes(machine: &JobsMachine) -> BTreeMap<ObjectNumber, Process> {
    let tables = machine.store.read();
    let mut numbers = Vec::new();
    tables.scan(JOBS_PROCESSES, b"", None, &mut |key, _| {
        numbers.push(ObjectNumber(u64::from_be_bytes(key.try_into().expect("the key has eight bytes"))));
        ControlFlow::Continue(())
    });
    drop(tables);
    numbers.into_iter().map(|number| (number, machine.process(number))).collect()
}

fn apply_step(machine: &mut JobsMachine, step: &TestStep, assigned: &mut BTreeMap<ObjectNumber, u8>) {
    let all = processes(machine);
    let pick =
        |choice: usize| all.keys().nth(choice % all.len().max(1)).copied().unwrap_or(ObjectNumber(9999));
    match step {
        TestStep::Submit { named, run_secs } => {
            let executors = if *named { vec![name("e0"), name("e1")] } else { Vec::new() };
            let limits = ProcessLimits { run_secs: *run_secs, wait_secs: 8, retries: 1 };
            machine.submit(JobSpec { executors, limits, ..job("worker") });
        }
        TestStep::SubmitGraph(chained) => {
            let jobs = chained.iter().enumerate().map(|(index, chained)| {
                let parents = if *chained && index > 0 { vec![index as u32 - 1] } else { Vec::new() };
                JobSpec { parents, ..job("worker") }
            });
            machine
                .apply_stored(USER, JobsAction::SubmitGraph { colony: name(COLONY), jobs: jobs.collect() });
        }
        TestStep::Assign(choice) => {
            let attempt = quorate_models::jobs::AssignAttempt(u128::from(machine.log_index).to_le_bytes());
            let assign = JobsAction::Assign { colony: name(COLONY), attempt, offer: Default::default() };
            if let JobsResult::Assigned(process) = machine.apply(executor(*choice), assign) {
                assert_eq!(
                    all[&process].state,
                    ProcessState::Waiting,
                    "an assigned process must have been waiting"
                );
                assert_eq!(assigned.insert(process, *choice), None, "a process must not be assigned twice");
            }
        }
        TestStep::Close { choice, fails } => {
            let running: Vec<_> = assigned.iter().map(|(process, choice)| (*process, *choice)).collect();
            if let Some((process, choice)) = running.get(choice % running.len().max(1)) {
                if *fails {
                    machine.fail(*choice, *process)
                } else {
                    machine.succeed(*choice, *process, "[7]")
                }
            }
        }
        TestStep::Cancel(choice) => drop(machine.apply(USER, JobsAction::Cancel { process: pick(*choice) })),
        TestStep::Remove(choice) => {
            drop(machine.apply(USER, JobsAction::RemoveProcesses(Selection::One(pick(*choice)))));
        }
        TestStep::Pass(seconds) => machine.advance_secs(*seconds),
        TestStep::RemoveExecutor(choice) => {
            drop(machine.apply(
                OWNER,
                JobsAction::RemoveExecutor { colony: name(COLONY), name: name(&format!("e{choice}")) },
            ));
        }
    }
    // Timeouts, cancellations and removals take processes away from their executors.
    let all = processes(machine);
    assigned
        .retain(|process, _| all.get(process).is_some_and(|process| process.state == ProcessState::Running));
}

fn check(machine: &JobsMachine, assigned: &BTreeMap<ObjectNumber, u8>) {
    let all = processes(machine);
    let tables = machine.store.read();
    let running: BTreeSet<ObjectNumber> = all
        .iter()
        .filter(|(_, process)| process.state == ProcessState::Running)
        .map(|(number, _)| *number)
        .collect();
    assert_eq!(running, assigned.keys().copied().collect(), "every running process must have an executor");
    let graphs = tables.len(quorate_models::jobs::tables::JOBS_GRAPHS);
    assert_eq!(
        tables.len(JOBS_LISTS),
        all.len() as u64 + graphs,
        "each process and workflow must be in exactly one list"
    );
    let ready = all.values().filter(|process| process.is_ready()).count();
    let mut waiting = BTreeSet::new();
    tables.scan(JOBS_QUEUES, b"", None, &mut |key, _| {
        let number = ObjectNumber(u64::from_be_bytes(
            key[key.len() - 8..].try_into().expect("the number has eight bytes"),
        ));
        assert!(all[&number].is_ready(), "only ready processes may be queued");
        waiting.insert(number);
        ControlFlow::Continue(())
    });
    assert_eq!(waiting.len(), ready, "every ready process must be queued");
    let due = all.values().filter(|process| process.deadline != 0).count();
    assert_eq!(tables.len(JOBS_DEADLINES), due as u64, "the deadlines must match those of the processes");
    for table in <quorate_models::jobs::Jobs as quorate_models::Model>::TABLES {
        assert_eq!(tables.hash(table.id), tables.rehash(table.id));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
    #[test]
    fn indexes_always_match_the_rows(steps in proptest::collection::vec(step(), 1..80)) {
        let mut machine = JobsMachine::new(EXECUTORS);
        let mut assigned = BTreeMap::new();
        for (step_index, step) in steps.iter().enumerate() {
            apply_step(&mut machine, step, &mut assigned);
            check(&machine, &assigned);
            if step_index % 16 == 15 {
                machine.checkpoint();
            }
        }
    }
}
