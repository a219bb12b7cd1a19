//! Registration, approval and removal of executors, and the reports that they send about themselves.

use super::access::{self, ColonyMember};
use super::apply_context::{ActionResult, ApplyContext, StepResult};
use super::command::JsonDocument;
use super::ids::ObjectNumber;
use super::indexes::listed_number;
use super::object_rows::{Executor, ExecutorState};
use super::objects::{self, ObjectKind, StoredObject};
use super::query::get_process;
use super::removal::ObjectRemoval;
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::tables::{JOBS_IDENTITIES, JOBS_OBJECTS, JOBS_RUNNING};
use super::tasks::Task;
use super::{colonies, lifecycle, numbering};

pub(super) fn add_executor(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    executor: &Executor,
    document: &JsonDocument,
) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let before = objects::find::<Executor>(context.tables, colony, &Name::keys(&[&executor.name]));
    if before.is_some() && !context.meta.settings.may_reregister {
        return Err(JobsRejection::Exists(ObjectKind::Executor).into());
    }
    let has_same_identity = before.as_ref().is_some_and(|before| {
        before.value.id == executor.id && before.value.state != ExecutorState::Unregistered
    });
    if colonies::is_member(context.tables, ObjectKind::Executor, executor.id, colony) && !has_same_identity {
        return Err(JobsRejection::Exists(ObjectKind::Executor).into());
    }
    // An executor that registers again keeps its number, by which its logs refer to it.
    let number = match before {
        Some(before) => {
            unregister(context, &before);
            before.number
        }
        None => numbering::next_number(context),
    };
    // A task may still be releasing the processes of the earlier registration.
    let running = objects::get::<Executor>(context.tables, number).map_or(0, |before| before.value.running);
    let new = Executor {
        colony,
        state: ExecutorState::Pending,
        commissioned: context.now(),
        last_seen: 0,
        running,
        ..executor.clone()
    };
    objects::add(context.tables, number, &new, document.0.as_bytes());
    colonies::register_identity(context.tables, ObjectKind::Executor, executor.id, colony, number);
    Ok(JobsResult::Stored(number))
}

pub(super) fn set_executor_approval(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    name: &Name,
    approved: bool,
) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let executor = colonies::find_by_name::<Executor>(context.tables, colony, name)?;
    if executor.value.state == ExecutorState::Unregistered {
        // This brings back an executor that was removed or became stale.
        if colonies::is_member(context.tables, ObjectKind::Executor, executor.value.id, colony) {
            return Err(JobsRejection::Exists(ObjectKind::Executor).into());
        }
        colonies::register_identity(
            context.tables,
            ObjectKind::Executor,
            executor.value.id,
            colony,
            executor.number,
        );
    }
    let state = if approved { ExecutorState::Approved } else { ExecutorState::Rejected };
    objects::update(context.tables, executor.number, &Executor { state, ..executor.value });
    Ok(JobsResult::Done)
}

pub(super) fn remove_executor(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let executor = colonies::find_by_name::<Executor>(context.tables, colony, name)?;
    unregister(context, &executor);
    Ok(JobsResult::Done)
}

/// Stores an executor's own report of its resources and their usage.
pub(super) fn store_executor_report(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    name: &Name,
    document: &JsonDocument,
) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, colony, context.sender, false)?;
    let executor = colonies::find_by_name::<Executor>(context.tables, colony.number, name)?;
    if !matches!(member, ColonyMember::Executor(member) if member.number == executor.number) {
        return Err(JobsRejection::NotOwner.into());
    }
    let key = executor.number.key();
    let row = context.tables.get(JOBS_OBJECTS, &key).expect("the executor was just looked up").row.to_vec();
    rows::put_with_body(context.tables, JOBS_OBJECTS, &key, &row, document.0.as_bytes());
    Ok(JobsResult::Stored(executor.number))
}

/// Removes an executor from its colony, requeues its running processes and removes its functions.
pub(super) fn unregister(context: &mut ApplyContext<'_>, executor: &StoredObject<Executor>) {
    let colony = executor.value.colony;
    // The identity of an unregistered executor may belong to another one by now.
    if executor.value.state != ExecutorState::Unregistered {
        let key = access::identity_key(ObjectKind::Executor, executor.value.id, colony);
        context.tables.remove(JOBS_IDENTITIES, &key);
    }
    let unregistered = Executor { state: ExecutorState::Unregistered, ..executor.value.clone() };
    objects::update(context.tables, executor.number, &unregistered);
    ObjectRemoval::start(context, ObjectKind::Function, colony, &executor.value.name.key());
    Task::ReleaseProcesses { executor: executor.number, started_through: context.now(), is_timeout: false }
        .start(context, colony);
}

/// Takes away the processes that an executor started up to the wall clock time `started_through`, oldest
/// first. A timeout counts as a retry, and fails a process that has none left.
pub(super) fn release_processes(
    context: &mut ApplyContext<'_>,
    executor: ObjectNumber,
    started_through: u64,
    is_timeout: bool,
) -> StepResult {
    while let Some(key) = rows::first_key(context.tables, JOBS_RUNNING, &executor.key())
        && ObjectNumber::from_key(&key[8..]).0 <= started_through
    {
        context.spend(2)?;
        let number = listed_number(&key);
        if is_timeout {
            let reason = "The executor's lease expired because it stopped contacting the server";
            lifecycle::time_out(context, number, reason);
        } else {
            let before = get_process(context.tables, number).expect("a running process exists");
            lifecycle::requeue(context, number, &before, before.retries);
        }
    }
    Ok(())
}
