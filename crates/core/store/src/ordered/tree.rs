//! Traversal of the inner nodes: inserts, removals, ranks and scans.
//!
//! An insert splits every full node on its way down, so that a node always has space for the one child that
//! the level below may add. A removal merges underfull nodes on its way back up.

use std::ops::ControlFlow;

use super::EntryVisitor;
use super::leaves::{LeafPages, first_key};
use super::node::{FANOUT, InnerNode, MERGE_CHILDREN_MIN, MERGED_CHILDREN_MAX, NodeChild};

/// Stores `row` under `key`. Returns whether it replaced a row, which is appended to `old`.
pub(super) fn insert(
    root: &mut Box<InnerNode>,
    leaves: &mut LeafPages,
    key: &[u8],
    row: &[u8],
    old: &mut Vec<u8>,
) -> bool {
    if root.children.is_empty() {
        let handle = leaves.pages.add();
        **root = InnerNode::with_child(NodeChild::Page(handle), 0);
    } else if root.is_full() {
        let count = root.key_count();
        let below = std::mem::replace(root, Box::new(InnerNode::new()));
        **root = InnerNode::with_child(NodeChild::Node(below), count);
    }
    insert_below(root, leaves, key, row, old)
}

fn insert_below(
    node: &mut InnerNode,
    leaves: &mut LeafPages,
    key: &[u8],
    row: &[u8],
    old: &mut Vec<u8>,
) -> bool {
    let mut at = node.child_of(key);
    if split_if_full(node, at, key) {
        at = node.child_of(key);
    }
    let replaced = match &mut node.children[at] {
        NodeChild::Page(_) => return leaves.insert(node, at, key, row, old),
        NodeChild::Node(below) => insert_below(below, leaves, key, row, old),
    };
    node.counts[at] += u64::from(!replaced);
    replaced
}

/// Splits child `at` of `node` if it is full. The split is in the middle, or at three quarters if `key`
/// belongs at the end, as it does with sequential inserts.
fn split_if_full(node: &mut InnerNode, at: usize, key: &[u8]) -> bool {
    let NodeChild::Node(below) = &mut node.children[at] else { return false };
    if !below.is_full() {
        return false;
    }
    let split_at = if below.child_of(key) == FANOUT - 1 { FANOUT * 3 / 4 } else { FANOUT / 2 };
    let (separator, right) = below.split_off(split_at);
    node.counts[at] = below.key_count();
    let count = right.key_count();
    node.insert_after(at, separator, NodeChild::Node(Box::new(right)), count);
    true
}

/// Removes `key` and returns whether it existed. If so, its row is appended to `old`.
pub(super) fn remove(
    root: &mut Box<InnerNode>,
    leaves: &mut LeafPages,
    key: &[u8],
    old: &mut Vec<u8>,
) -> bool {
    if root.children.is_empty() {
        return false;
    }
    let Some(freed) = remove_below(root, leaves, key, old) else { return false };
    while let [NodeChild::Node(_)] = &root.children[..] {
        let Some(NodeChild::Node(only_child)) = root.children.pop() else {
            unreachable!("the root has exactly one child node")
        };
        *root = only_child;
    }
    if let Some(hole) = freed {
        fill_page_hole(root, leaves, hole);
    }
    true
}

fn remove_below(
    node: &mut InnerNode,
    leaves: &mut LeafPages,
    key: &[u8],
    old: &mut Vec<u8>,
) -> Option<Option<u32>> {
    let at = node.child_of(key);
    let (freed, len) = match &mut node.children[at] {
        NodeChild::Page(_) => return leaves.remove(node, at, key, old),
        NodeChild::Node(below) => (remove_below(below, leaves, key, old)?, below.len()),
    };
    node.counts[at] -= 1;
    if len == 0 {
        node.remove(at);
    } else if len < MERGE_CHILDREN_MIN {
        merge_with_neighbor(node, at);
    }
    Some(freed)
}

/// Merges child `at` of `node` with a neighbor if their combined number of children is small enough.
fn merge_with_neighbor(node: &mut InnerNode, at: usize) {
    for left in [at.checked_sub(1), Some(at)].into_iter().flatten() {
        let (len, right_len) = match node.children.get(left..left + 2) {
            Some([NodeChild::Node(left), NodeChild::Node(right)]) => (left.len(), right.len()),
            _ => continue,
        };
        if len + right_len > MERGED_CHILDREN_MAX {
            continue;
        }
        let moved = node.counts[left + 1];
        let (Some(separator), NodeChild::Node(right)) = node.remove(left + 1) else {
            unreachable!("adjacent nodes have a separator between them")
        };
        if let NodeChild::Node(left) = &mut node.children[left] {
            left.merge_right(separator, *right);
        }
        node.counts[left] += moved;
        return;
    }
}

