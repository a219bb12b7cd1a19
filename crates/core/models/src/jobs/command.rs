//! What can be asked of the model.

use quorate_ids::{Term, WallTime};
use serde::{Deserialize, Serialize};

use super::ids::{Identity, Number, Salt};
use super::import::Batch;
use super::lanes::{Needs, Placement};
use super::nonces::Nonce;
use super::parties::{Blueprint, Definition, Executor, File, Function, Location, User};
use super::policy::Policy;
use super::process::{Limits, State};
use super::rows::{self, Name};
use super::schedule::Schedule;

/// Processes that one workflow may have.
pub const GRAPH_PROCESSES_MAX: usize = 1000;

/// An action, and who wants it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// Who signed the request. The members themselves are nobody.
    pub by: Identity,
    pub action: Action,
}

/// One try to get work: whoever does not hear the answer asks again under the same number, and gets the same process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt(pub [u8; 16]);

/// What holds for the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// An executor that was not heard of for so long, and runs nothing, is unregistered; 0: never.
    pub stale_after_secs: u32,
    /// An executor may be added again under the name of one that is there.
    pub may_reregister: bool,
    /// Closed processes and workflows are kept for so long; 0: for ever.
    pub retention_secs: u32,
    /// Closed processes that are kept of each colony, so many that succeeded, that failed and that were cancelled; 0: all.
    pub closed_max: u32,
    /// Processes of a colony that may wait or run; 0: any number.
    pub open_max: u32,
}

/// One function that is to run: the client's specification, and what the model has to know of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// The specification as JSON.
    pub spec: String,
    pub placement: Placement,
    /// The executors that it is for; none: any of its type.
    pub executors: Vec<Name>,
    /// Each unit counts for a day of waiting.
    pub priority: i32,
    pub limits: Limits,
    pub label: Name,
    pub channels: Vec<Name>,
    /// In a workflow: the places of those that have to succeed before.
    pub parents: Vec<u32>,
}

/// A process that is put into a workflow which runs already.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Child {
    pub graph: Number,
    /// It runs, and is the caller's.
    pub parent: Number,
    /// A process that waits for the new one, too.
    pub before: Option<Number>,
    /// The new one takes over the parent's children.
    pub insert: bool,
    pub job: Job,
}

/// How a process ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// A JSON array; empty: nothing came out.
    Success { out: String },
    /// A JSON array of texts.
    Failure { errors: String },
}

impl Outcome {
    /// As the model has written it.
    #[must_use]
    pub fn read(body: &[u8]) -> Self {
        rows::read(body)
    }
}

/// A thing by its number, or all of them of a colony.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Which {
    One(Number),
    /// `None`: whatever their state.
    All {
        colony: Name,
        state: Option<State>,
    },
}

/// What crons and generators start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recurring {
    /// The workflow's specification as its client wrote it.
    pub text: String,
    pub jobs: Vec<Job>,
}

impl Recurring {
    /// How many of its processes depend on no other, and so get what the workflow begins with; one at least.
    #[must_use]
    pub fn roots(&self) -> usize {
        self.jobs.iter().filter(|job| job.parents.is_empty()).count().max(1)
    }

