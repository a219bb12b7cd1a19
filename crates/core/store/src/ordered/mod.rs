//! The ordered index of a table: an in-memory map from byte keys to short rows, with order statistics.
//!
//! The index is a B+ tree. Leaves are packed 2 KiB pages (`page`) without sibling pointers. Inner nodes
//! (`node`) have up to 64 children and store the number of keys below each, which makes ranks and counts
//! cheap. Entries too long for a page are stored out of line (`long`). Any key can be stored, including the
//! empty one, and keys are ordered bytewise.
//!
//! Invariants:
//! - Every page in `pages` is the child of exactly one node and holds at least one key.
//! - Every long entry is referenced by exactly one page entry.
//! - A node's counts are the numbers of keys below its children, and `len` is the root's total.
//! - All pages are at the same depth.
//!
//! The contents depend only on the calls made, never on time, randomness or memory addresses.

mod builder;
mod leaves;
mod long;
mod node;
mod page;
mod pages;
mod staging;
#[cfg(test)]
mod tests;
mod tree;

use std::ops::ControlFlow;

pub use builder::IndexBuilder;
use leaves::LeafPages;
use node::InnerNode;
use tree::TreeScan;

/// The error for a key pushed to an [`IndexBuilder`] that is not greater than the previous key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "key {position} of a sorted run is not greater than the previous key; the run is corrupt or unsorted"
)]
pub struct OutOfOrderError {
    /// The number of keys pushed before this one.
    pub position: usize,
}

/// A callback that receives keys and rows until it breaks. The slices are valid only during the call.
pub type EntryVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// An ordered map from keys to rows.
pub struct OrderedIndex {
    root: Box<InnerNode>,
    leaves: LeafPages,
    len: usize,
}

impl Default for OrderedIndex {
    fn default() -> Self {
        Self { root: Box::new(InnerNode::new()), leaves: LeafPages::default(), len: 0 }
    }
}

impl OrderedIndex {
    /// Creates an empty index.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the index has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the memory used, in bytes. Walks the inner nodes, which takes about 20 µs for a million keys.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.root.memory_bytes() + self.leaves.memory_bytes()
    }

    /// Returns the row of `key`.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let page = self.leaves.pages.get(tree::find_page(&self.root, key)?);
        let at = page.locate(key, &self.leaves.longs).ok()?;
        Some(page.entry(at, &self.leaves.longs).row)
    }

    /// Stores `row` under `key` and returns whether it replaced a row. `old` receives the previous row, or is
    /// cleared if there was none.
    pub fn insert(&mut self, key: &[u8], row: &[u8], old: &mut Vec<u8>) -> bool {
        old.clear();
        let replaced = tree::insert(&mut self.root, &mut self.leaves, key, row, old);
        self.len += usize::from(!replaced);
        replaced
    }

    /// Removes `key` and returns whether it existed. `old` receives its row, or is cleared if there was none.
    pub fn remove(&mut self, key: &[u8], old: &mut Vec<u8>) -> bool {
        old.clear();
        let removed = tree::remove(&mut self.root, &mut self.leaves, key, old);
        self.len -= usize::from(removed);
        removed
    }

    /// Returns the number of keys less than `key`.
    #[must_use]
    pub fn rank(&self, key: &[u8]) -> usize {
        tree::find(&self.root, key).map_or(0, |(handle, before)| {
            let at = self.leaves.pages.get(handle).locate(key, &self.leaves.longs);
            before as usize + at.unwrap_or_else(|at| at)
        })
    }

    /// Returns the key at the zero-based `position` in key order, with its row.
    #[must_use]
    pub fn nth(&self, position: usize) -> Option<(Vec<u8>, &[u8])> {
        let (handle, at) = tree::find_nth(&self.root, position as u64)?;
        let page = self.leaves.pages.get(handle);
        let mut key = Vec::new();
        page.key_into(at as usize, &self.leaves.longs, &mut key);
        Some((key, page.entry(at as usize, &self.leaves.longs).row))
    }

    /// Returns the number of keys in `[from, to)`. A `to` of `None` means no upper bound.
    #[must_use]
    pub fn count(&self, from: &[u8], to: Option<&[u8]>) -> usize {
        let below_to = to.map_or(self.len(), |to| self.rank(to));
        below_to.saturating_sub(self.rank(from))
    }

    /// Visits the keys in `[from, to)` and their rows in ascending order, until `visit` breaks.
    pub fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: EntryVisitor<'_>) {
        self.walk(from, to, false, visit);
    }

    /// Visits keys like [`Self::scan`], but in descending order, starting at the greatest key below `to`.
    pub fn scan_reverse(&self, from: &[u8], to: Option<&[u8]>, visit: EntryVisitor<'_>) {
        self.walk(from, to, true, visit);
    }

    /// Builds an index in bulk from keys in strictly ascending order.
    pub fn from_sorted<K: AsRef<[u8]>, R: AsRef<[u8]>>(
        entries: impl IntoIterator<Item = (K, R)>,
    ) -> Result<Self, OutOfOrderError> {
        let mut builder = IndexBuilder::new();
        for (key, row) in entries {
            builder.push(key.as_ref(), row.as_ref())?;
        }
        Ok(builder.finish())
    }

    fn walk(&self, from: &[u8], to: Option<&[u8]>, reverse: bool, visit: EntryVisitor<'_>) {
        let mut scan = TreeScan { leaves: &self.leaves, reverse, key: Vec::new() };
        // A break is not an error; it only means that the visitor is done.
        let _ = scan.scan_node(&self.root, Some(from), to, visit);
    }
}
