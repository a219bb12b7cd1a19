//! Colonies, and the users, locations and functions registered in them.

use quorate_store::Tables;

use super::access::{self, ColonyMember};
use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::command::{JobsAction, JsonDocument};
use super::ids::{Identity, ObjectNumber};
use super::numbering;
use super::object_rows::{Colony, Executor, Function, Location, User};
use super::objects::{self, NamedObject, ObjectKind, StoredObject};
use super::result::{JobsRejection, JobsResult};
use super::rows::Name;
use super::tables::JOBS_IDENTITIES;

/// Rejects an action that would add a named object to a colony that has the maximum number of its kind.
/// Imports are exempt, because they must not lose data.
pub(super) fn check_object_capacity(
    context: &ApplyContext<'_>,
    action: &JobsAction,
) -> Result<(), ActionStop> {
    let (colony, kind) = match action {
        JobsAction::AddExecutor { colony, .. } => (colony, ObjectKind::Executor),
        JobsAction::AddUser { colony, .. } => (colony, ObjectKind::User),
        JobsAction::AddLocation { colony, .. } => (colony, ObjectKind::Location),
        JobsAction::AddFunction { colony, .. } => (colony, ObjectKind::Function),
        JobsAction::AddCron(new) => (&new.colony, ObjectKind::Cron),
        JobsAction::AddGenerator(new) => (&new.colony, ObjectKind::Generator),
        JobsAction::AddFile { colony, .. } => (colony, ObjectKind::File),
        JobsAction::AddSnapshot { colony, .. } => (colony, ObjectKind::Snapshot),
        JobsAction::AddDefinition { colony, .. } => (colony, ObjectKind::BlueprintDefinition),
        JobsAction::AddBlueprint(new) => (&new.colony, ObjectKind::Blueprint),
        _ => return Ok(()),
    };
    let max = context.meta.settings.objects_max;
    let is_full = |colony: StoredObject<Colony>| {
        objects::count_objects(context.tables, kind, colony.number) >= max.into()
    };
    if max > 0 && access::colony(context.tables, colony).is_ok_and(is_full) {
        return Err(JobsRejection::TooManyObjects { kind, max }.into());
    }
    Ok(())
}

/// Creates an object, unless its colony already has one with the same key.
pub(super) fn add_object<O: NamedObject>(
    context: &mut ApplyContext<'_>,
    object: &O,
    body: &[u8],
) -> Result<ObjectNumber, ActionStop> {
    // The kinds whose key ends with the object's number never match here.
    if objects::find::<O>(context.tables, object.colony(), &object.key(ObjectNumber(0))).is_some() {
        return Err(JobsRejection::Exists(O::KIND).into());
    }
    let number = numbering::next_number(context);
    objects::add(context.tables, number, object, body);
    Ok(number)
}

/// Rejects the name of an existing cron or generator. Their keys end with their number, so [`add_object`]
/// cannot detect this.
pub(super) fn check_name_is_free(
    tables: &Tables,
    kind: ObjectKind,
    colony: ObjectNumber,
    name: &Name,
) -> Result<(), JobsRejection> {
    let is_free = objects::count_with_prefix(tables, kind, colony, &name.key()) == 0;
    if is_free { Ok(()) } else { Err(JobsRejection::Exists(kind)) }
}

pub(super) fn find_by_name<O: NamedObject>(
    tables: &Tables,
    colony: ObjectNumber,
    name: &Name,
) -> Result<StoredObject<O>, ActionStop> {
    objects::find(tables, colony, &Name::keys(&[name])).ok_or_else(|| ActionStop::not_found(O::KIND))
}

pub(super) fn add_colony(context: &mut ApplyContext<'_>, name: &Name, id: Identity) -> ActionResult {
    access::check_server_owner(context.tables, context.sender)?;
    let colony = Colony { name: name.clone(), id, paused: false };
    add_object(context, &colony, b"").map(JobsResult::Stored)
}

/// Changes a colony. Only its owner may do so.
pub(super) fn change_colony(
    context: &mut ApplyContext<'_>,
    name: &Name,
    change: impl FnOnce(&mut Colony),
) -> ActionResult {
    let mut colony = access::check_colony_owner(context.tables, name, context.sender)?;
    change(&mut colony.value);
    objects::update(context.tables, colony.number, &colony.value);
    Ok(JobsResult::Stored(colony.number))
}

