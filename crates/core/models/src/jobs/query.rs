//! Reads: what faces show, and what the model itself looks at.

use std::ops::ControlFlow;

use quorate_store::{Location, Tables};
use serde::{Deserialize, Serialize};

use super::command::Settings;
use super::graph::Graph;
use super::ids::{Identity, Number, Salt};
use super::indexes::{Listed, list_prefix};
use super::lanes::ordered;
use super::process::{Process, State, Tags};
use super::rows;
use super::tables::{
    JOBS_ATTRIBUTES, JOBS_EDGES, JOBS_GRAPHS, JOBS_LISTS, JOBS_META, JOBS_OUTCOMES, JOBS_PROCESSES,
};
use super::workflows::{Role, edge_prefix};

/// What holds for the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The server id that the cluster was begun with.
    pub founder: Identity,
    /// The owner now.
    pub server: Identity,
    pub salt: Salt,
    /// The number that was given out last.
    pub(super) next: u64,
    pub settings: Settings,
}

impl Meta {
    #[must_use]
    pub fn is_founded(&self) -> bool {
        self.founder != Identity::default()
    }

    pub(super) fn sweeps(&self) -> bool {
        let Settings { stale_after_secs, retention_secs, closed_max, .. } = self.settings;
        stale_after_secs > 0 || retention_secs > 0 || closed_max > 0
    }
}

/// `None`: nobody owns the cluster yet.
#[must_use]
pub fn meta(tables: &Tables) -> Option<Meta> {
    tables.get(JOBS_META, b"").map(|entry| rows::read(entry.row))
}

#[must_use]
pub fn process_of(tables: &Tables, number: Number) -> Option<Process> {
    tables.get(JOBS_PROCESSES, &number.key()).map(|entry| rows::read(entry.row))
}

/// A process and what was submitted.
#[must_use]
pub fn process_and_body(tables: &Tables, number: Number) -> Option<(Process, Location)> {
    let entry = tables.get(JOBS_PROCESSES, &number.key())?;
    Some((rows::read(entry.row), entry.body?))
}

#[must_use]
pub fn graph_of(tables: &Tables, number: Number) -> Option<Graph> {
    tables.get(JOBS_GRAPHS, &number.key()).map(|entry| rows::read(entry.row))
}

/// A workflow and who submitted it.
#[must_use]
pub fn graph_and_body(tables: &Tables, number: Number) -> Option<(Graph, Location)> {
    let entry = tables.get(JOBS_GRAPHS, &number.key())?;
    Some((rows::read(entry.row), entry.body?))
}

/// What a process came to; `None`: nothing that was worth a word.
#[must_use]
pub fn outcome(tables: &Tables, number: Number) -> Option<Location> {
    tables.get(JOBS_OUTCOMES, &number.key())?.body
}

pub(super) fn edges(tables: &Tables, from: Number, role: Role) -> Vec<Number> {
    let prefix = edge_prefix(from, role);
    let mut to = Vec::new();
    tables.scan(JOBS_EDGES, &prefix, rows::end_of(&prefix).as_deref(), &mut |_, entry| {
        to.push(Number::of_key(entry.row));
        ControlFlow::Continue(())
    });
    to
}

#[must_use]
pub fn parents_and_children(tables: &Tables, process: Number) -> (Vec<Number>, Vec<Number>) {
    (edges(tables, process, Role::Parent), edges(tables, process, Role::Child))
}

/// The processes of a workflow, in the order of its specification.
#[must_use]
pub fn members_of_graph(tables: &Tables, graph: Number) -> Vec<Number> {
    edges(tables, graph, Role::Member)
}

/// The attributes of a process: each one's kind and key, and where its value is.
#[must_use]
pub fn attributes(tables: &Tables, process: Number) -> Vec<(u8, String, Location)> {
    let prefix = process.key();
    let mut found = Vec::new();
    tables.scan(JOBS_ATTRIBUTES, &prefix, rows::end_of(&prefix).as_deref(), &mut |key, entry| {
        let (kind, name) = key[prefix.len()..].split_first().expect("an attribute has a kind");
        let name = String::from_utf8_lossy(name).into_owned();
        found.extend(entry.body.map(|value| (*kind, name, value)));
        ControlFlow::Continue(())
    });
    found
}

/// Which processes or workflows of a colony.
#[derive(Clone, Copy, Debug)]
pub struct ListOf {
    pub colony: Number,
    pub state: State,
    /// Only those with such a tag. Tags may be equal where the texts are not.
    pub tagged: Option<fn(&Tags) -> u32>,
    pub tag: u32,
    /// Only what is listed at this time or later, in nanoseconds of wall time.
    pub since: u64,
}

impl ListOf {
    #[must_use]
    pub fn all(colony: Number, state: State) -> Self {
        Self { colony, state, tagged: None, tag: 0, since: 0 }
    }
}

/// Visits processes in the order in which they are shown: who waits by priority, who runs by start, closed ones the newest
/// first.
pub fn processes_of(tables: &Tables, which: &ListOf, mut visit: impl FnMut(Number) -> ControlFlow<()>) {
    scan(tables, Listed::Process, which, which.state.is_closed(), &mut visit);
}

/// Visits workflows, the newest first.
pub fn graphs_of(tables: &Tables, which: &ListOf, mut visit: impl FnMut(Number) -> ControlFlow<()>) {
    scan(tables, Listed::Graph, which, true, &mut visit);
}

fn scan(
    tables: &Tables,
    listed: Listed,
    which: &ListOf,
    newest_first: bool,
    visit: &mut dyn FnMut(Number) -> ControlFlow<()>,
) {
    let prefix = list_prefix(listed, which.colony, which.state);
    let mut from = prefix.clone();
    if which.since > 0 {
        from.extend_from_slice(&ordered(i64::try_from(which.since).unwrap_or(i64::MAX)));
    }
    let end = rows::end_of(&prefix);
    let mut each = |key: &[u8], entry: quorate_store::Entry<'_>| {
        let is_wanted = which.tagged.is_none_or(|tag| tag(&rows::read(entry.row)) == which.tag);
        if is_wanted { visit(Number::of_key(&key[key.len() - 8..])) } else { ControlFlow::Continue(()) }
    };
    if newest_first {
        tables.scan_reverse(JOBS_LISTS, &from, end.as_deref(), &mut each);
    } else {
        tables.scan(JOBS_LISTS, &from, end.as_deref(), &mut each);
    }
}

/// How many processes and workflows a colony has, by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub processes: [u64; 5],
    pub graphs: [u64; 5],
}

/// How many processes of a colony are in a state.
pub(super) fn number_in(tables: &Tables, colony: Number, state: State) -> u64 {
    number_listed(tables, Listed::Process, colony, state)
}

fn number_listed(tables: &Tables, listed: Listed, colony: Number, state: State) -> u64 {
    let prefix = list_prefix(listed, colony, state);
    tables.count(JOBS_LISTS, &prefix, rows::end_of(&prefix).as_deref())
}

#[must_use]
pub fn counts(tables: &Tables, colony: Number) -> Counts {
    let count = |listed, state| number_listed(tables, listed, colony, state);
    Counts {
        processes: State::ALL.map(|state| count(Listed::Process, state)),
        graphs: State::ALL.map(|state| count(Listed::Graph, state)),
    }
}
