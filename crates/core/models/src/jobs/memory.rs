//! The quota on the rows that colonies hold in memory.
//!
//! No action reports what it adds or removes. The store knows the size of each table, and whatever the tables
//! grow or shrink is charged to the colony on whose behalf the command is working at that moment.
//!
//! Queue rows are the exception. They are much larger than the rows of a blocked or running process, and
//! appear in commands that cannot be rejected. A process is therefore charged for them as long as it is open.
//!
//! Invariant: the total in [`JobsMeta`](super::JobsMeta) is the sum of the colonies' rows in `JOBS_MEMORY`.

use quorate_store::{TableId, Tables};

use super::access;
use super::apply_context::ApplyContext;
use super::command::{JobsAction, Selection};
use super::ids::ObjectNumber;
use super::object_rows::{Cron, File, Function, Generator, Snapshot};
use super::objects::{self, NamedObject};
use super::query::{get_graph, get_process};
use super::result::JobsRejection;
use super::rows;
use super::tables::{
    JOBS_BACKLOG, JOBS_MEMORY, JOBS_META, JOBS_NONCE_COUNTS, JOBS_NONCES, JOBS_QUEUES, JOBS_SCHEDULE,
    JOBS_SINGLETONS, JOBS_SPACE, TABLES,
};

/// What is counted for each row in addition to its key and content: its index entry and body location.
pub(super) const ROW_OVERHEAD_BYTES: u64 = 24;
/// The queues are charged in advance. The other tables have a few rows per colony, or their own limits on
/// rows of a fixed size.
const UNMEASURED_TABLES: [TableId; 9] = [
    JOBS_QUEUES,
    JOBS_META,
    JOBS_SINGLETONS,
    JOBS_BACKLOG,
    JOBS_SPACE,
    JOBS_NONCES,
    JOBS_NONCE_COUNTS,
    JOBS_SCHEDULE,
    JOBS_MEMORY,
];

/// What an action may add to its colony.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Growth {
    /// New work or data.
    Data,
    /// An executor or its functions. A full colony still needs them to finish its work.
    Workers,
    /// At most a few rows for something that was already admitted, or anything that the server owner adds.
    Exempt,
}

/// The colony that is being charged, and the changes that have not been written to its row yet.
pub(super) struct MemoryAccount {
    pub colony: ObjectNumber,
    /// The size of the measured tables when the colony's row was last brought up to date.
    measured_bytes: u64,
    /// The change in the size of the queue rows that are charged in advance.
    pub queue_bytes: i64,
}

impl MemoryAccount {
    pub fn new(tables: &Tables) -> Self {
        Self { colony: ObjectNumber(0), measured_bytes: measure(tables), queue_bytes: 0 }
    }
}

fn measure(tables: &Tables) -> u64 {
    let measured = TABLES.iter().filter(|table| !UNMEASURED_TABLES.contains(&table.id));
    measured.map(|table| tables.row_bytes(table.id) + tables.len(table.id) * ROW_OVERHEAD_BYTES).sum()
}

/// Returns the bytes that count against a colony's share. The rows of the colonies themselves belong to
/// colony 0.
#[must_use]
pub fn memory_used(tables: &Tables, colony: ObjectNumber) -> u64 {
    tables.get(JOBS_MEMORY, &colony.key()).map_or(0, |entry| rows::decode(entry.row))
}

/// Writes the changes so far to the row of the colony that is being charged.
pub(super) fn settle(context: &mut ApplyContext<'_>) {
    let (account, measured) = (&mut context.memory, measure(context.tables));
    let before = std::mem::replace(&mut account.measured_bytes, measured);
    let change = measured.wrapping_sub(before).cast_signed() + std::mem::take(&mut account.queue_bytes);
    if change == 0 {
        return;
    }
    let before = memory_used(context.tables, account.colony);
    let after = before.saturating_add_signed(change);
    context.meta.memory_bytes = context.meta.memory_bytes - before + after;
    if after == 0 {
        context.tables.remove(JOBS_MEMORY, &account.colony.key());
    } else {
        context.tables.put(JOBS_MEMORY, &account.colony.key(), &rows::encode(&after), None);
    }
}

/// Calls `run`, and charges what it adds or removes to `colony`.
pub(super) fn charge_to<'a, T>(
    context: &mut ApplyContext<'a>,
    colony: ObjectNumber,
    run: impl FnOnce(&mut ApplyContext<'a>) -> T,
) -> T {
    if context.memory.colony == colony {
        return run(context);
    }
    settle(context);
    let outer = std::mem::replace(&mut context.memory.colony, colony);
    let value = run(context);
    settle(context);
    context.memory.colony = outer;
    value
}

