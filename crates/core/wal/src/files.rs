//! The files of a log: their names, how they are opened, how new ones are made.
//!
//! Invariants:
//! - A file has its final name only once it is written from end to end and synced, so its blocks are there whatever
//!   comes. Which place in the log it has says its header, not its name: recycling renames nothing.
//! - A file is used only after its name is durable.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use quorate_disk::{AlignedBuf, Disk, File, FileInfo, OpenMode};

use crate::error::{Failure, is_no_space};
use crate::format::{BLOCK_BYTES, ENTRY_PREFIX_BYTES, SEGMENT_HEADER_BYTES, framed_bytes};
use crate::mutants::planted;
use crate::{Config, SEGMENT_RESERVE_BYTES, SEGMENT_SIZE_BYTES_MAX, WalError};

/// A prepared segment has this ending.
const SEGMENT_ENDING: &str = ".wal";
/// A segment that is being made has this one; a crash leaves it behind, and the next start removes it.
const UNFINISHED_ENDING: &str = ".new";
/// New segments are written in pieces of this size.
const PREPARE_WRITE_BYTES: u64 = 256 << 10;

/// The folder of one log.
pub struct Folder {
    disk: Arc<dyn Disk>,
    pub config: Config,
}

/// What lies in the folder.
pub struct Listing {
    pub segments: Vec<FileInfo>,
    pub unfinished: Vec<FileInfo>,
    /// The number that the next new file gets.
    pub next_number: u64,
}

/// A segment that has its space, and not all of its zeros yet.
pub struct Unfinished {
    number: u64,
    file: Arc<dyn File>,
    pub filled_bytes: u64,
}

/// A segment's open file.
pub struct SegmentFile {
    pub path: String,
    pub len: u64,
    file: Arc<dyn File>,
    /// Each write is durable when it returns, and goes past the page cache.
    pub durable_writes: bool,
    skip_sync: bool,
    /// CRC of the first block as recovery read it first: whoever reads it again must find the same.
    first_block: Option<u32>,
}

impl Folder {
    pub fn new(disk: Arc<dyn Disk>, config: Config) -> Result<Self, WalError> {
        check(&config)?;
        Ok(Self { disk, config })
    }

    fn path(&self, number: u64, ending: &str) -> String {
        format!("{}/{number:016x}{ending}", self.config.folder)
    }

    pub fn list(&self) -> Result<Listing, WalError> {
        let folder = &self.config.folder;
        let mut listing = Listing { segments: Vec::new(), unfinished: Vec::new(), next_number: 1 };
        for listed in self.disk.list(folder).map_err(WalError::io("listing", folder))? {
            let name = listed.path.rsplit('/').next().unwrap_or_default();
            let (into, number) = if let Some(number) = number_in(name, SEGMENT_ENDING) {
                (&mut listing.segments, number)
            } else if let Some(number) = number_in(name, UNFINISHED_ENDING) {
                (&mut listing.unfinished, number)
            } else {
                return Err(WalError::Foreign { file: listed.path });
            };
            let Some(next) = number.checked_add(1) else {
                return Err(WalError::Foreign { file: listed.path });
            };
            listing.next_number = listing.next_number.max(next);
            into.push(listed);
        }
        Ok(listing)
    }

    /// Opens a prepared segment for reading and writing.
    pub fn open(&self, path: &str) -> Result<SegmentFile, WalError> {
        let skip_sync = planted!(SkipSync);
        let (file, durable_writes) =
            self.open_file(path, skip_sync).map_err(WalError::io("opening", path))?;
        let len = file.len().map_err(WalError::io("measuring", path))?;
        Ok(SegmentFile { path: path.to_owned(), len, file, durable_writes, skip_sync, first_block: None })
    }

    fn open_file(&self, path: &str, skip_sync: bool) -> io::Result<(Arc<dyn File>, bool)> {
        if self.config.direct {
            let file = self.disk.open(path, OpenMode { direct: true, sync: !skip_sync, ..OpenMode::default() })?;
            if file.is_direct() {
                return Ok((file, !skip_sync));
            }
        }
        Ok((self.disk.open(path, OpenMode::default())?, false))
    }

