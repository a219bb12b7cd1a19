//! Reads bodies, from memory if they are resident and otherwise from their segment, with checksum
//! verification.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::paged::LOST_SEGMENT;
use crate::record::{RECORD_HEADER_BYTES, RecordHead, RecordLengths, decode_head, lengths};
use crate::segment::SegmentFile;
use crate::{BodyError, BodyLocation, Store, Tables};

/// The first read of a record covers its header, its body and this many bytes of keys.
const KEY_BYTES_GUESS: usize = 192;

/// The read-ahead size. Checkpoints bypass the page cache, so the first read of a record also prefetches its
/// neighbors, provided that the store is likely to fit in the cache (2 GiB, with segments of 64 MiB).
const READ_AROUND_BYTES: u32 = 256 * 1024;
const READ_AROUND_SEGMENTS_MAX: usize = 32;

/// The result of looking up a body location.
pub(crate) enum BodySource {
    InMemory(Bytes),
    OnDisk(DiskRecord),
    /// The location is unknown, because the leaf that recorded it was corrupt.
    Lost,
    SegmentDeleted,
}

/// A reference to a record on disk, which can be read without holding a lock.
pub(crate) struct DiskRecord {
    pub(crate) file: Arc<SegmentFile>,
    /// The internal location, whose segment number is that of the file.
    pub(crate) at: BodyLocation,
    /// The durable length of the segment.
    pub(crate) end: u32,
    /// The segment number as callers see it, for error messages.
    pub(crate) external_segment: u32,
}

/// The verified bytes of a record: the head followed by the body.
pub(crate) struct VerifiedRecord {
    bytes: Bytes,
    head_len: usize,
    salt: u32,
    offset: u32,
}

impl VerifiedRecord {
    pub(crate) fn head(&self) -> RecordHead<'_> {
        decode_head(&self.bytes[..self.head_len], self.salt, self.offset)
            .expect("the header was validated when it was read")
    }

    pub(crate) fn body(&self) -> Bytes {
        self.bytes.slice(self.head_len..)
    }
}

/// A function that reads bytes at an offset, or returns false if that would block.
type ReadAt<'a> = &'a dyn Fn(&mut [u8], u64) -> io::Result<bool>;

impl DiskRecord {
    fn corruption_error(&self, reason: &'static str) -> BodyError {
        BodyError::Corrupt { segment: self.external_segment, offset: self.at.offset, reason }
    }

    fn map_io_error(&self, error: io::Error) -> BodyError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => self.corruption_error("the segment is truncated"),
            io::ErrorKind::NotFound => self.corruption_error("the segment file is missing"),
            _ => BodyError::Io {
                segment: self.external_segment,
                offset: self.at.offset,
                error: Arc::new(error),
            },
        }
    }

    /// Reads and verifies the record. Blocks on disk I/O.
    pub(crate) fn read(&self) -> Result<VerifiedRecord, BodyError> {
        let file = self.file.reader().map_err(|e| self.map_io_error(e))?;
        let read = |buf: &mut [u8], offset: u64| file.read_at(buf, offset).map(|()| true);
        Ok(self.read_with(&read)?.expect("a blocking read returns data"))
    }

    /// Reads and verifies the record, or returns `None` if that would block.
    fn try_read(&self) -> Result<Option<VerifiedRecord>, BodyError> {
        let file = self.file.reader().map_err(|e| self.map_io_error(e))?;
        self.read_with(&|buf, offset| file.try_read_at(buf, offset))
    }

    fn prefetch(&self) {
        let len = self.at.len.saturating_add((RECORD_HEADER_BYTES + KEY_BYTES_GUESS) as u32);
        // A length of zero would mean the rest of the file.
        let len = len.min(self.end.saturating_sub(self.at.offset)).max(1);
        if let Ok(file) = self.file.reader() {
            file.prefetch(self.at.offset, len);
        }
    }

    fn prefetch_neighbors(&self) {
        let start = self.at.offset - self.at.offset % READ_AROUND_BYTES;
        // Prefetch only durable data, because a checkpoint may be writing beyond it.
        if let Ok(file) = self.file.reader() {
            file.prefetch(start, READ_AROUND_BYTES.min(self.end - start));
        }
    }

    fn read_with(&self, read: ReadAt<'_>) -> Result<Option<VerifiedRecord>, BodyError> {
        let available = self.end.saturating_sub(self.at.offset) as usize;
        let min_len = RECORD_HEADER_BYTES + self.at.len as usize;
        if available < min_len {
            return Err(self.corruption_error("the record would extend past the end of the segment"));
        }
        let mut bytes = vec![0; available.min(min_len + KEY_BYTES_GUESS)];
        if !read(&mut bytes, self.at.offset.into()).map_err(|e| self.map_io_error(e))? {
            return Ok(None);
        }
        let header_corrupt = || self.corruption_error("the record's header does not match its checksum");
        let RecordLengths { head, body } = lengths(&bytes).ok_or_else(header_corrupt)?;
        if body != self.at.len as usize {
            return Err(self.corruption_error("the record's length differs from the length in the index"));
        }
        let read_len = bytes.len();
        if head + body > available {
            return Err(header_corrupt());
        }
        bytes.resize(head + body, 0);
        if head + body > read_len {
            let from = u64::from(self.at.offset) + read_len as u64;
            if !read(&mut bytes[read_len..], from).map_err(|e| self.map_io_error(e))? {
                return Ok(None);
            }
        }
        let salt = self.file.salt;
        let decoded = decode_head(&bytes[..head], salt, self.at.offset).ok_or_else(header_corrupt)?;
        if !decoded.matches_body(&bytes[head..]) {
            return Err(self.corruption_error("the record's body does not match its checksum"));
        }
        Ok(Some(VerifiedRecord { bytes: Bytes::from(bytes), head_len: head, salt, offset: self.at.offset }))
    }

    /// Returns the record's head, if it is intact.
    pub(crate) fn read_head(&self) -> Option<Vec<u8>> {
        let file = self.file.reader().ok()?;
        let mut head = vec![0; RECORD_HEADER_BYTES];
        file.read_at(&mut head, self.at.offset.into()).ok()?;
        let len = lengths(&head)?.head;
        head.resize(len, 0);
        file.read_at(&mut head, self.at.offset.into()).ok()?;
        decode_head(&head, self.file.salt, self.at.offset)?;
        Some(head)
    }
}