/// Registers `id` as the identity of the colony member `number`. An identity belongs to at most one executor
/// and one user of a colony.
pub(super) fn register_identity(
    tables: &mut Tables,
    kind: ObjectKind,
    id: Identity,
    colony: ObjectNumber,
    number: ObjectNumber,
) {
    tables.put(JOBS_IDENTITIES, &access::identity_key(kind, id, colony), &number.key(), None);
}

pub(super) fn is_member(tables: &Tables, kind: ObjectKind, id: Identity, colony: ObjectNumber) -> bool {
    tables.get(JOBS_IDENTITIES, &access::identity_key(kind, id, colony)).is_some()
}

pub(super) fn add_user(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    user: &User,
    document: &JsonDocument,
) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    if is_member(context.tables, ObjectKind::User, user.id, colony) {
        return Err(JobsRejection::Exists(ObjectKind::User).into());
    }
    let number = add_object(context, &User { colony, ..user.clone() }, document.0.as_bytes())?;
    register_identity(context.tables, ObjectKind::User, user.id, colony, number);
    Ok(JobsResult::Stored(number))
}

pub(super) fn remove_user(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let user = find_by_name::<User>(context.tables, colony, name)?;
    context.tables.remove(JOBS_IDENTITIES, &access::identity_key(ObjectKind::User, user.value.id, colony));
    objects::remove(context.tables, &user);
    Ok(JobsResult::Done)
}

pub(super) fn change_member_identity(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    to: Identity,
) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, colony, context.sender, false)?;
    let kind = if matches!(member, ColonyMember::User(_)) { ObjectKind::User } else { ObjectKind::Executor };
    if to != context.sender && is_member(context.tables, kind, to, colony.number) {
        return Err(JobsRejection::Exists(kind).into());
    }
    context.tables.remove(JOBS_IDENTITIES, &access::identity_key(kind, context.sender, colony.number));
    let number = match member {
        ColonyMember::Executor(stored) => {
            objects::update(context.tables, stored.number, &Executor { id: to, ..stored.value });
            stored.number
        }
        ColonyMember::User(stored) => {
            objects::update(context.tables, stored.number, &User { id: to, ..stored.value });
            stored.number
        }
    };
    register_identity(context.tables, kind, to, colony.number, number);
    Ok(JobsResult::Done)
}

pub(super) fn add_location(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    location: &Location,
    document: &JsonDocument,
) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let location = Location { colony, ..location.clone() };
    add_object(context, &location, document.0.as_bytes()).map(JobsResult::Stored)
}

pub(super) fn remove_location(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let location = find_by_name::<Location>(context.tables, colony, name)?;
    objects::remove(context.tables, &location);
    Ok(JobsResult::Done)
}

/// Registers a function that an executor can run, replacing its previous function with that name.
pub(super) fn add_function(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    function: &Function,
    document: &JsonDocument,
) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, colony, context.sender, true)?;
    let executor = find_by_name::<Executor>(context.tables, colony.number, &function.executor)?;
    if !matches!(member, ColonyMember::Executor(member) if member.number == executor.number) {
        return Err(JobsRejection::NotOwner.into());
    }
    let function = Function { colony: colony.number, ..function.clone() };
    let before = objects::find::<Function>(context.tables, colony.number, &function.key(ObjectNumber(0)));
    if let Some(before) = before {
        let function = Function { executor: function.executor, name: function.name, ..before.value };
        objects::add(context.tables, before.number, &function, document.0.as_bytes());
        return Ok(JobsResult::Stored(before.number));
    }
    add_object(context, &function, document.0.as_bytes()).map(JobsResult::Stored)
}

pub(super) fn remove_function(context: &mut ApplyContext<'_>, function: ObjectNumber) -> ActionResult {
    let function: StoredObject<Function> =
        objects::get(context.tables, function).ok_or_else(|| ActionStop::not_found(ObjectKind::Function))?;
    let is_owner = match context.member_of(function.value.colony)? {
        ColonyMember::Executor(executor) => executor.value.name == function.value.executor,
        ColonyMember::User(_) => false,
    };
    if !is_owner {
        return Err(JobsRejection::NotOwner.into());
    }
    objects::remove(context.tables, &function);
    Ok(JobsResult::Done)
}
