//! The jobs model: colonies with their executors, and the processes that these take, run and close.
//!
//! A process waits in a lane of its colony until an executor asks for work; it is given to exactly one, which closes it or
//! loses it at its deadline. Workflows are graphs of processes; crons and generators start them. What clients send as JSON
//! is kept as it came and never read here: a command says beside it what matters.
//!
//! See `command` for what can be asked, `reply` for what comes back, `access` for who may, `dispatch` for which function
//! applies a command, `turn` for the context that it gets, `process` and `graph` for the rows, `indexes` for all that follows from them, `lanes` for who gets what,
//! `timer` for what only a leader does, `query` for reads, `feed` for who waits.
//!
//! Invariants: whoever sent a command is judged in the log, by the tables that it changes; all indexes follow from the rows of
//! processes and graphs alone; what is due is due by the stamps of the entry that ends it, so that nothing is done twice.
//!
//! `docs/formats/jobs.md` specifies the bytes.

mod access;
mod aliases;
mod attempts;
mod attributes;
mod backlog;
mod blueprints;
mod channels;
mod codec;
mod command;
mod crons;
mod directory;
mod dispatch;
mod executors;
mod feed;
mod files;
mod generators;
mod graph;
mod ids;
pub mod import;
mod indexes;
mod lanes;
mod leases;
mod logs;
mod model;
mod nonces;
mod numbering;
mod objects;
mod parties;
mod policy;
mod process;
mod query;
mod removal;
mod reply;
mod rows;
mod schedule;
mod space;
pub mod tables;
mod timer;
mod turn;
mod work;
mod workflows;

pub use access::{Denied, Member, colony_owner, member, server_owner};
pub use aliases::{id_of, imported_as};
pub use attributes::{attribute_id, process_with};
pub use backlog::{Ended, Unwritten, backlog, last_position, written_position};
pub use blueprints::reconciling;
pub use channels::{CHANNEL_ENTRIES_MAX, CHANNEL_PAYLOAD_BYTES_MAX, Entry, entries};
pub use codec::{DecodeError, decode, encode};
pub use command::{
    Action, Attempt, Child, Command, GRAPH_PROCESSES_MAX, Job, Kept, NewBlueprint, NewCron, NewGenerator,
    Outcome, Recurring, Settings, Which,
};
pub use crons::joined;
pub use feed::{Event, Feed, Happened};
pub use files::{files, labels};
pub use graph::{Graph, GraphBody};
pub use ids::{Id, Identity, Number, Salt};
pub use lanes::{Needs, Placement, has_work, targets};
pub use leases::busy_executors;
pub use logs::{Log, LogQuery, LogsOf, log, logs};
pub use model::Jobs;
pub use nonces::{Nonce, is_known};
pub use numbering::number_at;
pub use objects::{Found, Object, What, find, get, list, number_of_objects};
pub use parties::{
    Blueprint, Change, Colony, Cron, Definition, Executor, ExecutorState, File, Function, Generator,
    Location, Snapshot, Spread, User,
};
pub use policy::{Policy, policy};
pub use process::{Limits, Process, State, Submitted, Tags};
pub use query::{
    Counts, ListOf, Meta, attributes, counts, graph_and_body, graph_of, graphs_of, members_of_graph, meta,
    outcome, parents_and_children, process_and_body, process_of, processes_of,
};
pub use reply::{Refusal, Reply};
pub use rows::{NAME_BYTES_MAX, Name, NameError};
pub use schedule::{Schedule, ScheduleError};
pub use space::{space_max, space_of};
pub use timer::Timer;
