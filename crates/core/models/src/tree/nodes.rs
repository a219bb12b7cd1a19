//! Looks up nodes in the tables.

use quorate_ids::TreeIndex;
use quorate_store::{BodyLocation, ResidentBody, RowRef, Tables};

use super::path::Path;
use super::result::{Node, TreeError, Value};
use super::rows::{DirId, NodeRow, node_key, number_prefix_end, read_parent};
use crate::scans;
use crate::tree::tables::{TREE, TREE_DIRS};

/// A node's row and body, with its key in `TREE`.
#[derive(Clone, Debug)]
pub(super) struct StoredNode {
    pub key: Vec<u8>,
    pub row: NodeRow,
    pub body: Option<BodyLocation>,
}

impl StoredNode {
    pub(super) fn from_entry(key: Vec<u8>, entry: RowRef<'_>) -> Self {
        Self { key, row: NodeRow::decode(entry.row), body: entry.body }
    }

    pub(super) fn node(&self, tables: &Tables, path: Path) -> Node {
        let value = if self.row.dir.is_some() { Value::Absent } else { value_at(tables, self.body) };
        node_of(path, &self.row, value)
    }
}

pub(super) fn node_of(path: Path, row: &NodeRow, value: Value) -> Node {
    Node {
        path,
        dir: row.dir.is_some(),
        value,
        created: TreeIndex(row.created),
        modified: TreeIndex(row.modified),
        expiration: row.lifetime.map(|lifetime| lifetime.expiration),
    }
}

/// Returns a file's value if it is cached, and its location otherwise. An empty value has no record.
pub(super) fn value_at(tables: &Tables, body: Option<BodyLocation>) -> Value {
    match body.map(|location| (location, tables.body(location))) {
        None => Value::Inline(bytes::Bytes::new()),
        Some((_, ResidentBody::Ready(value))) => Value::Inline(value),
        Some((location, ResidentBody::Cold)) => Value::Stored(location),
    }
}

/// Returns the implicit row of the root, which is never stored.
pub(super) fn root_row() -> NodeRow {
    NodeRow { created: 0, modified: 0, dir: Some(DirId::ROOT), lifetime: None }
}

pub(super) fn get_child(tables: &Tables, dir: DirId, name: &[u8]) -> Option<StoredNode> {
    let key = node_key(dir, name);
    tables.get(TREE, &key).map(|entry| StoredNode::from_entry(key, entry))
}

/// Returns the node at `path`. The root has an empty key.
pub(super) fn find(tables: &Tables, path: &Path) -> Result<StoredNode, TreeError> {
    let mut stored = StoredNode { key: Vec::new(), row: root_row(), body: None };
    for (depth, name) in path.parts().enumerate() {
        let Some(dir) = stored.row.dir else {
            return Err(TreeError::NotDirectory { path: path.prefix(depth) });
        };
        stored = get_child(tables, dir, name)
            .ok_or_else(|| TreeError::NotFound { path: path.prefix(depth + 1) })?;
    }
    Ok(stored)
}

/// Returns the deepest existing directory along `path`, and its depth.
pub(super) fn find_directories(tables: &Tables, path: &Path) -> Result<(DirId, usize), TreeError> {
    let (mut dir, mut depth) = (DirId::ROOT, 0);
    for name in path.parts() {
        let Some(stored) = get_child(tables, dir, name) else { break };
        depth += 1;
        dir = stored.row.dir.ok_or_else(|| TreeError::NotDirectory { path: path.prefix(depth) })?;
    }
    Ok((dir, depth))
}

pub(super) fn is_empty_dir(tables: &Tables, dir: DirId) -> bool {
    let end = number_prefix_end(dir.0);
    tables.count(TREE, &dir.key(), end.as_ref().map(|end| &end[..])) == 0
}

/// The result of following a directory's parent links.
pub(super) struct Ancestry {
    /// The directory's path, or `None` if it is in a detached subtree.
    pub path: Option<Path>,
    /// The number of links followed.
    pub links: usize,
}

pub(super) fn ancestry(tables: &Tables, dir: DirId) -> Ancestry {
    let mut names = Vec::new();
    let mut current = dir;
    while current != DirId::ROOT {
        let end = number_prefix_end(current.0);
        let range = (&current.key()[..], end.as_ref().map(|end| &end[..]));
        let stored =
            scans::first(tables, TREE_DIRS, range, |key, entry| (key[8..].to_vec(), read_parent(entry.row)));
        let Some((name, parent)) = stored else { return Ancestry { path: None, links: names.len() } };
        names.push(name);
        current = parent;
    }
    let path = names.iter().rev().fold(Path::root(), |path, name| path.child_unchecked(name));
    Ancestry { path: Some(path), links: names.len() }
}