/// Moves the last page into the slot of the freed page `hole`, and updates its parent.
fn fill_page_hole(root: &mut InnerNode, leaves: &mut LeafPages, hole: u32) {
    let last = (leaves.pages.len() - 1) as u32;
    if hole != last {
        let key = first_key(leaves.pages.get(last), &leaves.longs);
        let mut node = root;
        loop {
            let at = node.child_of(&key);
            match &mut node.children[at] {
                NodeChild::Node(below) => node = below,
                NodeChild::Page(handle) => {
                    assert_eq!(*handle, last, "searching for a page's first key must lead to that page");
                    *handle = hole;
                    break;
                }
            }
        }
    }
    leaves.pages.swap_remove(hole);
}

/// Returns the page that would contain `key`, and the number of keys in all earlier pages.
pub(super) fn find(root: &InnerNode, key: &[u8]) -> Option<(u32, u64)> {
    let (mut node, mut before) = (root, 0);
    if node.children.is_empty() {
        return None;
    }
    loop {
        let at = node.child_of(key);
        before += node.count_before(at);
        match &node.children[at] {
            NodeChild::Page(handle) => return Some((*handle, before)),
            NodeChild::Node(below) => node = below,
        }
    }
}

/// Returns the page of the key at the zero-based `position`, and that key's position within the page.
pub(super) fn find_nth(root: &InnerNode, mut position: u64) -> Option<(u32, u64)> {
    let mut node = root;
    if position >= node.key_count() {
        return None;
    }
    loop {
        let mut at = 0;
        while position >= node.counts[at] {
            position -= node.counts[at];
            at += 1;
        }
        match &node.children[at] {
            NodeChild::Page(handle) => return Some((*handle, position)),
            NodeChild::Node(below) => node = below,
        }
    }
}

/// Returns the page that would contain `key`.
pub(super) fn find_page(root: &InnerNode, key: &[u8]) -> Option<u32> {
    let mut node = root;
    if node.children.is_empty() {
        return None;
    }
    loop {
        match &node.children[node.child_of(key)] {
            NodeChild::Page(handle) => return Some(*handle),
            NodeChild::Node(below) => node = below,
        }
    }
}

/// A scan over the keys in `[from, to)`. A bound of `None` is open.
pub(super) struct TreeScan<'a> {
    pub leaves: &'a LeafPages,
    pub reverse: bool,
    pub key: Vec<u8>,
}

impl TreeScan<'_> {
    pub(super) fn scan_node(
        &mut self,
        node: &InnerNode,
        from: Option<&[u8]>,
        to: Option<&[u8]>,
        visit: EntryVisitor<'_>,
    ) -> ControlFlow<()> {
        let Some(last) = node.len().checked_sub(1) else { return ControlFlow::Continue(()) };
        let low = from.map_or(0, |from| node.child_of(from));
        let high = to.map_or(last, |to| node.child_of(to));
        for step in 0..(high + 1).saturating_sub(low) {
            let at = if self.reverse { high - step } else { low + step };
            let from = from.filter(|_| at == low);
            let to = to.filter(|_| at == high);
            match &node.children[at] {
                NodeChild::Node(child) => self.scan_node(child, from, to, visit)?,
                NodeChild::Page(handle) => self.scan_page(*handle, from, to, visit)?,
            }
        }
        ControlFlow::Continue(())
    }

    fn scan_page(
        &mut self,
        handle: u32,
        from: Option<&[u8]>,
        to: Option<&[u8]>,
        visit: EntryVisitor<'_>,
    ) -> ControlFlow<()> {
        let longs = &self.leaves.longs;
        let page = self.leaves.pages.get(handle);
        let position = |key| page.locate(key, longs).unwrap_or_else(|position| position);
        let low = from.map_or(0, position);
        let high = to.map_or(page.count(), position);
        let prefix_len = page.prefix().len();
        self.key.clear();
        self.key.extend_from_slice(page.prefix());
        for step in 0..high.saturating_sub(low) {
            let at = if self.reverse { high - 1 - step } else { low + step };
            let entry = page.entry(at, longs);
            self.key.truncate(prefix_len);
            page.extend_with_suffix(at, &entry, &mut self.key);
            visit(&self.key, entry.row)?;
        }
        ControlFlow::Continue(())
    }
}
