//! The leaf pages and long entries of an index, with page splitting and merging.
//!
//! A full page first tries to move entries to a neighbor, and splits only if both neighbors are too full. A
//! key beyond either end of a full page starts a new page, so sequential inserts leave full pages behind.

use super::long::LongEntries;
use super::node::{InnerNode, NodeChild};
use super::page::{INLINE_BYTES_MAX, NewEntry, PAGE_BYTES, Page};
use super::pages::PageSlab;
use super::staging::StagingBuffer;

/// A full page moves entries only to a neighbor that uses at most this many bytes. A higher value would move
/// entries too often; a lower one would leave pages emptier.
const REDISTRIBUTE_BYTES_MAX: usize = PAGE_BYTES * 3 / 4;
/// A page that uses fewer bytes than this tries to merge with a neighbor.
const MERGE_BYTES_MIN: usize = PAGE_BYTES * 9 / 16;
/// Two pages merge only if they use at most this many bytes together, so that the next insert does not split
/// them again.
const MERGED_BYTES_MAX: usize = PAGE_BYTES * 15 / 16;

/// The leaf pages of an index and their out-of-line entries.
#[derive(Default)]
pub(super) struct LeafPages {
    pub pages: PageSlab,
    pub longs: LongEntries,
    staging: StagingBuffer,
}

impl LeafPages {
    pub(super) fn memory_bytes(&self) -> usize {
        self.pages.memory_bytes() + self.longs.memory_bytes() + self.staging.memory_bytes()
    }

    /// Prepares an entry for insertion. If `key` and `row` are too long for a page, they are stored out of
    /// line.
    pub(super) fn prepare_entry<'a>(&mut self, key: &'a [u8], row: &'a [u8]) -> NewEntry<'a> {
        let long = (key.len() + row.len() > INLINE_BYTES_MAX).then(|| self.longs.add(key, row));
        NewEntry { key, row, long }
    }

    /// Removes an entry, including its out-of-line storage, and appends its row to `old`.
    fn remove_entry(&mut self, page: u32, at: usize, old: &mut Vec<u8>) {
        let entry = self.pages.get(page).entry(at, &self.longs);
        old.extend_from_slice(entry.row);
        let long = entry.long;
        self.pages.get_mut(page).remove(at);
        if let Some(handle) = long {
            self.longs.remove(handle);
        }
    }

    /// Stores `row` under `key` in page `at` of `node`, which must not be full. Returns whether it replaced a
    /// row.
    pub(super) fn insert(
        &mut self,
        node: &mut InnerNode,
        at: usize,
        key: &[u8],
        row: &[u8],
        old: &mut Vec<u8>,
    ) -> bool {
        let handle = page_of(node, at);
        let located = self.pages.get(handle).locate(key, &self.longs);
        let to = match located {
            Ok(to) => {
                let before = self.pages.get(handle).entry(to, &self.longs);
                if before.long.is_none() && before.row.len() == row.len() {
                    old.extend_from_slice(before.row);
                    assert!(self.pages.get_mut(handle).try_overwrite(to, row), "the rows have equal length");
                    return true;
                }
                self.remove_entry(handle, to, old);
                node.counts[at] -= 1;
                to
            }
            Err(to) => to,
        };
        let new = self.prepare_entry(key, row);
        let page = self.pages.get_mut(handle);
        if page.try_insert(to, &new) {
            node.counts[at] = page.count() as u64;
        } else {
            self.insert_into_full_page(node, at, to, &new);
        }
        located.is_ok()
    }

    /// Inserts an entry before entry `to` of page `at`, which does not have enough space for it.
    fn insert_into_full_page(&mut self, node: &mut InnerNode, at: usize, to: usize, new: &NewEntry<'_>) {
        let handle = page_of(node, at);
        let page = self.pages.get(handle);
        let (first, last) = (to == 0, to == page.count());
        // A key at either end may have failed only because it lacks the page's prefix. It may fit once the
        // page is rebuilt with a shorter prefix.
        if first || last {
            self.staging.clear();
            self.gather_with(handle, to, new);
            if self.staging.fits(0..self.staging.len(), &self.longs) {
                return self.write_page(node, at, 0..self.staging.len());
            }
        }
        if first || last {
            self.insert_into_adjacent_page(node, at, first, new);
        } else if !self.redistribute(node, at, to, new) {
            // All keys share the page's prefix, and no entry exceeds a quarter of a page, so both halves fit.
            self.staging.clear();
            self.gather_with(handle, to, new);
            let split_at = self.staging.split_position(&self.longs);
            let right = self.pages.add();
            node.insert_after(at, self.staging.separator(split_at, &self.longs), NodeChild::Page(right), 0);
            self.write_page(node, at, 0..split_at);
            self.write_page(node, at + 1, split_at..self.staging.len());
        }
    }

