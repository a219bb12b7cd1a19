//! A leaf page, which stores sorted entries in 2 KiB.
//!
//! ```text
//! 0      2           4      6           7  8        8+prefix
//! count  heap_start  0      prefix_len  0  prefix   slots ...   free   ... heap
//! ```
//!
//! Numbers are little-endian `u16`. The prefix is common to all keys of the page and is stored once; the
//! remainder of a key is its *suffix*.
//!
//! A slot has 4 bytes: the offset of the entry in the heap, and the *head*, which is the first two bytes of
//! the suffix (zero-padded) as an order-preserving number. An entry consists of the suffix length, the row
//! length, the suffix from its third byte on, and the row. If the key and row are too long for that, the
//! entry is a marker and a handle into [`LongEntries`], which holds the complete key and row.
//!
//! Invariants: slots are in key order, `8 + prefix_len + 4 * count <= heap_start`, and the heap has no gaps.

use std::cmp::Ordering;
use std::ops::Range;

use super::long::LongEntries;

pub(super) const PAGE_BYTES: usize = 2048;
/// The maximum combined size of a key and row that are stored inside the page.
pub(super) const INLINE_BYTES_MAX: usize = 384;
/// The longest prefix that a page can factor out. Its length is stored in one byte.
pub(super) const PREFIX_BYTES_MAX: usize = 255;

const HEADER_BYTES: usize = 8;
const SLOT_BYTES: usize = 4;
const HEAD_BYTES: usize = 2;
/// A page with more slots than this uses binary search instead of a linear count.
const SLOTS_COUNTED_MAX: usize = 96;
const LONG_ENTRY_BYTES: usize = 5;
/// Lengths below this value are encoded in one byte, and all others in two.
const LENGTH_TWO_BYTES: usize = 0xc0;
const LONG_MARK: u8 = 0xff;

// No two-byte length may start with the long-entry marker. A page must also hold several entries of the
// maximum size, which page splitting relies on.
const _: () = assert!(INLINE_BYTES_MAX < 0x3f00 && INLINE_BYTES_MAX * 4 < PAGE_BYTES - PREFIX_BYTES_MAX);

/// A leaf page. The module documentation describes its layout.
pub(super) struct Page([u8; PAGE_BYTES]);

/// An entry to be written.
#[derive(Clone, Copy)]
pub(super) struct NewEntry<'a> {
    pub key: &'a [u8],
    pub row: &'a [u8],
    /// The handle of the key and row, if they are stored out of line.
    pub long: Option<u32>,
}

/// An entry as stored in a page.
#[derive(Clone, Copy)]
pub(super) struct PageEntry<'a> {
    pub suffix_len: usize,
    /// The suffix from its third byte on.
    pub rest: &'a [u8],
    pub row: &'a [u8],
    pub long: Option<u32>,
}

/// Returns the size of an entry, including its slot, in a page with a prefix of `prefix_len` bytes.
pub(super) fn entry_bytes(key_len: usize, row_len: usize, long: bool, prefix_len: usize) -> usize {
    let suffix_len = key_len - prefix_len;
    SLOT_BYTES
        + if long {
            LONG_ENTRY_BYTES
        } else {
            length_bytes(suffix_len) + length_bytes(row_len) + suffix_len.saturating_sub(HEAD_BYTES) + row_len
        }
}

/// Returns the size of a page's header and prefix.
pub(super) fn fixed_bytes(prefix_len: usize) -> usize {
    HEADER_BYTES + prefix_len
}

/// Returns the length of the common prefix of `a` and `b`.
pub(super) fn common_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn length_bytes(length: usize) -> usize {
    if length < LENGTH_TWO_BYTES { 1 } else { 2 }
}

fn head_of(suffix: &[u8]) -> u16 {
    match suffix {
        [] => 0,
        [first] => u16::from_be_bytes([*first, 0]),
        [first, second, ..] => u16::from_be_bytes([*first, *second]),
    }
}

