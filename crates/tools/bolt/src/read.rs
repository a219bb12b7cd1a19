//! Reads an untrusted bbolt database.
//!
//! Invariants:
//!
//! - No input causes a panic.
//! - Memory use is bounded by the file size, and only one page per tree level is held at a time.
//! - Every traversal terminates, because it visits at most as many pages as the file has.
//! - Keys are returned in strictly ascending order, or the traversal fails.
//!
//! Pages have no checksums, so only a snapshot's checksum can detect a modified value.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use crate::Error;
use crate::format::{
    BUCKET_HEADER_BYTES, ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_LEAF, HEADER_BYTES, META_BYTES,
    MetaPage, PageHeader, u32_at, u64_at,
};

/// The maximum tree height. Even with only two children per page, no file is large enough to exceed it.
const DEPTH_MAX: usize = 64;

/// Random-access storage that holds a database.
pub trait ByteSource {
    fn size_bytes(&self) -> u64;

    /// Fills `bytes` with the data at `offset`, which must be within the source's length.
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

/// The first `len` bytes of a file.
#[derive(Debug)]
pub struct FileSource {
    pub file: File,
    pub len: u64,
}

impl ByteSource for FileSource {
    fn size_bytes(&self) -> u64 {
        self.len
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset)
    }
}

impl ByteSource for &[u8] {
    fn size_bytes(&self) -> u64 {
        self.len() as u64
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let from = usize::try_from(offset).ok().and_then(|offset| self.get(offset..)?.get(..bytes.len()));
        bytes.copy_from_slice(from.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// An open database.
#[derive(Debug)]
pub struct Database<S> {
    source: S,
    meta: MetaPage,
}

/// A B+ tree: the root tree or a bucket.
#[derive(Clone, Debug)]
pub enum Tree {
    Page(u64),
    /// The only page of a small bucket, stored inline in its parent's value.
    Inline(Bytes),
}

/// A key with its value, or with the nested bucket of that name.
#[derive(Clone, Debug)]
pub struct BucketEntry {
    pub key: Bytes,
    pub value: Bytes,
    pub is_bucket: bool,
}

impl<S: ByteSource> Database<S> {
    pub fn open(source: S) -> Result<Self, Error> {
        let meta = |offset: u64| -> Result<Option<MetaPage>, Error> {
            let mut bytes = [0; META_BYTES];
            if source.size_bytes() < offset + (HEADER_BYTES + META_BYTES) as u64 {
                return Ok(None);
            }
            source.read(offset + HEADER_BYTES as u64, &mut bytes)?;
            Ok(MetaPage::decode(&bytes))
        };
        let first = meta(0)?;
        let mut newest = first;
        for bytes in
            MetaPage::page_sizes().filter(|bytes| first.is_none_or(|first| first.page_bytes == *bytes))
        {
            let second = meta(u64::from(bytes))?.filter(|second| second.page_bytes == bytes);
            newest = [newest, second].into_iter().flatten().max_by_key(|meta| meta.transaction);
        }
        Ok(Self { meta: newest.ok_or(Error::NotADatabase)?, source })
    }

    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.source.size_bytes()
    }

    /// Returns the root tree, which lists the buckets.
    #[must_use]
    pub fn root(&self) -> Tree {
        Tree::Page(self.meta.root)
    }

    /// Looks up a bucket by name.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Tree>, Error> {
        let mut cursor = TreeCursor::new(self.root());
        while let Some(entry) = cursor.next(self)? {
            if entry.is_bucket && entry.key == name {
                return Tree::from_entry(&entry).map(Some);
            }
        }
        Ok(None)
    }

    /// Returns the last entry of `tree`, or `None` if it is empty.
    pub fn last_entry(&self, tree: &Tree) -> Result<Option<BucketEntry>, Error> {
        let mut page = match tree {
            Tree::Page(root) => self.read_page(*root)?,
            Tree::Inline(bytes) => Page::new(0, bytes.clone())?,
        };
        for _ in 0..DEPTH_MAX {
            let Some(last) = page.count.checked_sub(1) else { return Ok(None) };
            if page.is_leaf {
                return page.entry(last).map(Some);
            }
            page = self.read_page(page.child(last))?;
        }
        Err(Error::Corrupt { page: page.id, reason: "the tree contains a cycle" })
    }

    fn read_page(&self, id: u64) -> Result<Page, Error> {
        let corrupt = |reason| Error::Corrupt { page: id, reason };
        let size = u64::from(self.meta.page_bytes);
        let is_in_bounds = |pages: u64| {
            let end = id.checked_add(pages);
            end.is_some_and(|end| end <= self.meta.pages && end <= self.source.size_bytes() / size)
        };
        if !is_in_bounds(1) {
            return Err(corrupt("the page is beyond the end of the file, which may be truncated"));
        }
        let mut bytes = vec![0; size as usize];
        self.source.read(id * size, &mut bytes)?;
        let header = PageHeader::decode(bytes.first_chunk().expect("a page is longer than its header"));
        if header.id != id {
            return Err(corrupt("the page header has the wrong page ID"));
        }
        if header.overflow > 0 {
            if !is_in_bounds(1 + u64::from(header.overflow)) {
                return Err(corrupt("the page extends beyond the end of the file, which may be truncated"));
            }
            bytes.resize(bytes.len() * (1 + header.overflow as usize), 0);
            self.source.read((id + 1) * size, &mut bytes[size as usize..])?;
        }
        Page::new(id, bytes.into())
    }
}

impl Tree {
    /// Returns the bucket that `entry` refers to.
    pub fn from_entry(entry: &BucketEntry) -> Result<Self, Error> {
        let corrupt = Error::Corrupt { page: 0, reason: "a bucket has no root page" };
        if !entry.is_bucket || entry.value.len() < BUCKET_HEADER_BYTES {
            return Err(corrupt);
        }
        match u64_at(&entry.value, 0) {
            0 => Ok(Self::Inline(entry.value.slice(BUCKET_HEADER_BYTES..))),
            root => Ok(Self::Page(root)),
        }
    }
}

/// A branch or leaf page.
#[derive(Debug)]
struct Page {
    id: u64,
    is_leaf: bool,
    count: usize,
    bytes: Bytes,
}

impl Page {
    fn new(id: u64, bytes: Bytes) -> Result<Self, Error> {
        let corrupt = |reason| Error::Corrupt { page: id, reason };
        let header = bytes.first_chunk().ok_or(corrupt("the page is shorter than its header"))?;
        let header = PageHeader::decode(header);
        let is_leaf = match header.flags {
            FLAG_LEAF => true,
            FLAG_BRANCH => false,
            _ => return Err(corrupt("the page is neither a branch nor a leaf")),
        };
        let count = usize::from(header.count);
        if HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err(corrupt("the element count exceeds the page size"));
        }
        Ok(Self { id, is_leaf, count, bytes })
    }

