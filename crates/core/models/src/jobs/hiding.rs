//! Makes a "remove all" command take effect at once, although its task removes the objects in steps.
//!
//! While the task is unfinished, a marker in the lists table describes what it will remove. Everything that
//! a marker selects is treated as removed.
//!
//! Invariant: a hidden object does not leave the selection. Clients cannot change it, and a timeout or an
//! assignment that reaches it removes it instead.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::graph::ProcessGraph;
use super::ids::ObjectNumber;
use super::indexes::{ListKind, list_prefix};
use super::process::{Process, ProcessState};
use super::rows;
use super::tables::JOBS_LISTS;

/// The first byte of a marker's key, which no list uses. The prefix of the selected list keys follows.
const MARKER: u8 = 2;

/// What a removal selects within its lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RemovalBound {
    /// Objects with a greater number were created after the command.
    pub through: ObjectNumber,
    /// Objects that entered their state after this wall clock time were not in the selected one.
    pub entered_through: u64,
}

impl RemovalBound {
    pub fn selects(self, number: ObjectNumber, entered_state: u64) -> bool {
        number <= self.through && entered_state <= self.entered_through
    }

    /// Hides the selected objects. This replaces the marker of an earlier removal, which selects a subset.
    pub fn mark(self, tables: &mut Tables, prefix: &[u8]) {
        tables.put(JOBS_LISTS, &marker_key(prefix), &rows::encode(&self), None);
    }

    /// Removes the marker, unless a later removal has replaced it.
    pub fn unmark(self, tables: &mut Tables, prefix: &[u8]) {
        if marker(tables, prefix) == Some(self) {
            tables.remove(JOBS_LISTS, &marker_key(prefix));
        }
    }
}

fn marker_key(prefix: &[u8]) -> Vec<u8> {
    [&[MARKER], prefix].concat()
}

fn marker(tables: &Tables, prefix: &[u8]) -> Option<RemovalBound> {
    tables.get(JOBS_LISTS, &marker_key(prefix)).map(|entry| rows::decode(entry.row))
}

/// Returns the markers for one state of a list and for all of its states.
fn markers(
    tables: &Tables,
    kind: ListKind,
    colony: ObjectNumber,
    state: ProcessState,
) -> impl Iterator<Item = RemovalBound> {
    let prefix = list_prefix(kind, colony, state);
    [marker(tables, &prefix), marker(tables, &prefix[..prefix.len() - 1])].into_iter().flatten()
}

/// Returns whether a process that belongs to no workflow is waiting for its removal.
pub(super) fn is_process_hidden(tables: &Tables, number: ObjectNumber, process: &Process) -> bool {
    markers(tables, ListKind::Process, process.colony, process.state)
        .any(|bound| bound.selects(number, process.entered_state()))
}

pub(super) fn is_graph_hidden(tables: &Tables, number: ObjectNumber, graph: &ProcessGraph) -> bool {
    markers(tables, ListKind::Graph, graph.colony, graph.state())
        .any(|bound| bound.selects(number, graph.entered_state))
}
