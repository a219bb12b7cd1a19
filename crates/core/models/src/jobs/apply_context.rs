//! The context in which one command is applied to the tables.
//!
//! Invariants:
//!
//! - An action performs every check that could reject it, and requests every body that it needs, before it
//!   changes anything.
//! - A command is applied in one step. Work that exceeds its budget continues as a stored task.

use bytes::Bytes;
use quorate_store::{BodyLocation, Tables};

use super::access::{self, AccessDenied, ColonyMember};
use super::feed::JobsEvent;
use super::graph::ProcessGraph;
use super::ids::{Identity, ObjectNumber};
use super::memory::MemoryAccount;
use super::object_rows::Colony;
use super::objects::{self, ObjectKind, StoredObject};
use super::process::Process;
use super::query::{JobsMeta, meta, visible_graph, visible_process};
use super::result::{JobsRejection, JobsResult};
use super::rows;
use super::tasks::TaskCause;
use crate::{ApplyCursor, EntryTimestamps};

/// The work after which a command stores its unfinished tasks. One unit is about one row that is written.
pub const STEP_WORK_MAX: u64 = 8192;
/// The number of body bytes that count as one unit of work.
const BYTES_PER_WORK_UNIT: usize = 1024;

/// The command's work budget is spent.
#[derive(Debug)]
pub(super) struct BudgetSpent;

/// The outcome of running a task: it has either finished or must continue in a later command.
pub(super) type StepResult = Result<(), BudgetSpent>;

/// The reason why an action stopped before completing.
#[derive(Debug)]
pub(super) enum ActionStop {
    Rejected(JobsRejection),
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

/// Everything that applying a command needs: the tables, the entry's timestamps, the caller, and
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
    /// The cause to which new tasks are attributed.
    pub cause: TaskCause,
    /// The work that the command has done so far.
    pub work: u64,
    pub memory: MemoryAccount,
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
        let memory = MemoryAccount::new(tables);
        Self {
            tables,
            timestamps,
            cursor,
            events,
            sender,
            meta,
            cause: TaskCause(timestamps.index.0),
            work: 0,
            memory,
        }
    }

    /// Returns the wall clock time of the log entry, in nanoseconds.
    pub fn now(&self) -> u64 {
        self.timestamps.wall_time.0
    }

    /// Returns the number of the most recently created object.
    pub fn last_number(&self) -> ObjectNumber {
        ObjectNumber(self.meta.last_number)
    }

    /// Counts work that cannot be left for later.
    pub fn charge(&mut self, units: usize) {
        self.work += units as u64;
    }

    /// Counts the work of writing a body.
    pub fn charge_body(&mut self, body: &[u8]) {
        self.charge(body.len() / BYTES_PER_WORK_UNIT);
    }

    /// Counts work that is about to be done, or fails if the budget is already spent.
    pub fn spend(&mut self, units: usize) -> StepResult {
        if self.work >= STEP_WORK_MAX {
            return Err(BudgetSpent);
        }
        self.charge(units);
        Ok(())
    }

    /// Returns a workflow if the sender is a member of its colony.
    pub fn authorized_graph(&self, number: ObjectNumber) -> Result<ProcessGraph, ActionStop> {
        let graph = visible_graph(self.tables, number).ok_or(JobsRejection::NoGraph)?;
        self.member_of(graph.colony)?;
        Ok(graph)
    }

    /// Returns a process, and the sender as a member of its colony.
    pub fn process_and_member(&self, number: ObjectNumber) -> Result<(Process, ColonyMember), ActionStop> {
        let process = visible_process(self.tables, number).ok_or(JobsRejection::NoProcess)?;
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
