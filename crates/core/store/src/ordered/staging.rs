//! A buffer that holds the entries of one or two pages while those pages are rebuilt.

use std::ops::Range;

use super::long::LongEntries;
use super::page::{NewEntry, PAGE_BYTES, PREFIX_BYTES_MAX, Page, common_len, entry_bytes, fixed_bytes};

/// A sequence of entries in key order. Inline keys and rows are copied into `bytes`; for long entries only
/// the handle is stored.
#[derive(Default)]
pub(super) struct StagingBuffer {
    bytes: Vec<u8>,
    items: Vec<StagedEntry>,
}

/// The position and lengths of one entry in a staging buffer.
struct StagedEntry {
    start: usize,
    key_len: usize,
    row_len: usize,
    long: Option<u32>,
}

impl StagingBuffer {
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.items.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.items.capacity() * size_of::<StagedEntry>()
    }

    /// Appends the entries of `page` in `range`.
    pub(super) fn gather(&mut self, page: &Page, range: Range<usize>, longs: &LongEntries) {
        for at in range {
            let entry = page.entry(at, longs);
            let key_len = page.prefix().len() + entry.suffix_len;
            let start = self.bytes.len();
            if entry.long.is_none() {
                self.bytes.extend_from_slice(page.prefix());
                page.extend_with_suffix(at, &entry, &mut self.bytes);
                self.bytes.extend_from_slice(entry.row);
            }
            self.items.push(StagedEntry { start, key_len, row_len: entry.row.len(), long: entry.long });
        }
    }

    pub(super) fn push(&mut self, new: &NewEntry<'_>) {
        let start = self.bytes.len();
        if new.long.is_none() {
            self.bytes.extend_from_slice(new.key);
            self.bytes.extend_from_slice(new.row);
        }
        self.items.push(StagedEntry {
            start,
            key_len: new.key.len(),
            row_len: new.row.len(),
            long: new.long,
        });
    }

    fn entry<'a>(&'a self, at: usize, longs: &'a LongEntries) -> NewEntry<'a> {
        let item = &self.items[at];
        if let Some(handle) = item.long {
            let (key, row) = longs.get(handle);
            return NewEntry { key, row, long: item.long };
        }
        let (key, row) =
            self.bytes[item.start..item.start + item.key_len + item.row_len].split_at(item.key_len);
        NewEntry { key, row, long: None }
    }

    /// Returns the common key prefix of the entries in `range`, which must not be empty.
    pub(super) fn prefix<'a>(&'a self, range: &Range<usize>, longs: &'a LongEntries) -> &'a [u8] {
        let first = self.entry(range.start, longs).key;
        let last = self.entry(range.end - 1, longs).key;
        &first[..common_len(first, last).min(PREFIX_BYTES_MAX)]
    }

    fn item_bytes(&self, at: usize, prefix_len: usize) -> usize {
        let item = &self.items[at];
        entry_bytes(item.key_len, item.row_len, item.long.is_some(), prefix_len)
    }

    /// Returns the number of bytes that a page with the entries in `range` would use. The range must not be
    /// empty.
    pub(super) fn page_bytes(&self, range: Range<usize>, longs: &LongEntries) -> usize {
        let prefix_len = self.prefix(&range, longs).len();
        let bytes: usize = range.map(|at| self.item_bytes(at, prefix_len)).sum();
        fixed_bytes(prefix_len) + bytes
    }

    /// Returns whether the entries in `range` fit in one page. The range must not be empty.
    pub(super) fn fits(&self, range: Range<usize>, longs: &LongEntries) -> bool {
        self.page_bytes(range, longs) <= PAGE_BYTES
    }

    /// Returns a split position that leaves at least one entry, and about the same number of bytes, on each
    /// side.
    pub(super) fn split_position(&self, longs: &LongEntries) -> usize {
        let all = 0..self.items.len();
        let prefix_len = self.prefix(&all, longs).len();
        let total: usize = all.clone().map(|at| self.item_bytes(at, prefix_len)).sum();
        let mut left = 0;
        let split_at = all
            .map(|at| {
                left += self.item_bytes(at, prefix_len);
                left
            })
            .position(|left| left * 2 >= total);
        split_at.map_or(1, |split_at| split_at + 1).clamp(1, self.items.len() - 1)
    }

    /// Rewrites `page` with the entries in `range`, which must fit.
    pub(super) fn write(&self, range: Range<usize>, page: &mut Page, longs: &LongEntries) {
        page.reset(self.prefix(&range, longs));
        for (to, at) in range.enumerate() {
            let written = page.try_insert_under_prefix(to, &self.entry(at, longs));
            assert!(written, "the entries were checked to fit in the page");
        }
    }

    /// Returns the shortest key that is greater than the entry before `split_at` and not greater than the
    /// entry at it.
    pub(super) fn separator(&self, split_at: usize, longs: &LongEntries) -> Box<[u8]> {
        separator(self.entry(split_at - 1, longs).key, self.entry(split_at, longs).key)
    }
}

/// Returns the shortest key `s` with `left < s <= right`. `left` must be less than `right`.
pub(super) fn separator(left: &[u8], right: &[u8]) -> Box<[u8]> {
    right[..=common_len(left, right)].into()
}
