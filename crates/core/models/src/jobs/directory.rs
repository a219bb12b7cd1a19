//! Colonies, and what their owners and members make known in them: users, locations, functions.

use super::access::{self, Denied, Member};
use super::command::Kept;
use super::ids::{Identity, Number};
use super::objects::{self, Found, Object, What};
use super::parties::{Colony, Executor, Function, Location, User};
use super::reply::{Refusal, Reply};
use super::rows::Name;
use super::tables::JOBS_IDENTITIES;
use super::turn::{Done, Stop, Turn};

impl Turn<'_> {
    /// Makes a thing, where there is none of that name in its colony.
    pub(super) fn add_object<O: Object>(&mut self, object: &O, body: &[u8]) -> Result<Number, Stop> {
        // Its own number stands at the end of what may be there more than once.
        if objects::find::<O>(self.tables, object.colony(), &object.key(Number(0))).is_some() {
            return Err(Refusal::Exists(O::WHAT).into());
        }
        let number = self.next_number();
        objects::add(self.tables, number, object, body);
        Ok(number)
    }

    pub(super) fn named<O: Object>(&self, colony: Number, name: &Name) -> Result<Found<O>, Stop> {
        objects::find(self.tables, colony, &Name::keys(&[name])).ok_or_else(|| Self::missing(O::WHAT))
    }

    pub(super) fn add_colony(&mut self, name: &Name, id: Identity) -> Done {
        access::server_owner(self.tables, self.by)?;
        let colony = Colony { name: name.clone(), id, paused: false };
        self.add_object(&colony, b"").map(Reply::Made)
    }

    /// Changes a colony for its owner.
    pub(super) fn change_colony(&mut self, name: &Name, change: impl FnOnce(&mut Colony)) -> Done {
        let mut colony = access::colony_owner(self.tables, name, self.by)?;
        change(&mut colony.is);
        objects::change(self.tables, colony.number, &colony.is);
        Ok(Reply::Made(colony.number))
    }

    /// Somebody may sign as this in a colony, and nobody else does.
    pub(super) fn admit(&mut self, id: Identity, colony: Number, number: Number) {
        self.tables.put(JOBS_IDENTITIES, &access::identity_key(id, colony), &number.key(), None);
    }

    pub(super) fn is_member(&self, id: Identity, colony: Number) -> bool {
        self.tables.get(JOBS_IDENTITIES, &access::identity_key(id, colony)).is_some()
    }

    pub(super) fn add_user(&mut self, colony: &Name, user: &User, document: &Kept) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        if self.is_member(user.id, colony) {
            return Err(Refusal::Exists(What::User).into());
        }
        let number = self.add_object(&User { colony, ..user.clone() }, document.0.as_bytes())?;
        self.admit(user.id, colony, number);
        Ok(Reply::Made(number))
    }

    pub(super) fn remove_user(&mut self, colony: &Name, name: &Name) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        let user = self.named::<User>(colony, name)?;
        self.tables.remove(JOBS_IDENTITIES, &access::identity_key(user.is.id, colony));
        objects::remove(self.tables, &user);
        Ok(Reply::Done)
    }

    pub(super) fn change_member(&mut self, colony: &Name, to: Identity) -> Done {
        let (colony, member) = access::member(self.tables, colony, self.by, false)?;
        if to != self.by && self.is_member(to, colony.number) {
            let what = if matches!(member, Member::User(_)) { What::User } else { What::Executor };
            return Err(Refusal::Exists(what).into());
        }
        self.tables.remove(JOBS_IDENTITIES, &access::identity_key(self.by, colony.number));
        let number = match member {
            Member::Executor(found) => {
                objects::change(self.tables, found.number, &Executor { id: to, ..found.is });
                found.number
            }
            Member::User(found) => {
                objects::change(self.tables, found.number, &User { id: to, ..found.is });
                found.number
            }
        };
        self.admit(to, colony.number, number);
        Ok(Reply::Done)
    }

    pub(super) fn add_location(&mut self, colony: &Name, location: &Location, document: &Kept) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        let location = Location { colony, ..location.clone() };
        self.add_object(&location, document.0.as_bytes()).map(Reply::Made)
    }

    pub(super) fn remove_location(&mut self, colony: &Name, name: &Name) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        let location = self.named::<Location>(colony, name)?;
        objects::remove(self.tables, &location);
        Ok(Reply::Done)
    }

    /// An executor says what it can run; what it said before under that name is replaced.
    pub(super) fn add_function(&mut self, colony: &Name, function: &Function, document: &Kept) -> Done {
        let (colony, member) = access::member(self.tables, colony, self.by, true)?;
        let executor = self.named::<Executor>(colony.number, &function.executor)?;
        if !matches!(member, Member::Executor(member) if member.number == executor.number) {
            return Err(Refusal::NotYours.into());
        }
        let function = Function { colony: colony.number, ..function.clone() };
        let before = objects::find::<Function>(self.tables, colony.number, &function.key(Number(0)));
        if let Some(before) = before {
            let function = Function { executor: function.executor, name: function.name, ..before.is };
            objects::add(self.tables, before.number, &function, document.0.as_bytes());
            return Ok(Reply::Made(before.number));
        }
        self.add_object(&function, document.0.as_bytes()).map(Reply::Made)
    }

    pub(super) fn remove_function(&mut self, function: Number) -> Done {
        let function: Found<Function> =
            objects::get(self.tables, function).ok_or_else(|| Self::missing(What::Function))?;
        let owner = match self.member_of(function.is.colony)? {
            Member::Executor(executor) => executor.is.name == function.is.executor,
            Member::User(_) => false,
        };
        if !owner {
            return Err(Refusal::NotYours.into());
        }
        objects::remove(self.tables, &function);
        Ok(Reply::Done)
    }

    /// What an executor said that it can run.
    pub(super) fn forget_functions(&mut self, colony: Number, executor: &Name) {
        let mut functions = Vec::new();
        objects::list::<Function>(self.tables, colony, &Name::keys(&[executor]), |function| {
            functions.push(function);
            std::ops::ControlFlow::Continue(())
        });
        functions.iter().for_each(|function| objects::remove(self.tables, function));
    }

    pub(super) fn colony_named(&self, name: &Name) -> Result<Found<Colony>, Denied> {
        access::colony(self.tables, name)
    }
}