fn rest_of(suffix: &[u8]) -> &[u8] {
    suffix.get(HEAD_BYTES..).unwrap_or_default()
}

impl Page {
    pub(super) const EMPTY: Self = {
        let mut bytes = [0; PAGE_BYTES];
        let heap_start = (PAGE_BYTES as u16).to_le_bytes();
        bytes[2] = heap_start[0];
        bytes[3] = heap_start[1];
        Self(bytes)
    };

    fn u16_at(&self, at: usize) -> usize {
        usize::from(u16::from_le_bytes([self.0[at], self.0[at + 1]]))
    }

    fn set_u16(&mut self, at: usize, value: usize) {
        debug_assert!(value <= PAGE_BYTES);
        self.0[at..at + 2].copy_from_slice(&(value as u16).to_le_bytes());
    }

    pub(super) fn count(&self) -> usize {
        self.u16_at(0)
    }

    fn heap_start(&self) -> usize {
        self.u16_at(2)
    }

    fn prefix_len(&self) -> usize {
        usize::from(self.0[6])
    }

    pub(super) fn prefix(&self) -> &[u8] {
        &self.0[HEADER_BYTES..HEADER_BYTES + self.prefix_len()]
    }

    fn slots_start(&self) -> usize {
        HEADER_BYTES + self.prefix_len()
    }

    fn slots_end(&self) -> usize {
        self.slots_start() + SLOT_BYTES * self.count()
    }

    fn slot(&self, at: usize) -> (u16, usize) {
        let start = self.slots_start() + SLOT_BYTES * at;
        let slot = &self.0[start..start + SLOT_BYTES];
        (u16::from_le_bytes([slot[2], slot[3]]), usize::from(u16::from_le_bytes([slot[0], slot[1]])))
    }

    /// Returns the number of bytes in use.
    pub(super) fn live_bytes(&self) -> usize {
        self.slots_end() + (PAGE_BYTES - self.heap_start())
    }

    /// Resets the page to an empty one for keys that start with `prefix`.
    pub(super) fn reset(&mut self, prefix: &[u8]) {
        self.0[..HEADER_BYTES].copy_from_slice(&Self::EMPTY.0[..HEADER_BYTES]);
        self.0[6] = u8::try_from(prefix.len()).expect("no prefix is longer than PREFIX_BYTES_MAX");
        self.0[HEADER_BYTES..HEADER_BYTES + prefix.len()].copy_from_slice(prefix);
    }

    fn length_at(&self, at: &mut usize) -> usize {
        let first = usize::from(self.0[*at]);
        *at += 1;
        if first < LENGTH_TWO_BYTES {
            return first;
        }
        let second = usize::from(self.0[*at]);
        *at += 1;
        (first - LENGTH_TWO_BYTES) << 8 | second
    }

    fn set_length(&mut self, at: &mut usize, length: usize) {
        if length < LENGTH_TWO_BYTES {
            self.0[*at] = length as u8;
        } else {
            self.0[*at] = (LENGTH_TWO_BYTES | length >> 8) as u8;
            *at += 1;
            self.0[*at] = (length & 0xff) as u8;
        }
        *at += 1;
    }

    fn long_at(&self, offset: usize) -> Option<u32> {
        (self.0[offset] == LONG_MARK).then(|| {
            let handle = &self.0[offset + 1..offset + LONG_ENTRY_BYTES];
            u32::from_le_bytes([handle[0], handle[1], handle[2], handle[3]])
        })
    }

    /// Decodes the inline entry at `offset`. Returns the suffix length and the page ranges of the rest of the
    /// suffix and of the row.
    fn inline_at(&self, offset: usize) -> (usize, Range<usize>, Range<usize>) {
        let mut at = offset;
        let suffix_len = self.length_at(&mut at);
        let row_len = self.length_at(&mut at);
        let row_start = at + suffix_len.saturating_sub(HEAD_BYTES);
        (suffix_len, at..row_start, row_start..row_start + row_len)
    }

