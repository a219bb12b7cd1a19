//! Tasks: work whose size a client controls, such as a removal or a cascade through a workflow.
//!
//! A task starts within the command that causes it, and usually finishes there. If the command's work budget
//! runs out, the task is stored with its progress. The leader's `Expire` commands then continue it, with
//! other commands in between. Stored tasks are replicated, so they survive restarts and leader changes.
//!
//! The stored tasks of one colony that stem from the same command form a *group*.
//!
//! Invariants:
//!
//! - A group has a deadline exactly if it has a task.
//! - No task loads a body or can be rejected.

use quorate_ids::LogIndex;
use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::apply_context::{ApplyContext, StepResult};
use super::deadlines::{DeadlineKind, NextDeadline};
use super::ids::ObjectNumber;
use super::removal::{self, ListRemoval, ObjectRemoval};
use super::retention::{self, RetentionStage};
use super::tables::{JOBS_CHANNELS, JOBS_PACKED, JOBS_TASKS};
use super::workflows::{self, Cascade};
use super::{backlog, executors, logs, memory, rows};

/// The cause of a group of tasks: the log index of a command, or one of the constants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TaskCause(pub u64);

impl TaskCause {
    pub const RETENTION: Self = Self(0);
    /// The colony is already invisible, so no client waits for these tasks.
    pub const REMOVED_COLONY: Self = Self(u64::MAX);

    /// Returns whether a task with this cause is unfinished in any colony.
    pub fn is_pending(self, tables: &Tables) -> bool {
        rows::first_key(tables, JOBS_TASKS, &self.0.to_be_bytes()).is_some()
    }

    /// Returns whether a task with this cause is unfinished in `colony`.
    pub fn is_pending_in(self, tables: &Tables, colony: ObjectNumber) -> bool {
        rows::first_key(tables, JOBS_TASKS, &self.group_prefix(colony)).is_some()
    }

    fn group_prefix(self, colony: ObjectNumber) -> Vec<u8> {
        [self.0.to_be_bytes(), colony.key()].concat()
    }

    /// Calls `run`, and attributes the tasks that it starts to this cause.
    pub fn attribute(self, context: &mut ApplyContext<'_>, run: impl FnOnce(&mut ApplyContext<'_>)) {
        let outer = std::mem::replace(&mut context.cause, self);
        run(context);
        context.cause = outer;
    }
}

/// Returns whether the command at `index` has left work that is not finished yet. The API layer responds to
/// the client only once it is.
#[must_use]
pub fn has_unfinished_work(tables: &Tables, index: LogIndex) -> bool {
    TaskCause(index.0).is_pending(tables)
}

/// The data that a removal concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovedData {
    /// Processes and workflows. They are hidden at once, but still counted.
    Processes,
    /// Files, snapshots and other named objects.
    Objects,
}

/// Returns the commands whose removal of such data is unfinished in a colony. A read that would see a part of
/// the data waits for them.
#[must_use]
pub fn unfinished_removals(tables: &Tables, colony: ObjectNumber, data: RemovedData) -> Vec<LogIndex> {
    let examples = match data {
        RemovedData::Processes => vec![
            Task::RemoveMembers { graph: ObjectNumber(0), next: 0 },
            Task::RemoveListed(ListRemoval::default()),
        ],
        RemovedData::Objects => vec![Task::RemoveObjects(ObjectRemoval::default())],
    };
    let (mut indexes, mut next_cause) = (Vec::new(), TaskCause::RETENTION.0 + 1);
    while let Some(key) = rows::next_key(tables, JOBS_TASKS, b"", &next_cause.to_be_bytes())
        && let cause = TaskCause(ObjectNumber::from_key(&key).0)
        && cause != TaskCause::REMOVED_COLONY
    {
        let is_pending = |task: &Task| {
            let prefix = [&cause.group_prefix(colony)[..], &rows::encode(task)[..1]].concat();
            rows::first_key(tables, JOBS_TASKS, &prefix).is_some()
        };
        if examples.iter().any(is_pending) {
            indexes.push(LogIndex(cause.0));
        }
        next_cause = cause.0 + 1;
    }
    indexes
}

/// Returns whether a task is unfinished that a command up to `through` may have started.
pub(super) fn has_tasks_through(tables: &Tables, through: LogIndex) -> bool {
    tables.count(JOBS_TASKS, b"", Some(&through.0.to_be_bytes())) > 0
        || TaskCause::REMOVED_COLONY.is_pending(tables)
}

