//! The primitive changes that make up commands, and the history that they record.
//!
//! Invariants:
//!
//! - Every value that an event in the history refers to is readable. `TREE_VALUES` stores it under the index
//!   that created it, until the last such event is removed.
//! - A node's record is retired once neither `TREE` nor `TREE_VALUES` refers to it.
//! - A detached subtree is unreachable immediately. The same command removes a bounded number of its rows,
//!   and the leader's `Expire` commands remove the rest.

use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_ids::{TreeIndex, WallTime};
use quorate_store::{BodyLocation, RecordOwners, Tables};

use super::nodes::{StoredNode, is_empty_dir, value_at};
use super::path::Path;
use super::result::{Node, TreeAction, TreeEvent, Value};
use super::rows::{
    DirId, EventRow, NodeExpiry, NodeRow, PreviousRow, TreeState, ValueState, deadline_key, event_key,
    node_key, number_prefix_end, read_event_key, write_parent,
};
use crate::scans;
use crate::tree::tables::{TREE, TREE_DEADLINES, TREE_DIRS, TREE_EVENTS, TREE_ORPHANS, TREE_VALUES};

/// The length of a name or path that counts as much work as one record.
const BYTES_PER_RECORD: usize = 1024;

/// The work that a command may still do, in records.
pub(super) struct WorkAllowance {
    /// Once this is used up, the command continues in its next slice.
    pub slice: usize,
    /// Once this is used up, expiry and sweeping are left to later commands. This determines the contents of
    /// the tables, so it is the same on all members.
    pub command: usize,
}

impl WorkAllowance {
    pub(super) fn is_exhausted(&self) -> bool {
        self.slice == 0 || self.command == 0
    }

    pub(super) fn spend(&mut self, records: usize, bytes: usize) {
        let cost = records + bytes / BYTES_PER_RECORD;
        self.slice = self.slice.saturating_sub(cost);
        self.command = self.command.saturating_sub(cost);
    }
}

/// A change in progress. It gets the index after the current one.
pub(super) struct TreeChange<'a> {
    pub tables: &'a mut Tables,
    pub state: &'a mut TreeState,
    pub scratch: &'a mut Vec<u8>,
    pub wall_time: WallTime,
}

