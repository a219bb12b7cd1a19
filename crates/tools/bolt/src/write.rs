//! Writes a database from its first byte to its last, though the first page says where the last one is.
//!
//! [`Image::new`] lays all pages out from the lengths of keys and values alone; [`Image::next_piece`] then gives the file piece by
//! piece, and asks for each value where it stands. Pages: two metas, an empty list of free pages, the leaf that names the
//! buckets; then of each bucket its leaves, and its branches from the lowest level up to its root.
//!
//! Invariant: what comes out has exactly [`Image::bytes`] bytes, if each value has the length that was told.

use std::collections::VecDeque;

use crate::format::{
    BUCKET_BYTES, ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_FREELIST, FLAG_LEAF, FLAG_META, HEADER_BYTES,
    Header, Meta,
};

pub const PAGE_BYTES: usize = 4096;
const FREELIST: u64 = 2;
const ROOT: u64 = 3;
const BUCKETS_FROM: u64 = 4;

/// What a bucket holds, in strictly ascending order of the keys. Keys are short: several fit a page.
pub trait Entries {
    fn len(&self) -> usize;

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends a key.
    fn put_key(&self, at: usize, out: &mut Vec<u8>);
    fn value_len(&self, at: usize) -> usize;
    /// `None`: whoever writes the file has the value.
    fn value(&self, at: usize) -> Option<&[u8]>;
}

/// Keys and values that are in memory.
impl Entries for Vec<(Vec<u8>, Vec<u8>)> {
    fn len(&self) -> usize {
        self.len()
    }

    fn put_key(&self, at: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self[at].0);
    }

    fn value_len(&self, at: usize) -> usize {
        self[at].1.len()
    }

    fn value(&self, at: usize) -> Option<&[u8]> {
        Some(&self[at].1)
    }
}

/// What comes next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    Bytes(Vec<u8>),
    /// The value of an entry, by the numbers of its bucket and within it.
    Value {
        bucket: usize,
        at: usize,
    },
}

/// A page of a tree: the number of its first entry or child, and where it is.
#[derive(Clone, Copy, Debug)]
struct Place {
    first: usize,
    page: u64,
}

/// The pages of a bucket that has entries.
#[derive(Debug)]
struct Layout {
    leaves: Vec<Place>,
    /// From the lowest up. The last has one page, unless there is but one leaf.
    branches: Vec<Vec<Place>>,
}

impl Layout {
    /// Lays the pages of a tree out from page `next` on.
    fn new(entries: &dyn Entries, next: &mut u64, key: &mut Vec<u8>) -> Option<Self> {
        let mut leaves = Vec::new();
        let mut used = usize::MAX;
        for at in 0..entries.len() {
            key.clear();
            entries.put_key(at, key);
            let more = ELEMENT_BYTES + key.len() + entries.value_len(at);
            if used.saturating_add(more) > PAGE_BYTES {
                *next += if leaves.is_empty() { 0 } else { pages(used) };
                leaves.push(Place { first: at, page: *next });
                used = HEADER_BYTES;
            }
            used += more;
        }
        if leaves.is_empty() {
            return None;
        }
        *next += pages(used);
        let mut branches: Vec<Vec<Place>> = Vec::new();
        loop {
            let below = branches.last().unwrap_or(&leaves);
            if below.len() == 1 {
                return Some(Self { leaves, branches });
            }
            let mut level: Vec<Place> = Vec::new();
            let mut used = PAGE_BYTES;
            for child in 0..below.len() {
                key.clear();
                entries.put_key(first_entry(&leaves, &branches, branches.len(), child), key);
                let more = ELEMENT_BYTES + key.len();
                if used + more > PAGE_BYTES {
                    level.push(Place { first: child, page: *next });
                    *next += 1;
                    used = HEADER_BYTES;
                }
                used += more;
            }
            assert!(level.len() < below.len(), "several keys fit a page");
            branches.push(level);
        }
    }

