//! Reads of the tree.
//!
//! A directory can be too large to read under one acquisition of the tables' lock, and the tree keeps no old
//! versions. A reader therefore walks the tree in path order, in slices of [`SLICE_NODES`] nodes. Before each
//! slice, it replays the events since the previous slice onto the nodes that it has collected. If the history
//! no longer has those events, the reader starts over.
//!
//! Invariant: after each slice, the collected nodes match the tree at the current index, up to the walk's
//! position. The result is thus the tree at a single index that was current at some point during the call.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::TreeIndex;
use quorate_store::{BodyLocation, Pin, Store, Tables};

use super::history;
use super::nodes::{find, get_child, is_empty_dir, node_of, root_row, value_at};
use super::path::Path;
use super::result::{Node, TreeAction, TreeError, TreeEvent, Value};
use super::rows::{DirId, NodeRow, TreeState, node_key, number_prefix_end};
use crate::tree::tables::TREE;

/// The maximum number of nodes that one slice visits, and of events that it replays first.
const SLICE_NODES: usize = 256;
/// The total size of cached values that are copied into a result under the lock. Further values are read
/// later.
const INLINE_VALUES_BYTES_MAX: usize = 1 << 20;
/// The maximum number of times that a walk starts over after falling behind the history.
const STARTS_MAX: usize = 8;

/// A read of a node or directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetQuery {
    pub path: Path,
    /// Whether to include the contents of subdirectories, at any depth.
    pub recursive: bool,
    /// The read fails if its result exceeds this size, counting paths, values and 64 bytes per node.
    pub bytes_max: usize,
}

/// The requested part of the tree at one index.
#[derive(Debug)]
pub struct GetResult {
    pub index: TreeIndex,
    pub node: Node,
    /// The contents of a directory in path order: sorted by name, with each directory immediately before its
    /// own contents. Hidden nodes are omitted.
    pub descendants: Vec<Node>,
    /// Keeps the on-disk values readable. Drop it once they are loaded.
    pub pin: Pin,
}

/// Reads a node and, for a directory, its contents. The tables' lock is held only briefly at a time, but a
/// large directory needs many slices, so call this only where blocking is acceptable.
pub fn get(store: &Store, query: &GetQuery) -> Result<GetResult, TreeError> {
    let pin = store.pin();
    for _ in 0..STARTS_MAX {
        let mut walk = TreeWalk::new(query);
        loop {
            match walk.slice(&store.read())? {
                WalkProgress::More => {}
                WalkProgress::Done => {
                    let node = walk.node.expect("a completed walk has its node");
                    let descendants = walk.descendants.into_values().collect();
                    return Ok(GetResult { index: TreeIndex(walk.index), node, descendants, pin });
                }
                WalkProgress::Behind => break,
            }
        }
    }
    Err(TreeError::ChangedTooFast)
}

/// The outcome of one slice of a walk.
enum WalkProgress {
    More,
    Done,
    /// The walk cannot catch up with the changes made since its last slice, and must start over.
    Behind,
}

/// The state of a read between slices.
struct TreeWalk<'a> {
    query: &'a GetQuery,
    /// The index at which the collected nodes match the tree, up to `position`.
    index: u64,
    node: Option<Node>,
    descendants: BTreeMap<Path, Node>,
    /// The last node that was visited.
    position: Path,
    bytes: usize,
    inline_value_bytes: usize,
    /// The maximum number of nodes that a slice visits, and of events that it replays.
    slice: usize,
}

/// A directory on the walk's stack.
struct WalkFrame {
    dir: DirId,
    path: Path,
    /// The last name visited in this directory.
    after: Option<Vec<u8>>,
}

/// The reason why the visit of one directory stopped.
enum VisitOutcome {
    /// Every remaining node of the directory was visited.
    All,
    /// The slice's budget is exhausted.
    OutOfBudget,
    /// A subdirectory (`frame`) must be visited before the rest of this directory (`rest`).
    Descend { rest: WalkFrame, frame: WalkFrame },
}

fn node_bytes(node: &Node) -> usize {
    let value = match &node.value {
        Value::Inline(value) => value.len(),
        Value::Stored(location) => location.len as usize,
        Value::Absent => 0,
    };
    64 + node.path.as_bytes().len() + value
}

impl<'a> TreeWalk<'a> {
    fn new(query: &'a GetQuery) -> Self {
        Self {
            query,
            index: 0,
            node: None,
            descendants: BTreeMap::new(),
            position: query.path.clone(),
            bytes: 0,
            inline_value_bytes: 0,
            slice: SLICE_NODES,
        }
    }

