//! Writes a database sequentially, even though its first page refers to its last.
//!
//! [`DatabaseImage::new`] computes the page layout from the key and value lengths alone.
//! [`DatabaseImage::next_chunk`] then produces the file chunk by chunk, and has the caller supply values at
//! the positions where they belong. The page order is: two meta pages, an empty freelist, the leaf that lists
//! the buckets, and then for each bucket its leaves followed by its branches from the lowest level up to the
//! root.
//!
//! Invariant: the output is exactly [`DatabaseImage::size_bytes`] bytes long, provided that each value has
//! its declared length.

use std::collections::VecDeque;

use crate::format::{
    BUCKET_HEADER_BYTES, ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_FREELIST, FLAG_LEAF, FLAG_META,
    HEADER_BYTES, MetaPage, PageHeader,
};

pub const PAGE_BYTES: usize = 4096;
const FREELIST_PAGE: u64 = 2;
const ROOT_PAGE: u64 = 3;
const FIRST_BUCKET_PAGE: u64 = 4;

/// The contents of a bucket, in strictly ascending key order. Keys must be short enough that several fit in a
/// page.
pub trait BucketEntries {
    fn len(&self) -> usize;

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends the key of entry `index` to `out`.
    fn append_key(&self, index: usize, out: &mut Vec<u8>);
    fn value_len(&self, index: usize) -> usize;
    /// Returns the value of entry `index`, or `None` if the caller that writes the file supplies it.
    fn value(&self, index: usize) -> Option<&[u8]>;
}

/// Keys and values held in memory.
impl BucketEntries for Vec<(Vec<u8>, Vec<u8>)> {
    fn len(&self) -> usize {
        self.len()
    }

    fn append_key(&self, index: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self[index].0);
    }

    fn value_len(&self, index: usize) -> usize {
        self[index].1.len()
    }

    fn value(&self, index: usize) -> Option<&[u8]> {
        Some(&self[index].1)
    }
}

/// The next part of the output file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageChunk {
    Bytes(Vec<u8>),
    /// A value that the caller must write, identified by bucket index and entry index.
    Value {
        bucket: usize,
        index: usize,
    },
}

/// A planned tree page: the index of its first entry or child, and its page ID.
#[derive(Clone, Copy, Debug)]
struct PlannedPage {
    first: usize,
    page: u64,
}

/// The page layout of a non-empty bucket.
#[derive(Debug)]
struct BucketLayout {
    leaves: Vec<PlannedPage>,
    /// The branch levels, lowest first. The last level has exactly one page. A tree with a single leaf has no
    /// branch levels.
    branches: Vec<Vec<PlannedPage>>,
}

impl BucketLayout {
    /// Lays out a tree's pages starting at page ID `next`, and advances `next`. Returns `None` if there are
    /// no entries.
    fn new(entries: &dyn BucketEntries, next: &mut u64, key: &mut Vec<u8>) -> Option<Self> {
        let mut leaves = Vec::new();
        let mut used = usize::MAX;
        for index in 0..entries.len() {
            key.clear();
            entries.append_key(index, key);
            let element_bytes = ELEMENT_BYTES + key.len() + entries.value_len(index);
            if used.saturating_add(element_bytes) > PAGE_BYTES {
                *next += if leaves.is_empty() { 0 } else { pages(used) };
                leaves.push(PlannedPage { first: index, page: *next });
                used = HEADER_BYTES;
            }
            used += element_bytes;
        }
        if leaves.is_empty() {
            return None;
        }
        *next += pages(used);
        let mut branches: Vec<Vec<PlannedPage>> = Vec::new();
        loop {
            let below = branches.last().unwrap_or(&leaves);
            if below.len() == 1 {
                return Some(Self { leaves, branches });
            }
            let mut level: Vec<PlannedPage> = Vec::new();
            let mut used = PAGE_BYTES;
            for child in 0..below.len() {
                key.clear();
                entries.append_key(first_entry(&leaves, &branches, branches.len(), child), key);
                let element_bytes = ELEMENT_BYTES + key.len();
                if used + element_bytes > PAGE_BYTES {
                    level.push(PlannedPage { first: child, page: *next });
                    *next += 1;
                    used = HEADER_BYTES;
                }
                used += element_bytes;
            }
            assert!(level.len() < below.len(), "several keys must fit in a page");
            branches.push(level);
        }
    }

