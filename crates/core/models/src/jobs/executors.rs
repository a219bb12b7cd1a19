//! Registration, approval and removal of executors, and the reports that they send about themselves.

use quorate_store::Tables;

use super::access::{self, ColonyMember};
use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::command::JsonDocument;
use super::ids::ObjectNumber;
use super::indexes::{ListKind, list_prefix};
use super::object_rows::{Executor, ExecutorState};
use super::objects::{self, ObjectKind, StoredObject};
use super::process::ProcessState;
use super::query::get_process;
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::tables::{JOBS_LISTS, JOBS_OBJECTS};
use super::{colonies, lifecycle};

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
    let has_same_identity = before.as_ref().is_some_and(|before| before.value.id == executor.id);
    if colonies::is_member(context.tables, executor.id, colony) && !has_same_identity {
        return Err(JobsRejection::Exists(ObjectKind::Executor).into());
    }
    if let Some(before) = before {
        lifecycle::unregister(context, &before);
        objects::remove(context.tables, &before);
    }
    let new = Executor {
        colony,
        state: ExecutorState::Pending,
        commissioned: context.now(),
        last_seen: 0,
        running: 0,
        ..executor.clone()
    };
    let number = colonies::add_object(context, &new, document.0.as_bytes())?;
    colonies::register_identity(context.tables, executor.id, colony, number);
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
        return Err(ActionStop::not_found(ObjectKind::Executor));
    }
    let state = if approved { ExecutorState::Approved } else { ExecutorState::Rejected };
    objects::update(context.tables, executor.number, &Executor { state, ..executor.value });
    Ok(JobsResult::Done)
}

pub(super) fn remove_executor(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let executor = colonies::find_by_name::<Executor>(context.tables, colony, name)?;
    lifecycle::unregister(context, &executor);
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

/// Returns the processes that an executor is running.
pub(super) fn processes_run_by(tables: &Tables, executor: &StoredObject<Executor>) -> Vec<ObjectNumber> {
    if executor.value.running == 0 {
        return Vec::new();
    }
    let prefix = list_prefix(ListKind::Process, executor.value.colony, ProcessState::Running);
    let mut running = rows::keys_with_prefix(tables, JOBS_LISTS, &prefix, usize::MAX)
        .iter()
        .map(|key| ObjectNumber::from_key(&key[key.len() - 8..]))
        .collect::<Vec<_>>();
    running.retain(|number| {
        get_process(tables, *number).is_some_and(|process| process.executor == Some(executor.number))
    });
    running
}