    fn slice(&mut self, tables: &Tables) -> Result<WalkProgress, TreeError> {
        if self.node.is_none() {
            let state = TreeState::read(tables);
            self.index = state.index;
            if state.importing.is_some() {
                return self.read_as_empty();
            }
            let stored = find(tables, &self.query.path)?;
            self.node = Some(stored.node(tables, self.query.path.clone()));
        } else {
            match self.catch_up(tables) {
                WalkProgress::Done => {}
                other => return Ok(other),
            }
        }
        let more = self.visit(tables);
        if self.bytes > self.query.bytes_max {
            return Err(TreeError::ListingTooLarge { bytes_max: self.query.bytes_max });
        }
        Ok(if more { WalkProgress::More } else { WalkProgress::Done })
    }

    /// Reads the tree as empty, since imported nodes are invisible until the import ends.
    fn read_as_empty(&mut self) -> Result<WalkProgress, TreeError> {
        if !self.query.path.is_root() {
            return Err(TreeError::NotFound { path: self.query.path.prefix(1) });
        }
        self.node = Some(node_of(Path::root(), &root_row(), Value::Absent));
        Ok(WalkProgress::Done)
    }

    // ---- Replaying events since the last slice ----

    /// Replays recent events onto the collected nodes. Returns `Behind` if the history no longer has them
    /// all, or if the requested node has been replaced.
    fn catch_up(&mut self, tables: &Tables) -> WalkProgress {
        let current = TreeState::read(tables).index;
        if current == self.index {
            return WalkProgress::Done;
        }
        let Ok(events) = history::events(tables, TreeIndex(self.index + 1), self.slice) else {
            return WalkProgress::Behind;
        };
        if !events.iter().all(|event| self.replay(event)) {
            return WalkProgress::Behind;
        }
        self.index = events.last().map_or(current, |last| last.index.0);
        if self.index == current { WalkProgress::Done } else { WalkProgress::More }
    }

    fn replay(&mut self, event: &TreeEvent) -> bool {
        let (root, path) = (&self.query.path, &event.node.path);
        if path == root || root.is_below(path) {
            // A directory's TTL update changes nothing else. Any other event may have replaced the node.
            let is_ttl_update = event.action == TreeAction::Update && event.node.dir;
            if path == root && is_ttl_update {
                let node = self.node.as_mut().expect("the walk has started");
                node.expiration = event.node.expiration;
                return true;
            }
            return root.is_below(path) && !event.action.deletes();
        }
        if !path.is_below(root) {
            return true;
        }
        if event.action.deletes() {
            self.remove_subtree(path);
            return true;
        }
        let depth = root.depth();
        for parts in depth + 1..=path.depth() {
            let node_path = path.prefix(parts);
            if node_path.is_hidden_from(root)
                || node_path > self.position
                || (!self.query.recursive && parts > depth + 1)
            {
                break;
            }
            if node_path != *path {
                if !self.descendants.contains_key(&node_path) {
                    self.add(implicit_directory(node_path, event.index));
                }
                continue;
            }
            match self.descendants.get_mut(&node_path) {
                // A directory's TTL update changes neither its index nor its contents.
                Some(collected) if event.action == TreeAction::Update && event.node.dir => {
                    collected.expiration = event.node.expiration;
                }
                _ => {
                    self.remove_subtree(&node_path);
                    self.add(event.node.clone());
                }
            }
        }
        true
    }

    fn remove_subtree(&mut self, path: &Path) {
        let removed: Vec<Path> = self
            .descendants
            .range(path.clone()..)
            .take_while(|(node_path, _)| *node_path == path || node_path.is_below(path))
            .map(|(node_path, _)| node_path.clone())
            .collect();
        for node_path in removed {
            let node = self.descendants.remove(&node_path).expect("the path was just listed");
            self.bytes -= node_bytes(&node);
        }
    }

    fn add(&mut self, node: Node) {
        self.bytes += node_bytes(&node);
        self.descendants.insert(node.path.clone(), node);
    }

    // ---- Walking the tree ----

    /// Visits the nodes after `position`. Returns whether more remain.
    fn visit(&mut self, tables: &Tables) -> bool {
        let mut budget = self.slice;
        let Some(mut frames) = self.frames(tables) else { return false };
        while let Some(frame) = frames.pop() {
            match self.visit_directory(tables, frame, &mut budget) {
                VisitOutcome::All => {}
                VisitOutcome::OutOfBudget => return true,
                VisitOutcome::Descend { rest, frame } => frames.extend([rest, frame]),
            }
        }
        false
    }

