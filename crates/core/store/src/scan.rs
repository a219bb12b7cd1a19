//! Scans a segment file sequentially.
//!
//! Records are contiguous, except for the padding at the end of each checkpoint's data. A header is trusted
//! only after its checksum has been verified. After a corrupt header, the following records cannot be
//! located, and the scan reports that.

use std::sync::Arc;

use crate::StoreError;
use crate::config::padded;
use crate::record::{RECORD_HEADER_BYTES, RecordHead, decode_head, lengths};
use crate::segment::SegmentFile;

/// A segment to scan: its file and its durable length.
pub(crate) struct SegmentScan {
    pub(crate) file: Arc<SegmentFile>,
    pub(crate) end: u32,
}

impl SegmentScan {
    /// Reads a window starting at `offset` and locates the complete records in it. The window grows until it
    /// holds at least one record or reaches the end of the segment.
    pub(crate) fn read_window(&self, offset: u32, budget: usize) -> Result<ScanWindow, StoreError> {
        let mut window =
            ScanWindow { bytes: Vec::new(), records: Vec::new(), parsed_bytes: 0, hit_corrupt_header: false };
        let mut target_len = budget;
        loop {
            let len = target_len.min((self.end - offset) as usize);
            let read_len = window.bytes.len();
            window.bytes.resize(len, 0);
            let from = u64::from(offset) + read_len as u64;
            let path = &self.file.path;
            let reader = self.file.reader().map_err(|e| StoreError::io(path, e))?;
            reader
                .read_at(&mut window.bytes[read_len..], from)
                .map_err(|e| StoreError::from_read_error(path, from, e))?;
            let needed_len = window.parse(offset, self.file.salt, len == (self.end - offset) as usize);
            match needed_len {
                Some(needed_len) if window.records.is_empty() && window.parsed_bytes == 0 => {
                    target_len = needed_len
                }
                _ => return Ok(window),
            }
        }
    }
}

/// A range of a segment file and the records found in it.
pub(crate) struct ScanWindow {
    pub(crate) bytes: Vec<u8>,
    /// The start offset within `bytes`, head length and body length of each complete record.
    pub(crate) records: Vec<(usize, usize, usize)>,
    /// The number of bytes that have been parsed.
    pub(crate) parsed_bytes: usize,
    /// Whether parsing stopped at a corrupt header, after which no records can be located.
    pub(crate) hit_corrupt_header: bool,
}

impl ScanWindow {
    /// Returns the segment offset, head and body of a record of this window. `offset` is the window's offset
    /// in the segment.
    pub(crate) fn record(
        &self,
        record: (usize, usize, usize),
        offset: u32,
        salt: u32,
    ) -> (u32, RecordHead<'_>, &[u8]) {
        let (start, head_len, body_len) = record;
        let at = offset + start as u32;
        let (head, body) = self.bytes[start..start + head_len + body_len].split_at(head_len);
        (at, decode_head(head, salt, at).expect("the header was validated during parsing"), body)
    }

    /// Parses records starting at `parsed_bytes`. If the next record is cut off, returns the window size that
    /// is needed to hold it.
    fn parse(&mut self, offset: u32, salt: u32, is_last: bool) -> Option<usize> {
        while self.parsed_bytes < self.bytes.len() {
            let rest = &self.bytes[self.parsed_bytes..];
            let position = offset + self.parsed_bytes as u32;
            if rest[0] == 0 {
                // Padding consists of zeros up to the next block boundary.
                let padding = (padded(position + 1) - position) as usize;
                if rest.len() < padding && !is_last {
                    return Some(self.parsed_bytes + padding);
                }
                self.hit_corrupt_header =
                    rest.len() < padding || rest[..padding].iter().any(|&byte| byte != 0);
                if self.hit_corrupt_header {
                    return None;
                }
                self.parsed_bytes += padding;
                continue;
            }
            let header_lengths = (rest.len() >= RECORD_HEADER_BYTES).then(|| lengths(rest));
            let needed_len = match header_lengths {
                Some(None) => {
                    self.hit_corrupt_header = true;
                    return None;
                }
                Some(Some(lengths)) => lengths.head + lengths.body,
                None => RECORD_HEADER_BYTES,
            };
            if needed_len > rest.len() {
                self.hit_corrupt_header = is_last;
                return (!is_last).then_some(self.parsed_bytes + needed_len);
            }
            let lengths = lengths(rest).expect("the lengths were checked above");
            if decode_head(&rest[..lengths.head], salt, position).is_none() {
                self.hit_corrupt_header = true;
                return None;
            }
            self.records.push((self.parsed_bytes, lengths.head, lengths.body));
            self.parsed_bytes += needed_len;
        }
        None
    }
}
