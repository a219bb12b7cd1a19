//! The jobs model: colonies, their executors, and the processes that the executors run.
//!
//! A process waits in a queue of its colony until an executor requests work. It is assigned to exactly one
//! executor, which either closes it or loses it at its deadline. Workflows are graphs of processes, and crons
//! and generators start them. JSON from clients is stored verbatim and never parsed here; a command carries
//! the relevant fields separately.
//!
//! See `command` for the commands, `result` for their results, `access` for authorization, `dispatch` for the
//! function that applies each command, `apply_context` for the context that it receives, `process` and
//! `graph` for the rows, `indexes` for the data derived from them, `queues` for assignment order, `tasks` for
//! work that takes several commands, `hiding` for its visibility, `deadlines` and `timer` for the leader's timers,
//! `query` for reads, and `feed` for notifying waiters.
//!
//! Invariants:
//! - A command is authorized when it is applied, against the same tables that it changes.
//! - The work of a command does not grow with the amount of stored data.
//! - All indexes are derived from the process and graph rows alone.
//! - Whether a deadline has passed is decided by the timestamps of the entry that acts on it, so nothing is
//!   done twice.
//!
//! `docs/formats/jobs.md` specifies the encoding.

mod access;
mod aliases;
mod apply_context;
mod attempts;
mod attributes;
mod backlog;
mod blueprints;
mod channels;
mod codec;
mod colonies;
mod command;
mod crons;
mod deadlines;
mod dispatch;
mod edges;
mod executors;
mod expiry;
mod feed;
mod files;
mod generators;
mod graph;
mod hiding;
mod ids;
pub mod import;
mod indexes;
mod leases;
mod lifecycle;
mod logs;
mod memory;
mod model;
mod nonces;
mod numbering;
mod object_rows;
mod objects;
mod policy;
mod process;
mod query;
mod queues;
mod removal;
mod result;
mod retention;
mod rows;
mod scan;
mod schedule;
mod space;
pub mod tables;
mod tasks;
mod timer;
mod workflows;

pub use access::{
    AccessDenied, ColonyMember, check_colony_owner, check_member, check_server_owner, is_in_colony,
};
pub use aliases::{id_of, number_by_alias};
pub use apply_context::STEP_WORK_MAX;
pub use attributes::{attribute_id, process_of_attribute};
pub use backlog::{BacklogEntry, HistoryItem, backlog, last_position, written_position};
pub use blueprints::BLUEPRINT_CHANGES_MAX;
pub use blueprints::reconcile_cron_name;
pub use channels::{CHANNEL_ENTRIES_MAX, CHANNEL_PAYLOAD_BYTES_MAX, ChannelEntry, entries};
pub use codec::{DecodeError, decode, encode};
pub use command::{
    AssignAttempt, Command, GRAPH_PROCESSES_MAX, JobSpec, JobsAction, JobsSettings, JsonDocument,
    NewBlueprint, NewChild, NewCron, NewGenerator, ProcessOutcome, Selection, WorkflowTemplate,
};
pub use crons::concat_json_arrays;
pub use feed::{Feed, JobsEvent, JobsEventKind};
pub use generators::GENERATOR_ARGUMENTS_MAX;
pub use graph::{GraphBody, ProcessGraph, START_INPUT_BYTES_MAX, StartInput};
pub use ids::{Identity, ObjectId, ObjectNumber, Salt};
pub use leases::busy_executors;
pub use logs::{LogMessage, LogQuery, LogSource, log, visit_logs};
pub use memory::memory_used;
pub use model::Jobs;
pub use nonces::{Nonce, is_known_identity};
pub use numbering::number_at;
pub use object_rows::{
    Blueprint, BlueprintChange, BlueprintDefinition, Colony, Cron, DurationStats, Executor, ExecutorState,
    File, Function, Generator, Location, Snapshot, User,
};
pub use objects::{
    NamedObject, ObjectKind, StoredObject, count_objects, find, get, list, visible_object, visit_objects,
};
pub use policy::{JobsPolicy, policy};
pub use process::{Process, ProcessBody, ProcessLimits, ProcessState, ProcessTags};
pub use query::{
    ColonyCounts, JobsMeta, ListFilter, attributes, counts, edge_count, get_graph, get_process,
    graph_and_body, graph_size, members_of_graph, meta, outcome, outcomes, parents_and_children,
    process_and_body, process_part_count, start_input, visible_graph, visible_process, visit_graphs,
    visit_processes,
};
pub use queues::{Placement, Resources, has_work, targets};
pub use result::{JobsRejection, JobsResult};
pub use rows::{NAME_BYTES_MAX, Name, NameError};
pub use scan::ScanCursor;
pub use schedule::{Schedule, ScheduleError};
pub use space::{space_max, space_used};
pub use tasks::{RemovedData, has_unfinished_work, unfinished_removals};
pub use timer::JobsTimer;
