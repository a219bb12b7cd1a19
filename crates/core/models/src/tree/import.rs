//! Imports another tree. Its nodes arrive in any number of commands and become visible with the last one.
//!
//! Invariants:
//!
//! - Only a tree that has never changed accepts an import.
//! - Until the import ends, no other command changes the tree, and readers see it as empty.
//! - A rejected import command adds no nodes.
//! - During the import, `TREE_VALUES` contains exactly the imported values, which ensures that no two files
//!   claim the same creating index. These rows are removed when the import ends, like those of any event
//!   outside the history.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ids::{ClusterTime, WallTime};
use quorate_store::{BODY_BYTES_MAX, Tables};

use super::change::TreeChange;
use super::command::ImportedNode;
use super::nodes::find;
use super::path::Path;
use super::result::TreeImportError;
use super::rows::{NodeExpiry, NodeRow, node_key};
use crate::tree::tables::TREE_VALUES;
use crate::{EntryTimestamps, scans};

/// Checks that these nodes can be added to those already imported.
pub(super) fn validate_nodes(tables: &Tables, nodes: &[ImportedNode]) -> Result<(), TreeImportError> {
    // The paths in this command, and whether each is a directory.
    let mut in_batch: BTreeMap<&Path, bool> = BTreeMap::new();
    let mut used_indexes = BTreeSet::new();
    for node in nodes {
        let path = || node.path.clone();
        let is_directory = |path: &Path| {
            in_batch
                .get(path)
                .copied()
                .unwrap_or_else(|| find(tables, path).is_ok_and(|stored| stored.row.dir.is_some()))
        };
        let Some(parent) = node.path.parent() else { return Err(TreeImportError::Exists { path: path() }) };
        if in_batch.contains_key(&node.path) || find(tables, &node.path).is_ok() {
            return Err(TreeImportError::Exists { path: path() });
        }
        if !is_directory(&parent) {
            return Err(TreeImportError::NoDirectory { path: path() });
        }
        let (created, modified) = (node.created, node.modified);
        if created > modified {
            return Err(TreeImportError::Indexes { path: path(), created, modified });
        }
        if let Some(value) = node.value.as_ref().filter(|value| !value.is_empty()) {
            if value.len() > BODY_BYTES_MAX {
                return Err(TreeImportError::ValueTooLong {
                    path: path(),
                    len: value.len(),
                    max: BODY_BYTES_MAX,
                });
            }
            let is_duplicate = !used_indexes.insert(modified)
                || tables.get(TREE_VALUES, &modified.0.to_be_bytes()).is_some();
            if is_duplicate {
                return Err(TreeImportError::IndexTaken { path: path(), index: modified });
            }
        }
        in_batch.insert(&node.path, node.value.is_none());
    }
    Ok(())
}

/// Converts an expiration from the source tree to a deadline in cluster time.
fn lifetime(expiration: WallTime, timestamps: &EntryTimestamps) -> NodeExpiry {
    let remaining = expiration.0.saturating_sub(timestamps.wall_time.0);
    NodeExpiry { deadline: ClusterTime(timestamps.cluster_time.0.saturating_add(remaining)), expiration }
}

impl TreeChange<'_> {
    /// Writes a node that [`validate_nodes`] has accepted.
    pub(super) fn import(&mut self, node: &ImportedNode, timestamps: &EntryTimestamps) {
        let parent = node.path.parent().expect("the root is never imported");
        let parent = find(self.tables, &parent)
            .ok()
            .and_then(|stored| stored.row.dir)
            .expect("the parent directory was validated");
        let key = node_key(parent, node.path.name());
        let (created, modified) = (node.created.0, node.modified.0);
        let lifetime = node.expiration.map(|expiration| lifetime(expiration, timestamps));
        let row = NodeRow { created, modified, dir: None, lifetime };
        match &node.value {
            None => {
                let dir = self.allocate_directory(parent, node.path.name());
                self.put_row(&key, &NodeRow { dir: Some(dir), ..row }, None);
            }
            Some(value) => self.put_file(&key, &row, value),
        }
        self.state.importing = self.state.importing.max(Some(modified));
    }
}

/// Removes up to `budget` rows of `TREE_VALUES`, the second owner of the imported values. Returns whether
/// none remain.
pub(super) fn remove_value_rows(tables: &mut Tables, budget: usize) -> bool {
    let keys = scans::take(tables, TREE_VALUES, (&[], None), budget, |key, _| key.to_vec());
    for key in &keys {
        tables.remove(TREE_VALUES, key);
    }
    tables.len(TREE_VALUES) == 0
}
