//! Scenarios in which work of the jobs model spans several commands.

use quorate_models::jobs::tables::{JOBS_PROCESSES, JOBS_TASKS};
use quorate_models::jobs::{self, Executor, Identity, JobSpec, JobsAction, JobsResult, Name, Salt};
use quorate_models::{CommandResult, ModelId};
use quorate_replica::ProposalResult;
use quorate_store::TableId;

use super::Scenario;
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, Violation, ensure};
use crate::world::script::{RequestOutcome, Script};

pub const ALL: &[Scenario] = &[Scenario::new("leader-crashes-while-a-colony-is-swept", crash_during_sweep)];

/// The owner of the server and of the colony, and its only executor.
const OWNER: Identity = Identity([1; 32]);
const WORKFLOW_PROCESSES: usize = 250;

fn colony() -> Name {
    "colony".try_into().expect("the name is valid")
}

fn execute(s: &mut Script, action: JobsAction) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let request =
        s.send_model_command(leader, ModelId::JOBS, jobs::encode(&jobs::Command { sender: OWNER, action }))?;
    match s.wait_for_outcome(request)? {
        RequestOutcome::Applied {
            reply: ProposalResult::Model(CommandResult::Jobs(JobsResult::Done | JobsResult::Stored(_))),
            ..
        } => Ok(()),
        outcome => Err(Violation(format!("a jobs command failed: {outcome:?}"))),
    }
}

fn add_colony(s: &mut Script, workflows: usize) -> CheckResult {
    execute(s, JobsAction::AddColony { name: colony(), id: OWNER })?;
    let executor = Executor { id: OWNER, ..Executor::default() };
    execute(s, JobsAction::AddExecutor { colony: colony(), executor, document: Default::default() })?;
    execute(s, JobsAction::SetExecutorApproval { colony: colony(), name: Name::default(), approved: true })?;
    for _ in 0..workflows {
        execute(
            s,
            JobsAction::SubmitGraph { colony: colony(), jobs: vec![JobSpec::default(); WORKFLOW_PROCESSES] },
        )?;
    }
    Ok(())
}

fn row_count(s: &Script, member: usize, table: TableId) -> Option<u64> {
    s.store(member).map(|store| store.read().len(table))
}

/// The leader loses power in the middle of a sweep. The next leader must finish it, and must spare a new colony
/// with the same name.
fn crash_during_sweep(s: &mut Script) -> CheckResult {
    execute(s, JobsAction::Bootstrap { salt: Salt([7; 16]) })?;
    add_colony(s, 32)?;
    execute(s, JobsAction::RemoveColony { name: colony() })?;
    let leader = s.wait_for_leader()?;
    ensure!(row_count(s, leader, JOBS_TASKS) > Some(0), "the sweep finished before the crash");
    s.crash(leader, CrashKind::Power);
    add_colony(s, 1)?;
    s.start(leader)?;
    s.wait_until("every member has swept the old colony and has the new one", |s| {
        (0..s.members()).all(|member| {
            row_count(s, member, JOBS_TASKS) == Some(0)
                && row_count(s, member, JOBS_PROCESSES) == Some(WORKFLOW_PROCESSES as u64)
        })
    })
}