    /// Begins a segment: takes its space.
    pub fn begin(&self, number: u64) -> Result<Unfinished, WalError> {
        let mode = OpenMode { create_new: true, direct: self.config.direct, ..OpenMode::default() };
        let begun = self.disk.open(&self.path(number, UNFINISHED_ENDING), mode).and_then(|file| {
            file.preallocate(self.config.segment_size_bytes)?;
            Ok(Unfinished { number, file, filled_bytes: 0 })
        });
        begun.map_err(|error| self.give_up(number, error))
    }

    /// Writes zeros up to `until`, a multiple of the block size.
    pub fn fill(&self, mut segment: Unfinished, until: u64) -> Result<Unfinished, WalError> {
        let left = |filled_bytes| until.saturating_sub(filled_bytes).min(PREPARE_WRITE_BYTES) as usize;
        let zeros = AlignedBuf::zeroed(left(segment.filled_bytes).max(BLOCK_BYTES));
        while let len @ 1.. = left(segment.filled_bytes) {
            let written = segment.file.write_at(&zeros[..len], segment.filled_bytes);
            written.map_err(|error| self.give_up(segment.number, error))?;
            segment.filled_bytes += len as u64;
        }
        Ok(segment)
    }

    /// Makes a segment of it: zeros from end to end, `header` in its first block. It is durable when this returns.
    pub fn finish(&self, segment: Unfinished, header: Option<&[u8]>) -> Result<SegmentFile, WalError> {
        let Unfinished { number, file, .. } = self.fill(segment, self.config.segment_size_bytes)?;
        let path = self.path(number, SEGMENT_ENDING);
        header
            .map_or(Ok(()), |header| file.write_at(header, 0))
            .and_then(|()| file.sync_data())
            .and_then(|()| self.disk.rename(&self.path(number, UNFINISHED_ENDING), &path))
            .and_then(|()| self.disk.sync_dir(&self.config.folder))
            .map_err(|error| self.give_up(number, error))?;
        self.open(&path)
    }

    /// Gives its space back.
    pub fn discard(&self, segment: Unfinished) -> Result<(), WalError> {
        self.remove(&self.path(segment.number, UNFINISHED_ENDING))
    }

    fn give_up(&self, number: u64, error: io::Error) -> WalError {
        // The error that counts is the first one; what cannot be removed now is found by the next start.
        let path = self.path(number, SEGMENT_ENDING);
        let _ = self.disk.remove(&self.path(number, UNFINISHED_ENDING));
        let _ = self.disk.remove(&path);
        if is_no_space(&error) {
            let needed_bytes = self.config.segment_size_bytes;
            WalError::NoSpace { folder: self.config.folder.clone(), needed_bytes }
        } else {
            WalError::io("preparing", &path)(error)
        }
    }

    /// Keeps a segment that the log does not need as a spare, or removes it.
    pub fn recycle(&self, file: SegmentFile, spares: &mut VecDeque<SegmentFile>) -> Result<(), WalError> {
        if file.len != self.config.segment_size_bytes || spares.len() >= self.config.spare_segments_max {
            return self.remove(&file.path);
        }
        spares.push_back(file);
        Ok(())
    }

    pub fn remove(&self, path: &str) -> Result<(), WalError> {
        self.disk.remove(path).map_err(WalError::io("removing", path))
    }

    /// Makes the names in the log's folder durable.
    pub fn sync_names(&self) -> Result<(), WalError> {
        let folder = &self.config.folder;
        self.disk.sync_dir(folder).map_err(WalError::io("syncing folder", folder))
    }

    /// Makes the folder's own name durable, and the names of the folders around it.
    pub fn sync_names_above(&self) -> Result<(), WalError> {
        let mut folder = self.config.folder.as_str();
        while !folder.is_empty() {
            folder = folder.rsplit_once('/').map_or("", |(above, _)| above);
            self.disk.sync_dir(folder).map_err(WalError::io("syncing folder", folder))?;
        }
        Ok(())
    }
}

impl SegmentFile {
    fn read(&self, offset: u64, len: usize) -> Result<AlignedBuf, WalError> {
        let mut buf = AlignedBuf::zeroed(len);
        self.file.read_at(&mut buf, offset).map_err(WalError::io("reading", &self.path))?;
        Ok(buf)
    }

