//! The commands of the jobs model.

use quorate_ids::{Term, WallTime};
use serde::{Deserialize, Serialize};

use super::ids::{Identity, ObjectNumber, Salt};
use super::import::ImportBatch;
use super::nonces::Nonce;
use super::object_rows::{Blueprint, BlueprintDefinition, Executor, File, Function, Location, User};
use super::policy::JobsPolicy;
use super::process::{ProcessLimits, ProcessState};
use super::queues::{Placement, Resources};
use super::rows::{self, Name};
use super::schedule::Schedule;

/// The maximum number of processes in one workflow.
pub const GRAPH_PROCESSES_MAX: usize = 1000;

/// An action and the identity that requested it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The identity that signed the request. Commands issued by cluster members have the default identity.
    pub sender: Identity,
    pub action: JobsAction,
}

/// The idempotency key of an assignment request. A caller that gets no response retries with the same key and
/// is assigned the same process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignAttempt(pub [u8; 16]);

/// Cluster-wide settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsSettings {
    /// An executor that runs nothing and has not been seen for this long is unregistered. 0 disables this.
    pub stale_after_secs: u32,
    /// Whether an executor may be added under the name of an existing one, replacing it.
    pub may_reregister: bool,
    /// How long logs and successful processes and workflows are retained. 0 means forever.
    pub retention_secs: u32,
    /// The number of closed processes retained per colony for each final state (successful, failed,
    /// cancelled). 0 means unlimited.
    pub closed_max: u32,
    /// The maximum number of waiting or running processes per colony. 0 means unlimited.
    pub open_max: u32,
    /// The maximum number of named objects of each kind per colony, such as files or crons. 0 means unlimited.
    pub objects_max: u32,
    /// The quota on the rows that all colonies together hold in memory. 0 means unlimited.
    pub memory_bytes_max: u64,
}

/// A function call to run: the client's specification, plus the fields of it that the model needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The specification as JSON.
    pub spec: String,
    pub placement: Placement,
    /// The executors that may run the job. If empty, any executor of the right type may.
    pub executors: Vec<Name>,
    /// Each unit of priority is equivalent to one day of waiting.
    pub priority: i32,
    pub limits: ProcessLimits,
    pub label: Name,
    pub channels: Vec<Name>,
    /// In a workflow, the indexes of the jobs that must succeed before this one runs.
    pub parents: Vec<u32>,
}

/// A process to add to a running workflow.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewChild {
    pub graph: ObjectNumber,
    /// The parent process, which the caller must currently be running.
    pub parent: ObjectNumber,
    /// An existing process that must also wait for the new one.
    pub before: Option<ObjectNumber>,
    /// Whether the new process takes over the parent's children.
    pub insert: bool,
    pub job: JobSpec,
}

/// The final result of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessOutcome {
    /// The output is a JSON array, or empty if there is none.
    Success { output: String },
    /// The errors are a JSON array of strings.
    Failure { errors: String },
}

impl ProcessOutcome {
    /// Decodes a body that the model has stored.
    #[must_use]
    pub fn decode(body: &[u8]) -> Self {
        rows::decode(body)
    }
}

/// Selects one object by number, or all objects of a colony.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    One(ObjectNumber),
    /// A `state` of `None` matches every state.
    All {
        colony: Name,
        state: Option<ProcessState>,
    },
}

/// The workflow that a cron or generator starts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkflowTemplate {
    /// The workflow specification exactly as the client sent it.
    pub spec: String,
    pub jobs: Vec<JobSpec>,
}

impl WorkflowTemplate {
    /// Decodes a body that the model has stored.
    #[must_use]
    pub fn decode(body: &[u8]) -> Self {
        rows::decode(body)
    }
}

/// The parameters of a cron to create.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewCron {
    pub colony: Name,
    pub name: Name,
    pub schedule: Schedule,
    /// The wall clock time of the first run, in nanoseconds.
    pub next_run_ns: u64,
    /// Whether a run must wait until the previous workflow has finished.
    pub waits_for_previous: bool,
    pub workflow: WorkflowTemplate,
}

/// The parameters of a generator to create.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewGenerator {
    pub colony: Name,
    pub name: Name,
    /// The number of packed arguments that starts a workflow.
    pub trigger: u32,
    /// A workflow also starts this long after the first argument was packed. 0 disables the timeout.
    pub timeout_secs: u32,
    pub workflow: WorkflowTemplate,
}

/// A blueprint, together with its history entry and the work that reconciles it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewBlueprint {
    pub colony: Name,
    pub blueprint: Blueprint,
    pub document: JsonDocument,
    /// The entry for the blueprint's history. A forced reconciliation has none.
    pub change: Option<JsonDocument>,
    /// The reconciliation cron. It is created unless a cron with that name exists.
    pub cron: Option<NewCron>,
    /// The job that reconciles the blueprint immediately.
    pub job: Option<JobSpec>,
}

/// A JSON document that is stored verbatim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JsonDocument(pub String);

