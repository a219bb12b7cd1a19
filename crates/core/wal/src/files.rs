//! Naming, opening and creating the segment files of a WAL.
//!
//! Invariants:
//! - A file gets its final name only after it has been fully written and synced, so its blocks are always
//!   allocated. Its position in the log is recorded in its header, not in its name, so recycling needs no
//!   rename.
//! - A file is used only after its directory entry is durable.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use quorate_disk::{AlignedBuf, Disk, File, FileInfo, OpenMode};

use crate::error::{WalWriteFailure, is_no_space};
use crate::format::{BLOCK_BYTES, ENTRY_PREFIX_BYTES, SEGMENT_HEADER_BYTES, framed_bytes};
use crate::mutants::planted;
use crate::{Config, SEGMENT_RESERVE_BYTES, SEGMENT_SIZE_BYTES_MAX, WalError};

/// The file name suffix of a prepared segment.
const SEGMENT_SUFFIX: &str = ".wal";
/// The file name suffix of a segment that is still being prepared. If a crash leaves such a file behind, the
/// next start removes it.
const UNFINISHED_SUFFIX: &str = ".new";
/// The size of each write that fills a new segment with zeros.
const PREPARE_WRITE_BYTES: u64 = 256 << 10;

/// The directory of a WAL.
pub struct WalDir {
    disk: Arc<dyn Disk>,
    pub config: Config,
}

/// The files in the WAL directory.
pub struct WalDirListing {
    pub segments: Vec<FileInfo>,
    pub unfinished: Vec<FileInfo>,
    /// The number to use for the next new file.
    pub next_number: u64,
}

/// A segment whose space is allocated but not yet completely filled with zeros.
pub struct UnfinishedSegment {
    number: u64,
    file: Arc<dyn File>,
    pub filled_bytes: u64,
}

/// An open segment file.
pub struct SegmentFile {
    pub path: String,
    pub len: u64,
    file: Arc<dyn File>,
    /// Whether each write bypasses the page cache and is durable when it returns.
    pub durable_writes: bool,
    skip_sync: bool,
    /// The CRC of the first block as recovery first read it. Later reads must match it.
    first_block_crc: Option<u32>,
}

impl WalDir {
    pub fn new(disk: Arc<dyn Disk>, config: Config) -> Result<Self, WalError> {
        validate_config(&config)?;
        Ok(Self { disk, config })
    }

    fn path(&self, number: u64, suffix: &str) -> String {
        format!("{}/{number:016x}{suffix}", self.config.dir)
    }

    pub fn list(&self) -> Result<WalDirListing, WalError> {
        let dir = &self.config.dir;
        let mut listing = WalDirListing { segments: Vec::new(), unfinished: Vec::new(), next_number: 1 };
        for file_info in self.disk.list(dir).map_err(WalError::io("listing", dir))? {
            let name = file_info.path.rsplit('/').next().unwrap_or_default();
            let (group, number) = if let Some(number) = parse_file_number(name, SEGMENT_SUFFIX) {
                (&mut listing.segments, number)
            } else if let Some(number) = parse_file_number(name, UNFINISHED_SUFFIX) {
                (&mut listing.unfinished, number)
            } else {
                return Err(WalError::UnknownFile { file: file_info.path });
            };
            let Some(next) = number.checked_add(1) else {
                return Err(WalError::UnknownFile { file: file_info.path });
            };
            listing.next_number = listing.next_number.max(next);
            group.push(file_info);
        }
        Ok(listing)
    }

    /// Opens a prepared segment for reading and writing.
    pub fn open(&self, path: &str) -> Result<SegmentFile, WalError> {
        let skip_sync = planted!(SkipSync);
        let (file, durable_writes) =
            self.open_file(path, skip_sync).map_err(WalError::io("opening", path))?;
        let len = file.len().map_err(WalError::io("getting the size of", path))?;
        Ok(SegmentFile { path: path.to_owned(), len, file, durable_writes, skip_sync, first_block_crc: None })
    }

    fn open_file(&self, path: &str, skip_sync: bool) -> io::Result<(Arc<dyn File>, bool)> {
        if self.config.direct {
            let file =
                self.disk.open(path, OpenMode { direct: true, sync: !skip_sync, ..OpenMode::default() })?;
            if file.is_direct() {
                return Ok((file, !skip_sync));
            }
        }
        Ok((self.disk.open(path, OpenMode::default())?, false))
    }

