//! Reads of the jobs tables, used by the API layer and by the model itself.
//!
//! A *graph* is a workflow, which Colonies also calls a process graph. An *object number* is the model's
//! internal ID of a process, workflow or other object. A process is *closed* once it has ended.

use std::ops::ControlFlow;

use quorate_store::{BodyLocation, Tables};
use serde::{Deserialize, Serialize};

use super::access::colony_exists;
use super::command::JobsSettings;
use super::edges::EdgeKind;
use super::graph::ProcessGraph;
use super::ids::{Identity, ObjectNumber, Salt};
use super::indexes::{ListKind, list_prefix, listed_number};
use super::process::{Process, ProcessState, ProcessTags};
use super::queues::sortable_bytes;
use super::scan::{KeyRange, ScanCursor};
use super::tables::{
    JOBS_ATTRIBUTES, JOBS_GRAPHS, JOBS_INPUTS, JOBS_LISTS, JOBS_META, JOBS_OUTCOMES, JOBS_PROCESSES,
};
use super::{hiding, rows};

/// The cluster-wide state of the jobs model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsMeta {
    /// The server owner with which the cluster was bootstrapped.
    pub initial_server: Identity,
    /// The current server owner: the administrator who may add and remove colonies.
    pub server: Identity,
    /// The random value that makes object IDs specific to this cluster.
    pub salt: Salt,
    /// The most recently allocated object number.
    pub(super) last_number: u64,
    pub settings: JobsSettings,
    /// The bytes that count against `settings.memory_bytes_max`.
    pub memory_bytes: u64,
}

impl JobsMeta {
    #[must_use]
    pub fn is_bootstrapped(&self) -> bool {
        self.initial_server != Identity::default()
    }

    /// Returns whether these settings require a periodic clean-up of stale or old objects.
    pub(super) fn needs_sweeps(&self) -> bool {
        let JobsSettings { stale_after_secs, retention_secs, closed_max, .. } = self.settings;
        stale_after_secs > 0 || retention_secs > 0 || closed_max > 0
    }
}

/// Returns the cluster-wide state, or `None` if the cluster has no owner yet.
#[must_use]
pub fn meta(tables: &Tables) -> Option<JobsMeta> {
    tables.get(JOBS_META, b"").map(|entry| rows::decode(entry.row))
}

#[must_use]
pub fn get_process(tables: &Tables, number: ObjectNumber) -> Option<Process> {
    tables.get(JOBS_PROCESSES, &number.key()).map(|entry| rows::decode(entry.row))
}

/// Returns whether clients can see a process. If not, it was removed, perhaps with its colony or workflow,
/// and a later command reclaims its rows.
pub(super) fn is_visible(tables: &Tables, number: ObjectNumber, process: &Process) -> bool {
    match process.graph {
        Some(graph) => visible_graph(tables, graph).is_some(),
        None => colony_exists(tables, process.colony) && !hiding::is_process_hidden(tables, number, process),
    }
}

/// Returns a process, unless it has been removed.
#[must_use]
pub fn visible_process(tables: &Tables, number: ObjectNumber) -> Option<Process> {
    get_process(tables, number).filter(|process| is_visible(tables, number, process))
}

/// Returns a workflow, unless it has been removed.
#[must_use]
pub fn visible_graph(tables: &Tables, number: ObjectNumber) -> Option<ProcessGraph> {
    get_graph(tables, number).filter(|graph| {
        colony_exists(tables, graph.colony) && !hiding::is_graph_hidden(tables, number, graph)
    })
}

/// Returns the location of the [`StartInput`](super::StartInput) that a process receives, if any.
#[must_use]
pub fn start_input(tables: &Tables, process: &Process) -> Option<BodyLocation> {
    tables.get(JOBS_INPUTS, &process.graph.filter(|_| process.has_start_input)?.key())?.body
}

/// Returns the total number of a process's attributes, parents and children, without reading them all.
#[must_use]
pub fn process_part_count(tables: &Tables, process: ObjectNumber) -> usize {
    rows::count_with_prefix(tables, JOBS_ATTRIBUTES, &process.key()) as usize + edge_count(tables, process)
}

/// Returns the total number of a process's parents and children, without reading them all.
#[must_use]
pub fn edge_count(tables: &Tables, process: ObjectNumber) -> usize {
    EdgeKind::Parent.of(process).len(tables) + EdgeKind::Child.of(process).len(tables)
}

/// Returns the number of processes in a workflow, without reading them all.
#[must_use]
pub fn graph_size(tables: &Tables, graph: ObjectNumber) -> usize {
    EdgeKind::Member.of(graph).len(tables)
}

/// Returns a visible process and the location of its body.
#[must_use]
pub fn process_and_body(tables: &Tables, number: ObjectNumber) -> Option<(Process, BodyLocation)> {
    let entry = tables.get(JOBS_PROCESSES, &number.key())?;
    Some((rows::decode(entry.row), entry.body?)).filter(|(process, _)| is_visible(tables, number, process))
}

#[must_use]
pub fn get_graph(tables: &Tables, number: ObjectNumber) -> Option<ProcessGraph> {
    tables.get(JOBS_GRAPHS, &number.key()).map(|entry| rows::decode(entry.row))
}

/// Returns a visible workflow and the location of its body, which names the initiator.
#[must_use]
pub fn graph_and_body(tables: &Tables, number: ObjectNumber) -> Option<(ProcessGraph, BodyLocation)> {
    Some((visible_graph(tables, number)?, tables.get(JOBS_GRAPHS, &number.key())?.body?))
}

/// Returns the location of a process's first outcome, or `None` if it has no output and no errors.
#[must_use]
pub fn outcome(tables: &Tables, number: ObjectNumber) -> Option<BodyLocation> {
    tables.get(JOBS_OUTCOMES, &number.key())?.body
}