/// Returns the error for a body whose location is lost. Like a corrupt record, it can be fetched from a peer.
fn lost_location_error(at: BodyLocation) -> BodyError {
    let reason = "the leaf that recorded its location was corrupt";
    BodyError::Corrupt { segment: at.segment, offset: at.offset, reason }
}

impl Tables {
    pub(crate) fn find_body(&self, at: BodyLocation) -> BodySource {
        let external_segment = at.segment;
        let Some(at) = self.resolve_location(at) else { return BodySource::SegmentDeleted };
        if at.segment == LOST_SEGMENT {
            return BodySource::Lost;
        }
        if let Some(body) = self.resident_body(at) {
            return BodySource::InMemory(body);
        }
        self.record_at(at).map_or(BodySource::SegmentDeleted, |record| {
            BodySource::OnDisk(DiskRecord { external_segment, ..record })
        })
    }
}

impl Store {
    /// Reads a body, blocking on disk I/O if necessary. Never call it while holding the lock from
    /// [`Self::read`].
    ///
    /// If `at` is a leaf that [`Tables::get_row`] or another query of a paged table reported as missing
    /// ([`crate::MissingLeaf`]), the leaf stays in memory until the next command begins, so that the query
    /// can be retried.
    pub fn load(&self, at: BodyLocation) -> Result<Bytes, BodyError> {
        let source = {
            let tables = self.read();
            if tables.paged.is_empty() { Some(tables.find_body(at)) } else { None }
        };
        match source {
            None => self.load_for_command(at),
            Some(BodySource::InMemory(body)) => Ok(body),
            Some(BodySource::OnDisk(record)) => record.read().map(|record| record.body()),
            Some(BodySource::Lost) => Err(lost_location_error(at)),
            Some(BodySource::SegmentDeleted) => Err(BodyError::SegmentDeleted { segment: at.segment }),
        }
    }

    /// Starts to read these records from disk concurrently and returns, so that loading them one after
    /// another does not wait for the disk each time.
    pub fn prefetch(&self, locations: &[BodyLocation]) {
        for &at in locations {
            let source = self.read().find_body(at);
            if let BodySource::OnDisk(record) = source {
                record.prefetch();
            }
        }
    }

    /// Calls `read` with a record's head and body, from memory or from disk. The head is `None` if the body
    /// is still in memory but its segment has been deleted.
    pub(crate) fn with_head<T>(
        &self,
        at: BodyLocation,
        read: impl FnOnce(Option<&RecordHead<'_>>, Bytes) -> T,
    ) -> Result<T, BodyError> {
        let tables = self.read();
        match tables.find_body(at) {
            BodySource::InMemory(body) => {
                let internal = tables.resolve_location(at).expect("the record was found in memory");
                let Some(segment) = tables.segments.get(&internal.segment) else {
                    return Ok(read(None, body));
                };
                let head = tables.resident_head(internal).expect("the head of a resident body is resident");
                let head = decode_head(&head, segment.file.salt, internal.offset);
                Ok(read(Some(&head.expect("an in-memory head was encoded by this store")), body))
            }
            BodySource::OnDisk(record) => {
                drop(tables);
                record.read().map(|record| read(Some(&record.head()), record.body()))
            }
            BodySource::Lost => Err(lost_location_error(at)),
            BodySource::SegmentDeleted => Err(BodyError::SegmentDeleted { segment: at.segment }),
        }
    }

    /// Reads a body like [`Self::load`], but returns `None` instead of blocking on disk I/O.
    pub fn try_load(&self, at: BodyLocation) -> Result<Option<Bytes>, BodyError> {
        let (source, segments) = {
            let tables = self.read();
            (tables.find_body(at), tables.segments.len())
        };
        match source {
            BodySource::InMemory(body) => Ok(Some(body)),
            BodySource::OnDisk(record) => {
                let read = record.try_read()?;
                if read.is_none() && segments <= READ_AROUND_SEGMENTS_MAX {
                    record.prefetch_neighbors();
                }
                Ok(read.map(|record| record.body()))
            }
            BodySource::Lost => Err(lost_location_error(at)),
            BodySource::SegmentDeleted => Err(BodyError::SegmentDeleted { segment: at.segment }),
        }
    }
}
