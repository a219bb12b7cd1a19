//! The last records of a log stand twice on disk. Where the first ones are damaged or torn, recovery goes by the second.
//!
//! Invariant: a record is taken from its echo only where it continues the chain at the very place that it belongs to.

use quorate_disk::AlignedBuf;

use crate::WalError;
use crate::files::SegmentFile;
use crate::format::{self, BLOCK_BYTES, SegmentHeader};
use crate::mutants::planted;
use crate::scan::{Chain, displaced};

/// An echo ends at most so many blocks behind the one in which a record of it belongs.
const REACH_BLOCKS: usize = 3;

/// The last segment as the log goes on from it.
pub struct LastBytes {
    pub bytes: AlignedBuf,
    /// Where the first record begins that was taken from its echo. The file does not have it there yet.
    pub mended: Option<usize>,
}

/// Reads the last segment, with what its echo knows better.
pub fn read_last(file: &SegmentFile, header: &SegmentHeader) -> Result<LastBytes, WalError> {
    let mut bytes = file.read_whole()?;
    let seed = format::record_seed(&header.identity);
    let mut mended = None;
    let mut at = (format::SEGMENT_HEADER_BYTES, header.chain_crc, header.generation);
    while !planted!(OverlookEchoes) {
        let mut chain = Chain::new(&bytes, header, seed);
        (chain.offset, chain.crc, chain.generation) = at;
        chain.by_ref().for_each(drop);
        let hole = chain.offset;
        let reach = bytes.len().min((hole / BLOCK_BYTES + REACH_BLOCKS) * BLOCK_BYTES);
        let belongs = chain.position()..chain.position() + 1;
        let echo = displaced(&bytes[..reach], header.base, hole, &belongs, seed)
            .find(|record| record.is_echo && chain.is_continued_by(&record.frame))
            .map(|record| record.offset..record.offset + record.framed_bytes);
        at = (hole, chain.crc, chain.generation);
        let Some(echo) = echo.filter(|echo| hole + echo.len() <= echo.start) else { break };
        if mended.is_none() {
            // Another answer may have been whole.
            file.confirm(&bytes, hole)?;
            mended = Some(hole);
        }
        bytes.copy_within(echo, hole);
    }
    Ok(LastBytes { bytes, mended })
}