impl TreeChange<'_> {
    pub(super) fn index(&self) -> u64 {
        self.state.index + 1
    }

    /// Creates the missing directories of `path`, and returns the ID of the last one.
    pub(super) fn make_directories(&mut self, path: &Path, existing: (DirId, usize)) -> DirId {
        let (mut dir, depth) = existing;
        for name in path.parts().skip(depth) {
            dir = self.make_directory(dir, name, None);
        }
        dir
    }

    fn make_directory(&mut self, parent: DirId, name: &[u8], lifetime: Option<NodeExpiry>) -> DirId {
        let dir = self.allocate_directory(parent, name);
        let index = self.index();
        let row = NodeRow { created: index, modified: index, dir: Some(dir), lifetime };
        self.put_row(&node_key(parent, name), &row, None);
        dir
    }

    /// Allocates an ID for a new directory and records its parent.
    pub(super) fn allocate_directory(&mut self, parent: DirId, name: &[u8]) -> DirId {
        let dir = DirId(self.state.next_dir);
        self.state.next_dir += 1;
        write_parent(parent, self.scratch);
        self.tables.put(TREE_DIRS, &node_key(dir, name), self.scratch, None);
        dir
    }

    pub(super) fn put_row(&mut self, key: &[u8], row: &NodeRow, body: Option<BodyLocation>) {
        if let Some(lifetime) = row.lifetime {
            self.tables.put(TREE_DEADLINES, &deadline_key(lifetime.deadline, key), &[], None);
        }
        row.encode(self.scratch);
        self.tables.put(TREE, key, self.scratch, body);
    }

    /// Writes a file's row, and its value unless that is empty.
    pub(super) fn put_file(&mut self, key: &[u8], row: &NodeRow, value: &[u8]) {
        let body = (!value.is_empty()).then(|| {
            let creator_index = row.modified.to_be_bytes();
            let owners = RecordOwners { first: (TREE, key), second: Some((TREE_VALUES, &creator_index)) };
            let body = self.tables.append(owners, &[value]);
            self.put_value(row.modified, ValueState::Current, body);
            body
        });
        self.put_row(key, row, body);
    }

    fn drop_deadline(&mut self, key: &[u8], row: &NodeRow) {
        if let Some(lifetime) = row.lifetime {
            self.tables.remove(TREE_DEADLINES, &deadline_key(lifetime.deadline, key));
        }
    }

    /// Writes the node `name` in `parent`: a file with the creation index `created`, or a new directory if
    /// `value` is `None`. `old` is the node being replaced, which must be a file.
    pub(super) fn write_node(
        &mut self,
        parent: DirId,
        name: &[u8],
        value: Option<&[u8]>,
        lifetime: Option<NodeExpiry>,
        old: Option<&StoredNode>,
        created: u64,
    ) {
        let key = node_key(parent, name);
        if let Some(old) = old {
            self.drop_deadline(&key, &old.row);
            self.supersede(old);
        }
        let row = NodeRow { created, modified: self.index(), dir: None, lifetime };
        match value {
            Some(value) => self.put_file(&key, &row, value),
            None => _ = self.make_directory(parent, name, lifetime),
        }
    }

    /// Sets or clears a directory's TTL without changing its indexes.
    pub(super) fn set_lifetime(&mut self, node: &StoredNode, lifetime: Option<NodeExpiry>) {
        self.drop_deadline(&node.key, &node.row);
        self.put_row(&node.key, &NodeRow { lifetime, ..node.row }, node.body);
    }

    fn put_value(&mut self, creator_index: u64, state: ValueState, body: BodyLocation) {
        state.encode(self.scratch);
        self.tables.put(TREE_VALUES, &creator_index.to_be_bytes(), self.scratch, Some(body));
    }

    /// Marks a file's value as superseded by this change, whose event refers to it as the previous value.
    fn supersede(&mut self, old: &StoredNode) {
        if let Some(body) = old.body {
            self.put_value(old.row.modified, ValueState::Superseded(self.index()), body);
        }
    }

    /// Detaches a node from the tree. The contents of a directory become unreachable immediately, and
    /// [`remove_orphans`] removes them.
    pub(super) fn detach(&mut self, name: &[u8], node: &StoredNode) {
        self.drop_deadline(&node.key, &node.row);
        self.supersede(node);
        if let Some(dir) = node.row.dir {
            mark_orphaned(self.tables, dir, name);
        }
        self.tables.remove(TREE, &node.key);
    }

    /// Completes the change by advancing the index and adding its event to the history.
    pub(super) fn record(
        &mut self,
        action: TreeAction,
        refresh: bool,
        node: Node,
        previous: Option<Node>,
    ) -> Arc<TreeEvent> {
        let index = self.index();
        self.state.index = index;
        let row = EventRow {
            action,
            dir: node.dir,
            refresh,
            created: node.created.0,
            wall_time: self.wall_time,
            expiration: node.expiration,
            previous: previous.as_ref().map(|node| PreviousRow {
                dir: node.dir,
                created: node.created.0,
                modified: node.modified.0,
                expiration: node.expiration,
            }),
        };
        row.encode(index, self.scratch);
        self.tables.put(TREE_EVENTS, &event_key(index, &node.path), self.scratch, None);
        let wall_time = self.wall_time;
        Arc::new(TreeEvent { action, index: TreeIndex(index), node, previous, wall_time, refresh })
    }
}

/// Removes a detached directory's parent link and queues its contents for removal.
fn mark_orphaned(tables: &mut Tables, dir: DirId, name: &[u8]) {
    tables.remove(TREE_DIRS, &node_key(dir, name));
    if !is_empty_dir(tables, dir) {
        tables.put(TREE_ORPHANS, &dir.key(), &[], None);
    }
}

