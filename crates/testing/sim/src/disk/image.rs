//! File contents stored as shared pages. A copy costs one pointer per page, and pages that were never written
//! take no memory.

use std::sync::Arc;

const PAGE_BYTES: usize = 4096;

type Page = [u8; PAGE_BYTES];

/// The contents of a file at one point in time. Missing pages read as zeros.
#[derive(Clone, Default, PartialEq)]
pub(super) struct FileImage {
    pages: Vec<Option<Arc<Page>>>,
    len: u64,
}

impl FileImage {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Fills `buf` from `offset`. Bytes past the end read as zeros, so the caller must check the length.
    pub(super) fn read(&self, buf: &mut [u8], offset: u64) {
        for (page_index, in_page, in_buf) in page_spans(offset, buf.len()) {
            match self.pages.get(page_index).and_then(Option::as_ref) {
                Some(page) => buf[in_buf].copy_from_slice(&page[in_page]),
                None => buf[in_buf].fill(0),
            }
        }
    }

    /// Writes `data` at `offset`, extending the file if necessary.
    pub(super) fn write(&mut self, data: &[u8], offset: u64) {
        let end = offset + data.len() as u64;
        self.len = self.len.max(end);
        let pages =
            usize::try_from(self.len.div_ceil(PAGE_BYTES as u64)).expect("a simulated file fits in memory");
        if self.pages.len() < pages {
            self.pages.resize(pages, None);
        }
        for (page_index, in_page, in_buf) in page_spans(offset, data.len()) {
            let page = self.pages[page_index].get_or_insert_with(|| Arc::new([0; PAGE_BYTES]));
            Arc::make_mut(page)[in_page].copy_from_slice(&data[in_buf]);
        }
    }

    /// Truncates the file, or extends it with zeros, to `len`.
    pub(super) fn set_len(&mut self, len: u64) {
        if len < self.len {
            let keep =
                usize::try_from(len.div_ceil(PAGE_BYTES as u64)).expect("a simulated file fits in memory");
            self.pages.truncate(keep);
            let tail_start = (len % PAGE_BYTES as u64) as usize;
            if tail_start > 0
                && let Some(Some(page)) = self.pages.get_mut(keep - 1)
            {
                Arc::make_mut(page)[tail_start..].fill(0);
            }
        }
        self.len = len;
    }

    /// Returns the offset of a random non-zero byte. `below(n)` supplies a random number less than `n`.
    pub(super) fn random_nonzero_offset(&self, below: &mut dyn FnMut(u64) -> u64) -> Option<u64> {
        let has_data = |page: &&Arc<Page>| page.iter().any(|byte| *byte != 0);
        let pages: Vec<usize> = (0..self.pages.len())
            .filter(|&page_index| self.pages[page_index].as_ref().filter(has_data).is_some())
            .collect();
        let mut pick = |count: usize| (count > 0).then(|| below(count as u64) as usize);
        let page_index = pages[pick(pages.len())?];
        let page = self.pages[page_index].as_ref().expect("the chosen page has data");
        let bytes: Vec<usize> = (0..PAGE_BYTES).filter(|&byte| page[byte] != 0).collect();
        Some((page_index * PAGE_BYTES + bytes[pick(bytes.len())?]) as u64).filter(|offset| *offset < self.len)
    }

    /// Flips one bit. Returns false if that page was never written.
    pub(super) fn flip(&mut self, offset: u64, bit: u8) -> bool {
        let page_index = (offset / PAGE_BYTES as u64) as usize;
        let Some(Some(page)) = self.pages.get_mut(page_index) else { return false };
        Arc::make_mut(page)[(offset % PAGE_BYTES as u64) as usize] ^= 1 << bit;
        true
    }
}

/// Splits `[offset, offset + len)` at page boundaries. Yields the page number, the range within the page and
/// the range within the buffer.
fn page_spans(
    offset: u64,
    len: usize,
) -> impl Iterator<Item = (usize, std::ops::Range<usize>, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let position = offset + done as u64;
        let start = (position % PAGE_BYTES as u64) as usize;
        let take = (PAGE_BYTES - start).min(len - done);
        let span = ((position / PAGE_BYTES as u64) as usize, start..start + take, done..done + take);
        done += take;
        Some(span)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_span_pages_and_truncated_tail_reads_as_zeros_after_extension() {
        let mut image = FileImage::default();
        let data: Vec<u8> = (0..10_000u32).map(|i| (i % 251) as u8).collect();
        image.write(&data, 4000);
        assert_eq!(image.len(), 14_000);
        let mut back = vec![1; 14_000];
        image.read(&mut back, 0);
        assert!(back[..4000].iter().all(|b| *b == 0));
        assert_eq!(&back[4000..], &data[..]);
        image.set_len(5000);
        image.set_len(14_000);
        image.read(&mut back, 0);
        assert_eq!(&back[4000..5000], &data[..1000]);
        assert!(back[5000..].iter().all(|b| *b == 0));
    }
}
