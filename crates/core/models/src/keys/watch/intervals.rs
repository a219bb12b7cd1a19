//! Ranges of keys, and which of them a key lies in: a treap by (start, end) whose nodes know the greatest end below
//! them.
//!
//! Invariants: by priority a heap, by (start, end) a search tree; a node's `max_end` is the greatest end in its
//! subtree; a node holds at least one watcher. Priorities come from a counter, so equal histories give equal trees.

use std::cmp::Ordering;

use bytes::Bytes;

use super::set::WatchId;
use crate::keys::command::RangeEnd;

#[derive(Default)]
pub(super) struct Intervals {
    root: Tree,
    inserted: u64,
}

type Tree = Option<Box<Node>>;

struct Node {
    range: (Bytes, End),
    max_end: End,
    priority: u64,
    left: Tree,
    right: Tree,
    watchers: Vec<WatchId>,
}

/// The end of a range, exclusive. They order as they lie.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl End {
    fn of(end: &RangeEnd) -> Self {
        if let RangeEnd::Before(end) = end { Self::Before(end.clone()) } else { Self::Unbounded }
    }

    fn is_above(&self, key: &[u8]) -> bool {
        !matches!(self, Self::Before(end) if key >= &end[..])
    }
}

/// Spreads a counter over 64 bits (splitmix64).
fn priority(counter: u64) -> u64 {
    let mut mixed = counter.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

impl Intervals {
    pub(super) fn add(&mut self, start: &Bytes, end: &RangeEnd, id: WatchId) {
        let range = (start.clone(), End::of(end));
        let (below, found, above) = split(self.root.take(), &range);
        let mut node = found.unwrap_or_else(|| {
            self.inserted += 1;
            let (max_end, priority) = (range.1.clone(), priority(self.inserted));
            Box::new(Node { range, max_end, priority, left: None, right: None, watchers: Vec::new() })
        });
        node.watchers.push(id);
        self.root = join(join(below, Some(node)), above);
    }

    /// Whether the watcher was there.
    pub(super) fn remove(&mut self, start: &Bytes, end: &RangeEnd, id: WatchId) -> bool {
        let (below, mut found, above) = split(self.root.take(), &(start.clone(), End::of(end)));
        let removed = found.as_mut().and_then(|node| {
            let place = node.watchers.iter().position(|watcher| *watcher == id)?;
            Some(node.watchers.swap_remove(place))
        });
        self.root = join(join(below, found.filter(|node| !node.watchers.is_empty())), above);
        removed.is_some()
    }

    /// Calls `visit` with the watchers of each range that `key` lies in.
    pub(super) fn covering(&self, key: &[u8], visit: &mut dyn FnMut(&[WatchId])) {
        covering(&self.root, key, visit);
    }
}

fn covering(tree: &Tree, key: &[u8], visit: &mut dyn FnMut(&[WatchId])) {
    let Some(node) = tree.as_ref().filter(|node| node.max_end.is_above(key)) else { return };
    covering(&node.left, key, visit);
    let (start, end) = &node.range;
    if &start[..] <= key {
        if end.is_above(key) {
            visit(&node.watchers);
        }
        covering(&node.right, key, visit);
    }
}

/// A node over these children, with the `max_end` that follows from them.
fn over(mut node: Box<Node>, left: Tree, right: Tree) -> Tree {
    let children = [&left, &right].into_iter().flatten();
    node.max_end = children.map(|child| &child.max_end).fold(&node.range.1, Ord::max).clone();
    (node.left, node.right) = (left, right);
    Some(node)
}

/// Splits a tree into what is below `range`, the node of that range by itself, and what is above.
fn split(tree: Tree, range: &(Bytes, End)) -> (Tree, Tree, Tree) {
    let Some(mut node) = tree else { return (None, None, None) };
    let (left, right) = (node.left.take(), node.right.take());
    match range.cmp(&node.range) {
        Ordering::Equal => (left, over(node, None, None), right),
        Ordering::Less => {
            let (below, found, above) = split(left, range);
            (below, found, over(node, above, right))
        }
        Ordering::Greater => {
            let (below, found, above) = split(right, range);
            (over(node, left, below), found, above)
        }
    }
}

/// Joins two trees; all of `below` is below all of `above`.
fn join(below: Tree, above: Tree) -> Tree {
    match (below, above) {
        (None, tree) | (tree, None) => tree,
        (Some(mut top), Some(above)) if top.priority > above.priority => {
            let (left, right) = (top.left.take(), top.right.take());
            over(top, left, join(right, Some(above)))
        }
        (below, Some(mut top)) => {
            let (left, right) = (top.left.take(), top.right.take());
            over(top, join(below, left), right)
        }
    }
}