    fn root(&self) -> u64 {
        self.branches.last().unwrap_or(&self.leaves)[0].page
    }
}

/// Returns the index of the first entry under page `index` of `level`. Level 0 holds the leaves.
fn first_entry(leaves: &[PlannedPage], branches: &[Vec<PlannedPage>], level: usize, index: usize) -> usize {
    let index = branches[..level].iter().rev().fold(index, |index, level| level[index].first);
    leaves[index].first
}

fn pages(bytes: usize) -> u64 {
    bytes.div_ceil(PAGE_BYTES) as u64
}

/// A bucket's name and entries.
pub type Bucket = (&'static str, Box<dyn BucketEntries + Send + Sync>);

/// A database file that is being generated.
pub struct DatabaseImage {
    buckets: Vec<Bucket>,
    layouts: Vec<Option<BucketLayout>>,
    pages: u64,
    ready: VecDeque<ImageChunk>,
    /// The next page to generate, as (bucket index, tree level, page index within the level).
    next: (usize, usize, usize),
    header_written: bool,
}

impl DatabaseImage {
    /// Computes the layout of the file. `buckets` must be sorted by name.
    #[must_use]
    pub fn new(buckets: Vec<Bucket>) -> Self {
        assert!(buckets.is_sorted_by(|a, b| a.0 < b.0), "buckets must be sorted by name");
        let (mut next, mut key) = (FIRST_BUCKET_PAGE, Vec::new());
        let layouts =
            buckets.iter().map(|(_, entries)| BucketLayout::new(&**entries, &mut next, &mut key)).collect();
        Self { buckets, layouts, pages: next, ready: VecDeque::new(), next: (0, 0, 0), header_written: false }
    }

    /// Returns the total size of the file.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    fn header_pages(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(PAGE_BYTES * FIRST_BUCKET_PAGE as usize);
        let page_bytes = PAGE_BYTES as u32;
        for id in [0, 1] {
            PageHeader { id, flags: FLAG_META, count: 0, overflow: 0 }.encode(&mut out);
            MetaPage {
                page_bytes,
                root: ROOT_PAGE,
                freelist: FREELIST_PAGE,
                pages: self.pages,
                transaction: id,
            }
            .encode(&mut out);
            out.resize(PAGE_BYTES * (id as usize + 1), 0);
        }
        PageHeader { id: FREELIST_PAGE, flags: FLAG_FREELIST, count: 0, overflow: 0 }.encode(&mut out);
        out.resize(PAGE_BYTES * ROOT_PAGE as usize, 0);
        let count = self.buckets.len();
        PageHeader { id: ROOT_PAGE, flags: FLAG_LEAF, count: count as u16, overflow: 0 }.encode(&mut out);
        let roots: Vec<Vec<u8>> = self.layouts.iter().map(|layout| bucket_value(layout.as_ref())).collect();
        let mut distance = count * ELEMENT_BYTES;
        for ((name, _), root) in self.buckets.iter().zip(&roots) {
            write_leaf_element(&mut out, FLAG_BUCKET, distance, name.len(), root.len());
            distance = distance + name.len() + root.len() - ELEMENT_BYTES;
        }
        for ((name, _), root) in self.buckets.iter().zip(&roots) {
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(root);
        }
        assert!(
            out.len() <= PAGE_BYTES * FIRST_BUCKET_PAGE as usize,
            "the bucket names must fit in one page"
        );
        out.resize(PAGE_BYTES * FIRST_BUCKET_PAGE as usize, 0);
        out
    }

    /// Returns the next chunk, or `None` when the file is complete.
    pub fn next_chunk(&mut self) -> Option<ImageChunk> {
        if !self.header_written {
            self.header_written = true;
            return Some(ImageChunk::Bytes(self.header_pages()));
        }
        while self.ready.is_empty() {
            let (bucket, level, index) = self.next;
            let layout = self.layouts.get(bucket)?;
            let level_pages = layout.as_ref().and_then(|layout| match level {
                0 => Some(&layout.leaves),
                _ => layout.branches.get(level - 1),
            });
            match level_pages {
                None => self.next = (bucket + 1, 0, 0),
                Some(level_pages) if index == level_pages.len() => self.next = (bucket, level + 1, 0),
                Some(_) => {
                    self.next.2 += 1;
                    if level == 0 {
                        self.queue_leaf(bucket, index)
                    } else {
                        self.queue_branch(bucket, level, index)
                    }
                }
            }
        }
        self.ready.pop_front()
    }

    fn queue_leaf(&mut self, bucket: usize, index: usize) {
        let entries = &self.buckets[bucket].1;
        let leaves = &self.layouts[bucket].as_ref().expect("a bucket with leaves has a layout").leaves;
        let PlannedPage { first, page } = leaves[index];
        let end = leaves.get(index + 1).map_or(entries.len(), |next| next.first);
        let (mut keys, mut ends) = (Vec::new(), Vec::new());
        let mut values = 0;
        for entry in first..end {
            entries.append_key(entry, &mut keys);
            ends.push(keys.len());
            values += entries.value_len(entry);
        }
        let count = end - first;
        let used = HEADER_BYTES + count * ELEMENT_BYTES + keys.len() + values;
        let overflow = (pages(used) - 1) as u32;
        let mut out = Vec::with_capacity(PAGE_BYTES);
        PageHeader { id: page, flags: FLAG_LEAF, count: count as u16, overflow }.encode(&mut out);
        let (mut distance, mut begin) = (count * ELEMENT_BYTES, 0);
        for (entry, end) in (first..end).zip(&ends) {
            let value_len = entries.value_len(entry);
            write_leaf_element(&mut out, 0, distance, end - begin, value_len);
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
                    self.ready.push_back(ImageChunk::Bytes(std::mem::take(&mut out)));
                    self.ready.push_back(ImageChunk::Value { bucket, index: entry });
                }
            }
        }
        out.resize(out.len() + pages(used) as usize * PAGE_BYTES - used, 0);
        self.ready.push_back(ImageChunk::Bytes(out));
    }

    fn queue_branch(&mut self, bucket: usize, level: usize, index: usize) {
        let entries = &self.buckets[bucket].1;
        let BucketLayout { leaves, branches } =
            self.layouts[bucket].as_ref().expect("a bucket with branches has a layout");
        let level_pages = &branches[level - 1];
        let below = if level == 1 { leaves } else { &branches[level - 2] };
        let PlannedPage { first, page } = level_pages[index];
        let end = level_pages.get(index + 1).map_or(below.len(), |next| next.first);
        let count = end - first;
        let (mut out, mut keys) = (Vec::with_capacity(PAGE_BYTES), Vec::new());
        PageHeader { id: page, flags: FLAG_BRANCH, count: count as u16, overflow: 0 }.encode(&mut out);
        for (number, child) in (first..end).enumerate() {
            let begin = keys.len();
            entries.append_key(first_entry(leaves, branches, level - 1, child), &mut keys);
            let distance = (count - number) * ELEMENT_BYTES + begin;
            out.extend_from_slice(&(distance as u32).to_le_bytes());
            out.extend_from_slice(&((keys.len() - begin) as u32).to_le_bytes());
            out.extend_from_slice(&below[child].page.to_le_bytes());
        }
        out.extend_from_slice(&keys);
        out.resize(PAGE_BYTES, 0);
        self.ready.push_back(ImageChunk::Bytes(out));
    }
}

fn write_leaf_element(out: &mut Vec<u8>, flags: u32, distance: usize, key_len: usize, value_len: usize) {
    for number in [flags, distance as u32, key_len as u32, value_len as u32] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// Encodes a bucket's value in the root tree: its root page ID, followed by an inline page if the bucket is
/// empty.
fn bucket_value(layout: Option<&BucketLayout>) -> Vec<u8> {
    let mut value = Vec::with_capacity(BUCKET_HEADER_BYTES + HEADER_BYTES);
    value.extend_from_slice(&layout.map_or(0, BucketLayout::root).to_le_bytes());
    value.extend_from_slice(&[0; 8]);
    if layout.is_none() {
        PageHeader { id: 0, flags: FLAG_LEAF, count: 0, overflow: 0 }.encode(&mut value);
    }
    value
}
