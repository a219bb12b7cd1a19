//! Blueprints: what somebody wants to be there, looked after by executors of the type that its definition names.
//!
//! What follows from a change comes with it in one command: its entry in the history, the process that looks after it, the cron
//! that does so again and again.

use std::ops::ControlFlow;

use quorate_store::Tables;

use super::access::{self, Denied};
use super::command::{Job, Kept, NewBlueprint};
use super::ids::Number;
use super::objects::{self, Found};
use super::parties::{Blueprint, Change, Colony, Cron, Definition, Location};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::tables::JOBS_OBJECTS;
use super::turn::{ApplyContext, Done};
use super::work::{self, Initiator, Origin};
use super::{crons, directory, numbering};

/// Members and the owner look after blueprints; the owner's processes are in the colony's name.
fn keeper(context: &ApplyContext<'_>, colony: &Name) -> Result<(Found<Colony>, Initiator), Denied> {
    let found = access::colony(context.tables, colony)?;
    let name = match access::member_of(context.tables, &found, context.by, true) {
        Ok(member) => member.name().clone(),
        Err(_) if found.is.id == context.by => found.is.name.clone(),
        Err(denied) => return Err(denied),
    };
    Ok((found, Initiator { id: context.by, name }))
}

pub(super) fn add_definition(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    definition: &Definition,
    document: &Kept,
) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    let definition = Definition { colony, ..definition.clone() };
    directory::add_object(context, &definition, document.0.as_bytes()).map(Reply::Made)
}

pub(super) fn remove_definition(context: &mut ApplyContext<'_>, colony: &Name, name: &Name) -> Done {
    let colony = access::colony_owner(context.tables, colony, context.by)?.number;
    let definition = directory::named::<Definition>(context.tables, colony, name)?;
    let left = blueprints_like(context.tables, colony, |blueprint| blueprint.kind == definition.is.kind);
    if left > 0 {
        return Err(Refusal::InUse(left).into());
    }
    objects::remove(context.tables, &definition);
    Ok(Reply::Done)
}

fn blueprints_like(tables: &Tables, colony: Number, is_like: impl Fn(&Blueprint) -> bool) -> u64 {
    let mut count = 0;
    objects::list::<Blueprint>(tables, colony, b"", |blueprint| {
        count += u64::from(is_like(&blueprint.is));
        ControlFlow::Continue(())
    });
    count
}

pub(super) fn add_blueprint(context: &mut ApplyContext<'_>, new: &NewBlueprint) -> Done {
    let (colony, by) = keeper(context, &new.colony)?;
    check_room_to_look_after(context, colony.number, new)?;
    let blueprint = Blueprint {
        colony: colony.number,
        created: context.now(),
        updated: context.now(),
        ..new.blueprint.clone()
    };
    let location = &blueprint.location;
    let number = directory::add_object(context, &blueprint, new.document.0.as_bytes())?;
    if !location.is_empty() && directory::named::<Location>(context.tables, colony.number, location).is_err()
    {
        let location = Location { colony: colony.number, name: location.clone() };
        directory::add_object(context, &location, b"{}")?;
    }
    look_after(context, colony.number, new, number, &by);
    Ok(Reply::Made(number))
}

/// A removal is never refused: it starts one process for a blueprint that there was room for.
fn check_room_to_look_after(
    context: &ApplyContext<'_>,
    colony: Number,
    new: &NewBlueprint,
) -> Result<(), Refusal> {
    if new.job.is_some() { work::check_room(context, colony, 1) } else { Ok(()) }
}

fn look_after(
    context: &mut ApplyContext<'_>,
    colony: Number,
    new: &NewBlueprint,
    number: Number,
    by: &Initiator,
) {
    let change = Change {
        colony,
        blueprint: number,
        generation: new.blueprint.generation,
        at: context.now(),
        by: context.by,
    };
    let entry = numbering::next_number(context);
    objects::add(context.tables, entry, &change, new.change.0.as_bytes());
    if let Some(cron) =
        new.cron.as_ref().filter(|cron| crons_named(context.tables, colony, &cron.name).is_empty())
    {
        crons::create_cron(context, colony, cron, by.name.clone());
    }
    if let Some(job) = &new.job {
        work::create(context, colony, job, by, &Origin::default());
    }
}

fn crons_named(tables: &Tables, colony: Number, name: &Name) -> Vec<Found<Cron>> {
    let mut crons = Vec::new();
    objects::list::<Cron>(tables, colony, &Name::keys(&[name]), |cron| {
        crons.push(cron);
        ControlFlow::Continue(())
    });
    crons
}

pub(super) fn update_blueprint(context: &mut ApplyContext<'_>, new: &NewBlueprint) -> Done {
    let (colony, by) = keeper(context, &new.colony)?;
    let before = directory::named::<Blueprint>(context.tables, colony.number, &new.blueprint.name)?;
    let after = Blueprint {
        colony: colony.number,
        created: before.is.created,
        updated: context.now(),
        ..new.blueprint.clone()
    };
    let is_new = after.generation != before.is.generation;
    if is_new {
        check_room_to_look_after(context, colony.number, new)?;
    }
    objects::add(context.tables, before.number, &after, new.document.0.as_bytes());
    if is_new {
        look_after(context, colony.number, new, before.number, &by);
    }
    Ok(Reply::Made(before.number))
}

pub(super) fn describe_blueprint(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    name: &Name,
    document: &Kept,
) -> Done {
    let (colony, _) = access::member(context.tables, colony, context.by, true)?;
    let blueprint = directory::named::<Blueprint>(context.tables, colony.number, name)?;
    let key = blueprint.number.key();
    let row = context.tables.get(JOBS_OBJECTS, &key).expect("it was found a moment ago").row.to_vec();
    rows::put_with_body(context.tables, JOBS_OBJECTS, &key, &row, document.0.as_bytes());
    Ok(Reply::Done)
}

/// The crons that looked after its kind at its location go with the last one.
pub(super) fn remove_blueprint(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    name: &Name,
    job: Option<&Job>,
) -> Done {
    let (colony, by) = keeper(context, colony)?;
    let blueprint = directory::named::<Blueprint>(context.tables, colony.number, name)?;
    objects::remove(context.tables, &blueprint);
    let is_like = |one: &Blueprint| one.kind == blueprint.is.kind && one.location == blueprint.is.location;
    if blueprints_like(context.tables, colony.number, is_like) == 0 {
        let name = reconciling(&blueprint.is.kind, &blueprint.is.location);
        for cron in name.map(|name| crons_named(context.tables, colony.number, &name)).unwrap_or_default() {
            crons::drop_cron(context.tables, &cron);
        }
    }
    if let Some(job) = job {
        work::create(context, colony.number, job, &by, &Origin::default());
    }
    Ok(Reply::Done)
}

/// The name of the cron that looks after a kind of blueprints at a location.
pub fn reconciling(kind: &Name, location: &Name) -> Result<Name, super::NameError> {
    match location.is_empty() {
        true => format!("reconcile-{kind}").try_into(),
        false => format!("reconcile-{kind}-{location}").try_into(),
    }
}
