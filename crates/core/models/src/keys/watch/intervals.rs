//! An interval tree that finds the watched ranges containing a key. It is a treap ordered by (start, end), in
//! which each node stores the greatest end in its subtree.
//!
//! Invariants:
//!
//! - The tree is a heap by priority and a search tree by (start, end).
//! - A node's `max_end` is the greatest end in its subtree.
//! - Every node has at least one watcher.
//!
//! Priorities are derived from a seeded counter. A client that knew them could order its ranges so that the
//! tree becomes a list, and the recursion would overflow the stack.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::set::WatchId;
use crate::keys::command::RangeEnd;

pub(super) struct IntervalTree {
    root: Subtree,
    counter: u64,
}

type Subtree = Option<Box<IntervalNode>>;

struct IntervalNode {
    range: (Bytes, IntervalEnd),
    max_end: IntervalEnd,
    priority: u64,
    left: Subtree,
    right: Subtree,
    watchers: BTreeSet<WatchId>,
}

/// The exclusive end of a range. The derived ordering matches key order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum IntervalEnd {
    Before(Bytes),
    Unbounded,
}

impl IntervalEnd {
    fn from_range_end(end: &RangeEnd) -> Self {
        if let RangeEnd::Before(end) = end { Self::Before(end.clone()) } else { Self::Unbounded }
    }

    fn is_above(&self, key: &[u8]) -> bool {
        !matches!(self, Self::Before(end) if key >= &end[..])
    }
}

/// Hashes a counter to a pseudorandom priority (splitmix64).
fn priority(counter: u64) -> u64 {
    let mut mixed = counter.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

impl IntervalTree {
    pub(super) fn new(seed: u64) -> Self {
        Self { root: None, counter: seed }
    }

    pub(super) fn add(&mut self, start: &Bytes, end: &RangeEnd, id: WatchId) {
        let range = (start.clone(), IntervalEnd::from_range_end(end));
        let (below, exact, above) = split(self.root.take(), &range);
        let mut node = exact.unwrap_or_else(|| {
            self.counter = self.counter.wrapping_add(1);
            let (max_end, priority) = (range.1.clone(), priority(self.counter));
            Box::new(IntervalNode {
                range,
                max_end,
                priority,
                left: None,
                right: None,
                watchers: BTreeSet::new(),
            })
        });
        node.watchers.insert(id);
        self.root = join(join(below, Some(node)), above);
    }

    /// Removes a watcher and returns whether it was present.
    pub(super) fn remove(&mut self, start: &Bytes, end: &RangeEnd, id: WatchId) -> bool {
        let (below, mut exact, above) =
            split(self.root.take(), &(start.clone(), IntervalEnd::from_range_end(end)));
        let removed = exact.as_mut().is_some_and(|node| node.watchers.remove(&id));
        self.root = join(join(below, exact.filter(|node| !node.watchers.is_empty())), above);
        removed
    }

    /// Calls `visit` with the watchers of each range that contains `key`.
    pub(super) fn visit_covering(&self, key: &[u8], visit: &mut dyn FnMut(&BTreeSet<WatchId>)) {
        visit_covering(&self.root, key, visit);
    }
}

fn visit_covering(tree: &Subtree, key: &[u8], visit: &mut dyn FnMut(&BTreeSet<WatchId>)) {
    let Some(node) = tree.as_ref().filter(|node| node.max_end.is_above(key)) else { return };
    visit_covering(&node.left, key, visit);
    let (start, end) = &node.range;
    if &start[..] <= key {
        if end.is_above(key) {
            visit(&node.watchers);
        }
        visit_covering(&node.right, key, visit);
    }
}

/// Sets the children of a node and recomputes its `max_end`.
fn with_children(mut node: Box<IntervalNode>, left: Subtree, right: Subtree) -> Subtree {
    let children = [&left, &right].into_iter().flatten();
    node.max_end = children.map(|child| &child.max_end).fold(&node.range.1, Ord::max).clone();
    (node.left, node.right) = (left, right);
    Some(node)
}

/// Splits a tree into the nodes before `range`, the node for `range` itself, and the nodes after it.
fn split(tree: Subtree, range: &(Bytes, IntervalEnd)) -> (Subtree, Subtree, Subtree) {
    let Some(mut node) = tree else { return (None, None, None) };
    let (left, right) = (node.left.take(), node.right.take());
    match range.cmp(&node.range) {
        Ordering::Equal => (left, with_children(node, None, None), right),
        Ordering::Less => {
            let (below, exact, above) = split(left, range);
            (below, exact, with_children(node, above, right))
        }
        Ordering::Greater => {
            let (below, exact, above) = split(right, range);
            (with_children(node, left, below), exact, above)
        }
    }
}

/// Joins two trees. Every node of `below` must sort before every node of `above`.
fn join(below: Subtree, above: Subtree) -> Subtree {
    match (below, above) {
        (None, tree) | (tree, None) => tree,
        (Some(mut top), Some(above)) if top.priority > above.priority => {
            let (left, right) = (top.left.take(), top.right.take());
            with_children(top, left, join(right, Some(above)))
        }
        (below, Some(mut top)) => {
            let (left, right) = (top.left.take(), top.right.take());
            with_children(top, join(below, left), right)
        }
    }
}
