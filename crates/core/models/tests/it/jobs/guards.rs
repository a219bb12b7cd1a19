//! The space of the history, attempts that come again, and nonces.

use quorate_models::SLICE_RECORDS_MAX;
use quorate_models::jobs::tables::{JOBS_ATTEMPTS, JOBS_GRAPHS, JOBS_LOGS, JOBS_NONCES, JOBS_PROCESSES};
use quorate_models::jobs::{
    self, Action, Attempt, Needs, Nonce, Number, Policy, Refusal, Reply, State, Which,
};

use super::machine::{COLONY, Machine, OWNER, SERVER, USER, executor, job, name};

/// Sets the bound, and lets sweeps go by; the bytes that the colony then has.
fn bound(machine: &mut Machine, bytes_max: u64) -> u64 {
    machine.done(SERVER, Action::SetSpace { bytes_max });
    machine.pass(70);
    let tables = machine.store.read();
    jobs::space_of(
        &tables,
        jobs::colony_owner(&tables, &name(COLONY), OWNER).expect("the colony exists").number,
    )
}

/// Runs what waits first; it leaves 10,000 bytes in an attribute, and as many in its outcome.
fn run(machine: &mut Machine, logs: usize) -> Number {
    let (process, text) = (machine.assign(0).expect("one waits"), "x".repeat(10_000));
    (0..logs).for_each(|_| machine.done(executor(0), Action::AddLog { process, message: "m".into() }));
    machine.done(executor(0), Action::AddAttribute { process, kind: 1, key: name("k"), value: text.clone() });
    machine.succeed(0, process, &text);
    process
}

fn closed(machine: &mut Machine, logs: usize) -> Number {
    machine.submit(job("worker"));
    run(machine, logs)
}

fn kept<const N: usize>(machine: &Machine, processes: [Number; N]) -> [bool; N] {
    processes.map(|number| jobs::process_of(&machine.store.read(), number).is_some())
}

#[test]
fn the_oldest_history_goes_until_the_rest_fits() {
    let mut machine = Machine::new(1);
    let [waiting, cancelled] = [(); 2].map(|()| machine.submit(job("other")));
    let first = closed(&mut machine, SLICE_RECORDS_MAX + 1);
    machine.checkpoint();
    assert!(bound(&mut machine, u64::MAX) > 500_000, "what was there before is weighed");
    machine.done(USER, Action::Cancel { process: cancelled });
    let [second, third, fourth] = [(); 3].map(|()| closed(&mut machine, 1));
    let bytes = bound(&mut machine, 50_000);
    assert!((40_000..50_000).contains(&bytes), "{bytes}");
    assert_eq!(kept(&machine, [first, cancelled, second]), [false; 3]);
    assert_eq!(kept(&machine, [waiting, third, fourth]), [true; 3]);
    assert_eq!(machine.store.read().len(JOBS_LOGS), 2 * 2);
    assert_eq!([0, 50_000].map(|max| bound(&mut machine, max)), [0, bytes], "weighed anew it is the same");
    machine.done(OWNER, Action::RemoveProcesses(Which::All { colony: name(COLONY), state: None }));
    assert_eq!(bound(&mut machine, 50_000), 0);
}

#[test]
fn no_room_is_made_by_what_a_workflow_or_a_database_still_needs() {
    let mut machine = Machine::new(1);
    machine.made(USER, Action::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"), job("other")] });
    let needed = run(&mut machine, 0);
    machine.done(SERVER, Action::SetPolicy(Policy { backlog_max: 10, ..Policy::default() }));
    let unwritten = closed(&mut machine, 1);
    bound(&mut machine, 1);
    assert_eq!((kept(&machine, [needed, unwritten]), machine.store.read().len(JOBS_LOGS)), ([true; 2], 2));
    machine.done(SERVER, Action::Written { through: u64::MAX });
    bound(&mut machine, 1);
    assert_eq!(kept(&machine, [needed, unwritten]), [true, false]);
}

#[test]
fn a_workflow_goes_whole_though_a_slice_of_it_made_room() {
    let mut machine = Machine::new(1);
    machine.made(USER, Action::SubmitGraph { colony: name(COLONY), jobs: vec![job("worker"); 2] });
    run(&mut machine, 0);
    run(&mut machine, SLICE_RECORDS_MAX + 1);
    let bytes = bound(&mut machine, u64::MAX);
    assert_eq!(bound(&mut machine, bytes - 1), 0);
    assert_eq!([JOBS_PROCESSES, JOBS_GRAPHS].map(|table| machine.store.read().len(table)), [0, 0]);
}

#[test]
fn an_attempt_that_comes_again_behind_another_strands_no_process() {
    let mut machine = Machine::new(1);
    let [first, second, _] = [(); 3].map(|()| machine.submit(job("worker")));
    let assigned = [1, 2, 1].map(|attempt| {
        let (attempt, offer) = (Attempt([attempt; 16]), Needs::default());
        machine.apply(executor(0), Action::Assign { colony: name(COLONY), attempt, offer })
    });
    assert_eq!(assigned, [first, second, first].map(Reply::Assigned));
    machine.done(executor(0), Action::GiveBack { process: first, attempt: Attempt([1; 16]) });
    assert_eq!(machine.state(first), State::Waiting);
    machine.succeed(0, second, "[]");
    assert_eq!(machine.store.read().len(JOBS_ATTEMPTS), 0);
}

#[test]
fn a_nonce_is_used_once_and_kept_no_longer_than_needed() {
    let mut machine = Machine::new(0);
    let replies = [(10, 1), (10, 1), (15, 2), (10, 3), (30, 4)].map(|(issued, attempt)| {
        let nonce =
            Nonce { issued, digest: [1; 16], attempt: Attempt([attempt; 16]), forget_before: issued - 5 };
        machine.apply(USER, Action::UseNonce(nonce))
    });
    assert_eq!(
        replies,
        [Reply::Done, Reply::Done, Reply::Done, Reply::Refused(Refusal::Replayed), Reply::Done]
    );
    let tables = machine.store.read();
    assert_eq!(tables.len(JOBS_NONCES), 1);
    assert_eq!(
        [SERVER, OWNER, USER, executor(0)].map(|who| jobs::is_known(&tables, who)),
        [true, true, true, false]
    );
}

#[test]
fn a_cluster_that_lost_its_last_commands_gives_none_of_their_numbers_out_again() {
    let [mut whole, mut restored] = [Machine::new(1), Machine::new(1)];
    let lost = [(); 3].map(|()| whole.submit(job("worker")));
    assert!(lost.is_sorted_by(|one, next| one < next));
    restored.pass(1);
    assert!(restored.submit(job("worker")) > lost[2]);
}