    /// Creates a segment file and allocates its space.
    pub fn create_segment(&self, number: u64) -> Result<UnfinishedSegment, WalError> {
        let mode = OpenMode { create_new: true, direct: self.config.direct, ..OpenMode::default() };
        let created = self.disk.open(&self.path(number, UNFINISHED_SUFFIX), mode).and_then(|file| {
            file.preallocate(self.config.segment_size_bytes)?;
            Ok(UnfinishedSegment { number, file, filled_bytes: 0 })
        });
        created.map_err(|error| self.abort_preparation(number, error))
    }

    /// Fills the segment with zeros up to `until`, which must be a multiple of the block size.
    pub fn fill_with_zeros(
        &self,
        mut segment: UnfinishedSegment,
        until: u64,
    ) -> Result<UnfinishedSegment, WalError> {
        let next_write_len =
            |filled_bytes| until.saturating_sub(filled_bytes).min(PREPARE_WRITE_BYTES) as usize;
        let zeros = AlignedBuf::zeroed(next_write_len(segment.filled_bytes).max(BLOCK_BYTES));
        while let len @ 1.. = next_write_len(segment.filled_bytes) {
            let written = segment.file.write_at(&zeros[..len], segment.filled_bytes);
            written.map_err(|error| self.abort_preparation(segment.number, error))?;
            segment.filled_bytes += len as u64;
        }
        Ok(segment)
    }

    /// Completes a segment: fills the rest with zeros, writes `header` to the first block and gives the file
    /// its final name. The segment is durable when this returns.
    pub fn finish_segment(
        &self,
        segment: UnfinishedSegment,
        header: Option<&[u8]>,
    ) -> Result<SegmentFile, WalError> {
        let UnfinishedSegment { number, file, .. } =
            self.fill_with_zeros(segment, self.config.segment_size_bytes)?;
        let path = self.path(number, SEGMENT_SUFFIX);
        header
            .map_or(Ok(()), |header| file.write_at(header, 0))
            .and_then(|()| file.sync_data())
            .and_then(|()| self.disk.rename(&self.path(number, UNFINISHED_SUFFIX), &path))
            .and_then(|()| self.disk.sync_dir(&self.config.dir))
            .map_err(|error| self.abort_preparation(number, error))?;
        self.open(&path)
    }

    /// Deletes an unfinished segment to free its space.
    pub fn discard(&self, segment: UnfinishedSegment) -> Result<(), WalError> {
        self.remove(&self.path(segment.number, UNFINISHED_SUFFIX))
    }

    fn abort_preparation(&self, number: u64, error: io::Error) -> WalError {
        // Report the original error and ignore cleanup failures. The next start finds any file that could not
        // be removed.
        let path = self.path(number, SEGMENT_SUFFIX);
        let _ = self.disk.remove(&self.path(number, UNFINISHED_SUFFIX));
        let _ = self.disk.remove(&path);
        if is_no_space(&error) {
            let needed_bytes = self.config.segment_size_bytes;
            WalError::NoSpace { dir: self.config.dir.clone(), needed_bytes }
        } else {
            WalError::io("preparing", &path)(error)
        }
    }

    /// Retains a segment that the log no longer needs as a spare, or deletes it.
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

    /// Makes the entries of the WAL directory durable.
    pub fn sync_dir(&self) -> Result<(), WalError> {
        let dir = &self.config.dir;
        self.disk.sync_dir(dir).map_err(WalError::io("syncing directory", dir))
    }

