//! Leaves that are in memory: one budget for all paged tables of a member.
//!
//! A leaf is known by where it lies, and what lies there never changes: an old leaf can't be taken for a newer one.
//! What was loaded for the command that is being applied stays until the next command begins, whatever the budget says, so
//! that it can go on: models bound what a command touches, and [`HELD_MAX`] what is held. Else the leaf goes that was
//! not asked for the longest, about.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::leaf::Leaf;
use crate::{Location, TableId};

/// So many leaves are held for a command. One that looks at more must not need the first ones again.
const HELD_MAX: usize = 8192;
/// Bodies whose places were lost with a leaf, and that were asked for since: so many are remembered.
const LOST_MAX: usize = 4096;

struct Slot {
    leaf: Arc<Leaf>,
    /// It was asked for since it last stood in front.
    used: bool,
    /// The running command needs it.
    held: bool,
    /// It came to the front while it was held, and is out of the queue until it is let go.
    set_aside: bool,
}

#[derive(Default)]
pub(crate) struct LeafCache {
    bytes_max: u64,
    bytes: u64,
    slots: BTreeMap<Location, Slot>,
    /// Every slot once, but those that are set aside; leaves that went away since may be left in it.
    queue: VecDeque<Location>,
    held: VecDeque<Location>,
    /// Whose bodies are at places that nothing is at; see [`super::LOST_SEGMENT`].
    lost: BTreeMap<Location, (TableId, Vec<u8>)>,
}

impl LeafCache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A leaf, without a word that it was used.
    pub(crate) fn peek(&self, at: Location) -> Option<Arc<Leaf>> {
        self.slots.get(&at).map(|slot| slot.leaf.clone())
    }

    pub(crate) fn get(&mut self, at: Location) -> Option<Arc<Leaf>> {
        let slot = self.slots.get_mut(&at)?;
        slot.used = true;
        Some(slot.leaf.clone())
    }

    pub(crate) fn insert(&mut self, at: Location, leaf: Arc<Leaf>, held: bool) {
        match self.slots.get_mut(&at) {
            Some(slot) => slot.held |= held,
            None => {
                self.bytes += leaf.memory_bytes() as u64;
                self.slots.insert(at, Slot { leaf, used: false, held, set_aside: false });
                self.queue.push_back(at);
            }
        }
        if held {
            self.held.push_back(at);
            if self.held.len() > HELD_MAX
                && let Some(oldest) = self.held.pop_front()
            {
                self.let_go(oldest);
            }
        }
        self.shrink();
    }

    /// The leaf was written anew or moved: nobody asks for this place any more.
    pub(crate) fn remove(&mut self, at: Location) -> Option<Arc<Leaf>> {
        let slot = self.slots.remove(&at)?;
        self.bytes -= slot.leaf.memory_bytes() as u64;
        Some(slot.leaf)
    }

    /// The same leaf lies elsewhere from now on.
    pub(crate) fn moved(&mut self, from: Location, to: Location) {
        if let Some(leaf) = self.remove(from) {
            self.insert(to, leaf, false);
        }
    }

    /// The next command begins.
    pub(crate) fn release(&mut self) {
        if !self.held.is_empty() {
            std::mem::take(&mut self.held).into_iter().for_each(|at| self.let_go(at));
            self.shrink();
        }
    }

    fn let_go(&mut self, at: Location) {
        if let Some(slot) = self.slots.get_mut(&at) {
            slot.held = false;
            if std::mem::take(&mut slot.set_aside) {
                self.queue.push_back(at);
            }
        }
    }

    fn shrink(&mut self) {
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

    pub(crate) fn note_lost(&mut self, at: Location, table: TableId, key: &[u8]) {
        if self.lost.len() >= LOST_MAX {
            self.lost.pop_first();
        }
        self.lost.insert(at, (table, key.to_vec()));
    }

    pub(crate) fn lost(&self, at: Location) -> Option<(TableId, Vec<u8>)> {
        self.lost.get(&at).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paged::leaf::encode;

    fn at(offset: u32) -> Location {
        Location { segment: 0, offset, len: 0 }
    }

    fn leaf() -> Arc<Leaf> {
        Arc::new(Leaf::decode(encode(&[(vec![1; 100], vec![0; 900])]).into()).expect("a leaf"))
    }

    #[test]
    fn it_keeps_its_budget_and_what_is_used_or_held() {
        let each = leaf().memory_bytes() as u64;
        let mut cache = LeafCache::new(each * 10);
        cache.insert(at(0), leaf(), true);
        cache.insert(at(1), leaf(), false);
        for n in 2..200 {
            cache.insert(at(n), leaf(), false);
            assert!(cache.get(at(1)).is_some(), "it was used each time");
            assert!(cache.peek(at(0)).is_some(), "the running command needs it");
            assert!(cache.bytes() <= each * 10);
            assert!(cache.queue.len() <= 2 * cache.slots.len() + 64);
        }
        cache.release();
        (200..300).for_each(|n| cache.insert(at(n), leaf(), false));
        assert!(cache.peek(at(0)).is_none());
        // A command that needs more than the budget has it while it runs.
        (300..400).for_each(|n| cache.insert(at(n), leaf(), true));
        assert!((300..400).all(|n| cache.peek(at(n)).is_some()));
        assert!(cache.queue.is_empty(), "they are not looked at again for each further one");
        cache.release();
        assert!(cache.bytes() <= each * 10);
    }
}