    fn root(&self) -> u64 {
        self.branches.last().unwrap_or(&self.leaves)[0].page
    }
}

/// The first entry below a page of a level; level 0 is that of the leaves.
fn first_entry(leaves: &[Place], branches: &[Vec<Place>], level: usize, at: usize) -> usize {
    let at = branches[..level].iter().rev().fold(at, |at, level| level[at].first);
    leaves[at].first
}

fn pages(bytes: usize) -> u64 {
    bytes.div_ceil(PAGE_BYTES) as u64
}

/// A bucket's name and entries.
pub type Bucket = (&'static str, Box<dyn Entries + Send + Sync>);

/// A database in the making.
pub struct Image {
    buckets: Vec<Bucket>,
    layouts: Vec<Option<Layout>>,
    pages: u64,
    ready: VecDeque<Piece>,
    /// The bucket whose pages come next, the level, and the page within it.
    next: (usize, usize, usize),
    began: bool,
}

impl Image {
    /// `buckets` are in the order of their names.
    #[must_use]
    pub fn new(buckets: Vec<Bucket>) -> Self {
        assert!(buckets.is_sorted_by(|a, b| a.0 < b.0), "buckets come in the order of their names");
        let (mut next, mut key) = (BUCKETS_FROM, Vec::new());
        let layouts =
            buckets.iter().map(|(_, entries)| Layout::new(&**entries, &mut next, &mut key)).collect();
        Self { buckets, layouts, pages: next, ready: VecDeque::new(), next: (0, 0, 0), began: false }
    }

    /// How long the whole is.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    fn head(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(PAGE_BYTES * BUCKETS_FROM as usize);
        let page_bytes = PAGE_BYTES as u32;
        for id in [0, 1] {
            Header { id, flags: FLAG_META, count: 0, overflow: 0 }.write(&mut out);
            Meta { page_bytes, root: ROOT, freelist: FREELIST, pages: self.pages, transaction: id }
                .write(&mut out);
            out.resize(PAGE_BYTES * (id as usize + 1), 0);
        }
        Header { id: FREELIST, flags: FLAG_FREELIST, count: 0, overflow: 0 }.write(&mut out);
        out.resize(PAGE_BYTES * ROOT as usize, 0);
        let count = self.buckets.len();
        Header { id: ROOT, flags: FLAG_LEAF, count: count as u16, overflow: 0 }.write(&mut out);
        let roots: Vec<Vec<u8>> = self.layouts.iter().map(|layout| bucket_value(layout.as_ref())).collect();
        let mut distance = count * ELEMENT_BYTES;
        for ((name, _), root) in self.buckets.iter().zip(&roots) {
            element(&mut out, FLAG_BUCKET, distance, name.len(), root.len());
            distance = distance + name.len() + root.len() - ELEMENT_BYTES;
        }
        for ((name, _), root) in self.buckets.iter().zip(&roots) {
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(root);
        }
        assert!(out.len() <= PAGE_BYTES * BUCKETS_FROM as usize, "the names of the buckets fit a page");
        out.resize(PAGE_BYTES * BUCKETS_FROM as usize, 0);
        out
    }

    /// The next piece. `None`: that was all.
    pub fn next_piece(&mut self) -> Option<Piece> {
        if !self.began {
            self.began = true;
            return Some(Piece::Bytes(self.head()));
        }
        while self.ready.is_empty() {
            let (bucket, level, at) = self.next;
            let layout = self.layouts.get(bucket)?;
            let places = layout.as_ref().and_then(|layout| match level {
                0 => Some(&layout.leaves),
                _ => layout.branches.get(level - 1),
            });
            match places {
                None => self.next = (bucket + 1, 0, 0),
                Some(places) if at == places.len() => self.next = (bucket, level + 1, 0),
                Some(_) => {
                    self.next.2 += 1;
                    if level == 0 { self.leaf(bucket, at) } else { self.branch(bucket, level, at) }
                }
            }
        }
        self.ready.pop_front()
    }

    fn leaf(&mut self, bucket: usize, at: usize) {
        let entries = &self.buckets[bucket].1;
        let leaves = &self.layouts[bucket].as_ref().expect("it has pages").leaves;
        let Place { first, page } = leaves[at];
        let end = leaves.get(at + 1).map_or(entries.len(), |next| next.first);
        let (mut keys, mut ends) = (Vec::new(), Vec::new());
        let mut values = 0;
        for entry in first..end {
            entries.put_key(entry, &mut keys);
            ends.push(keys.len());
            values += entries.value_len(entry);
        }
        let count = end - first;
        let used = HEADER_BYTES + count * ELEMENT_BYTES + keys.len() + values;
        let overflow = (pages(used) - 1) as u32;
        let mut out = Vec::with_capacity(PAGE_BYTES);
        Header { id: page, flags: FLAG_LEAF, count: count as u16, overflow }.write(&mut out);
        let (mut distance, mut begin) = (count * ELEMENT_BYTES, 0);
        for (entry, end) in (first..end).zip(&ends) {
            let value_len = entries.value_len(entry);
            element(&mut out, 0, distance, end - begin, value_len);
            distance = distance + (end - begin) + value_len - ELEMENT_BYTES;
            begin = *end;
        }
        let mut begin = 0;
        for (entry, end) in (first..end).zip(&ends) {
            out.extend_from_slice(&keys[begin..*end]);
            begin = *end;
            match entries.value(entry) {
                Some(value) => out.extend_from_slice(value),
                None => {
                    self.ready.push_back(Piece::Bytes(std::mem::take(&mut out)));
                    self.ready.push_back(Piece::Value { bucket, at: entry });
                }
            }
        }
        out.resize(out.len() + pages(used) as usize * PAGE_BYTES - used, 0);
        self.ready.push_back(Piece::Bytes(out));
    }

    fn branch(&mut self, bucket: usize, level: usize, at: usize) {
        let entries = &self.buckets[bucket].1;
        let Layout { leaves, branches } = self.layouts[bucket].as_ref().expect("it has pages");
        let places = &branches[level - 1];
        let below = if level == 1 { leaves } else { &branches[level - 2] };
        let Place { first, page } = places[at];
        let end = places.get(at + 1).map_or(below.len(), |next| next.first);
        let count = end - first;
        let (mut out, mut keys) = (Vec::with_capacity(PAGE_BYTES), Vec::new());
        Header { id: page, flags: FLAG_BRANCH, count: count as u16, overflow: 0 }.write(&mut out);
        for (number, child) in (first..end).enumerate() {
            let begin = keys.len();
            entries.put_key(first_entry(leaves, branches, level - 1, child), &mut keys);
            let distance = (count - number) * ELEMENT_BYTES + begin;
            out.extend_from_slice(&(distance as u32).to_le_bytes());
            out.extend_from_slice(&((keys.len() - begin) as u32).to_le_bytes());
            out.extend_from_slice(&below[child].page.to_le_bytes());
        }
        out.extend_from_slice(&keys);
        out.resize(PAGE_BYTES, 0);
        self.ready.push_back(Piece::Bytes(out));
    }
}

fn element(out: &mut Vec<u8>, flags: u32, distance: usize, key_len: usize, value_len: usize) {
    for number in [flags, distance as u32, key_len as u32, value_len as u32] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// What stands for a bucket: where its root is; an empty one has its page with it.
fn bucket_value(layout: Option<&Layout>) -> Vec<u8> {
    let mut value = Vec::with_capacity(BUCKET_BYTES + HEADER_BYTES);
    value.extend_from_slice(&layout.map_or(0, Layout::root).to_le_bytes());
    value.extend_from_slice(&[0; 8]);
    if layout.is_none() {
        Header { id: 0, flags: FLAG_LEAF, count: 0, overflow: 0 }.write(&mut value);
    }
    value
}