/// Rejects growth of a colony that has used its share, which is a multiple of what is still free. A single
/// colony can thus fill three quarters of the quota, and a small colony can grow until almost none is left.
pub(super) fn check_share(
    context: &ApplyContext<'_>,
    colony: ObjectNumber,
    growth: Growth,
) -> Result<(), JobsRejection> {
    let bytes_max = context.meta.settings.memory_bytes_max;
    let multiple = match growth {
        Growth::Data => 3,
        Growth::Workers => 7,
        Growth::Exempt => return Ok(()),
    };
    let share = bytes_max.saturating_sub(context.meta.memory_bytes).saturating_mul(multiple);
    // The action itself rejects an unknown colony, which is colony 0 here.
    if bytes_max > 0 && colony.0 != 0 && memory_used(context.tables, colony) >= share {
        return Err(JobsRejection::MemoryFull { bytes_max });
    }
    Ok(())
}

/// The colony that an action changes, and what it may add there.
pub(super) struct ActionSubject {
    /// 0 if the action names no existing colony, or if it selects the colonies to charge by itself.
    pub colony: ObjectNumber,
    pub growth: Growth,
}

pub(super) fn subject_of(tables: &Tables, action: &JobsAction) -> ActionSubject {
    use Growth::{Data, Exempt, Workers};
    use JobsAction as Action;
    fn owner<O: NamedObject>(tables: &Tables, number: ObjectNumber) -> Option<ObjectNumber> {
        objects::get::<O>(tables, number).map(|stored| stored.value.colony())
    }
    let named = |name| access::colony(tables, name).ok().map(|colony| colony.number);
    let of_process = |number| get_process(tables, number).map(|process| process.colony);
    let (colony, growth) = match action {
        Action::AddExecutor { colony, .. } | Action::AddFunction { colony, .. } => (named(colony), Workers),
        Action::AddUser { colony, .. }
        | Action::AddLocation { colony, .. }
        | Action::Submit { colony, .. }
        | Action::AddExecutorLog { colony, .. }
        | Action::SubmitGraph { colony, .. }
        | Action::AddFile { colony, .. }
        | Action::AddSnapshot { colony, .. }
        | Action::AddDefinition { colony, .. } => (named(colony), Data),
        Action::AddCron(new) => (named(&new.colony), Data),
        Action::AddGenerator(new) => (named(&new.colony), Data),
        Action::AddBlueprint(new) | Action::UpdateBlueprint(new) => (named(&new.colony), Data),
        Action::AddAttribute { process, .. }
        | Action::AddLog { process, .. }
        | Action::AppendToChannel { process, .. } => (of_process(*process), Data),
        Action::AddChild(child) => (of_process(child.parent), Data),
        Action::Pack { generator, .. } => (owner::<Generator>(tables, *generator), Data),
        Action::SetExecutorApproval { colony, .. }
        | Action::RemoveExecutor { colony, .. }
        | Action::DescribeExecutor { colony, .. }
        | Action::RemoveUser { colony, .. }
        | Action::ChangeMember { colony, .. }
        | Action::RemoveLocation { colony, .. }
        | Action::Assign { colony, .. }
        | Action::RemoveProcesses(Selection::All { colony, .. })
        | Action::RemoveGraphs(Selection::All { colony, .. })
        | Action::RemoveFiles { colony, .. }
        | Action::RemoveSnapshots { colony }
        | Action::RemoveDefinition { colony, .. }
        | Action::DescribeBlueprint { colony, .. }
        | Action::RemoveBlueprint { colony, .. } => (named(colony), Exempt),
        Action::Unassign { process, .. }
        | Action::SetOutput { process, .. }
        | Action::Close { process, .. }
        | Action::Cancel { process }
        | Action::RemoveProcesses(Selection::One(process)) => (of_process(*process), Exempt),
        Action::CancelGraph { graph } | Action::RemoveGraphs(Selection::One(graph)) => {
            (get_graph(tables, *graph).map(|graph| graph.colony), Exempt)
        }
        // Crons and generators check the share themselves when they start a workflow.
        Action::RunCron { cron } | Action::FireCron { cron, .. } | Action::RemoveCron { cron } => {
            (owner::<Cron>(tables, *cron), Exempt)
        }
        Action::FlushGenerator { generator, .. } | Action::RemoveGenerator { generator } => {
            (owner::<Generator>(tables, *generator), Exempt)
        }
        Action::RemoveFunction { function } => (owner::<Function>(tables, *function), Exempt),
        Action::RemoveFile { file } => (owner::<File>(tables, *file), Exempt),
        Action::RemoveSnapshot { snapshot } => (owner::<Snapshot>(tables, *snapshot), Exempt),
        Action::Bootstrap { .. }
        | Action::Configure(_)
        | Action::ChangeServer { .. }
        | Action::AddColony { .. }
        | Action::RemoveColony { .. }
        | Action::ChangeColony { .. }
        | Action::Pause { .. }
        | Action::Expire { .. }
        | Action::SetPolicy(_)
        | Action::MarkWritten { .. }
        | Action::RenewLease
        | Action::Import(_)
        | Action::SetSpace { .. }
        | Action::UseNonce(_) => (None, Exempt),
    };
    ActionSubject { colony: colony.unwrap_or_default(), growth }
}