    /// As the model has written it.
    #[must_use]
    pub fn read(body: &[u8]) -> Self {
        rows::read(body)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewCron {
    pub colony: Name,
    pub name: Name,
    pub schedule: Schedule,
    /// The first time, in nanoseconds of wall time.
    pub next: u64,
    /// The one before has to be closed.
    pub waits_for_previous: bool,
    pub starts: Recurring,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewGenerator {
    pub colony: Name,
    pub name: Name,
    /// So many packed arguments start a workflow.
    pub trigger: u32,
    /// Or this long after the first of them; 0: never.
    pub timeout_secs: u32,
    pub starts: Recurring,
}

/// A blueprint with what has to be there for it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewBlueprint {
    pub colony: Name,
    pub blueprint: Blueprint,
    pub document: Kept,
    /// Entry of its history.
    pub change: Kept,
    /// Made where there is none of that name.
    pub cron: Option<NewCron>,
    /// What looks after it at once.
    pub job: Option<Job>,
}

/// JSON that is kept as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept(pub String);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    // ---- the cluster ----
    /// The first start of a server: whoever sends it owns the cluster, if nobody does.
    Found {
        salt: Salt,
    },
    /// What servers are started with holds for all.
    Configure(Settings),
    ChangeServer {
        to: Identity,
    },
    // ---- colonies and who is in them ----
    AddColony {
        name: Name,
        id: Identity,
    },
    RemoveColony {
        name: Name,
    },
    ChangeColony {
        name: Name,
        to: Identity,
    },
    Pause {
        colony: Name,
        paused: bool,
    },
    AddExecutor {
        colony: Name,
        executor: Executor,
        document: Kept,
    },
    JudgeExecutor {
        colony: Name,
        name: Name,
        approved: bool,
    },
    RemoveExecutor {
        colony: Name,
        name: Name,
    },
    DescribeExecutor {
        colony: Name,
        name: Name,
        document: Kept,
    },
    AddUser {
        colony: Name,
        user: User,
        document: Kept,
    },
    RemoveUser {
        colony: Name,
        name: Name,
    },
    /// The caller, an executor or a user, signs with another key from now on.
    ChangeMember {
        colony: Name,
        to: Identity,
    },
    AddLocation {
        colony: Name,
        location: Location,
        document: Kept,
    },
    RemoveLocation {
        colony: Name,
        name: Name,
    },
    AddFunction {
        colony: Name,
        function: Function,
        document: Kept,
    },
    RemoveFunction {
        function: Number,
    },
    // ---- processes ----
    Submit {
        colony: Name,
        job: Job,
    },
    Assign {
        colony: Name,
        attempt: Attempt,
        offer: Needs,
    },
    /// The caller was gone before it heard of its process.
    GiveBack {
        process: Number,
        attempt: Attempt,
    },
    SetOutput {
        process: Number,
        out: String,
    },
    Close {
        process: Number,
        outcome: Outcome,
    },
    Cancel {
        process: Number,
    },
    RemoveProcesses(Which),
    AddAttribute {
        process: Number,
        kind: u8,
        key: Name,
        value: String,
    },
    AddLog {
        process: Number,
        message: String,
    },
    AddExecutorLog {
        colony: Name,
        executor: Name,
        message: String,
    },
    Say {
        process: Number,
        channel: Name,
        sequence: i64,
        in_reply_to: i64,
        kind: Name,
        payload: Vec<u8>,
    },
    // ---- workflows ----
    SubmitGraph {
        colony: Name,
        jobs: Vec<Job>,
    },
    AddChild(Child),
    CancelGraph {
        graph: Number,
    },
    RemoveGraphs(Which),
    AddCron(NewCron),
    RunCron {
        cron: Number,
    },
    RemoveCron {
        cron: Number,
    },
    AddGenerator(NewGenerator),
    Pack {
        generator: Number,
        argument: String,
    },
    RemoveGenerator {
        generator: Number,
    },
    // ---- files and blueprints ----
    AddFile {
        colony: Name,
        file: File,
        document: Kept,
    },
    RemoveFile {
        file: Number,
    },
    RemoveFiles {
        colony: Name,
        label: Name,
        name: Name,
    },
    AddSnapshot {
        colony: Name,
        label: Name,
        name: Name,
    },
    RemoveSnapshot {
        snapshot: Number,
    },
    RemoveSnapshots {
        colony: Name,
    },
    AddDefinition {
        colony: Name,
        definition: Definition,
        document: Kept,
    },
    RemoveDefinition {
        colony: Name,
        name: Name,
    },
    AddBlueprint(NewBlueprint),
    UpdateBlueprint(NewBlueprint),
    /// The document alone: its state.
    DescribeBlueprint {
        colony: Name,
        name: Name,
        document: Kept,
    },
    /// With what cleans up behind it.
    RemoveBlueprint {
        colony: Name,
        name: Name,
        job: Option<Job>,
    },
    // ---- what the leader does by itself ----
    /// Ends what ran out by this entry's stamps.
    Expire {
        term: u64,
    },
    /// Starts a cron's workflow, if it is still due at `planned`; then `next`.
    Fire {
        cron: Number,
        planned: u64,
        next: u64,
    },
    /// Starts what a generator has waited for too long.
    Flush {
        generator: Number,
        term: u64,
    },

    // ---- history, leases and imports ----
    SetPolicy(Policy),
    /// The history has the backlog up to this position.
    Written {
        through: u64,
    },
    /// The caller, an executor, was heard of.
    Renew,
    Import(Batch),

    // ---- space and nonces ----
    /// The bytes of history that each colony may keep; 0: any.
    SetSpace {
        bytes_max: u64,
    },
    UseNonce(Nonce),
}

impl Action {
    /// True where the action may leave more on the disk than it frees. What the leader does by itself is never held up.
    #[must_use]
    pub fn takes_space(&self) -> bool {
        !matches!(
            self,
            Self::Configure(_)
                | Self::RemoveColony { .. }
                | Self::Pause { .. }
                | Self::JudgeExecutor { .. }
                | Self::RemoveExecutor { .. }
                | Self::RemoveUser { .. }
                | Self::RemoveLocation { .. }
                | Self::RemoveFunction { .. }
                | Self::GiveBack { .. }
                | Self::Cancel { .. }
                | Self::RemoveProcesses(_)
                | Self::CancelGraph { .. }
                | Self::RemoveGraphs(_)
                | Self::RemoveCron { .. }
                | Self::RemoveGenerator { .. }
                | Self::RemoveFile { .. }
                | Self::RemoveFiles { .. }
                | Self::RemoveSnapshot { .. }
                | Self::RemoveSnapshots { .. }
                | Self::RemoveDefinition { .. }
                | Self::Expire { .. }
                | Self::Fire { .. }
                | Self::Flush { .. }
                | Self::SetPolicy(_)
                | Self::Written { .. }
                | Self::Renew
                | Self::SetSpace { .. }
                | Self::UseNonce(_)
        )
    }

    /// The expiry that a leader decided in its term.
    #[must_use]
    pub fn expire(term: Term) -> Self {
        Self::Expire { term: term.0 }
    }

    /// The run of a cron.
    #[must_use]
    pub fn fire(cron: Number, planned: WallTime, next: WallTime) -> Self {
        Self::Fire { cron, planned: planned.0, next: next.0 }
    }
}
