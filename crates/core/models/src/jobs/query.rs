//! Reads of the jobs tables, used by the API layer and by the model itself.

use std::ops::ControlFlow;

use quorate_store::{BodyLocation, Tables};
use serde::{Deserialize, Serialize};

use super::command::JobsSettings;
use super::graph::ProcessGraph;
use super::ids::{Identity, ObjectNumber, Salt};
use super::indexes::{ListKind, list_prefix};
use super::process::{Process, ProcessState, ProcessTags};
use super::queues::sortable_bytes;
use super::rows;
use super::tables::{
    JOBS_ATTRIBUTES, JOBS_EDGES, JOBS_GRAPHS, JOBS_LISTS, JOBS_META, JOBS_OUTCOMES, JOBS_PROCESSES,
};
use super::workflows::{EdgeKind, edge_prefix};

/// The cluster-wide state of the jobs model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsMeta {
    /// The server ID with which the cluster was bootstrapped.
    pub initial_server: Identity,
    /// The current server owner.
    pub server: Identity,
    pub salt: Salt,
    /// The most recently allocated object number.
    pub(super) last_number: u64,
    pub settings: JobsSettings,
}

impl JobsMeta {
    #[must_use]
    pub fn is_bootstrapped(&self) -> bool {
        self.initial_server != Identity::default()
    }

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

/// Returns a process and the location of its body.
#[must_use]
pub fn process_and_body(tables: &Tables, number: ObjectNumber) -> Option<(Process, BodyLocation)> {
    let entry = tables.get(JOBS_PROCESSES, &number.key())?;
    Some((rows::decode(entry.row), entry.body?))
}

#[must_use]
pub fn get_graph(tables: &Tables, number: ObjectNumber) -> Option<ProcessGraph> {
    tables.get(JOBS_GRAPHS, &number.key()).map(|entry| rows::decode(entry.row))
}

/// Returns a workflow and the location of its body, which names the initiator.
#[must_use]
pub fn graph_and_body(tables: &Tables, number: ObjectNumber) -> Option<(ProcessGraph, BodyLocation)> {
    let entry = tables.get(JOBS_GRAPHS, &number.key())?;
    Some((rows::decode(entry.row), entry.body?))
}

/// Returns the location of a process's outcome, or `None` if it has no output and no errors.
#[must_use]
pub fn outcome(tables: &Tables, number: ObjectNumber) -> Option<BodyLocation> {
    tables.get(JOBS_OUTCOMES, &number.key())?.body
}

pub(super) fn edges(tables: &Tables, from: ObjectNumber, kind: EdgeKind) -> Vec<ObjectNumber> {
    let prefix = edge_prefix(from, kind);
    let mut to = Vec::new();
    tables.scan(JOBS_EDGES, &prefix, rows::prefix_end(&prefix).as_deref(), &mut |_, entry| {
        to.push(ObjectNumber::from_key(entry.row));
        ControlFlow::Continue(())
    });
    to
}

#[must_use]
pub fn parents_and_children(
    tables: &Tables,
    process: ObjectNumber,
) -> (Vec<ObjectNumber>, Vec<ObjectNumber>) {
    (edges(tables, process, EdgeKind::Parent), edges(tables, process, EdgeKind::Child))
}

/// Returns the processes of a workflow, in the order of its specification.
#[must_use]
pub fn members_of_graph(tables: &Tables, graph: ObjectNumber) -> Vec<ObjectNumber> {
    edges(tables, graph, EdgeKind::Member)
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
    /// If set, selects only entries for which this function returns `tag`. Different strings can have the
    /// same tag.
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

/// Visits processes in listing order: waiting ones by priority, running ones by start time, and closed ones
/// newest first.
pub fn visit_processes(
    tables: &Tables,
    filter: &ListFilter,
    mut visit: impl FnMut(ObjectNumber) -> ControlFlow<()>,
) {
    scan(tables, ListKind::Process, filter, filter.state.is_closed(), &mut visit);
}

/// Visits workflows, newest first.
pub fn visit_graphs(
    tables: &Tables,
    filter: &ListFilter,
    mut visit: impl FnMut(ObjectNumber) -> ControlFlow<()>,
) {
    scan(tables, ListKind::Graph, filter, true, &mut visit);
}

fn scan(
    tables: &Tables,
    kind: ListKind,
    filter: &ListFilter,
    newest_first: bool,
    visit: &mut dyn FnMut(ObjectNumber) -> ControlFlow<()>,
) {
    let prefix = list_prefix(kind, filter.colony, filter.state);
    let mut from = prefix.clone();
    if filter.since > 0 {
        from.extend_from_slice(&sortable_bytes(i64::try_from(filter.since).unwrap_or(i64::MAX)));
    }
    let end = rows::prefix_end(&prefix);
    let mut visit_row = |key: &[u8], entry: quorate_store::RowRef<'_>| {
        let is_match = filter.tag_of.is_none_or(|tag| tag(&rows::decode(entry.row)) == filter.tag);
        if is_match {
            visit(ObjectNumber::from_key(&key[key.len() - 8..]))
        } else {
            ControlFlow::Continue(())
        }
    };
    if newest_first {
        tables.scan_reverse(JOBS_LISTS, &from, end.as_deref(), &mut visit_row);
    } else {
        tables.scan(JOBS_LISTS, &from, end.as_deref(), &mut visit_row);
    }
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
