//! Colonies, and what their owners and members make known in them: users, locations, functions.

use quorate_store::Tables;

use super::access::{self, Member};
use super::command::Kept;
use super::ids::{Identity, Number};
use super::numbering;
use super::objects::{self, Found, Object, What};
use super::parties::{Colony, Executor, Function, Location, User};
use super::reply::{Refusal, Reply};
use super::rows::Name;
use super::tables::JOBS_IDENTITIES;
use super::turn::{ApplyContext, Done, Stop};

/// Makes a thing, where there is none of that name in its colony.
pub(super) fn add_object<O: Object>(
    context: &mut ApplyContext<'_>,
    object: &O,
    body: &[u8],
) -> Result<Number, Stop> {
    // Its own number stands at the end of what may be there more than once.
    if objects::find::<O>(context.tables, object.colony(), &object.key(Number(0))).is_some() {
        return Err(Refusal::Exists(O::WHAT).into());
    }
    let number = numbering::next_number(context);
    objects::add(context.tables, number, object, body);
    Ok(number)
}

pub(super) fn named<O: Object>(tables: &Tables, colony: Number, name: &Name) -> Result<Found<O>, Stop> {
    objects::find(tables, colony, &Name::keys(&[name])).ok_or_else(|| Stop::missing(O::WHAT))
}

pub(super) fn add_colony(context: &mut ApplyContext<'_>, name: &Name, id: Identity) -> Done {
    access::server_owner(context.tables, context.by)?;
    let colony = Colony { name: name.clone(), id, paused: false };
    add_object(context, &colony, b"").map(Reply::Made)
}

/// Changes a colony for its owner.
pub(super) fn change_colony(
    context: &mut ApplyContext<'_>,
    name: &Name,
    change: impl FnOnce(&mut Colony),
) -> Done {
    let mut colony = access::colony_owner(context.tables, name, context.by)?;
    change(&mut colony.is);
    objects::change(context.tables, colony.number, &colony.is);
    Ok(Reply::Made(colony.number))
}

/// Somebody may sign as this in a colony, and nobody else does.
pub(super) fn admit(tables: &mut Tables, id: Identity, colony: Number, number: Number) {
    tables.put(JOBS_IDENTITIES, &access::identity_key(id, colony), &number.key(), None);
}

pub(super) fn is_member(tables: &Tables, id: Identity, colony: Number) -> bool {
    tables.get(JOBS_IDENTITIES, &access::identity_key(id, colony)).is_some()
}

pub(super) fn add_user(context: &mut ApplyContext<'_>, colony: &Name, user: &User, document: &Kept) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    if is_member(context.tables, user.id, colony) {
        return Err(Refusal::Exists(What::User).into());
    }
    let number = add_object(context, &User { colony, ..user.clone() }, document.0.as_bytes())?;
    admit(context.tables, user.id, colony, number);
    Ok(Reply::Made(number))
}

pub(super) fn remove_user(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    let user = named::<User>(context.tables, colony, name)?;
    context.tables.remove(JOBS_IDENTITIES, &access::identity_key(user.is.id, colony));
    objects::remove(context.tables, &user);
    Ok(Reply::Done)
}

pub(super) fn change_member(context: &mut ApplyContext<'_>, colony: &Name, to: Identity) -> Done {
    let (colony, member) = access::member(context.tables, colony, context.by, false)?;
    if to != context.by && is_member(context.tables, to, colony.number) {
        let what = if matches!(member, Member::User(_)) { What::User } else { What::Executor };
        return Err(Refusal::Exists(what).into());
    }
    context.tables.remove(JOBS_IDENTITIES, &access::identity_key(context.by, colony.number));
    let number = match member {
        Member::Executor(found) => {
            objects::change(context.tables, found.number, &Executor { id: to, ..found.is });
            found.number
        }
        Member::User(found) => {
            objects::change(context.tables, found.number, &User { id: to, ..found.is });
            found.number
        }
    };
    admit(context.tables, to, colony.number, number);
    Ok(Reply::Done)
}

pub(super) fn add_location(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    location: &Location,
    document: &Kept,
) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    let location = Location { colony, ..location.clone() };
    add_object(context, &location, document.0.as_bytes()).map(Reply::Made)
}

pub(super) fn remove_location(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    let location = named::<Location>(context.tables, colony, name)?;
    objects::remove(context.tables, &location);
    Ok(Reply::Done)
}

/// An executor says what it can run; what it said before under that name is replaced.
pub(super) fn add_function(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    function: &Function,
    document: &Kept,
) -> Done {
    let (colony, member) = access::member(context.tables, colony, context.by, true)?;
    let executor = named::<Executor>(context.tables, colony.number, &function.executor)?;
    if !matches!(member, Member::Executor(member) if member.number == executor.number) {
        return Err(Refusal::NotYours.into());
    }
    let function = Function { colony: colony.number, ..function.clone() };
    let before = objects::find::<Function>(context.tables, colony.number, &function.key(Number(0)));
    if let Some(before) = before {
        let function = Function { executor: function.executor, name: function.name, ..before.is };
        objects::add(context.tables, before.number, &function, document.0.as_bytes());
        return Ok(Reply::Made(before.number));
    }
    add_object(context, &function, document.0.as_bytes()).map(Reply::Made)
}

pub(super) fn remove_function(context: &mut ApplyContext<'_>, function: Number) -> Done {
    let function: Found<Function> =
        objects::get(context.tables, function).ok_or_else(|| Stop::missing(What::Function))?;
    let owner = match context.member_of(function.is.colony)? {
        Member::Executor(executor) => executor.is.name == function.is.executor,
        Member::User(_) => false,
    };
    if !owner {
        return Err(Refusal::NotYours.into());
    }
    objects::remove(context.tables, &function);
    Ok(Reply::Done)
}

/// What an executor said that it can run.
pub(super) fn forget_functions(tables: &mut Tables, colony: Number, executor: &Name) {
    let mut functions = Vec::new();
    objects::list::<Function>(tables, colony, &Name::keys(&[executor]), |function| {
        functions.push(function);
        std::ops::ControlFlow::Continue(())
    });
    functions.iter().for_each(|function| objects::remove(tables, function));
}
