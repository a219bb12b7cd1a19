//! Tests of the history backlog, executor leases and imports.

use quorate_models::jobs::import::{
    ImportBatch, ImportItem, ImportedObject, ImportedProcess, ProcessTimes, progress,
};
use quorate_models::jobs::tables::{JOBS_ALIASES, JOBS_LOGS, JOBS_PROCESSES};
use quorate_models::jobs::{
    self, AccessDenied, GraphBody, HistoryItem, JobSpec, JobsAction, JobsPolicy, JobsRejection, JobsResult,
    JobsSettings, ObjectId, ProcessState,
};

use super::machine::{COLONY, JobsMachine, OWNER, SERVER, executor, job, name};

fn machine_with_policy(policy: JobsPolicy) -> JobsMachine {
    let mut machine = JobsMachine::new(2);
    machine.apply_ok(SERVER, JobsAction::SetPolicy(policy));
    machine
}

fn log(machine: &mut JobsMachine) {
    machine.apply_ok(
        executor(0),
        JobsAction::AddExecutorLog { colony: name(COLONY), executor: name("e0"), message: "m".into() },
    );
}

fn row_counts(machine: &JobsMachine) -> [u64; 2] {
    [JOBS_PROCESSES, JOBS_LOGS].map(|table| machine.store.read().len(table))
}

#[test]
fn retention_spares_objects_not_yet_in_the_history() {
    let mut machine =
        machine_with_policy(JobsPolicy { backlog_max: 10, logs_max: 10, ..JobsPolicy::default() });
    machine.apply_ok(
        SERVER,
        JobsAction::Configure(JobsSettings { retention_secs: 1, ..JobsSettings::default() }),
    );
    let process = machine.submit(job("worker"));
    machine.assign(0);
    machine.succeed(0, process, "[]");
    log(&mut machine);
    assert_eq!(jobs::backlog(&machine.store.read(), 0, 1)[0].item, HistoryItem::Process(process));
    for (through, expected) in [(0, [1, 1]), (1, [0, 1]), (1, [0, 1]), (u64::MAX, [0, 0])] {
        machine.apply_ok(SERVER, JobsAction::MarkWritten { through });
        machine.advance_secs(130);
        assert_eq!(row_counts(&machine), expected, "through {through}");
    }
}

#[test]
fn full_backlog_and_logs_drop_their_oldest_entries() {
    let mut machine =
        machine_with_policy(JobsPolicy { backlog_max: 2, logs_max: 3, ..JobsPolicy::default() });
    let process = machine.submit(job("worker"));
    machine.assign(0);
    machine.apply_ok(executor(0), JobsAction::AddLog { process, message: "first".into() });
    (0..5).for_each(|_| log(&mut machine));
    machine.advance_secs(130);
    assert_eq!(row_counts(&machine), [1, 3]);
    let backlog = jobs::backlog(&machine.store.read(), 0, 9);
    assert_eq!(backlog.iter().map(|entry| entry.position).collect::<Vec<_>>(), [5, 6]);
}

#[test]
fn executor_keeps_its_process_while_it_renews_its_lease() {
    let mut machine = machine_with_policy(JobsPolicy { lease_secs: 8, ..JobsPolicy::default() });
    let process = machine.submit(job("worker"));
    machine.assign(0);
    for _ in 0..3 {
        machine.advance_secs(8);
        machine.apply_ok(executor(0), JobsAction::RenewLease);
    }
    assert_eq!(machine.assign(1), None);
    machine.advance_secs(12);
    assert_eq!(machine.assign(1), Some(process));
}

#[test]
fn imported_workflow_continues_with_its_ids_and_is_imported_once() {
    let mut machine = machine_with_policy(JobsPolicy::default());
    let member = |id, state, parents: &[u32]| {
        let job = JobSpec { parents: parents.to_vec(), ..job("worker") };
        (
            Some(ObjectId([id; 32])),
            ImportedProcess {
                job,
                state,
                executor: name("e0"),
                attributes: vec![(1, name("k"), "v".into())],
                ..ImportedProcess::default()
            },
        )
    };
    let members = vec![
        member(1, ProcessState::Waiting, &[1]),
        member(2, ProcessState::Running, &[2]),
        member(3, ProcessState::Successful, &[]),
    ];
    let object =
        ImportedObject::Graph { initiator: GraphBody::default(), times: ProcessTimes::default(), members };
    let item = Some(ImportItem { colony: name(COLONY), id: Some(ObjectId([9; 32])), object });
    let batch = |after, item| JobsAction::Import(ImportBatch { source: name("s"), after, items: vec![item] });
    assert_eq!(
        machine.apply(OWNER, batch(0, None)),
        JobsResult::Rejected(AccessDenied::NotServerOwner.into())
    );
    machine.apply_ok(SERVER, batch(0, None));
    machine.apply_ok(SERVER, batch(1, item.clone()));
    assert_eq!(machine.apply(SERVER, batch(1, item)), JobsResult::Rejected(JobsRejection::OutOfSequence));
    let import_progress = progress(&machine.store.read());
    assert_eq!((import_progress.processed, import_progress.skipped), (2, 1));

    let [last, running] = [1, 2].map(|id| {
        jobs::number_by_alias(&machine.store.read(), ObjectId([id; 32]))
            .expect("the imported ID has an alias")
    });
    assert_eq!(machine.assign(1), None);
    machine.succeed(0, running, "[]");
    assert_eq!(machine.assign(1), Some(last));
    let attribute = jobs::attribute_id(ObjectId([1; 32]), "k", 1);
    assert_eq!(jobs::process_of_attribute(&machine.store.read(), attribute), Some(last));
    machine.apply_ok(SERVER, JobsAction::RemoveColony { name: name(COLONY) });
    assert_eq!(jobs::process_of_attribute(&machine.store.read(), attribute), None);
    assert_eq!(machine.store.read().len(JOBS_ALIASES), 0);
}