/// Removes detached nodes within the allowance. Returns whether the command is done with them.
pub(super) fn remove_orphans(tables: &mut Tables, scratch: &mut Vec<u8>, work: &mut WorkAllowance) -> bool {
    loop {
        if work.command == 0 {
            return true;
        }
        let first = scans::first(tables, TREE_ORPHANS, (&[], None), |key, _| DirId::from_key(key));
        let Some(dir) = first else { return true };
        if work.slice == 0 {
            return false;
        }
        let (mut children, end) = (Vec::new(), number_prefix_end(dir.0));
        tables.scan(TREE, &dir.key(), end.as_ref().map(|end| &end[..]), &mut |key, entry| {
            children.push(StoredNode::from_entry(key.to_vec(), entry));
            work.spend(1, key.len());
            if work.is_exhausted() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        children.iter().for_each(|child| drop_orphan(tables, scratch, child));
        if is_empty_dir(tables, dir) {
            tables.remove(TREE_ORPHANS, &dir.key());
        }
    }
}

fn drop_orphan(tables: &mut Tables, scratch: &mut Vec<u8>, child: &StoredNode) {
    if let Some(lifetime) = child.row.lifetime {
        tables.remove(TREE_DEADLINES, &deadline_key(lifetime.deadline, &child.key));
    }
    if let Some(dir) = child.row.dir {
        mark_orphaned(tables, dir, &child.key[8..]);
    }
    if let Some(body) = child.body {
        let creator_index = child.row.modified.to_be_bytes();
        if tables.get(TREE_VALUES, &creator_index).is_some() {
            ValueState::Orphaned.encode(scratch);
            tables.put(TREE_VALUES, &creator_index, scratch, Some(body));
        } else {
            tables.retire(body);
        }
    }
    tables.remove(TREE, &child.key);
}

/// Removes up to `budget` of the oldest events outside the history window. Returns whether the history fits
/// the window.
pub(super) fn trim_history(tables: &mut Tables, state: &mut TreeState, budget: &mut usize) -> bool {
    while state.index + 1 - state.history_start > state.window {
        if *budget == 0 {
            return false;
        }
        *budget -= 1;
        remove_event(tables, state.history_start);
        state.history_start += 1;
    }
    true
}

/// Skips `amount` indexes in a restored backup, and clears the history.
pub(crate) fn bump_index(tables: &mut Tables, amount: u64) {
    let mut state = TreeState::read(tables);
    (state.history_start..=state.index).for_each(|index| remove_event(tables, index));
    state.index += amount;
    state.history_start = state.index + 1;
    state.write(tables, &mut Vec::new());
}

fn remove_event(tables: &mut Tables, index: u64) {
    let end = number_prefix_end(index);
    let range = (&index.to_be_bytes()[..], end.as_ref().map(|end| &end[..]));
    let event = scans::first(tables, TREE_EVENTS, range, |key, entry| {
        (key.to_vec(), EventRow::decode(index, entry.row))
    });
    // Indexes from before the tree's initial index have no events.
    let Some((key, row)) = event else { return };
    debug_assert_eq!(read_event_key(&key).0, index);
    tables.remove(TREE_EVENTS, &key);
    if let Some(previous) = row.previous.filter(|previous| !previous.dir) {
        let creator_index = previous.modified.to_be_bytes();
        let stored = tables.get(TREE_VALUES, &creator_index);
        let stored = stored.filter(|stored| ValueState::decode(stored.row) == ValueState::Superseded(index));
        if let Some(body) = stored.and_then(|stored| stored.body) {
            tables.remove(TREE_VALUES, &creator_index);
            tables.retire(body);
        }
    }
    let creator_index = index.to_be_bytes();
    let Some(created_value) = tables.get(TREE_VALUES, &creator_index) else { return };
    let (state, body) =
        (ValueState::decode(created_value.row), created_value.body.expect("a value has a body"));
    match state {
        ValueState::Superseded(_) => {}
        ValueState::Current => {
            tables.remove(TREE_VALUES, &creator_index);
        }
        ValueState::Orphaned => {
            tables.remove(TREE_VALUES, &creator_index);
            tables.retire(body);
        }
    }
}

/// Returns the value that `TREE_VALUES` stores under an index. Empty values have no record.
pub(super) fn value_created_at(tables: &Tables, index: u64) -> Value {
    let body = tables.get(TREE_VALUES, &index.to_be_bytes()).and_then(|entry| entry.body);
    value_at(tables, body)
}
