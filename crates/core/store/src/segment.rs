//! Segment files, which store bodies on disk.
//!
//! A segment number is never reused within a generation. The first block identifies the segment's owner. Its
//! checksum is the *salt* of every record in the segment, so a record of another segment, member or
//! generation never passes verification.

use std::sync::{Arc, OnceLock};

use quorate_disk::{Disk, File, OpenMode};
use quorate_ids::MemberIdentity;

use crate::config::{SEGMENT_BLOCK_BYTES, segment_name};
use crate::{StoreError, generation_dir};

const SEGMENT_MAGIC: &[u8; 8] = b"QUORSEG\0";
const SEGMENT_VERSION: u32 = 1;
const SEGMENT_HEADER_BYTES: usize = 56;

/// Creates the segment handles of one generation.
#[derive(Clone)]
pub(crate) struct SegmentFactory {
    disk: Arc<dyn Disk>,
    identity: MemberIdentity,
    pub(crate) generation: u64,
}

impl SegmentFactory {
    pub(crate) fn new(disk: Arc<dyn Disk>, identity: MemberIdentity, generation: u64) -> Self {
        Self { disk, identity, generation }
    }

    /// Returns the header of a segment created by this member. Its last four bytes are the salt.
    pub(crate) fn header(&self, number: u32) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut header = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        header.extend_from_slice(SEGMENT_MAGIC);
        header.extend_from_slice(&SEGMENT_VERSION.to_le_bytes());
        header.extend_from_slice(&number.to_le_bytes());
        header.extend_from_slice(&self.identity.cluster.0.to_le_bytes());
        header.extend_from_slice(&self.identity.member.0.to_le_bytes());
        header.extend_from_slice(&self.identity.incarnation.0.to_le_bytes());
        header.extend_from_slice(&self.generation.to_le_bytes());
        header.extend_from_slice(&[0; 4]);
        let crc = crc32c::crc32c(&header);
        header.extend_from_slice(&crc.to_le_bytes());
        header.try_into().expect("the fields add up to SEGMENT_HEADER_BYTES")
    }

    /// Returns a handle for a new segment created by this member.
    pub(crate) fn new_segment(&self, number: u32) -> Arc<SegmentFile> {
        let salt = *self.header(number).last_chunk().expect("the header has at least four bytes");
        self.existing_segment(number, u32::from_le_bytes(salt))
    }

    /// Returns a handle for a segment listed in the manifest, which any member may have created.
    pub(crate) fn existing_segment(&self, number: u32, salt: u32) -> Arc<SegmentFile> {
        let path = format!("{}/{}", generation_dir(self.generation), segment_name(number));
        Arc::new(SegmentFile { disk: self.disk.clone(), path, salt, reader: OnceLock::new() })
    }
}

/// Validates a segment's first block against the number and salt in the manifest.
pub(crate) fn check_header(block: &[u8], number: u32, salt: u32) -> Result<(), &'static str> {
    let Some((header, rest)) = block.split_at_checked(SEGMENT_HEADER_BYTES) else {
        return Err("the segment header is truncated");
    };
    if &header[..8] != SEGMENT_MAGIC || header[8..12] != SEGMENT_VERSION.to_le_bytes() {
        return Err("not a segment, or one with a format version that this binary cannot read");
    }
    if header[12..16] != number.to_le_bytes() {
        return Err("the segment header has the wrong segment number");
    }
    let crc = crc32c::crc32c(&header[..SEGMENT_HEADER_BYTES - 4]);
    if crc.to_le_bytes() != header[SEGMENT_HEADER_BYTES - 4..] || crc != salt {
        return Err("the segment header's checksum does not match");
    }
    if rest.iter().any(|&byte| byte != 0) {
        return Err("the padding after the segment header is not zero");
    }
    Ok(())
}

/// A handle to a segment's file, which is opened on demand.
pub(crate) struct SegmentFile {
    disk: Arc<dyn Disk>,
    pub(crate) path: String,
    pub(crate) salt: u32,
    reader: OnceLock<Arc<dyn File>>,
}

impl SegmentFile {
    /// Returns the file for reading, and opens it on first use.
    pub(crate) fn reader(&self) -> std::io::Result<&Arc<dyn File>> {
        if let Some(reader) = self.reader.get() {
            return Ok(reader);
        }
        let opened = self.disk.open(&self.path, OpenMode { read_only: true, ..OpenMode::default() })?;
        Ok(self.reader.get_or_init(|| opened))
    }

    /// Opens the file for a checkpoint to write to.
    pub(crate) fn writer(&self) -> Result<Arc<dyn File>, StoreError> {
        let mode = OpenMode { create: true, direct: true, ..OpenMode::default() };
        self.disk.open(&self.path, mode).map_err(|e| StoreError::io(&self.path, e))
    }
}

/// The in-memory state of a segment.
#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) file: Arc<SegmentFile>,
    /// The total weight of all records, including retired ones, which `weight_live` excludes; see
    /// [`crate::record::weight`].
    pub(crate) weight_total: u64,
    pub(crate) weight_live: u64,
    /// The durable length, or 0 before the segment's first checkpoint.
    pub(crate) durable_bytes: u32,
    pub(crate) durable_records: u32,
    /// Whether all live records have been moved elsewhere. An upcoming checkpoint drops the segment, and its
    /// file is deleted once no older pin remains.
    pub(crate) vacated: bool,
}

impl Segment {
    pub(crate) fn new(file: Arc<SegmentFile>) -> Self {
        Self { file, weight_total: 0, weight_live: 0, durable_bytes: 0, durable_records: 0, vacated: false }
    }
}

const _: () = assert!(SEGMENT_HEADER_BYTES <= SEGMENT_BLOCK_BYTES as usize);