    /// Returns `len` bytes that start `distance` bytes after the element at `offset`.
    fn element_data(&self, offset: usize, distance: u32, len: usize) -> Result<Bytes, Error> {
        let start = offset + distance as usize;
        let end = start.checked_add(len).filter(|end| *end <= self.bytes.len());
        let end = end.ok_or(Error::Corrupt {
            page: self.id,
            reason: "a key or value extends beyond the end of the page",
        })?;
        Ok(self.bytes.slice(start..end))
    }

    fn entry(&self, index: usize) -> Result<BucketEntry, Error> {
        let offset = HEADER_BYTES + index * ELEMENT_BYTES;
        let [flags, distance, key_len, value_len] =
            [0, 4, 8, 12].map(|field| u32_at(&self.bytes, offset + field));
        let (key_len, value_len) = (key_len as usize, value_len as usize);
        let key_and_value = self.element_data(offset, distance, key_len.saturating_add(value_len))?;
        Ok(BucketEntry {
            key: key_and_value.slice(..key_len),
            value: key_and_value.slice(key_len..),
            is_bucket: flags & FLAG_BUCKET != 0,
        })
    }

    fn child(&self, index: usize) -> u64 {
        u64_at(&self.bytes, HEADER_BYTES + index * ELEMENT_BYTES + 8)
    }
}

/// A cursor that iterates over a tree in key order.
#[derive(Debug)]
pub struct TreeCursor {
    /// The pages from the root down to the current one, each with the index of its next element.
    path: Vec<(Page, usize)>,
    unopened_root: Option<Tree>,
    visited_pages: u64,
    last_key: Option<Bytes>,
}

impl TreeCursor {
    #[must_use]
    pub fn new(tree: Tree) -> Self {
        Self { path: Vec::new(), unopened_root: Some(tree), visited_pages: 0, last_key: None }
    }

    /// Returns the next entry, or `None` at the end. Every call must pass the same `database`.
    pub fn next<S: ByteSource>(&mut self, database: &Database<S>) -> Result<Option<BucketEntry>, Error> {
        match self.unopened_root.take() {
            Some(Tree::Page(root)) => self.descend(database, root)?,
            Some(Tree::Inline(bytes)) => self.path.push((Page::new(0, bytes)?, 0)),
            None => {}
        }
        loop {
            let Some((page, next)) = self.path.last_mut() else { return Ok(None) };
            if *next == page.count {
                self.path.pop();
                continue;
            }
            let index = *next;
            *next += 1;
            if page.is_leaf {
                let (entry, id) = (page.entry(index)?, page.id);
                if self.last_key.as_ref().is_some_and(|last_key| *last_key >= entry.key) {
                    return Err(Error::Corrupt { page: id, reason: "the keys are out of order" });
                }
                self.last_key = Some(entry.key.clone());
                return Ok(Some(entry));
            }
            let child = page.child(index);
            self.descend(database, child)?;
        }
    }

    fn descend<S: ByteSource>(&mut self, database: &Database<S>, id: u64) -> Result<(), Error> {
        self.visited_pages += 1;
        if self.path.len() == DEPTH_MAX || self.visited_pages > database.meta.pages {
            return Err(Error::Corrupt { page: id, reason: "the tree contains a cycle" });
        }
        self.path.push((database.read_page(id)?, 0));
        Ok(())
    }
}
