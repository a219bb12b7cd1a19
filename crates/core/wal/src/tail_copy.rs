//! Repairs the end of the log from its tail copy.
//!
//! The most recent records are stored twice. If the originals are corrupt or torn, recovery uses the copies.
//!
//! Invariant: a copy is used only if it continues the checksum chain at exactly the position recorded in its
//! header.

use quorate_disk::AlignedBuf;

use crate::WalError;
use crate::files::SegmentFile;
use crate::format::{self, BLOCK_BYTES, SegmentHeader};
use crate::mutants::planted;
use crate::scan::{RecordChain, find_displaced_records};

/// The maximum number of blocks between the block of a record and the end of its tail copy.
const TAIL_COPY_DISTANCE_BLOCKS_MAX: usize = 3;

/// The contents of the last segment, after any repair.
pub struct LastSegmentBytes {
    pub bytes: AlignedBuf,
    /// The offset of the first record that was restored from the tail copy. The repair has not been written
    /// to the file yet.
    pub repaired_offset: Option<usize>,
}

/// Reads the last segment and repairs it in memory from its tail copy.
pub fn read_last_segment(file: &SegmentFile, header: &SegmentHeader) -> Result<LastSegmentBytes, WalError> {
    let mut bytes = file.read_all()?;
    let seed = format::record_seed(&header.identity);
    let mut repaired_offset = None;
    let mut resume_from = (format::SEGMENT_HEADER_BYTES, header.chain_crc, header.generation);
    while !planted!(IgnoreTailCopies) {
        let mut chain = RecordChain::new(&bytes, header, seed);
        (chain.offset, chain.crc, chain.generation) = resume_from;
        chain.by_ref().for_each(drop);
        let chain_end = chain.offset;
        let search_end =
            bytes.len().min((chain_end / BLOCK_BYTES + TAIL_COPY_DISTANCE_BLOCKS_MAX) * BLOCK_BYTES);
        let expected_positions = chain.position()..chain.position() + 1;
        let tail_copy =
            find_displaced_records(&bytes[..search_end], header.base, chain_end, &expected_positions, seed)
                .find(|record| record.is_tail_copy && chain.is_continued_by(&record.frame))
                .map(|record| record.offset..record.offset + record.framed_bytes);
        resume_from = (chain_end, chain.crc, chain.generation);
        let Some(tail_copy) = tail_copy.filter(|tail_copy| chain_end + tail_copy.len() <= tail_copy.start)
        else {
            break;
        };
        if repaired_offset.is_none() {
            // Rule out a bad read: the record may be intact on disk.
            file.verify_by_rereading(&bytes, chain_end)?;
            repaired_offset = Some(chain_end);
        }
        bytes.copy_within(tail_copy, chain_end);
    }
    Ok(LastSegmentBytes { bytes, repaired_offset })
}
