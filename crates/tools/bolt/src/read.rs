//! Reads a database that nobody vouches for.
//!
//! Invariants: no bytes make it panic; memory is bounded by the size of the file, and by one page of each level at a time;
//! a walk ends, because no page is visited more often than there are pages; keys come in strictly ascending order, or the
//! walk ends with an error. (Pages have no checksums: a changed value shows in that of a snapshot alone.)

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use crate::Error;
use crate::format::{
    BUCKET_BYTES, ELEMENT_BYTES, FLAG_BRANCH, FLAG_BUCKET, FLAG_LEAF, HEADER_BYTES, Header, META_BYTES, Meta,
    u32_at, u64_at,
};

/// Trees are at most so high: with two children a page that is more than any file has.
const LEVELS_MAX: usize = 64;

/// Where the bytes are.
pub trait Source {
    fn bytes(&self) -> u64;

    /// Fills `bytes` with what is at `at`, which is within the length.
    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()>;
}

/// The first `len` bytes of a file.
#[derive(Debug)]
pub struct FileSource {
    pub file: File,
    pub len: u64,
}

impl Source for FileSource {
    fn bytes(&self) -> u64 {
        self.len
    }

    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(bytes, at)
    }
}

impl Source for &[u8] {
    fn bytes(&self) -> u64 {
        self.len() as u64
    }

    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        let from = usize::try_from(at).ok().and_then(|at| self.get(at..)?.get(..bytes.len()));
        bytes.copy_from_slice(from.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// An opened database.
#[derive(Debug)]
pub struct Database<S> {
    source: S,
    meta: Meta,
}

/// A tree: the topmost one, or a bucket.
#[derive(Clone, Debug)]
pub enum Tree {
    Page(u64),
    /// A small bucket lies where it is named: its only page.
    Inline(Bytes),
}

/// A key and its value, or the bucket of that name.
#[derive(Clone, Debug)]
pub struct Entry {
    pub key: Bytes,
    pub value: Bytes,
    pub is_bucket: bool,
}

impl<S: Source> Database<S> {
    pub fn open(source: S) -> Result<Self, Error> {
        let meta = |at: u64| -> Result<Option<Meta>, Error> {
            let mut bytes = [0; META_BYTES];
            if source.bytes() < at + (HEADER_BYTES + META_BYTES) as u64 {
                return Ok(None);
            }
            source.read(at + HEADER_BYTES as u64, &mut bytes)?;
            Ok(Meta::read(&bytes))
        };
        let first = meta(0)?;
        let mut newest = first;
        for bytes in Meta::page_sizes().filter(|bytes| first.is_none_or(|first| first.page_bytes == *bytes)) {
            let second = meta(u64::from(bytes))?.filter(|second| second.page_bytes == bytes);
            newest = [newest, second].into_iter().flatten().max_by_key(|meta| meta.transaction);
        }
        Ok(Self { meta: newest.ok_or(Error::NotADatabase)?, source })
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.source.bytes()
    }

    /// The tree that names the buckets.
    #[must_use]
    pub fn root(&self) -> Tree {
        Tree::Page(self.meta.root)
    }

    /// A bucket by its name.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Tree>, Error> {
        let mut walk = Walk::new(self.root());
        while let Some(entry) = walk.next(self)? {
            if entry.is_bucket && entry.key == name {
                return Tree::of(&entry).map(Some);
            }
        }
        Ok(None)
    }

    /// The last entry of a tree. `None`: it has none.
    pub fn last(&self, tree: &Tree) -> Result<Option<Entry>, Error> {
        let mut page = match tree {
            Tree::Page(root) => self.page(*root)?,
            Tree::Inline(bytes) => Page::new(0, bytes.clone())?,
        };
        for _ in 0..LEVELS_MAX {
            let Some(last) = page.count.checked_sub(1) else { return Ok(None) };
            if page.is_leaf {
                return page.entry(last).map(Some);
            }
            page = self.page(page.child(last))?;
        }
        Err(Error::Damaged { page: page.id, why: "the tree leads back to where it was" })
    }

    fn page(&self, id: u64) -> Result<Page, Error> {
        let damaged = |why| Error::Damaged { page: id, why };
        let size = u64::from(self.meta.page_bytes);
        let is_there = |pages: u64| {
            let end = id.checked_add(pages);
            end.is_some_and(|end| end <= self.meta.pages && end <= self.source.bytes() / size)
        };
        if !is_there(1) {
            return Err(damaged("it is beyond the end of the file, which may have been cut short"));
        }
        let mut bytes = vec![0; size as usize];
        self.source.read(id * size, &mut bytes)?;
        let header = Header::read(bytes.first_chunk().expect("a page is longer than its header"));
        if header.id != id {
            return Err(damaged("it has the number of another page"));
        }
        if header.overflow > 0 {
            if !is_there(1 + u64::from(header.overflow)) {
                return Err(damaged("it reaches beyond the end of the file, which may have been cut short"));
            }
            bytes.resize(bytes.len() * (1 + header.overflow as usize), 0);
            self.source.read((id + 1) * size, &mut bytes[size as usize..])?;
        }
        Page::new(id, bytes.into())
    }
}

impl Tree {
    /// The bucket that an entry names.
    pub fn of(entry: &Entry) -> Result<Self, Error> {
        let damaged = Error::Damaged { page: 0, why: "a bucket has no root" };
        if !entry.is_bucket || entry.value.len() < BUCKET_BYTES {
            return Err(damaged);
        }
        match u64_at(&entry.value, 0) {
            0 => Ok(Self::Inline(entry.value.slice(BUCKET_BYTES..))),
            root => Ok(Self::Page(root)),
        }
    }
}

/// A branch or a leaf.
#[derive(Debug)]
struct Page {
    id: u64,
    is_leaf: bool,
    count: usize,
    bytes: Bytes,
}

impl Page {
    fn new(id: u64, bytes: Bytes) -> Result<Self, Error> {
        let damaged = |why| Error::Damaged { page: id, why };
        let header = bytes.first_chunk().ok_or(damaged("it is shorter than its head"))?;
        let header = Header::read(header);
        let is_leaf = match header.flags {
            FLAG_LEAF => true,
            FLAG_BRANCH => false,
            _ => return Err(damaged("it is neither a branch nor a leaf")),
        };
        let count = usize::from(header.count);
        if HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err(damaged("it has no room for as many elements as it says"));
        }
        Ok(Self { id, is_leaf, count, bytes })
    }

