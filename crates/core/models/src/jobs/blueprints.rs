//! Blueprints: descriptions of desired state, reconciled by executors of the type that the blueprint's
//! definition names.
//!
//! One command applies a change together with its consequences: the history entry, the reconciliation
//! process, and the cron that reconciles periodically.

use super::access::{self, AccessDenied};
use super::apply_context::{ActionResult, ApplyContext};
use super::command::{JobSpec, JsonDocument, NewBlueprint};
use super::ids::ObjectNumber;
use super::indexes::listed_number;
use super::lifecycle::{self, Initiator, ProcessOrigin};
use super::object_rows::{Blueprint, BlueprintChange, BlueprintDefinition, Colony, Location};
use super::objects::{self, ObjectKind, StoredObject};
use super::removal::ObjectRemoval;
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::tables::{JOBS_NAMES, JOBS_OBJECTS};
use super::{colonies, crons, numbering};

/// The number of history entries that a blueprint retains.
pub const BLUEPRINT_CHANGES_MAX: u64 = 1000;

/// Checks that the sender may manage blueprints, which members and the owner may. The owner's processes are
/// started in the colony's name.
fn authorize_blueprint_change(
    context: &ApplyContext<'_>,
    colony: &Name,
) -> Result<(StoredObject<Colony>, Initiator), AccessDenied> {
    let stored = access::colony(context.tables, colony)?;
    let name = match access::check_member_of(context.tables, &stored, context.sender, true) {
        Ok(member) => member.name().clone(),
        Err(_) if stored.value.id == context.sender => stored.value.name.clone(),
        Err(denied) => return Err(denied),
    };
    Ok((stored, Initiator { id: context.sender, name }))
}

pub(super) fn add_definition(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    definition: &BlueprintDefinition,
    document: &JsonDocument,
) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let definition = BlueprintDefinition { colony, ..definition.clone() };
    colonies::add_object(context, &definition, document.0.as_bytes()).map(JobsResult::Stored)
}

