//! Bulk-loads an index: fills pages sequentially, then builds the nodes above them.

use super::leaves::LeafPages;
use super::node::{FANOUT, InnerNode, NodeChild};
use super::page::{NewEntry, PAGE_BYTES, entry_bytes};
use super::staging::{StagingBuffer, separator};
use super::{OrderedIndex, OutOfOrderError};

/// Builds an [`OrderedIndex`] from keys in strictly ascending order, without searching for each key. The
/// resulting pages are full.
#[derive(Default)]
pub struct IndexBuilder {
    leaves: LeafPages,
    staging: StagingBuffer,
    /// The length of the prefix that the staged entries share. `staged_bytes` is their size in a page.
    prefix_len: usize,
    staged_bytes: usize,
    last_key: Vec<u8>,
    /// The pages so far, each with the separator before it (empty for the first) and its number of keys.
    level: TreeLevel,
    len: usize,
}

impl IndexBuilder {
    /// Creates an empty builder.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the next key. If it is not greater than the previous one, returns an error and leaves the builder
    /// unchanged.
    pub fn push(&mut self, key: &[u8], row: &[u8]) -> Result<(), OutOfOrderError> {
        if self.len > 0 && *key <= *self.last_key {
            return Err(OutOfOrderError { position: self.len });
        }
        let new = self.leaves.prepare_entry(key, row);
        self.staging.push(&new);
        self.update_staged_bytes(&new);
        let staged = self.staging.len();
        if self.staged_bytes > PAGE_BYTES {
            self.write_page(staged - 1);
            let separator = separator(&self.last_key, key);
            self.level.push((separator, NodeChild::Page(0), 0));
            self.staging.clear();
            self.staging.push(&new);
            self.update_staged_bytes(&new);
        } else if self.len == 0 {
            self.level.push((Box::default(), NodeChild::Page(0), 0));
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        self.len += 1;
        Ok(())
    }

    /// Updates `staged_bytes` after an entry was staged.
    fn update_staged_bytes(&mut self, new: &NewEntry<'_>) {
        let (staged, longs) = (self.staging.len(), &self.leaves.longs);
        // Keys ascend, so the prefix never grows.
        let prefix_is_unchanged = staged > 1 && new.key.starts_with(&self.last_key[..self.prefix_len]);
        let prefix_len = if prefix_is_unchanged {
            self.prefix_len
        } else {
            self.staging.prefix(&(0..staged), longs).len()
        };
        if prefix_is_unchanged {
            self.staged_bytes += entry_bytes(new.key.len(), new.row.len(), new.long.is_some(), prefix_len);
        } else {
            self.prefix_len = prefix_len;
            self.staged_bytes = self.staging.page_bytes(0..staged, longs);
        }
    }

    /// Writes the first `count` staged entries to a new page, which becomes the last one in `level`.
    fn write_page(&mut self, count: usize) {
        let handle = self.leaves.pages.add();
        self.staging.write(0..count, self.leaves.pages.get_mut(handle), &self.leaves.longs);
        let (_, child, keys) =
            self.level.last_mut().expect("a page is added to the level before it is written");
        *child = NodeChild::Page(handle);
        *keys = count as u64;
    }

    /// Returns the index of all pushed keys.
    #[must_use]
    pub fn finish(mut self) -> OrderedIndex {
        if self.len == 0 {
            return OrderedIndex::new();
        }
        self.write_page(self.staging.len());
        let mut level = self.level;
        while level.len() > FANOUT {
            level = build_parent_level(level);
        }
        let (_, root, _) = build_node(level);
        OrderedIndex { root, leaves: self.leaves, len: self.len }
    }
}

/// One level of the tree: each child with the separator before it and its number of keys.
type TreeLevel = Vec<(Box<[u8]>, NodeChild, u64)>;

/// Builds the parent level of `level`, distributing the children evenly.
fn build_parent_level(level: TreeLevel) -> TreeLevel {
    let nodes = level.len().div_ceil(FANOUT);
    let total = level.len();
    let mut children = level.into_iter();
    (0..nodes)
        .map(|at| {
            let len = total * (at + 1) / nodes - total * at / nodes;
            let (separator, node, count) = build_node(children.by_ref().take(len).collect());
            (separator, NodeChild::Node(node), count)
        })
        .collect()
}

/// Builds a node over the given children. Returns the separator before it, the node and its number of keys.
fn build_node(level: TreeLevel) -> (Box<[u8]>, Box<InnerNode>, u64) {
    let mut children = level.into_iter();
    let (before, first, count) = children.next().expect("a node has a child");
    let mut node = InnerNode::with_child(first, count);
    for (separator, child, count) in children {
        node.append(separator, child, count);
    }
    node.refresh_heads();
    let count = node.key_count();
    (before, Box::new(node), count)
}
