//! A minimal implementation of etcd's v2 store, for replaying its commands.
//!
//! Invariants:
//!
//! - A command that the original etcd rejected changes nothing here.
//! - Each change consumes exactly one index.
//! - The descendants of a directory are the paths that start with its path and a slash.
//! - `expirations` contains exactly the nodes that expire.
//!
//! Paths are normalized and have no trailing slash, so the root is the empty path.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::TreeNode;

/// 2000-01-01. When a node is created, an earlier expiration time means that it never expires.
const EXPIRES_MIN: u64 = 946_684_800_000_000_000;

/// The naming scheme of in-order keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NameStyle {
    /// The unpadded index, as before etcd 2.2.
    Plain,
    /// The index, padded to 20 digits.
    Padded,
}

/// The state of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct NodeState {
    dir: bool,
    value: Vec<u8>,
    created: u64,
    modified: u64,
    expires: Option<u64>,
}

/// The arguments of a write.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteArgs {
    pub value: Vec<u8>,
    pub dir: bool,
    pub expires: Option<u64>,
    /// Whether to keep the existing value.
    pub refresh: bool,
}

/// The preconditions on a file. An empty value and an index of 0 match anything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Preconditions {
    pub value: Vec<u8>,
    pub index: u64,
}

/// A minimal etcd v2 store. Mutating methods return whether they changed anything.
#[derive(Clone, Debug)]
pub(crate) struct V2Store {
    nodes: BTreeMap<Vec<u8>, NodeState>,
    expirations: BTreeSet<(u64, Vec<u8>)>,
    pub index: u64,
    /// Directories that cannot be modified themselves.
    fixed: Vec<&'static [u8]>,
}

/// A loaded snapshot.
pub(crate) struct LoadedSnapshot {
    pub index: u64,
    pub term: u64,
    pub store: V2Store,
}

/// Normalizes a path: makes it absolute, and resolves `.` and `..`.
pub(crate) fn normalize_path(text: &[u8]) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in text.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.iter().flat_map(|part| [b"/", *part].concat()).collect()
}

/// Returns the ancestors of `path`, from its parent up to the root.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).rev().filter(|offset| path[*offset] == b'/').map(|slash| &path[..slash])
}

impl V2Store {
    /// Creates an empty store. `fixed` lists the directories besides the root that exist from the start.
    pub fn new(fixed: &[&'static [u8]]) -> Self {
        let mut store = Self {
            nodes: BTreeMap::new(),
            expirations: BTreeSet::new(),
            index: 0,
            fixed: [&[b"" as &[u8]], fixed].concat(),
        };
        for path in store.fixed.clone() {
            store.put(path.to_vec(), NodeState { dir: true, ..NodeState::default() });
        }
        store
    }

    /// Inserts a node from a snapshot. A directory must be inserted before its children.
    pub fn restore(&mut self, TreeNode { path, value, created, modified, expires }: TreeNode) {
        let dir = value.is_none();
        self.put(path, NodeState { dir, value: value.unwrap_or_default(), created, modified, expires });
    }

    fn put(&mut self, path: Vec<u8>, state: NodeState) {
        if let Some(expires) = state.expires {
            self.expirations.insert((expires, path.clone()));
        }
        if let Some(old) = self.nodes.insert(path.clone(), state.clone())
            && old.expires != state.expires
            && let Some(expires) = old.expires
        {
            self.expirations.remove(&(expires, path));
        }
    }

    pub fn contains(&self, path: &[u8]) -> bool {
        self.nodes.contains_key(path)
    }

    /// Returns the value of a file.
    pub fn value(&self, path: &[u8]) -> Option<&[u8]> {
        self.nodes.get(path).filter(|state| !state.dir).map(|state| &state.value[..])
    }

    /// Returns the paths of all descendants of a directory.
    pub fn descendants<'a>(&'a self, path: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let from = [path, b"/"].concat();
        self.nodes
            .range::<Vec<u8>, _>((Bound::Included(&from), Bound::Unbounded))
            .map(|(candidate, _)| &candidate[..])
            .take_while(move |candidate| {
                candidate.len() > path.len() && candidate.starts_with(path) && candidate[path.len()] == b'/'
            })
    }

    /// Returns whether every existing ancestor of `path` is a directory.
    fn has_valid_ancestors(&self, path: &[u8]) -> bool {
        ancestors(path).all(|candidate| self.nodes.get(candidate).is_none_or(|state| state.dir))
    }