    /// Visits the nodes of a directory, stopping at the first subdirectory to descend into.
    fn visit_directory(&mut self, tables: &Tables, frame: WalkFrame, budget: &mut usize) -> VisitOutcome {
        let mut from = node_key(frame.dir, frame.after.as_deref().unwrap_or_default());
        if frame.after.is_some() {
            from.push(0);
        }
        let end = number_prefix_end(frame.dir.0);
        let mut visited = VisitOutcome::All;
        tables.scan(TREE, &from, end.as_ref().map(|end| &end[..]), &mut |key, entry| {
            if *budget == 0 || self.bytes > self.query.bytes_max {
                visited = VisitOutcome::OutOfBudget;
                return ControlFlow::Break(());
            }
            *budget -= 1;
            let name = &key[8..];
            let node_path = frame.path.child_unchecked(name);
            self.position = node_path.clone();
            if name.starts_with(b"_") {
                return ControlFlow::Continue(());
            }
            let row = NodeRow::decode(entry.row);
            let node = self.read(tables, node_path.clone(), &row, entry.body);
            self.add(node);
            let subdirectory = row.dir.filter(|dir| self.query.recursive && !is_empty_dir(tables, *dir));
            let Some(dir) = subdirectory else { return ControlFlow::Continue(()) };
            let rest = WalkFrame { dir: frame.dir, path: frame.path.clone(), after: Some(name.to_vec()) };
            visited = VisitOutcome::Descend { rest, frame: WalkFrame { dir, path: node_path, after: None } };
            ControlFlow::Break(())
        });
        visited
    }

    fn read(&mut self, tables: &Tables, path: Path, row: &NodeRow, body: Option<BodyLocation>) -> Node {
        let value = match body {
            _ if row.dir.is_some() => Value::Absent,
            Some(location) if self.inline_value_bytes >= INLINE_VALUES_BYTES_MAX => Value::Stored(location),
            body => value_at(tables, body),
        };
        if let Value::Inline(value) = &value {
            self.inline_value_bytes += value.len();
        }
        node_of(path, row, value)
    }

    /// Rebuilds the stack of directories for the walk's position, outermost first. Returns `None` if the
    /// requested node is a file.
    fn frames(&self, tables: &Tables) -> Option<Vec<WalkFrame>> {
        let root = find(tables, &self.query.path).ok()?;
        let mut frames = vec![WalkFrame { dir: root.row.dir?, path: self.query.path.clone(), after: None }];
        for name in self.position.parts().skip(self.query.path.depth()) {
            let frame = frames.last_mut().expect("the stack is never empty");
            frame.after = Some(name.to_vec());
            let hidden = name.starts_with(b"_");
            let next = get_child(tables, frame.dir, name).and_then(|stored| stored.row.dir);
            let Some(dir) = next.filter(|_| self.query.recursive && !hidden) else { break };
            let path = frame.path.child_unchecked(name);
            frames.push(WalkFrame { dir, path, after: None });
        }
        Some(frames)
    }
}

/// Returns a directory that was created implicitly by a change below it.
fn implicit_directory(path: Path, index: TreeIndex) -> Node {
    Node { path, dir: true, value: Value::Absent, created: index, modified: index, expiration: None }
}

/// Returns the bytes of a value. This may read from disk, so never call it while holding the store's lock.
pub fn load_value(store: &Store, value: &Value) -> Result<Bytes, TreeError> {
    match value {
        Value::Inline(bytes) => Ok(bytes.clone()),
        Value::Absent => Ok(Bytes::new()),
        Value::Stored(location) => store.load(*location).map_err(|error| TreeError::Unreadable {
            reason: format!("{} bytes in segment {}: {error}", location.len, location.segment),
        }),
    }
}

/// Returns the event with both of its values loaded, for an API that sends it. This may read from disk, so
/// never call it while holding the store's lock.
///
/// Records can move, so a buffered event can outlive the file that its location refers to. In that case the
/// event is looked up again in the history, and it is an error if the history no longer has it.
pub fn load_event(store: &Store, event: &TreeEvent) -> Result<TreeEvent, TreeError> {
    let _pin = store.pin();
    load_values(store, event).or_else(|error| {
        let (reread, oldest) = {
            let tables = store.read();
            (history::event(&tables, event.index), history::history_start(&tables))
        };
        match reread {
            Some(reread) => load_values(store, &reread),
            None if event.index < oldest => Err(TreeError::HistoryCleared { oldest, requested: event.index }),
            None => Err(error),
        }
    })
}

fn load_values(store: &Store, event: &TreeEvent) -> Result<TreeEvent, TreeError> {
    let mut event = event.clone();
    for node in std::iter::once(&mut event.node).chain(&mut event.previous) {
        if let Value::Stored(_) = node.value {
            node.value = Value::Inline(load_value(store, &node.value)?);
        }
    }
    Ok(event)
}

#[cfg(test)]
mod tests;
