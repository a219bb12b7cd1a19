//! The tables of the jobs model, which are identical on all members. `docs/formats/jobs.md` specifies the
//! rows.

use quorate_store::TableId;

use super::Jobs;
use super::codec::KIND_BASE;
use crate::{Model, TableSpec};

/// The server owner, the salt, the settings and the object counter.
pub const JOBS_META: TableId = TableId(0x30);
/// Colonies, executors, users and all other named objects, by number.
pub const JOBS_OBJECTS: TableId = TableId(0x31);
/// Named objects by kind, colony and name.
pub const JOBS_NAMES: TableId = TableId(0x32);
/// Executors and users by identity.
pub const JOBS_IDENTITIES: TableId = TableId(0x33);
/// Processes by number.
pub const JOBS_PROCESSES: TableId = TableId(0x34);
/// Workflows by number.
pub const JOBS_GRAPHS: TableId = TableId(0x35);
/// Processes and workflows by colony, state and time.
pub const JOBS_LISTS: TableId = TableId(0x36);
/// Processes that are ready for assignment, by queue and priority.
pub const JOBS_QUEUES: TableId = TableId(0x37);
/// The executors that may run a process, for processes that name any.
pub const JOBS_TARGETS: TableId = TableId(0x38);
/// The outputs and errors of processes.
pub const JOBS_OUTCOMES: TableId = TableId(0x39);
/// The edges of workflows: members, parents and children.
pub const JOBS_EDGES: TableId = TableId(0x3a);
/// Deadlines, by colony and time.
pub const JOBS_DEADLINES: TableId = TableId(0x3b);
/// Attributes of processes.
pub const JOBS_ATTRIBUTES: TableId = TableId(0x3c);
/// The logs of processes and of executors.
pub const JOBS_LOGS: TableId = TableId(0x3d);
/// The messages on the channels of processes.
pub const JOBS_CHANNELS: TableId = TableId(0x3e);
/// Arguments packed for generators.
pub const JOBS_PACKED: TableId = TableId(0x3f);
/// Singleton rows: the policy, the last backlog position and the import progress.
pub const JOBS_SINGLETONS: TableId = TableId(0x60);
/// The entries waiting to be written to the history, by position.
pub const JOBS_BACKLOG: TableId = TableId(0x61);
/// The original IDs of imported objects, mapped in both directions.
pub const JOBS_ALIASES: TableId = TableId(0x62);
/// The expiry times of executor leases.
pub const JOBS_LEASES: TableId = TableId(0x63);
/// Processes by the IDs of their attributes.
pub const JOBS_ATTRIBUTE_IDS: TableId = TableId(0x64);
/// The limit on history bytes, and each colony's usage.
pub const JOBS_SPACE: TableId = TableId(0x65);
/// Running processes and the attempts that assigned them, mapped in both directions.
pub const JOBS_ATTEMPTS: TableId = TableId(0x66);
/// The nonces of recent requests, by time.
pub const JOBS_NONCES: TableId = TableId(0x67);
/// The order in which the deadlines of the colonies are served.
pub const JOBS_SCHEDULE: TableId = TableId(0x68);
/// Unfinished removals, cascades and sweeps.
pub const JOBS_TASKS: TableId = TableId(0x69);
/// Running processes, by executor and start time.
pub const JOBS_RUNNING: TableId = TableId(0x6a);
/// The inputs with which crons and generators started workflows.
pub const JOBS_INPUTS: TableId = TableId(0x6b);
/// Blueprints by colony, kind and location.
pub const JOBS_GROUPS: TableId = TableId(0x6c);
/// The number of stored nonces of each signer.
pub const JOBS_NONCE_COUNTS: TableId = TableId(0x6d);
/// The bytes that each colony holds in memory.
pub const JOBS_MEMORY: TableId = TableId(0x6e);

const fn table(id: TableId) -> TableSpec {
    TableSpec::compared(id, Jobs::ID).filled_by(KIND_BASE)
}

pub(super) const TABLES: &[TableSpec] = &[
    table(JOBS_META),
    table(JOBS_OBJECTS),
    table(JOBS_NAMES),
    table(JOBS_IDENTITIES),
    table(JOBS_PROCESSES),
    table(JOBS_GRAPHS),
    table(JOBS_LISTS),
    table(JOBS_QUEUES),
    table(JOBS_TARGETS),
    table(JOBS_OUTCOMES),
    table(JOBS_EDGES),
    table(JOBS_DEADLINES),
    table(JOBS_ATTRIBUTES),
    table(JOBS_LOGS),
    table(JOBS_CHANNELS),
    table(JOBS_PACKED),
    table(JOBS_SINGLETONS),
    table(JOBS_BACKLOG),
    table(JOBS_ALIASES),
    table(JOBS_LEASES),
    table(JOBS_ATTRIBUTE_IDS),
    table(JOBS_SPACE),
    table(JOBS_ATTEMPTS),
    table(JOBS_NONCES),
    table(JOBS_SCHEDULE),
    table(JOBS_TASKS),
    table(JOBS_RUNNING),
    table(JOBS_INPUTS),
    table(JOBS_GROUPS),
    table(JOBS_NONCE_COUNTS),
    table(JOBS_MEMORY),
];