/// A task and its progress.
///
/// The tasks of a group run in the order of these variants. A task starts only tasks of earlier variants, so
/// it continues when those have finished.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Task {
    /// Removes the logs, attributes, channels and edges of a removed process.
    RemoveAttachments {
        process: ObjectNumber,
    },
    RemoveChannels {
        process: ObjectNumber,
    },
    /// Removes the packed arguments of a removed generator.
    RemoveArguments {
        generator: ObjectNumber,
    },
    /// Removes the processes of a removed workflow.
    RemoveMembers {
        graph: ObjectNumber,
        next: u64,
    },
    /// Counts the success of a process in each of its children.
    UnblockChildren {
        parent: ObjectNumber,
        next: u64,
    },
    EndMembers(Cascade),
    /// Takes away the processes that an executor started up to a wall clock time.
    ReleaseProcesses {
        executor: ObjectNumber,
        started_through: u64,
        is_timeout: bool,
    },
    RemoveObjects(ObjectRemoval),
    RemoveListed(ListRemoval),
    /// Removes the logs of a removed colony.
    RemoveLogs,
    TruncateBacklog {
        through: u64,
    },
    ApplyRetention(RetentionStage),
    /// Starts `ApplyRetention` in each colony, beginning at a key of the names table.
    SweepColonies {
        from: Vec<u8>,
    },
}

impl Task {
    /// Runs the task as far as the work budget allows, and stores it if it is unfinished.
    pub fn start(self, context: &mut ApplyContext<'_>, colony: ObjectNumber) {
        memory::charge_to(context, colony, |context| self.run_or_store(context, colony));
    }

    fn run_or_store(mut self, context: &mut ApplyContext<'_>, colony: ObjectNumber) {
        if self.run(context, colony).is_ok() {
            return;
        }
        let (cause, row) = (context.cause, rows::encode(&self));
        if !cause.is_pending_in(context.tables, colony) {
            let deadline = DeadlineKind::Tasks.of(colony, ObjectNumber(cause.0));
            deadline.set(context.tables, 0, context.timestamps.cluster_time.0.max(1));
        }
        // The first byte of the row is the index of the variant.
        let prefix = [&cause.group_prefix(colony)[..], &row[..1]].concat();
        let last = rows::last_key(context.tables, JOBS_TASKS, &prefix);
        let sequence = last.map_or(0, |key| ObjectNumber::from_key(&key[prefix.len()..]).0 + 1);
        context.tables.put(JOBS_TASKS, &[&prefix[..], &sequence.to_be_bytes()].concat(), &row, None);
    }

    fn run(&mut self, context: &mut ApplyContext<'_>, colony: ObjectNumber) -> StepResult {
        context.spend(1)?;
        match self {
            Self::RemoveAttachments { process } => removal::remove_attachments(context, colony, *process),
            Self::RemoveChannels { process } => {
                removal::remove_with_prefix(context, JOBS_CHANNELS, &process.key())
            }
            Self::RemoveArguments { generator } => {
                removal::remove_with_prefix(context, JOBS_PACKED, &generator.key())
            }
            Self::RemoveMembers { graph, next } => removal::remove_members(context, *graph, next),
            Self::UnblockChildren { parent, next } => workflows::unblock_children(context, *parent, next),
            Self::EndMembers(cascade) => cascade.run(context),
            Self::ReleaseProcesses { executor, started_through, is_timeout } => {
                executors::release_processes(context, *executor, *started_through, *is_timeout)
            }
            Self::RemoveObjects(removal) => removal.run(context),
            Self::RemoveListed(removal) => removal.run(context),
            Self::RemoveLogs => logs::remove_oldest_logs(context, colony, |_, _| true),
            Self::TruncateBacklog { through } => backlog::truncate(context, *through),
            Self::ApplyRetention(stage) => stage.run(context, colony),
            Self::SweepColonies { from } => retention::sweep_colonies(context, from),
        }
    }
}

/// Continues the group of tasks whose deadline is `due`. If it is still unfinished, it goes behind the
/// colony's other overdue deadlines.
pub(super) fn resume(context: &mut ApplyContext<'_>, due: NextDeadline) {
    let (cause, colony) = (TaskCause(due.deadline.number.0), due.deadline.colony);
    cause.attribute(context, |context| {
        while let Some(key) = rows::first_key(context.tables, JOBS_TASKS, &cause.group_prefix(colony)) {
            let entry = context.tables.get(JOBS_TASKS, &key).expect("the key was just returned by a scan");
            let mut task: Task = rows::decode(entry.row);
            if task.run(context, colony).is_err() {
                context.tables.put(JOBS_TASKS, &key, &rows::encode(&task), None);
                let now = context.timestamps.cluster_time.0;
                return due.deadline.set(context.tables, due.time, now);
            }
            context.tables.remove(JOBS_TASKS, &key);
        }
        due.deadline.set(context.tables, due.time, 0);
    });
}
