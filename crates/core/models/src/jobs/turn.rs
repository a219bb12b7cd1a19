//! One command on its way through the tables, or a slice of it.
//!
//! Invariant: an action looks at everything that could refuse it, or that has to be loaded, before it changes anything.

use bytes::Bytes;
use quorate_store::{Location, Tables};

use super::access::{self, Denied, Member};
use super::feed::Event;
use super::ids::{Identity, Number};
use super::objects::{self, Found, What};
use super::parties::Colony;
use super::process::Process;
use super::query::{Meta, meta, process_of};
use super::reply::{Refusal, Reply};
use super::rows;
use crate::{Cursor, SLICE_RECORDS_MAX, Stamps};

/// Who lists so many to remove them has more than a slice takes: the next one lists the rest.
pub(super) const BEYOND_A_SLICE: usize = SLICE_RECORDS_MAX + 1;

/// Why an action goes no further for now.
#[derive(Debug)]
pub(super) enum Stop {
    Refused(Refusal),
    /// A slice is done.
    More,
    /// Nothing was changed: these bodies have to be loaded first.
    Need(Vec<Location>),
}

impl Stop {
    pub fn missing(what: What) -> Self {
        Refusal::Missing(what).into()
    }
}

impl<E: Into<Refusal>> From<E> for Stop {
    fn from(refusal: E) -> Self {
        Self::Refused(refusal.into())
    }
}

pub(super) type Done = Result<Reply, Stop>;

/// Everything that applying one slice of a command needs: the tables, the entry's timestamps, the caller, and the event output.
/// The actions themselves are functions in the modules of their subjects; `dispatch` selects one.
pub(super) struct ApplyContext<'a> {
    pub tables: &'a mut Tables,
    pub stamps: &'a Stamps,
    pub cursor: &'a Cursor,
    pub events: &'a mut Vec<Event>,
    /// Who wants it.
    pub by: Identity,
    pub meta: Meta,
    /// Records that this slice may still remove.
    left: usize,
}

impl<'a> ApplyContext<'a> {
    pub fn new(
        tables: &'a mut Tables,
        stamps: &'a Stamps,
        cursor: &'a Cursor,
        events: &'a mut Vec<Event>,
        by: Identity,
    ) -> Self {
        let meta = meta(tables).unwrap_or_default();
        Self { tables, stamps, cursor, events, by, meta, left: SLICE_RECORDS_MAX }
    }

    pub fn now(&self) -> u64 {
        self.stamps.wall_time.0
    }

    /// Counts a record that is removed; a slice ends where it has removed enough.
    pub fn spend(&mut self) -> Result<(), Stop> {
        self.left = self.left.checked_sub(1).ok_or(Stop::More)?;
        Ok(())
    }

    /// Removes what one command could make, and what must not be left half: the slice ends behind it at the earliest.
    pub fn at_once(&mut self, remove: impl FnOnce(&mut Self) -> Result<(), Stop>) -> Result<(), Stop> {
        let left = std::mem::replace(&mut self.left, usize::MAX);
        let removed = remove(self);
        self.left = left.saturating_sub(usize::MAX - self.left);
        removed
    }

    /// A process, and the member of its colony that the caller is.
    pub fn process_and_member(&self, number: Number) -> Result<(Process, Member), Stop> {
        let process = process_of(self.tables, number).ok_or(Refusal::NoProcess)?;
        let member = self.member_of(process.colony)?;
        Ok((process, member))
    }

    /// The member of a colony that the caller is.
    pub fn member_of(&self, colony: Number) -> Result<Member, Stop> {
        Ok(access::member_of(self.tables, &self.colony(colony)?, self.by, true)?)
    }

    fn colony(&self, number: Number) -> Result<Found<Colony>, Denied> {
        objects::get(self.tables, number).ok_or_else(|| Denied::NoColony(Default::default()))
    }

    /// The bodies at these places.
    pub fn bodies(&self, places: impl IntoIterator<Item = Location>) -> Result<Vec<Bytes>, Stop> {
        let (mut bodies, mut needed) = (Vec::new(), Vec::new());
        for at in places {
            match rows::body(self.tables, self.cursor, at) {
                Ok(body) => bodies.push(body),
                Err(at) => needed.push(at),
            }
        }
        if needed.is_empty() { Ok(bodies) } else { Err(Stop::Need(needed)) }
    }
}
