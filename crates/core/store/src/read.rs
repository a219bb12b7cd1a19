//! Reading bodies: from memory where they are there, else from their segment, checked.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::paged::LOST_SEGMENT;
use crate::record::{Head, Lengths, RECORD_HEADER_BYTES, decode_head, lengths};
use crate::segment::SegmentFile;
use crate::{BodyError, Location, Store, Tables};

/// Keys of up to this many bytes are read along with header and body at once.
const KEY_BYTES_GUESS: usize = 192;

/// Checkpoints write past the system's cache. In a store that this is likely to have room for (2 GiB, with segments of 64 MiB),
/// the first read of a record fetches its neighbours, too.
const READ_AROUND_BYTES: u32 = 256 * 1024;
const READ_AROUND_SEGMENTS_MAX: usize = 32;

/// Where a body is.
pub(crate) enum Found {
    Here(Bytes),
    OnDisk(RecordAt),
    /// Nobody knows: the leaf that said it was damaged.
    Lost,
    Gone,
}

/// A record on disk; reading it needs no lock.
pub(crate) struct RecordAt {
    pub(crate) file: Arc<SegmentFile>,
    /// Within the folder.
    pub(crate) at: Location,
    /// What is durable of the segment.
    pub(crate) end: u32,
    /// The segment's number as the reader knows it, for messages.
    pub(crate) outward_segment: u32,
}

/// A record's bytes, checked: head and then body.
pub(crate) struct ReadRecord {
    bytes: Bytes,
    head_len: usize,
    salt: u32,
    offset: u32,
}

impl ReadRecord {
    pub(crate) fn head(&self) -> Head<'_> {
        decode_head(&self.bytes[..self.head_len], self.salt, self.offset).expect("checked when it was read")
    }

    pub(crate) fn body(&self) -> Bytes {
        self.bytes.slice(self.head_len..)
    }
}

/// Reads bytes at an offset; false if that would have to wait.
type ReadAt<'a> = &'a dyn Fn(&mut [u8], u64) -> io::Result<bool>;

impl RecordAt {
    fn corrupt(&self, what: &'static str) -> BodyError {
        BodyError::Corrupt { segment: self.outward_segment, offset: self.at.offset, what }
    }

    fn failed(&self, error: io::Error) -> BodyError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => self.corrupt("the segment ends too early"),
            io::ErrorKind::NotFound => self.corrupt("the segment file is missing"),
            _ => BodyError::Io {
                segment: self.outward_segment,
                offset: self.at.offset,
                error: Arc::new(error),
            },
        }
    }

    /// Waits for the disk.
    pub(crate) fn read(&self) -> Result<ReadRecord, BodyError> {
        let file = self.file.reader().map_err(|e| self.failed(e))?;
        let read = |buf: &mut [u8], offset: u64| file.read_at(buf, offset).map(|()| true);
        Ok(self.read_with(&read)?.expect("a read that waits has its bytes"))
    }

    /// `None` if it would have to wait.
    fn try_read(&self) -> Result<Option<ReadRecord>, BodyError> {
        let file = self.file.reader().map_err(|e| self.failed(e))?;
        self.read_with(&|buf, offset| file.try_read_at(buf, offset))
    }

    fn read_around(&self) {
        let start = self.at.offset - self.at.offset % READ_AROUND_BYTES;
        // Not beyond what is durable: a checkpoint may be writing there.
        if let Ok(file) = self.file.reader() {
            file.prefetch(start, READ_AROUND_BYTES.min(self.end - start));
        }
    }

    fn read_with(&self, read: ReadAt<'_>) -> Result<Option<ReadRecord>, BodyError> {
        let room = self.end.saturating_sub(self.at.offset) as usize;
        let least = RECORD_HEADER_BYTES + self.at.len as usize;
        if room < least {
            return Err(self.corrupt("no record can lie there, so close to the segment's end"));
        }
        let mut bytes = vec![0; room.min(least + KEY_BYTES_GUESS)];
        if !read(&mut bytes, self.at.offset.into()).map_err(|e| self.failed(e))? {
            return Ok(None);
        }
        let header_damaged = || self.corrupt("the record's header does not match its checksum");
        let Lengths { head, body } = lengths(&bytes).ok_or_else(header_damaged)?;
        if body != self.at.len as usize {
            return Err(self.corrupt("the record there has another length than the index says"));
        }
        let have = bytes.len();
        if head + body > room {
            return Err(header_damaged());
        }
        bytes.resize(head + body, 0);
        if head + body > have {
            let from = u64::from(self.at.offset) + have as u64;
            if !read(&mut bytes[have..], from).map_err(|e| self.failed(e))? {
                return Ok(None);
            }
        }
        let salt = self.file.salt;
        let decoded = decode_head(&bytes[..head], salt, self.at.offset).ok_or_else(header_damaged)?;
        if !decoded.fits(&bytes[head..]) {
            return Err(self.corrupt("the record's body does not match its checksum"));
        }
        Ok(Some(ReadRecord { bytes: Bytes::from(bytes), head_len: head, salt, offset: self.at.offset }))
    }

    /// The head alone, if it is intact.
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