    fn insert_with_parents(&mut self, path: Vec<u8>, write: WriteArgs) -> bool {
        let index = self.index + 1;
        let missing: Vec<_> =
            ancestors(&path).take_while(|candidate| !self.contains(candidate)).map(<[u8]>::to_vec).collect();
        let template = NodeState { dir: true, created: index, modified: index, ..NodeState::default() };
        for directory in missing {
            self.put(directory, template.clone());
        }
        let WriteArgs { value, dir, expires, .. } = write;
        let value = if dir { Vec::new() } else { value };
        let expires = expires.filter(|expires| *expires >= EXPIRES_MIN);
        self.put(path, NodeState { dir, value, expires, ..template });
        self.index = index;
        true
    }

    pub fn create(&mut self, path: Vec<u8>, write: WriteArgs) -> bool {
        !self.fixed.contains(&&path[..])
            && self.has_valid_ancestors(&path)
            && !self.contains(&path)
            && self.insert_with_parents(path, write)
    }

    /// Creates a node that is named after the index it consumes.
    pub fn create_in_order(&mut self, directory: &[u8], style: NameStyle, write: WriteArgs) -> bool {
        let index = self.index + 1;
        let name = match style {
            NameStyle::Plain => format!("/{index}"),
            NameStyle::Padded => format!("/{index:020}"),
        };
        self.create([directory, name.as_bytes()].concat(), write)
    }

    pub fn set(&mut self, path: Vec<u8>, write: WriteArgs) -> bool {
        let old = self.nodes.get(&path);
        if self.fixed.contains(&&path[..])
            || !self.has_valid_ancestors(&path)
            || old.is_some_and(|old| old.dir)
            || (write.refresh && old.is_none())
        {
            return false;
        }
        let value = match old {
            Some(old) if write.refresh => old.value.clone(),
            _ => write.value,
        };
        self.insert_with_parents(path, WriteArgs { value, ..write })
    }

    /// Updates the value and expiration of an existing file, or only the expiration of a directory.
    pub fn update(&mut self, path: &[u8], write: WriteArgs) -> bool {
        let state = self.nodes.get(path).filter(|_| !self.fixed.contains(&path));
        let Some(state) = state.filter(|state| !state.dir || write.refresh || write.value.is_empty()) else {
            return false;
        };
        let mut state = state.clone();
        self.index += 1;
        if !state.dir {
            state.modified = self.index;
            if !write.refresh {
                state.value = write.value;
            }
        }
        state.expires = write.expires;
        self.put(path.to_vec(), state);
        true
    }

    fn meets_preconditions(&self, path: &[u8], conditions: &Preconditions) -> bool {
        self.nodes.get(path).is_some_and(|state| {
            !state.dir
                && (conditions.value.is_empty() || conditions.value == state.value)
                && (conditions.index == 0 || conditions.index == state.modified)
        })
    }

    pub fn compare_and_swap(&mut self, path: &[u8], conditions: &Preconditions, write: WriteArgs) -> bool {
        self.meets_preconditions(path, conditions) && self.update(path, write)
    }

    pub fn compare_and_delete(&mut self, path: &[u8], conditions: &Preconditions) -> bool {
        self.meets_preconditions(path, conditions) && self.delete(path, false, false)
    }

    pub fn delete(&mut self, path: &[u8], dir: bool, recursive: bool) -> bool {
        let Some(state) = self.nodes.get(path).filter(|_| !self.fixed.contains(&path)) else { return false };
        let is_empty = || self.descendants(path).next().is_none();
        if state.dir && !recursive && !(dir && is_empty()) {
            return false;
        }
        self.index += 1;
        self.remove(path);
        true
    }

    fn remove(&mut self, path: &[u8]) {
        let removed: Vec<Vec<u8>> =
            std::iter::once(path).chain(self.descendants(path)).map(<[u8]>::to_vec).collect();
        for path in removed {
            let state = self.nodes.remove(&path).expect("the path was just listed");
            if let Some(expires) = state.expires {
                self.expirations.remove(&(expires, path));
            }
        }
    }

    /// Removes the nodes that expire at or before `until`.
    pub fn expire(&mut self, until: u64) {
        while let Some((_, path)) = self.expirations.first().filter(|(expires, _)| *expires <= until).cloned()
        {
            self.index += 1;
            self.remove(&path);
        }
    }

    /// Returns the descendants of `directory` with paths relative to it, omitting those for which `exclude`
    /// returns true.
    pub fn nodes(&self, directory: &[u8], exclude: impl Fn(&[u8]) -> bool) -> Vec<TreeNode> {
        let node = |path: &[u8]| {
            let NodeState { dir, ref value, created, modified, expires } = self.nodes[path];
            let (path, value) = (path[directory.len()..].to_vec(), (!dir).then(|| value.clone()));
            TreeNode { path, value, created, modified, expires }
        };
        self.descendants(directory).filter(|path| !exclude(&path[directory.len()..])).map(node).collect()
    }
}
