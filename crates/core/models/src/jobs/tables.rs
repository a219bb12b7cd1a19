//! The tables of the jobs model, all of them equal on all members. `docs/formats/jobs.md` specifies the rows.

use quorate_store::TableId;

use super::Jobs;
use super::codec::KIND;
use crate::{Model, Table};

/// Who owns the cluster, its salt and settings, and the next number.
pub const JOBS_META: TableId = TableId(0x30);
/// Colonies, executors, users and all else that has a name, by number.
pub const JOBS_OBJECTS: TableId = TableId(0x31);
/// The same by kind, colony and name.
pub const JOBS_NAMES: TableId = TableId(0x32);
/// Executors and users by who they are.
pub const JOBS_IDENTITIES: TableId = TableId(0x33);
/// Processes by number.
pub const JOBS_PROCESSES: TableId = TableId(0x34);
/// Workflows by number.
pub const JOBS_GRAPHS: TableId = TableId(0x35);
/// Processes and workflows by colony, state and time.
pub const JOBS_LISTS: TableId = TableId(0x36);
/// Processes that an executor may take, by lane and priority.
pub const JOBS_LANES: TableId = TableId(0x37);
/// The executors that a process is for, where it names some.
pub const JOBS_TARGETS: TableId = TableId(0x38);
/// What processes came to.
pub const JOBS_OUTCOMES: TableId = TableId(0x39);
/// Members of workflows, parents and children.
pub const JOBS_EDGES: TableId = TableId(0x3a);
/// What is due, by time.
pub const JOBS_DEADLINES: TableId = TableId(0x3b);
/// Attributes of processes.
pub const JOBS_ATTRIBUTES: TableId = TableId(0x3c);
/// Logs of processes, and of executors beside them.
pub const JOBS_LOGS: TableId = TableId(0x3d);
/// What was said on the channels of processes.
pub const JOBS_CHANNELS: TableId = TableId(0x3e);
/// Arguments that wait in generators.
pub const JOBS_PACKED: TableId = TableId(0x3f);
/// The policy, the last position of the backlog, and how far an import is.
pub const JOBS_MARKS: TableId = TableId(0x60);
/// What waits to be written to the history, by position.
pub const JOBS_BACKLOG: TableId = TableId(0x61);
/// The ids of what was imported, both ways.
pub const JOBS_ALIASES: TableId = TableId(0x62);
/// When the leases of executors end.
pub const JOBS_LEASES: TableId = TableId(0x63);
/// Processes by the ids of their attributes.
pub const JOBS_ATTRIBUTE_IDS: TableId = TableId(0x64);
/// The bound on the bytes of history, and how many each colony has.
pub const JOBS_SPACE: TableId = TableId(0x65);
/// Processes that run and the attempts that assigned them, both ways.
pub const JOBS_ATTEMPTS: TableId = TableId(0x66);
/// Nonces of recent calls, by time.
pub const JOBS_NONCES: TableId = TableId(0x67);

const fn table(id: TableId) -> Table {
    Table::compared(id, Jobs::ID).filled_by(KIND)
}

pub(super) const TABLES: &[Table] = &[
    table(JOBS_META),
    table(JOBS_OBJECTS),
    table(JOBS_NAMES),
    table(JOBS_IDENTITIES),
    table(JOBS_PROCESSES),
    table(JOBS_GRAPHS),
    table(JOBS_LISTS),
    table(JOBS_LANES),
    table(JOBS_TARGETS),
    table(JOBS_OUTCOMES),
    table(JOBS_EDGES),
    table(JOBS_DEADLINES),
    table(JOBS_ATTRIBUTES),
    table(JOBS_LOGS),
    table(JOBS_CHANNELS),
    table(JOBS_PACKED),
    table(JOBS_MARKS),
    table(JOBS_BACKLOG),
    table(JOBS_ALIASES),
    table(JOBS_LEASES),
    table(JOBS_ATTRIBUTE_IDS),
    table(JOBS_SPACE),
    table(JOBS_ATTEMPTS),
    table(JOBS_NONCES),
];