/// What is said of a body whose place is lost: a peer has it, as it has that of a damaged record.
fn lost(at: Location) -> BodyError {
    let what = "the leaf that said where it lies was damaged";
    BodyError::Corrupt { segment: at.segment, offset: at.offset, what }
}

impl Tables {
    pub(crate) fn find(&self, at: Location) -> Found {
        let outward_segment = at.segment;
        let Some(at) = self.place(at) else { return Found::Gone };
        if at.segment == LOST_SEGMENT {
            return Found::Lost;
        }
        if let Some(body) = self.resident_body(at) {
            return Found::Here(body);
        }
        self.record_at(at).map_or(Found::Gone, |record| Found::OnDisk(RecordAt { outward_segment, ..record }))
    }
}

impl Store {
    /// Reads a body, waiting for the disk where it must. Never call it with a lock of [`Self::read`] held.
    ///
    /// A leaf that [`Tables::look`] or another question to a paged table asked for ([`crate::Cold`]) is in memory then, until
    /// the next command begins: the question can be asked again.
    pub fn load(&self, at: Location) -> Result<Bytes, BodyError> {
        let found = {
            let tables = self.read();
            if tables.paged.is_empty() { Some(tables.find(at)) } else { None }
        };
        match found {
            None => self.load_for_command(at),
            Some(Found::Here(body)) => Ok(body),
            Some(Found::OnDisk(record)) => record.read().map(|record| record.body()),
            Some(Found::Lost) => Err(lost(at)),
            Some(Found::Gone) => Err(BodyError::Gone { segment: at.segment }),
        }
    }

    /// What `read` makes of a record's head and body, from memory or from the disk. There is no head where the body is still
    /// in memory and its segment is gone.
    pub(crate) fn with_head<T>(
        &self,
        at: Location,
        read: impl FnOnce(Option<&Head<'_>>, Bytes) -> T,
    ) -> Result<T, BodyError> {
        let tables = self.read();
        match tables.find(at) {
            Found::Here(body) => {
                let inward = tables.place(at).expect("found in memory");
                let Some(segment) = tables.segments.get(&inward.segment) else { return Ok(read(None, body)) };
                let head = tables.resident_head(inward).expect("its body is in memory, so is its head");
                let head = decode_head(&head, segment.file.salt, inward.offset);
                Ok(read(Some(&head.expect("what is in memory was encoded here")), body))
            }
            Found::OnDisk(record) => {
                drop(tables);
                record.read().map(|record| read(Some(&record.head()), record.body()))
            }
            Found::Lost => Err(lost(at)),
            Found::Gone => Err(BodyError::Gone { segment: at.segment }),
        }
    }

    /// As [`Self::load`], without waiting for the disk: `None` where that would be needed.
    pub fn try_load(&self, at: Location) -> Result<Option<Bytes>, BodyError> {
        let (found, segments) = {
            let tables = self.read();
            (tables.find(at), tables.segments.len())
        };
        match found {
            Found::Here(body) => Ok(Some(body)),
            Found::OnDisk(record) => {
                let read = record.try_read()?;
                if read.is_none() && segments <= READ_AROUND_SEGMENTS_MAX {
                    record.read_around();
                }
                Ok(read.map(|record| record.body()))
            }
            Found::Lost => Err(lost(at)),
            Found::Gone => Err(BodyError::Gone { segment: at.segment }),
        }
    }
}