    /// Syncs all ancestors of the WAL directory, which makes the directory itself durable.
    pub fn sync_parent_dirs(&self) -> Result<(), WalError> {
        let mut dir = self.config.dir.as_str();
        while !dir.is_empty() {
            dir = dir.rsplit_once('/').map_or("", |(parent, _)| parent);
            self.disk.sync_dir(dir).map_err(WalError::io("syncing directory", dir))?;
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

    /// Reads the header block. It is read twice, because the rest of recovery depends on it.
    pub fn read_header(&mut self) -> Result<AlignedBuf, WalError> {
        let block = self.read(0, SEGMENT_HEADER_BYTES)?;
        self.verify_by_rereading(&block, 0)?;
        self.first_block_crc = Some(crc32c::crc32c(&block));
        Ok(block)
    }

    /// Reads the entire file. Fails if its first block differs from the one that [`Self::read_header`]
    /// returned, which means that one of the reads was misdirected.
    pub fn read_all(&self) -> Result<AlignedBuf, WalError> {
        let bytes = self.read(0, usize::try_from(self.len).expect("a segment fits in memory"))?;
        let crc = crc32c::crc32c(&bytes[..SEGMENT_HEADER_BYTES]);
        if self.first_block_crc.is_some_and(|first| first != crc) && !planted!(TrustOneRead) {
            return Err(WalError::InconsistentRead { file: self.path.clone(), offset: 0 });
        }
        Ok(bytes)
    }

    /// Reads the blocks around `offset` again and compares them with `bytes`, the earlier read of the entire
    /// file. Use it where no checksum can show that the first read was correct.
    pub fn verify_by_rereading(&self, bytes: &[u8], offset: usize) -> Result<(), WalError> {
        let from = offset - offset % BLOCK_BYTES;
        let until = bytes.len().min(from + 2 * BLOCK_BYTES);
        if from < until
            && self.read(from as u64, until - from)?[..] != bytes[from..until]
            && !planted!(TrustOneRead)
        {
            return Err(WalError::InconsistentRead { file: self.path.clone(), offset: from as u64 });
        }
        Ok(())
    }

    /// Writes complete blocks. They are durable when this returns.
    pub fn write(&self, blocks: &[u8], offset: u64) -> Result<(), WalWriteFailure> {
        assert!(blocks.len().is_multiple_of(BLOCK_BYTES) && offset.is_multiple_of(BLOCK_BYTES as u64));
        assert!(offset + blocks.len() as u64 <= self.len);
        self.file.write_at(blocks, offset).map_err(|e| WalWriteFailure::new(&self.path, "writing", &e))?;
        if self.durable_writes { Ok(()) } else { self.sync() }
    }

    /// Makes the file's contents durable, including data written by an earlier process.
    pub fn sync(&self) -> Result<(), WalWriteFailure> {
        if self.skip_sync {
            return Ok(());
        }
        self.file.sync_data().map_err(|e| WalWriteFailure::new(&self.path, "syncing", &e))
    }
}

fn parse_file_number(name: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_suffix(suffix)?;
    let is_valid = digits.len() == 16 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if is_valid { u64::from_str_radix(digits, 16).ok() } else { None }
}

/// Returns the smallest segment size that can hold an entry with a payload of `payload_bytes_max`.
fn segment_size_bytes_min(payload_bytes_max: u64) -> Option<u64> {
    let fixed = SEGMENT_HEADER_BYTES + framed_bytes(ENTRY_PREFIX_BYTES + 7);
    payload_bytes_max.checked_add(fixed as u64 + SEGMENT_RESERVE_BYTES)
}

fn validate_config(config: &Config) -> Result<(), WalError> {
    let Config { segment_size_bytes, payload_bytes_max, .. } = *config;
    let invalid = |reason: String| Err(WalError::InvalidConfig { reason });
    if config.dir.is_empty() {
        return invalid("the WAL needs a dedicated directory".to_owned());
    }
    if !segment_size_bytes.is_multiple_of(BLOCK_BYTES as u64) || segment_size_bytes > SEGMENT_SIZE_BYTES_MAX {
        return invalid(format!(
            "segment_size_bytes is {segment_size_bytes}; it must be a multiple of {BLOCK_BYTES} and at most \
             {SEGMENT_SIZE_BYTES_MAX}"
        ));
    }
    if config.spare_segments_max == 0 {
        return invalid(
            "spare_segments_max is 0; at least one spare segment is needed to recover from a full disk"
                .to_owned(),
        );
    }
    match segment_size_bytes_min(payload_bytes_max) {
        Some(min) if segment_size_bytes >= min => Ok(()),
        _ => invalid(format!(
            "segment_size_bytes is {segment_size_bytes}, which is too small for an entry of \
             payload_bytes_max ({payload_bytes_max}) bytes"
        )),
    }
}