pub(super) fn remove_definition(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> ActionResult {
    let colony = access::check_colony_owner(context.tables, colony, context.sender)?.number;
    let definition = colonies::find_by_name::<BlueprintDefinition>(context.tables, colony, name)?;
    let remaining = objects::count_grouped::<Blueprint>(context.tables, colony, &definition.value.kind.key());
    if remaining > 0 {
        return Err(JobsRejection::InUse(remaining).into());
    }
    objects::remove(context.tables, &definition);
    Ok(JobsResult::Done)
}

pub(super) fn add_blueprint(context: &mut ApplyContext<'_>, new: &NewBlueprint) -> ActionResult {
    let (colony, initiator) = authorize_blueprint_change(context, &new.colony)?;
    check_capacity_to_reconcile(context, colony.number, new)?;
    let blueprint = Blueprint {
        colony: colony.number,
        created: context.now(),
        updated: context.now(),
        ..new.blueprint.clone()
    };
    let location = &blueprint.location;
    let number = colonies::add_object(context, &blueprint, new.document.0.as_bytes())?;
    if !location.is_empty()
        && colonies::find_by_name::<Location>(context.tables, colony.number, location).is_err()
    {
        let location = Location { colony: colony.number, name: location.clone() };
        colonies::add_object(context, &location, b"{}")?;
    }
    start_reconciliation(context, colony.number, new, number, &initiator);
    Ok(JobsResult::Stored(number))
}

/// Checks that the colony has capacity for the reconciliation process. Removals skip this check: each starts
/// only one process, for a blueprint that was already admitted.
fn check_capacity_to_reconcile(
    context: &ApplyContext<'_>,
    colony: ObjectNumber,
    new: &NewBlueprint,
) -> Result<(), JobsRejection> {
    if new.job.is_some() { lifecycle::check_capacity(context, colony, 1) } else { Ok(()) }
}

fn start_reconciliation(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    new: &NewBlueprint,
    number: ObjectNumber,
    initiator: &Initiator,
) {
    let change = BlueprintChange {
        colony,
        blueprint: number,
        generation: new.blueprint.generation,
        time_ns: context.now(),
        author: context.sender,
    };
    if let Some(document) = &new.change {
        trim_history(context, colony, number);
        let entry = numbering::next_number(context);
        objects::add(context.tables, entry, &change, document.0.as_bytes());
    }
    if let Some(cron) = &new.cron
        && objects::count_with_prefix(context.tables, ObjectKind::Cron, colony, &cron.name.key()) == 0
    {
        crons::create_cron(context, colony, cron, initiator.name.clone());
    }
    if let Some(job) = &new.job {
        lifecycle::create(context, colony, job, initiator, &ProcessOrigin::default());
    }
}

/// Removes the oldest history entry of a blueprint that has no capacity for another.
fn trim_history(context: &mut ApplyContext<'_>, colony: ObjectNumber, blueprint: ObjectNumber) {
    let prefix = objects::name_prefix(ObjectKind::BlueprintChange, colony, &blueprint.key());
    if rows::count_with_prefix(context.tables, JOBS_NAMES, &prefix) >= BLUEPRINT_CHANGES_MAX
        && let Some(key) = rows::first_key(context.tables, JOBS_NAMES, &prefix)
        && let Some(oldest) = objects::get::<BlueprintChange>(context.tables, listed_number(&key))
    {
        objects::remove(context.tables, &oldest);
    }
}

pub(super) fn update_blueprint(context: &mut ApplyContext<'_>, new: &NewBlueprint) -> ActionResult {
    let (colony, initiator) = authorize_blueprint_change(context, &new.colony)?;
    let before = colonies::find_by_name::<Blueprint>(context.tables, colony.number, &new.blueprint.name)?;
    let after = Blueprint {
        colony: colony.number,
        created: before.value.created,
        updated: context.now(),
        ..new.blueprint.clone()
    };
    let is_new_generation = after.generation != before.value.generation;
    if is_new_generation {
        check_capacity_to_reconcile(context, colony.number, new)?;
    }
    objects::add(context.tables, before.number, &after, new.document.0.as_bytes());
    if is_new_generation {
        start_reconciliation(context, colony.number, new, before.number, &initiator);
    }
    Ok(JobsResult::Stored(before.number))
}

pub(super) fn replace_blueprint_document(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    name: &Name,
    document: &JsonDocument,
) -> ActionResult {
    let (colony, _) = access::check_member(context.tables, colony, context.sender, true)?;
    let blueprint = colonies::find_by_name::<Blueprint>(context.tables, colony.number, name)?;
    let key = blueprint.number.key();
    let row = context.tables.get(JOBS_OBJECTS, &key).expect("the blueprint was just looked up").row.to_vec();
    rows::put_with_body(context.tables, JOBS_OBJECTS, &key, &row, document.0.as_bytes());
    Ok(JobsResult::Done)
}

/// Removes a blueprint and its history. If it was the last of its kind at its location, also removes the crons that
/// reconciled them.
pub(super) fn remove_blueprint(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    name: &Name,
    job: Option<&JobSpec>,
) -> ActionResult {
    let (colony, initiator) = authorize_blueprint_change(context, colony)?;
    let blueprint = colonies::find_by_name::<Blueprint>(context.tables, colony.number, name)?;
    objects::remove(context.tables, &blueprint);
    let Blueprint { kind, location, .. } = &blueprint.value;
    if objects::count_grouped::<Blueprint>(context.tables, colony.number, &Name::keys(&[kind, location])) == 0
        && let Ok(name) = reconcile_cron_name(kind, location)
    {
        ObjectRemoval::start(context, ObjectKind::Cron, colony.number, &name.key());
    }
    ObjectRemoval::start(context, ObjectKind::BlueprintChange, colony.number, &blueprint.number.key());
    if let Some(job) = job {
        lifecycle::create(context, colony.number, job, &initiator, &ProcessOrigin::default());
    }
    Ok(JobsResult::Done)
}

/// Returns the name of the cron that reconciles the blueprints of one kind at one location.
pub fn reconcile_cron_name(kind: &Name, location: &Name) -> Result<Name, super::NameError> {
    match location.is_empty() {
        true => format!("reconcile-{kind}").try_into(),
        false => format!("reconcile-{kind}-{location}").try_into(),
    }
}
