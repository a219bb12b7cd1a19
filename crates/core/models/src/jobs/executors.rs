//! Executors: their admission, their removal, and what they say of themselves.

use quorate_store::Tables;

use super::access::{self, Member};
use super::command::Kept;
use super::ids::Number;
use super::indexes::{Listed, list_prefix};
use super::objects::{self, Found, What};
use super::parties::{Executor, ExecutorState};
use super::process::State;
use super::query::process_of;
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::tables::{JOBS_LISTS, JOBS_OBJECTS};
use super::turn::{ApplyContext, Done, Stop};
use super::{directory, work};

pub(super) fn add_executor(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    executor: &Executor,
    document: &Kept,
) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    let before = objects::find::<Executor>(context.tables, colony, &Name::keys(&[&executor.name]));
    if before.is_some() && !context.meta.settings.may_reregister {
        return Err(Refusal::Exists(What::Executor).into());
    }
    let is_its_own = before.as_ref().is_some_and(|before| before.is.id == executor.id);
    if directory::is_member(context.tables, executor.id, colony) && !is_its_own {
        return Err(Refusal::Exists(What::Executor).into());
    }
    if let Some(before) = before {
        work::unregister(context, &before);
        objects::remove(context.tables, &before);
    }
    let new = Executor {
        colony,
        state: ExecutorState::Pending,
        commissioned: context.now(),
        heard: 0,
        running: 0,
        ..executor.clone()
    };
    let number = directory::add_object(context, &new, document.0.as_bytes())?;
    directory::admit(context.tables, executor.id, colony, number);
    Ok(Reply::Made(number))
}

pub(super) fn judge_executor(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    name: &Name,
    approved: bool,
) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    let executor = directory::named::<Executor>(context.tables, colony, name)?;
    if executor.is.state == ExecutorState::Unregistered {
        return Err(Stop::missing(What::Executor));
    }
    let state = if approved { ExecutorState::Approved } else { ExecutorState::Rejected };
    objects::change(context.tables, executor.number, &Executor { state, ..executor.is });
    Ok(Reply::Done)
}

pub(super) fn remove_executor(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    let executor = directory::named::<Executor>(context.tables, colony, name)?;
    work::unregister(context, &executor);
    Ok(Reply::Done)
}

/// An executor's own word on what it has and how much of it is taken.
pub(super) fn describe_executor(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    name: &Name,
    document: &Kept,
) -> Done {
    let (colony, member) = access::member(context.tables, colony, context.by, false)?;
    let executor = directory::named::<Executor>(context.tables, colony.number, name)?;
    if !matches!(member, Member::Executor(member) if member.number == executor.number) {
        return Err(Refusal::NotYours.into());
    }
    let key = executor.number.key();
    let row = context.tables.get(JOBS_OBJECTS, &key).expect("it was found a moment ago").row.to_vec();
    rows::put_with_body(context.tables, JOBS_OBJECTS, &key, &row, document.0.as_bytes());
    Ok(Reply::Made(executor.number))
}

/// The processes that an executor runs.
pub(super) fn run_by(tables: &Tables, executor: &Found<Executor>) -> Vec<Number> {
    if executor.is.running == 0 {
        return Vec::new();
    }
    let prefix = list_prefix(Listed::Process, executor.is.colony, State::Running);
    let mut running = rows::keys_below(tables, JOBS_LISTS, &prefix, usize::MAX)
        .iter()
        .map(|key| Number::of_key(&key[key.len() - 8..]))
        .collect::<Vec<_>>();
    running.retain(|number| {
        process_of(tables, *number).is_some_and(|process| process.executor == Some(executor.number))
    });
    running
}
