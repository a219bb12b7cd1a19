//! The leaf cache, with one memory budget for all paged tables of a member.
//!
//! Leaves are keyed by location, and the data at a location never changes, so a stale leaf cannot be mistaken
//! for a newer one. Leaves loaded for the command being applied are *held* until the next command begins,
//! regardless of the budget, so that the command can make progress. The models limit what a command touches,
//! and [`HELD_MAX`] limits what is held. Other leaves are evicted in approximately least-recently-used order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::leaf::Leaf;
use crate::{BodyLocation, TableId};

/// The maximum number of leaves held for a command. A command that reads more must not need the earliest ones
/// again.
const HELD_MAX: usize = 8192;
/// The maximum number of tracked bodies whose locations were lost with a leaf and that have been requested
/// since.
const LOST_MAX: usize = 4096;

/// A leaf in the cache, with its eviction state.
struct CachedLeaf {
    leaf: Arc<Leaf>,
    /// Whether the leaf was read since it last reached the front of the eviction queue.
    used: bool,
    /// Whether the current command needs the leaf.
    held: bool,
    /// Whether the leaf reached the front of the queue while held. It stays out of the queue until it is
    /// released.
    set_aside: bool,
}

/// The cache of leaves that all paged tables of a store share.
#[derive(Default)]
pub(crate) struct LeafCache {
    bytes_max: u64,
    bytes: u64,
    slots: BTreeMap<BodyLocation, CachedLeaf>,
    /// The eviction queue. It lists every slot once, except those set aside, and may also list leaves that
    /// have since been removed.
    queue: VecDeque<BodyLocation>,
    held: VecDeque<BodyLocation>,
    /// The owners of the placeholder locations of lost bodies; see [`super::LOST_SEGMENT`].
    lost_body_owner: BTreeMap<BodyLocation, (TableId, Vec<u8>)>,
}

impl LeafCache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a leaf without marking it as used.
    pub(crate) fn peek(&self, at: BodyLocation) -> Option<Arc<Leaf>> {
        self.slots.get(&at).map(|slot| slot.leaf.clone())
    }

    pub(crate) fn get(&mut self, at: BodyLocation) -> Option<Arc<Leaf>> {
        let slot = self.slots.get_mut(&at)?;
        slot.used = true;
        Some(slot.leaf.clone())
    }

    pub(crate) fn insert(&mut self, at: BodyLocation, leaf: Arc<Leaf>, held: bool) {
        match self.slots.get_mut(&at) {
            Some(slot) => slot.held |= held,
            None => {
                self.bytes += leaf.memory_bytes() as u64;
                self.slots.insert(at, CachedLeaf { leaf, used: false, held, set_aside: false });
                self.queue.push_back(at);
            }
        }
        if held {
            self.held.push_back(at);
            if self.held.len() > HELD_MAX
                && let Some(oldest) = self.held.pop_front()
            {
                self.release_leaf(oldest);
            }
        }
        self.evict();
    }

    /// Removes a leaf that was rewritten or moved, so that its location will not be requested again.
    pub(crate) fn remove(&mut self, at: BodyLocation) -> Option<Arc<Leaf>> {
        let slot = self.slots.remove(&at)?;
        self.bytes -= slot.leaf.memory_bytes() as u64;
        Some(slot.leaf)
    }

    /// Re-keys a leaf that has moved to a new location.
    pub(crate) fn relocate(&mut self, from: BodyLocation, to: BodyLocation) {
        if let Some(leaf) = self.remove(from) {
            self.insert(to, leaf, false);
        }
    }

    /// Releases all held leaves, because the next command begins.
    pub(crate) fn release_held(&mut self) {
        if !self.held.is_empty() {
            std::mem::take(&mut self.held).into_iter().for_each(|at| self.release_leaf(at));
            self.evict();
        }
    }

    fn release_leaf(&mut self, at: BodyLocation) {
        if let Some(slot) = self.slots.get_mut(&at) {
            slot.held = false;
            if std::mem::take(&mut slot.set_aside) {
                self.queue.push_back(at);
            }
        }
    }

    fn evict(&mut self) {
        while self.bytes > self.bytes_max
            && let Some(at) = self.queue.pop_front()
        {
            let Some(slot) = self.slots.get_mut(&at) else { continue };
            if slot.held {
                slot.set_aside = true;
            } else if std::mem::take(&mut slot.used) {
                self.queue.push_back(at);
            } else {
                self.remove(at);
            }
        }
        if self.queue.len() > 2 * self.slots.len() + 64 {
            self.queue.retain(|at| self.slots.contains_key(at));
        }
    }

    pub(crate) fn record_lost_body(&mut self, at: BodyLocation, table: TableId, key: &[u8]) {
        if self.lost_body_owner.len() >= LOST_MAX {
            self.lost_body_owner.pop_first();
        }
        self.lost_body_owner.insert(at, (table, key.to_vec()));
    }

    pub(crate) fn lost_body_owner(&self, at: BodyLocation) -> Option<(TableId, Vec<u8>)> {
        self.lost_body_owner.get(&at).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paged::leaf::encode;

    fn at(offset: u32) -> BodyLocation {
        BodyLocation { segment: 0, offset, len: 0 }
    }

    fn leaf() -> Arc<Leaf> {
        Arc::new(Leaf::decode(encode(&[(vec![1; 100], vec![0; 900])]).into()).expect("the leaf is valid"))
    }

    #[test]
    fn cache_stays_within_budget_and_retains_used_and_held_leaves() {
        let leaf_bytes = leaf().memory_bytes() as u64;
        let mut cache = LeafCache::new(leaf_bytes * 10);
        cache.insert(at(0), leaf(), true);
        cache.insert(at(1), leaf(), false);
        for n in 2..200 {
            cache.insert(at(n), leaf(), false);
            assert!(cache.get(at(1)).is_some(), "a leaf that is read regularly stays cached");
            assert!(cache.peek(at(0)).is_some(), "a held leaf stays cached");
            assert!(cache.bytes() <= leaf_bytes * 10);
            assert!(cache.queue.len() <= 2 * cache.slots.len() + 64);
        }
        cache.release_held();
        (200..300).for_each(|n| cache.insert(at(n), leaf(), false));
        assert!(cache.peek(at(0)).is_none());
        // A command may exceed the budget while it runs.
        (300..400).for_each(|n| cache.insert(at(n), leaf(), true));
        assert!((300..400).all(|n| cache.peek(at(n)).is_some()));
        assert!(cache.queue.is_empty(), "held leaves are not scanned again on every insert");
        cache.release_held();
        assert!(cache.bytes() <= leaf_bytes * 10);
    }
}