    /// Reads the block that tells what the file is, twice: what comes next depends on it.
    pub fn read_header(&mut self) -> Result<AlignedBuf, WalError> {
        let block = self.read(0, SEGMENT_HEADER_BYTES)?;
        self.confirm(&block, 0)?;
        self.first_block = Some(crc32c::crc32c(&block));
        Ok(block)
    }

    /// Reads the whole file. Refuses what begins with another block than [`Self::read_header`] saw: one of the two reads
    /// went elsewhere.
    pub fn read_whole(&self) -> Result<AlignedBuf, WalError> {
        let bytes = self.read(0, usize::try_from(self.len).expect("a segment fits memory"))?;
        let seen = crc32c::crc32c(&bytes[..SEGMENT_HEADER_BYTES]);
        if self.first_block.is_some_and(|first| first != seen) && !planted!(TrustOneRead) {
            return Err(WalError::Unsteady { file: self.path.clone(), offset: 0 });
        }
        Ok(bytes)
    }

    /// Reads the blocks around `offset` again, where nothing else tells whether `bytes`, the whole file as it was read, are
    /// what is there.
    pub fn confirm(&self, bytes: &[u8], offset: usize) -> Result<(), WalError> {
        let from = offset - offset % BLOCK_BYTES;
        let until = bytes.len().min(from + 2 * BLOCK_BYTES);
        if from < until
            && self.read(from as u64, until - from)?[..] != bytes[from..until]
            && !planted!(TrustOneRead)
        {
            return Err(WalError::Unsteady { file: self.path.clone(), offset: from as u64 });
        }
        Ok(())
    }

    /// Writes whole blocks; they are durable when this returns.
    pub fn write(&self, blocks: &[u8], offset: u64) -> Result<(), Failure> {
        assert!(blocks.len().is_multiple_of(BLOCK_BYTES) && offset.is_multiple_of(BLOCK_BYTES as u64));
        assert!(offset + blocks.len() as u64 <= self.len);
        self.file.write_at(blocks, offset).map_err(|e| Failure::new(&self.path, "writing", &e))?;
        if self.durable_writes { Ok(()) } else { self.sync() }
    }

    /// Makes what the file holds durable, also what an earlier process wrote.
    pub fn sync(&self) -> Result<(), Failure> {
        if self.skip_sync {
            return Ok(());
        }
        self.file.sync_data().map_err(|e| Failure::new(&self.path, "syncing", &e))
    }
}

fn number_in(name: &str, ending: &str) -> Option<u64> {
    let digits = name.strip_suffix(ending)?;
    let plain = digits.len() == 16 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if plain { u64::from_str_radix(digits, 16).ok() } else { None }
}

/// The least size of a segment that takes an entry with a payload of `payload_bytes_max`.
fn segment_size_bytes_min(payload_bytes_max: u64) -> Option<u64> {
    let fixed = SEGMENT_HEADER_BYTES + framed_bytes(ENTRY_PREFIX_BYTES + 7);
    payload_bytes_max.checked_add(fixed as u64 + SEGMENT_RESERVE_BYTES)
}

fn check(config: &Config) -> Result<(), WalError> {
    let Config { segment_size_bytes, payload_bytes_max, .. } = *config;
    let refuse = |what: String| Err(WalError::InvalidConfig { what });
    if config.folder.is_empty() {
        return refuse("the log needs a folder of its own".to_owned());
    }
    if !segment_size_bytes.is_multiple_of(BLOCK_BYTES as u64) || segment_size_bytes > SEGMENT_SIZE_BYTES_MAX {
        return refuse(format!(
            "segment_size_bytes is {segment_size_bytes}; it must be a multiple of {BLOCK_BYTES} and at most \
             {SEGMENT_SIZE_BYTES_MAX}"
        ));
    }
    if config.spare_segments_max == 0 {
        return refuse(
            "spare_segments_max is 0; without a spare a full disk could not be emptied".to_owned(),
        );
    }
    match segment_size_bytes_min(payload_bytes_max) {
        Some(min) if segment_size_bytes >= min => Ok(()),
        _ => refuse(format!(
            "segment_size_bytes is {segment_size_bytes}, too small for an entry of payload_bytes_max \
             {payload_bytes_max}"
        )),
    }
}
