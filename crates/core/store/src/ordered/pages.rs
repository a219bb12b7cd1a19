//! Storage for leaf pages, addressed by `u32` handles and allocated in chunks of 2 MiB.
//!
//! Handles are dense: all pages in `0..len` are in use. Freeing a page moves the last page into its slot, so
//! memory is returned chunk by chunk however the deletes are distributed.

use super::page::{PAGE_BYTES, Page};

const CHUNK_PAGES: usize = 1024;
/// The maximum number of pages by which the last chunk grows at a time. It never has more than 1.5 times as
/// many unused pages.
const GROWTH_PAGES_MAX: usize = CHUNK_PAGES / 16;

/// A slab of pages. All chunks except the last are full.
#[derive(Default)]
pub(super) struct PageSlab {
    chunks: Vec<Vec<Page>>,
    len: usize,
}

impl PageSlab {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, handle: u32) -> &Page {
        let handle = handle as usize;
        &self.chunks[handle / CHUNK_PAGES][handle % CHUNK_PAGES]
    }

    pub(super) fn get_mut(&mut self, handle: u32) -> &mut Page {
        let handle = handle as usize;
        &mut self.chunks[handle / CHUNK_PAGES][handle % CHUNK_PAGES]
    }

    /// Adds an empty page.
    pub(super) fn add(&mut self) -> u32 {
        let handle = u32::try_from(self.len).expect("fewer than 2^32 pages fit in memory");
        if self.len.is_multiple_of(CHUNK_PAGES) {
            self.chunks.push(Vec::new());
        }
        let chunk = self.chunks.last_mut().expect("a chunk was just added if there was none");
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(growth_pages(chunk.len()));
        }
        chunk.push(Page::EMPTY);
        self.len += 1;
        handle
    }

    /// Frees the page `hole` by moving the last page into its slot.
    pub(super) fn swap_remove(&mut self, hole: u32) {
        let chunk = self.chunks.last_mut().expect("there is a page to remove");
        let page = chunk.pop().expect("no chunk is empty");
        let spare = growth_pages(chunk.len());
        if chunk.is_empty() {
            self.chunks.pop();
        } else if chunk.capacity() > chunk.len() + spare + spare / 2 {
            chunk.shrink_to(chunk.len() + spare / 2);
        }
        self.len -= 1;
        if hole as usize != self.len {
            *self.get_mut(hole) = page;
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.capacity() * PAGE_BYTES).sum()
    }
}

/// Returns the growth increment. Small tables double, and larger ones grow by a fixed step.
fn growth_pages(len: usize) -> usize {
    len.clamp(1, GROWTH_PAGES_MAX)
}