    /// `len` bytes, `distance` behind the element at `at`.
    fn piece(&self, at: usize, distance: u32, len: usize) -> Result<Bytes, Error> {
        let start = at + distance as usize;
        let end = start.checked_add(len).filter(|end| *end <= self.bytes.len());
        let end =
            end.ok_or(Error::Damaged { page: self.id, why: "a key or value reaches beyond its end" })?;
        Ok(self.bytes.slice(start..end))
    }

    fn entry(&self, number: usize) -> Result<Entry, Error> {
        let at = HEADER_BYTES + number * ELEMENT_BYTES;
        let [flags, distance, key_len, value_len] =
            [0, 4, 8, 12].map(|field| u32_at(&self.bytes, at + field));
        let (key_len, value_len) = (key_len as usize, value_len as usize);
        let both = self.piece(at, distance, key_len.saturating_add(value_len))?;
        Ok(Entry {
            key: both.slice(..key_len),
            value: both.slice(key_len..),
            is_bucket: flags & FLAG_BUCKET != 0,
        })
    }

    fn child(&self, number: usize) -> u64 {
        u64_at(&self.bytes, HEADER_BYTES + number * ELEMENT_BYTES + 8)
    }
}

/// Goes through a tree in the order of its keys.
#[derive(Debug)]
pub struct Walk {
    /// From the root down, with the next element of each.
    path: Vec<(Page, usize)>,
    begin: Option<Tree>,
    visited: u64,
    last: Option<Bytes>,
}

impl Walk {
    #[must_use]
    pub fn new(tree: Tree) -> Self {
        Self { path: Vec::new(), begin: Some(tree), visited: 0, last: None }
    }

    /// The next entry of `database`, which must always be the same. `None`: there is no more.
    pub fn next<S: Source>(&mut self, database: &Database<S>) -> Result<Option<Entry>, Error> {
        match self.begin.take() {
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
            let number = *next;
            *next += 1;
            if page.is_leaf {
                let (entry, id) = (page.entry(number)?, page.id);
                if self.last.as_ref().is_some_and(|last| *last >= entry.key) {
                    return Err(Error::Damaged { page: id, why: "its keys are not in order" });
                }
                self.last = Some(entry.key.clone());
                return Ok(Some(entry));
            }
            let child = page.child(number);
            self.descend(database, child)?;
        }
    }

    fn descend<S: Source>(&mut self, database: &Database<S>, id: u64) -> Result<(), Error> {
        self.visited += 1;
        if self.path.len() == LEVELS_MAX || self.visited > database.meta.pages {
            return Err(Error::Damaged { page: id, why: "the tree leads back to where it was" });
        }
        self.path.push((database.page(id)?, 0));
        Ok(())
    }
}