    /// Inserts an entry that sorts before (`first`) or after all entries of page `at` into the adjacent page,
    /// or into a new page if that one is full. The staging buffer must hold the entries of page `at` and the
    /// new one.
    fn insert_into_adjacent_page(
        &mut self,
        node: &mut InnerNode,
        at: usize,
        first: bool,
        new: &NewEntry<'_>,
    ) {
        let split_at = if first { 1 } else { self.staging.len() - 1 };
        let separator = self.staging.separator(split_at, &self.longs);
        let neighbor =
            if first { at.checked_sub(1) } else { Some(at + 1).filter(|neighbor| *neighbor < node.len()) };
        if let Some(neighbor) = neighbor {
            let page = self.pages.get_mut(page_of(node, neighbor));
            let to = if first { page.count() } else { 0 };
            if page.try_insert(to, new) {
                node.counts[neighbor] = page.count() as u64;
                return node.set_separator(at.min(neighbor), separator);
            }
        }
        let handle = self.pages.add();
        let inserted = self.pages.get_mut(handle).try_insert(0, new);
        assert!(inserted, "any entry fits in an empty page");
        if first {
            node.insert_before(at, separator, NodeChild::Page(handle), 1);
        } else {
            node.insert_after(at, separator, NodeChild::Page(handle), 1);
        }
    }

    /// Distributes the entries of page `at` and the new one evenly over that page and its emptier neighbor.
    /// Returns false and changes nothing if the neighbors are too full.
    fn redistribute(&mut self, node: &mut InnerNode, at: usize, to: usize, new: &NewEntry<'_>) -> bool {
        let live_bytes = |neighbor: usize| self.pages.get(page_of(node, neighbor)).live_bytes();
        let left = at.checked_sub(1).map(|left| (live_bytes(left), left));
        let right = Some(at + 1).filter(|right| *right < node.len()).map(|right| (live_bytes(right), right));
        let Some((_, neighbor)) =
            left.into_iter().chain(right).min().filter(|(live, _)| *live <= REDISTRIBUTE_BYTES_MAX)
        else {
            return false;
        };
        let (handle, other) = (page_of(node, at), page_of(node, neighbor));
        let other_count = self.pages.get(other).count();
        self.staging.clear();
        if neighbor < at {
            self.staging.gather(self.pages.get(other), 0..other_count, &self.longs);
        }
        self.gather_with(handle, to, new);
        if neighbor > at {
            self.staging.gather(self.pages.get(other), 0..other_count, &self.longs);
        }
        let (split_at, end) = (self.staging.split_position(&self.longs), self.staging.len());
        if !self.staging.fits(0..split_at, &self.longs) || !self.staging.fits(split_at..end, &self.longs) {
            return false;
        }
        let left = at.min(neighbor);
        self.write_page(node, left, 0..split_at);
        self.write_page(node, left + 1, split_at..end);
        node.set_separator(left, self.staging.separator(split_at, &self.longs));
        true
    }

    /// Appends the entries of a page to the staging buffer, inserting `new` before entry `to`.
    fn gather_with(&mut self, handle: u32, to: usize, new: &NewEntry<'_>) {
        let page = self.pages.get(handle);
        self.staging.gather(page, 0..to, &self.longs);
        self.staging.push(new);
        self.staging.gather(page, to..page.count(), &self.longs);
    }

    /// Rewrites page `at` of `node` with the staged entries in `range`.
    fn write_page(&mut self, node: &mut InnerNode, at: usize, range: std::ops::Range<usize>) {
        node.counts[at] = range.len() as u64;
        self.staging.write(range, self.pages.get_mut(page_of(node, at)), &self.longs);
    }

    /// Removes `key` from page `at` of `node`. Returns `None` if the key does not exist, and otherwise the
    /// page that became free, if any.
    pub(super) fn remove(
        &mut self,
        node: &mut InnerNode,
        at: usize,
        key: &[u8],
        old: &mut Vec<u8>,
    ) -> Option<Option<u32>> {
        let handle = page_of(node, at);
        let from = self.pages.get(handle).locate(key, &self.longs).ok()?;
        self.remove_entry(handle, from, old);
        node.counts[at] -= 1;
        let page = self.pages.get(handle);
        if page.count() == 0 {
            node.remove(at);
            return Some(Some(handle));
        }
        if page.live_bytes() >= MERGE_BYTES_MIN {
            return Some(None);
        }
        Some(self.merge(node, at))
    }

    /// Merges page `at` with a neighbor if their entries fit comfortably in one page. Returns the page that
    /// became free.
    fn merge(&mut self, node: &mut InnerNode, at: usize) -> Option<u32> {
        for left in [at.checked_sub(1), Some(at)].into_iter().flatten() {
            if left + 1 >= node.len() {
                continue;
            }
            let pages = [page_of(node, left), page_of(node, left + 1)].map(|handle| self.pages.get(handle));
            if pages.iter().map(|page| page.live_bytes()).sum::<usize>() > MERGED_BYTES_MAX {
                continue;
            }
            self.staging.clear();
            for page in pages {
                self.staging.gather(page, 0..page.count(), &self.longs);
            }
            let end = self.staging.len();
            if self.staging.fits(0..end, &self.longs) {
                self.write_page(node, left, 0..end);
                let freed = page_of(node, left + 1);
                node.remove(left + 1);
                return Some(freed);
            }
        }
        None
    }
}

/// Returns the handle of child `at` of a node whose children are pages.
pub(super) fn page_of(node: &InnerNode, at: usize) -> u32 {
    match &node.children[at] {
        NodeChild::Page(handle) => *handle,
        NodeChild::Node(_) => unreachable!("the children of a node are all pages or all nodes"),
    }
}

/// Returns the first key of a page, which must not be empty.
pub(super) fn first_key(page: &Page, longs: &LongEntries) -> Vec<u8> {
    let mut key = Vec::new();
    page.key_into(0, longs, &mut key);
    key
}