    pub(super) fn entry<'a>(&'a self, at: usize, longs: &'a LongEntries) -> PageEntry<'a> {
        let (_, offset) = self.slot(at);
        if let Some(handle) = self.long_at(offset) {
            let (key, row) = longs.get(handle);
            let suffix = &key[self.prefix_len()..];
            return PageEntry { suffix_len: suffix.len(), rest: rest_of(suffix), row, long: Some(handle) };
        }
        let (suffix_len, rest, row) = self.inline_at(offset);
        PageEntry { suffix_len, rest: &self.0[rest], row: &self.0[row], long: None }
    }

    /// Appends the suffix of the entry at `at` to `key`.
    pub(super) fn extend_with_suffix(&self, at: usize, entry: &PageEntry<'_>, key: &mut Vec<u8>) {
        let head = self.slot(at).0.to_be_bytes();
        key.extend_from_slice(&head[..entry.suffix_len.min(HEAD_BYTES)]);
        key.extend_from_slice(entry.rest);
    }

    /// Replaces the contents of `key` with the key at `at`.
    pub(super) fn key_into(&self, at: usize, longs: &LongEntries, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(self.prefix());
        self.extend_with_suffix(at, &self.entry(at, longs), key);
    }

    /// Returns the position of `key`, or as an error the position at which it would be inserted.
    pub(super) fn locate(&self, key: &[u8], longs: &LongEntries) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.count() });
        };
        let (mut low, mut high) = self.slots_with_head(head_of(suffix));
        let rest = rest_of(suffix);
        while low < high {
            let middle = usize::midpoint(low, high);
            let entry = self.entry(middle, longs);
            // If the heads are equal, a suffix that is shorter than a head is a prefix of the other suffix.
            let order = if entry.suffix_len.min(suffix.len()) < HEAD_BYTES {
                entry.suffix_len.cmp(&suffix.len())
            } else {
                entry.rest.cmp(rest)
            };
            match order {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// Returns the start and exclusive end of the range of slots that have this head.
    fn slots_with_head(&self, head: u16) -> (usize, usize) {
        let (slots, _) = self.0[self.slots_start()..self.slots_end()].as_chunks::<SLOT_BYTES>();
        let head_at = |slot: &[u8; SLOT_BYTES]| u16::from_le_bytes([slot[2], slot[3]]);
        if slots.len() > SLOTS_COUNTED_MAX {
            let low = slots.partition_point(|slot| head_at(slot) < head);
            return (low, low + slots[low..].partition_point(|slot| head_at(slot) == head));
        }
        // Counting avoids branches and lets the CPU fetch the slots' cache lines concurrently.
        let (mut less, mut equal) = (0, 0);
        for slot in slots {
            less += u32::from(head_at(slot) < head);
            equal += u32::from(head_at(slot) == head);
        }
        (less as usize, (less + equal) as usize)
    }

    /// Inserts an entry at `at`, if its key has the page's prefix and there is enough free space.
    #[must_use]
    pub(super) fn try_insert(&mut self, at: usize, new: &NewEntry<'_>) -> bool {
        if self.count() == 0 {
            self.reset(&new.key[..new.key.len().min(PREFIX_BYTES_MAX)]);
        }
        self.try_insert_under_prefix(at, new)
    }

    /// Inserts like [`Self::try_insert`], except that an empty page keeps its current prefix.
    #[must_use]
    pub(super) fn try_insert_under_prefix(&mut self, at: usize, new: &NewEntry<'_>) -> bool {
        let Some(suffix) = new.key.strip_prefix(self.prefix()) else { return false };
        let bytes = entry_bytes(new.key.len(), new.row.len(), new.long.is_some(), self.prefix_len());
        let slots_end = self.slots_end();
        if slots_end + bytes > self.heap_start() {
            return false;
        }
        let offset = self.heap_start() - (bytes - SLOT_BYTES);
        if let Some(handle) = new.long {
            self.0[offset] = LONG_MARK;
            self.0[offset + 1..offset + LONG_ENTRY_BYTES].copy_from_slice(&handle.to_le_bytes());
        } else {
            let mut to = offset;
            self.set_length(&mut to, suffix.len());
            self.set_length(&mut to, new.row.len());
            let rest = rest_of(suffix);
            self.0[to..to + rest.len()].copy_from_slice(rest);
            to += rest.len();
            self.0[to..to + new.row.len()].copy_from_slice(new.row);
        }
        let slot = self.slots_start() + SLOT_BYTES * at;
        self.0.copy_within(slot..slots_end, slot + SLOT_BYTES);
        self.0[slot..slot + 2].copy_from_slice(&(offset as u16).to_le_bytes());
        self.0[slot + 2..slot + 4].copy_from_slice(&head_of(suffix).to_le_bytes());
        self.set_u16(0, self.count() + 1);
        self.set_u16(2, offset);
        true
    }

    /// Overwrites the row at `at`, if it is stored inline and has the same length as `row`.
    #[must_use]
    pub(super) fn try_overwrite(&mut self, at: usize, row: &[u8]) -> bool {
        let (_, offset) = self.slot(at);
        if self.long_at(offset).is_some() {
            return false;
        }
        let (_, _, row_range) = self.inline_at(offset);
        let fits = row_range.len() == row.len();
        if fits {
            self.0[row_range].copy_from_slice(row);
        }
        fits
    }

    /// Removes the entry at `at`. The caller must free any out-of-line storage.
    pub(super) fn remove(&mut self, at: usize) {
        let (_, offset) = self.slot(at);
        let end = match self.long_at(offset) {
            Some(_) => offset + LONG_ENTRY_BYTES,
            None => self.inline_at(offset).2.end,
        };
        let slot = self.slots_start() + SLOT_BYTES * at;
        let slots_end = self.slots_end();
        self.0.copy_within(slot + SLOT_BYTES..slots_end, slot);
        self.set_u16(0, self.count() - 1);
        // Shift the lower part of the heap up to close the gap.
        let (heap_start, freed) = (self.heap_start(), end - offset);
        self.0.copy_within(heap_start..offset, heap_start + freed);
        self.set_u16(2, heap_start + freed);
        let slots = self.slots_start()..self.slots_end();
        for slot in self.0[slots].as_chunks_mut::<SLOT_BYTES>().0 {
            let packed = u32::from_le_bytes(*slot);
            let moved = if packed & 0xffff < offset as u32 { freed as u32 } else { 0 };
            *slot = (packed + moved).to_le_bytes();
        }
    }

    /// Panics unless the page layout is valid. The index checks the key order.
    #[cfg(test)]
    pub(super) fn assert_invariants(&self, longs: &LongEntries) {
        assert!(self.slots_end() <= self.heap_start() && self.heap_start() <= PAGE_BYTES);
        let mut used: Vec<Range<usize>> = (0..self.count())
            .map(|at| {
                let (_, offset) = self.slot(at);
                let entry = self.entry(at, longs);
                let key_len = self.prefix_len() + entry.suffix_len;
                let long = entry.long.is_some();
                assert_eq!(long, key_len + entry.row.len() > INLINE_BYTES_MAX);
                let bytes = entry_bytes(key_len, entry.row.len(), long, self.prefix_len());
                offset..offset + bytes - SLOT_BYTES
            })
            .collect();
        used.sort_by_key(|range| range.start);
        assert!(used.windows(2).all(|pair| pair[0].end <= pair[1].start));
        assert!(used.first().is_none_or(|first| first.start >= self.heap_start()));
        let in_use: usize = used.iter().map(ExactSizeIterator::len).sum();
        assert_eq!(in_use, PAGE_BYTES - self.heap_start());
    }
}