/// Returns the key of the errors of a process that had set an output before it failed.
pub(super) fn errors_key(number: ObjectNumber) -> Vec<u8> {
    [&number.key()[..], &[0]].concat()
}

/// Returns the locations of all outcomes of a process. One that failed can have both an output and errors.
#[must_use]
pub fn outcomes(tables: &Tables, number: ObjectNumber) -> Vec<BodyLocation> {
    let Some(first) = outcome(tables, number) else { return Vec::new() };
    let errors = tables.get(JOBS_OUTCOMES, &errors_key(number)).and_then(|entry| entry.body);
    [first].into_iter().chain(errors).collect()
}

#[must_use]
pub fn parents_and_children(
    tables: &Tables,
    process: ObjectNumber,
) -> (Vec<ObjectNumber>, Vec<ObjectNumber>) {
    let read = |kind: EdgeKind| kind.of(process).read(tables, usize::MAX);
    (read(EdgeKind::Parent), read(EdgeKind::Child))
}

/// Returns the processes of a workflow, in the order of its specification.
#[must_use]
pub fn members_of_graph(tables: &Tables, graph: ObjectNumber) -> Vec<ObjectNumber> {
    EdgeKind::Member.of(graph).read(tables, usize::MAX)
}

/// Returns the kind, key and value location of each attribute of a process.
#[must_use]
pub fn attributes(tables: &Tables, process: ObjectNumber) -> Vec<(u8, String, BodyLocation)> {
    let prefix = process.key();
    let mut attributes = Vec::new();
    tables.scan(JOBS_ATTRIBUTES, &prefix, rows::prefix_end(&prefix).as_deref(), &mut |key, entry| {
        let (kind, name) = key[prefix.len()..].split_first().expect("an attribute key contains a kind");
        let name = String::from_utf8_lossy(name).into_owned();
        attributes.extend(entry.body.map(|value| (*kind, name, value)));
        ControlFlow::Continue(())
    });
    attributes
}

/// A filter that selects processes or workflows of a colony.
#[derive(Clone, Copy, Debug)]
pub struct ListFilter {
    pub colony: ObjectNumber,
    pub state: ProcessState,
    /// If set, selects only entries for which this function returns `tag`. A tag is a short hash of a field,
    /// so different values can have the same tag.
    pub tag_of: Option<fn(&ProcessTags) -> u32>,
    pub tag: u32,
    /// Selects only entries whose sort key is at or after this wall clock time, in nanoseconds.
    pub since: u64,
}

impl ListFilter {
    #[must_use]
    pub fn all(colony: ObjectNumber, state: ProcessState) -> Self {
        Self { colony, state, tag_of: None, tag: 0, since: 0 }
    }
}

/// Visits the next page of processes in listing order: waiting ones by priority, running ones by start time,
/// and closed ones newest first.
pub fn visit_processes(
    tables: &Tables,
    filter: &ListFilter,
    cursor: &mut ScanCursor,
    mut visit: impl FnMut(ObjectNumber) -> ControlFlow<()>,
) {
    scan(tables, ListKind::Process, filter, cursor, filter.state.is_closed(), &mut visit);
}

/// Visits the next page of workflows, newest first.
pub fn visit_graphs(
    tables: &Tables,
    filter: &ListFilter,
    cursor: &mut ScanCursor,
    mut visit: impl FnMut(ObjectNumber) -> ControlFlow<()>,
) {
    scan(tables, ListKind::Graph, filter, cursor, true, &mut visit);
}

fn scan(
    tables: &Tables,
    kind: ListKind,
    filter: &ListFilter,
    cursor: &mut ScanCursor,
    newest_first: bool,
    visit: &mut dyn FnMut(ObjectNumber) -> ControlFlow<()>,
) {
    let prefix = list_prefix(kind, filter.colony, filter.state);
    let mut from = prefix.clone();
    if filter.since > 0 {
        from.extend_from_slice(&sortable_bytes(i64::try_from(filter.since).unwrap_or(i64::MAX)));
    }
    let range =
        KeyRange { table: JOBS_LISTS, from, end: rows::prefix_end(&prefix), is_reversed: newest_first };
    cursor.next_page(tables, range, |key, entry| {
        let is_match = filter.tag_of.is_none_or(|tag| tag(&rows::decode(entry.row)) == filter.tag);
        let number = listed_number(key);
        let is_visible = || match kind {
            ListKind::Process => visible_process(tables, number).is_some(),
            ListKind::Graph => visible_graph(tables, number).is_some(),
        };
        if is_match && is_visible() { visit(number) } else { ControlFlow::Continue(()) }
    });
}

/// The numbers of processes and workflows in a colony, by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ColonyCounts {
    pub processes: [u64; 5],
    pub graphs: [u64; 5],
}

/// Returns the number of a colony's processes that are in `state`.
pub(super) fn count_processes(tables: &Tables, colony: ObjectNumber, state: ProcessState) -> u64 {
    count_listed(tables, ListKind::Process, colony, state)
}

fn count_listed(tables: &Tables, kind: ListKind, colony: ObjectNumber, state: ProcessState) -> u64 {
    let prefix = list_prefix(kind, colony, state);
    tables.count(JOBS_LISTS, &prefix, rows::prefix_end(&prefix).as_deref())
}

#[must_use]
pub fn counts(tables: &Tables, colony: ObjectNumber) -> ColonyCounts {
    let count = |kind, state| count_listed(tables, kind, colony, state);
    ColonyCounts {
        processes: ProcessState::ALL.map(|state| count(ListKind::Process, state)),
        graphs: ProcessState::ALL.map(|state| count(ListKind::Graph, state)),
    }
}
