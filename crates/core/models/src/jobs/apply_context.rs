//! The context in which one command, or one slice of it, is applied to the tables.
//!
//! Invariant: an action performs every check that could reject it, and requests every body that it needs,
//! before it changes anything.

use bytes::Bytes;
use quorate_store::{BodyLocation, Tables};

use super::access::{self, AccessDenied, ColonyMember};
use super::feed::JobsEvent;
use super::ids::{Identity, ObjectNumber};
use super::object_rows::Colony;
use super::objects::{self, ObjectKind, StoredObject};
use super::process::Process;
use super::query::{JobsMeta, get_process, meta};
use super::result::{JobsRejection, JobsResult};
use super::rows;
use crate::{ApplyCursor, EntryTimestamps, SLICE_RECORDS_MAX};

/// One more record than a slice can remove. Listing this many guarantees that the slice ends early if any
/// remain, and the next slice lists the rest.
pub(super) const SLICE_OVERFLOW_COUNT: usize = SLICE_RECORDS_MAX + 1;

/// The reason why an action stopped before completing.
#[derive(Debug)]
pub(super) enum ActionStop {
    Rejected(JobsRejection),
    /// The slice has removed as many records as it may. The command continues in another slice.
    SliceExhausted,
    /// Nothing was changed. These bodies must be loaded first.
    NeedBodies(Vec<BodyLocation>),
}

impl ActionStop {
    pub fn not_found(kind: ObjectKind) -> Self {
        JobsRejection::NotFound(kind).into()
    }
}

impl<E: Into<JobsRejection>> From<E> for ActionStop {
    fn from(rejection: E) -> Self {
        Self::Rejected(rejection.into())
    }
}

pub(super) type ActionResult = Result<JobsResult, ActionStop>;

/// Everything that applying one slice of a command needs: the tables, the entry's timestamps, the caller, and
/// the event output. The actions themselves are functions in the modules of their subjects; `dispatch`
/// selects one.
pub(super) struct ApplyContext<'a> {
    pub tables: &'a mut Tables,
    pub timestamps: &'a EntryTimestamps,
    pub cursor: &'a ApplyCursor,
    pub events: &'a mut Vec<JobsEvent>,
    /// The identity that sent the command.
    pub sender: Identity,
    pub meta: JobsMeta,
    /// The number of records that this slice may still remove.
    removals_left: usize,
}

impl<'a> ApplyContext<'a> {
    pub fn new(
        tables: &'a mut Tables,
        timestamps: &'a EntryTimestamps,
        cursor: &'a ApplyCursor,
        events: &'a mut Vec<JobsEvent>,
        sender: Identity,
    ) -> Self {
        let meta = meta(tables).unwrap_or_default();
        Self { tables, timestamps, cursor, events, sender, meta, removals_left: SLICE_RECORDS_MAX }
    }

    /// Returns the wall clock time of the log entry, in nanoseconds.
    pub fn now(&self) -> u64 {
        self.timestamps.wall_time.0
    }

    /// Charges one removed record to the slice's budget, and ends the slice if the budget is exhausted.
    pub fn charge_record(&mut self) -> Result<(), ActionStop> {
        self.removals_left = self.removals_left.checked_sub(1).ok_or(ActionStop::SliceExhausted)?;
        Ok(())
    }

    /// Runs a removal without ending the slice partway through. Use it only for data that must not be left
    /// half removed, and no more than one command can create.
    pub fn atomically(
        &mut self,
        remove: impl FnOnce(&mut Self) -> Result<(), ActionStop>,
    ) -> Result<(), ActionStop> {
        let removals_left = std::mem::replace(&mut self.removals_left, usize::MAX);
        let removed = remove(self);
        self.removals_left = removals_left.saturating_sub(usize::MAX - self.removals_left);
        removed
    }

    /// Returns a process, and the sender as a member of its colony.
    pub fn process_and_member(&self, number: ObjectNumber) -> Result<(Process, ColonyMember), ActionStop> {
        let process = get_process(self.tables, number).ok_or(JobsRejection::NoProcess)?;
        let member = self.member_of(process.colony)?;
        Ok((process, member))
    }

    /// Returns the sender as a member of the colony.
    pub fn member_of(&self, colony: ObjectNumber) -> Result<ColonyMember, ActionStop> {
        Ok(access::check_member_of(self.tables, &self.colony(colony)?, self.sender, true)?)
    }

    fn colony(&self, number: ObjectNumber) -> Result<StoredObject<Colony>, AccessDenied> {
        objects::get(self.tables, number).ok_or_else(|| AccessDenied::NoColony(Default::default()))
    }

    /// Returns the bodies at these locations, or requests those that must be loaded first.
    pub fn bodies(
        &self,
        locations: impl IntoIterator<Item = BodyLocation>,
    ) -> Result<Vec<Bytes>, ActionStop> {
        let (mut bodies, mut needed) = (Vec::new(), Vec::new());
        for location in locations {
            match rows::body(self.tables, self.cursor, location) {
                Ok(body) => bodies.push(body),
                Err(location) => needed.push(location),
            }
        }
        if needed.is_empty() { Ok(bodies) } else { Err(ActionStop::NeedBodies(needed)) }
    }
}
