//! Blueprints: what somebody wants to be there, looked after by executors of the type that its definition names.
//!
//! What follows from a change comes with it in one command: its entry in the history, the process that looks after it, the cron
//! that does so again and again.

use std::ops::ControlFlow;

use super::access::{self, Denied};
use super::command::{Job, Kept, NewBlueprint};
use super::ids::Number;
use super::objects::{self, Found};
use super::parties::{Blueprint, Change, Colony, Cron, Definition, Location};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::tables::JOBS_OBJECTS;
use super::turn::{Done, Turn};
use super::work::{Initiator, Origin};

impl Turn<'_> {
    /// Members and the owner look after blueprints; the owner's processes are in the colony's name.
    fn keeper(&self, colony: &Name) -> Result<(Found<Colony>, Initiator), Denied> {
        let found = self.colony_named(colony)?;
        let name = match access::member_of(self.tables, &found, self.by, true) {
            Ok(member) => member.name().clone(),
            Err(_) if found.is.id == self.by => found.is.name.clone(),
            Err(denied) => return Err(denied),
        };
        Ok((found, Initiator { id: self.by, name }))
    }

    pub(super) fn add_definition(&mut self, colony: &Name, definition: &Definition, document: &Kept) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        let definition = Definition { colony, ..definition.clone() };
        self.add_object(&definition, document.0.as_bytes()).map(Reply::Made)
    }

    pub(super) fn remove_definition(&mut self, colony: &Name, name: &Name) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        let definition = self.named::<Definition>(colony, name)?;
        let left = self.blueprints_like(colony, |blueprint| blueprint.kind == definition.is.kind);
        if left > 0 {
            return Err(Refusal::InUse(left).into());
        }
        objects::remove(self.tables, &definition);
        Ok(Reply::Done)
    }

    fn blueprints_like(&self, colony: Number, is_like: impl Fn(&Blueprint) -> bool) -> u64 {
        let mut count = 0;
        objects::list::<Blueprint>(self.tables, colony, b"", |blueprint| {
            count += u64::from(is_like(&blueprint.is));
            ControlFlow::Continue(())
        });
        count
    }

    pub(super) fn add_blueprint(&mut self, new: &NewBlueprint) -> Done {
        let (colony, by) = self.keeper(&new.colony)?;
        self.check_room_to_look_after(colony.number, new)?;
        let blueprint = Blueprint {
            colony: colony.number,
            created: self.now(),
            updated: self.now(),
            ..new.blueprint.clone()
        };
        let location = &blueprint.location;
        let number = self.add_object(&blueprint, new.document.0.as_bytes())?;
        if !location.is_empty() && self.named::<Location>(colony.number, location).is_err() {
            let location = Location { colony: colony.number, name: location.clone() };
            self.add_object(&location, b"{}")?;
        }
        self.look_after(colony.number, new, number, &by);
        Ok(Reply::Made(number))
    }

    /// A removal is never refused: it starts one process for a blueprint that there was room for.
    fn check_room_to_look_after(&self, colony: Number, new: &NewBlueprint) -> Result<(), Refusal> {
        if new.job.is_some() { self.check_room(colony, 1) } else { Ok(()) }
    }

    fn look_after(&mut self, colony: Number, new: &NewBlueprint, number: Number, by: &Initiator) {
        let change = Change {
            colony,
            blueprint: number,
            generation: new.blueprint.generation,
            at: self.now(),
            by: self.by,
        };
        let entry = self.next_number();
        objects::add(self.tables, entry, &change, new.change.0.as_bytes());
        if let Some(cron) = new.cron.as_ref().filter(|cron| self.crons_named(colony, &cron.name).is_empty()) {
            self.create_cron(colony, cron, by.name.clone());
        }
        if let Some(job) = &new.job {
            self.create(colony, job, by, &Origin::default());
        }
    }

    fn crons_named(&self, colony: Number, name: &Name) -> Vec<Found<Cron>> {
        let mut crons = Vec::new();
        objects::list::<Cron>(self.tables, colony, &Name::keys(&[name]), |cron| {
            crons.push(cron);
            ControlFlow::Continue(())
        });
        crons
    }

    pub(super) fn update_blueprint(&mut self, new: &NewBlueprint) -> Done {
        let (colony, by) = self.keeper(&new.colony)?;
        let before = self.named::<Blueprint>(colony.number, &new.blueprint.name)?;
        let after = Blueprint {
            colony: colony.number,
            created: before.is.created,
            updated: self.now(),
            ..new.blueprint.clone()
        };
        let is_new = after.generation != before.is.generation;
        if is_new {
            self.check_room_to_look_after(colony.number, new)?;
        }
        objects::add(self.tables, before.number, &after, new.document.0.as_bytes());
        if is_new {
            self.look_after(colony.number, new, before.number, &by);
        }
        Ok(Reply::Made(before.number))
    }

    pub(super) fn describe_blueprint(&mut self, colony: &Name, name: &Name, document: &Kept) -> Done {
        let (colony, _) = access::member(self.tables, colony, self.by, true)?;
        let blueprint = self.named::<Blueprint>(colony.number, name)?;
        let key = blueprint.number.key();
        let row = self.tables.get(JOBS_OBJECTS, &key).expect("it was found a moment ago").row.to_vec();
        rows::put_with_body(self.tables, JOBS_OBJECTS, &key, &row, document.0.as_bytes());
        Ok(Reply::Done)
    }

    /// The crons that looked after its kind at its location go with the last one.
    pub(super) fn remove_blueprint(&mut self, colony: &Name, name: &Name, job: Option<&Job>) -> Done {
        let (colony, by) = self.keeper(colony)?;
        let blueprint = self.named::<Blueprint>(colony.number, name)?;
        objects::remove(self.tables, &blueprint);
        let is_like =
            |one: &Blueprint| one.kind == blueprint.is.kind && one.location == blueprint.is.location;
        if self.blueprints_like(colony.number, is_like) == 0 {
            let name = reconciling(&blueprint.is.kind, &blueprint.is.location);
            for cron in name.map(|name| self.crons_named(colony.number, &name)).unwrap_or_default() {
                self.drop_cron(&cron);
            }
        }
        if let Some(job) = job {
            self.create(colony.number, job, &by, &Origin::default());
        }
        Ok(Reply::Done)
    }
}

/// The name of the cron that looks after a kind of blueprints at a location.
pub fn reconciling(kind: &Name, location: &Name) -> Result<Name, super::NameError> {
    match location.is_empty() {
        true => format!("reconcile-{kind}").try_into(),
        false => format!("reconcile-{kind}-{location}").try_into(),
    }
}