/// The operation that a jobs command performs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobsAction {
    // ---- Cluster ----
    /// Sent when a server first starts. The sender becomes the server owner, unless there already is one.
    Bootstrap {
        salt: Salt,
    },
    /// Applies a server's startup settings to the whole cluster.
    Configure(JobsSettings),
    /// Changes the identity of the server owner.
    ChangeServer {
        to: Identity,
    },
    // ---- Colonies and their members ----
    AddColony {
        name: Name,
        id: Identity,
    },
    RemoveColony {
        name: Name,
    },
    /// Changes the identity of a colony's owner.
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
        document: JsonDocument,
    },
    SetExecutorApproval {
        colony: Name,
        name: Name,
        approved: bool,
    },
    RemoveExecutor {
        colony: Name,
        name: Name,
    },
    /// Replaces the document in which an executor reports its capabilities and allocations.
    DescribeExecutor {
        colony: Name,
        name: Name,
        document: JsonDocument,
    },
    AddUser {
        colony: Name,
        user: User,
        document: JsonDocument,
    },
    RemoveUser {
        colony: Name,
        name: Name,
    },
    /// Changes the identity of the caller, which is an executor or a user.
    ChangeMember {
        colony: Name,
        to: Identity,
    },
    AddLocation {
        colony: Name,
        location: Location,
        document: JsonDocument,
    },
    RemoveLocation {
        colony: Name,
        name: Name,
    },
    AddFunction {
        colony: Name,
        function: Function,
        document: JsonDocument,
    },
    RemoveFunction {
        function: ObjectNumber,
    },
    // ---- Processes ----
    Submit {
        colony: Name,
        job: JobSpec,
    },
    Assign {
        colony: Name,
        attempt: AssignAttempt,
        offer: Resources,
    },
    /// Returns a process to the queue because the caller disconnected before it learned of the assignment.
    Unassign {
        process: ObjectNumber,
        attempt: AssignAttempt,
    },
    SetOutput {
        process: ObjectNumber,
        output: String,
    },
    Close {
        process: ObjectNumber,
        outcome: ProcessOutcome,
    },
    Cancel {
        process: ObjectNumber,
    },
    RemoveProcesses(Selection),
    AddAttribute {
        process: ObjectNumber,
        kind: u8,
        key: Name,
        value: String,
    },
    AddLog {
        process: ObjectNumber,
        message: String,
    },
    AddExecutorLog {
        colony: Name,
        executor: Name,
        message: String,
    },
    AppendToChannel {
        process: ObjectNumber,
        channel: Name,
        sequence: i64,
        in_reply_to: i64,
        kind: Name,
        payload: Vec<u8>,
    },
    // ---- Workflows ----
    SubmitGraph {
        colony: Name,
        jobs: Vec<JobSpec>,
    },
    AddChild(NewChild),
    CancelGraph {
        graph: ObjectNumber,
    },
    RemoveGraphs(Selection),
    AddCron(NewCron),
    RunCron {
        cron: ObjectNumber,
    },
    RemoveCron {
        cron: ObjectNumber,
    },
    AddGenerator(NewGenerator),
    /// Adds an argument to a generator.
    Pack {
        generator: ObjectNumber,
        argument: String,
    },
    RemoveGenerator {
        generator: ObjectNumber,
    },
    // ---- Files and blueprints ----
    AddFile {
        colony: Name,
        file: File,
        document: JsonDocument,
    },
    RemoveFile {
        file: ObjectNumber,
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
        snapshot: ObjectNumber,
    },
    RemoveSnapshots {
        colony: Name,
    },
    AddDefinition {
        colony: Name,
        definition: BlueprintDefinition,
        document: JsonDocument,
    },
    RemoveDefinition {
        colony: Name,
        name: Name,
    },
    AddBlueprint(NewBlueprint),
    UpdateBlueprint(NewBlueprint),
    /// Replaces only the blueprint's document, which contains its status.
    DescribeBlueprint {
        colony: Name,
        name: Name,
        document: JsonDocument,
    },
    /// Removes a blueprint and starts the cleanup job, if there is one.
    RemoveBlueprint {
        colony: Name,
        name: Name,
        job: Option<JobSpec>,
    },
    // ---- Commands issued by the leader ----
    /// Serves the deadlines that have passed according to this entry's timestamps, and continues unfinished
    /// tasks.
    Expire {
        term: u64,
    },
    /// Starts a cron's workflow if its next run is still `planned`, and schedules the following run for
    /// `next`.
    FireCron {
        cron: ObjectNumber,
        planned: u64,
        next: u64,
    },
    /// Starts the workflow of a generator whose timeout has passed.
    FlushGenerator {
        generator: ObjectNumber,
        term: u64,
    },

    // ---- History, leases and imports ----
    SetPolicy(JobsPolicy),
    /// Records that the backlog has been written to the history up to this position.
    MarkWritten {
        through: u64,
    },
    /// Renews the lease of the calling executor.
    RenewLease,
    Import(ImportBatch),

    // ---- Space limits and nonces ----
    /// Sets the maximum number of bytes of history that each colony may retain. 0 means unlimited.
    SetSpace {
        bytes_max: u64,
    },
    UseNonce(Nonce),
}

impl JobsAction {
    /// Returns whether the action may use more disk space than it frees. Always false for actions that the
    /// leader issues, so that they are never blocked.
    #[must_use]
    pub fn needs_disk_space(&self) -> bool {
        !matches!(
            self,
            Self::Configure(_)
                | Self::RemoveColony { .. }
                | Self::Pause { .. }
                | Self::SetExecutorApproval { .. }
                | Self::RemoveExecutor { .. }
                | Self::RemoveUser { .. }
                | Self::RemoveLocation { .. }
                | Self::RemoveFunction { .. }
                | Self::Unassign { .. }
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
                | Self::FireCron { .. }
                | Self::FlushGenerator { .. }
                | Self::SetPolicy(_)
                | Self::MarkWritten { .. }
                | Self::RenewLease
                | Self::SetSpace { .. }
                | Self::UseNonce(_)
        )
    }

    /// Creates the expiry action of the leader of `term`.
    #[must_use]
    pub fn expire(term: Term) -> Self {
        Self::Expire { term: term.0 }
    }

    /// Creates the action that runs a cron.
    #[must_use]
    pub fn fire(cron: ObjectNumber, planned: WallTime, next: WallTime) -> Self {
        Self::FireCron { cron, planned: planned.0, next: next.0 }
    }
}
