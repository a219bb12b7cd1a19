//! Encodes and decodes the header and the records of a segment. This module performs no I/O. It must agree
//! with the format specification in `docs/formats/wal.md`.
//!
//! Invariants:
//! - All integers are little-endian. A CRC32C covers every byte of a header block and of a framed record,
//!   including padding.
//! - Decoding never panics on any input.

use quorate_codec::{u32_at, u64_at};
use quorate_disk::DIRECT_ALIGN_BYTES;
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, Term};

use crate::state::WalState;
use crate::{HardState, MemberIdentity, RestartPoint};

/// The unit of writing. Every write to a segment file starts and ends at a multiple of this size.
pub const BLOCK_BYTES: usize = DIRECT_ALIGN_BYTES;
/// The header occupies the entire first block of a segment.
pub const SEGMENT_HEADER_BYTES: usize = BLOCK_BYTES;
pub const RECORD_HEADER_BYTES: usize = 40;
/// The alignment of records. It limits the offsets that a scan for records has to try.
pub const RECORD_ALIGN_BYTES: usize = 8;
/// The offset of the position field within a record.
pub const POSITION_OFFSET: usize = 24;
/// The only format version that this code writes and reads. It also covers the meaning of the log entries.
pub const FORMAT_VERSION: u32 = 4;

const MAGIC: [u8; 8] = *b"QRTEWAL\n";
/// The CRC is in the first sector, so that a header is replaced atomically on disks that write sectors
/// atomically.
const HEADER_CRC_OFFSET: usize = 508;
/// The size of the index and term that precede an entry's payload.
pub const ENTRY_PREFIX_BYTES: usize = 16;

/// The on-disk type codes of records.
mod kind {
    pub const HARD_STATE: u8 = 1;
    pub const ENTRY: u8 = 2;
    pub const MARK: u8 = 3;
    pub const RESTART: u8 = 4;
    pub const START: u8 = 5;
    pub const RELEASE: u8 = 6;
    /// Reserved for chunks of large commands. The current format version neither writes nor reads it.
    pub const STAGE: u8 = 7;
    pub const SEAL: u8 = 8;
    pub const STORE_GENERATION: u8 = 9;
}

/// The decoded content of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordContent<'a> {
    /// A new Raft hard state.
    HardState(HardState),
    /// A log entry. In a decoded entry, `tag` is `None` and the tag is the first byte of `payload`.
    Entry { index: LogIndex, term: Term, tag: Option<u8>, payload: &'a [u8] },
    /// An empty record, written only so that its header records how far the log was synced.
    Mark,
    /// A snapshot replaced all entries.
    Restart { point: RestartPoint, store_generation: u64 },
    /// A snapshot replaced the store, but no entries.
    StoreGeneration(u64),
    /// The first record after the log is opened. It makes the new generation durable before any other record
    /// uses it.
    Start,
    /// Allows the segments before `first_sequence` to be reused once this record is durable.
    Release { through: LogIndex, first_sequence: u64 },
    /// The last record of a segment, which is not part of the checksum chain. It proves that the next
    /// segment's header is durable.
    Seal,
}

impl RecordContent<'_> {
    fn kind(&self) -> u8 {
        match self {
            Self::HardState(_) => kind::HARD_STATE,
            Self::Entry { .. } => kind::ENTRY,
            Self::Mark => kind::MARK,
            Self::Restart { .. } => kind::RESTART,
            Self::StoreGeneration(_) => kind::STORE_GENERATION,
            Self::Start => kind::START,
            Self::Release { .. } => kind::RELEASE,
            Self::Seal => kind::SEAL,
        }
    }

    fn body_bytes(&self) -> usize {
        match self {
            Self::HardState(_) | Self::Restart { .. } => 24,
            Self::Entry { tag, payload, .. } => ENTRY_PREFIX_BYTES + tag.as_slice().len() + payload.len(),
            Self::Mark | Self::Start | Self::Seal => 0,
            Self::Release { .. } => 16,
            Self::StoreGeneration(_) => 8,
        }
    }

    /// Returns the size of the record in a segment, including header and padding.
    pub fn framed_bytes(&self) -> usize {
        framed_bytes(self.body_bytes())
    }

    fn put_body(&self, body: &mut [u8]) {
        match *self {
            Self::HardState(HardState { term, vote, commit }) => put_words(body, [term.0, vote.0, commit.0]),
            Self::Entry { index, term, tag, payload } => {
                put_words(body, [index.0, term.0]);
                let (first, rest) = body[ENTRY_PREFIX_BYTES..].split_at_mut(tag.as_slice().len());
                first.copy_from_slice(tag.as_slice());
                rest.copy_from_slice(payload);
            }
            Self::Mark | Self::Start | Self::Seal => {}
            Self::Restart { point, store_generation } => {
                put_words(body, [point.index.0, point.term.0, store_generation]);
            }
            Self::StoreGeneration(generation) => put_words(body, [generation]),
            Self::Release { through, first_sequence } => put_words(body, [through.0, first_sequence]),
        }
    }
}

pub const fn framed_bytes(body_bytes: usize) -> usize {
    (RECORD_HEADER_BYTES + body_bytes).next_multiple_of(RECORD_ALIGN_BYTES)
}

/// The limit for generations, sequence numbers and positions. No real log reaches it. Counting continues from
/// values read from disk, so the limit prevents overflow.
pub const COUNT_MAX: u64 = u64::MAX / 2;

/// The fields of a record's header other than type and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordFrame {
    /// The CRC of the previous record in log order.
    pub previous_crc: u32,
    pub generation: u64,
    /// The log-wide position of the record's first byte.
    pub position: u64,
    /// Everything below this position was durable when the record was written. It never exceeds `position`.
    pub synced: u64,
}

impl RecordFrame {
    /// Returns false if no log could have written this frame.
    pub fn is_plausible(&self) -> bool {
        self.synced <= self.position && self.generation <= COUNT_MAX
    }
}

/// Writes a record into `out`, which must have exactly its framed length, and returns its CRC.
pub fn encode_record(out: &mut [u8], seed: u32, frame: RecordFrame, content: &RecordContent<'_>) -> u32 {
    let body_bytes = content.body_bytes();
    assert_eq!(out.len(), framed_bytes(body_bytes));
    assert!(frame.synced <= frame.position);
    let body_len = u32::try_from(body_bytes).expect("a record body fits in its segment");
    out[4..8].copy_from_slice(&body_len.to_le_bytes());
    out[8..12].copy_from_slice(&[content.kind(), 0, 0, 0]);
    out[12..16].copy_from_slice(&frame.previous_crc.to_le_bytes());
    put_words(&mut out[16..], [frame.generation, frame.position, frame.synced]);
    let body_end = RECORD_HEADER_BYTES + body_bytes;
    content.put_body(&mut out[RECORD_HEADER_BYTES..body_end]);
    out[body_end..].fill(0);
    let crc = crc32c::crc32c_append(seed, &out[4..]);
    out[..4].copy_from_slice(&crc.to_le_bytes());
    crc
}

/// A record with a valid CRC whose content has not been validated yet.
#[derive(Clone, Copy, Debug)]
pub struct RawRecord<'a> {
    pub frame: RecordFrame,
    pub crc: u32,
    pub framed_bytes: usize,
    kind: u8,
    flags: [u8; 3],
    body: &'a [u8],
}

/// The reason why a record with a valid CRC cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordDecodeError {
    NewerFormat(String),
    Malformed(&'static str),
}

/// Decodes the record at the start of `bytes`. Returns `None` if there is no record with a valid CRC.
pub fn decode_record(bytes: &[u8], seed: u32) -> Option<RawRecord<'_>> {
    let body_bytes = u32_at(bytes, 4)? as usize;
    let framed = framed_bytes(body_bytes);
    let record = bytes.get(..framed)?;
    let crc = u32_at(record, 0)?;
    if crc32c::crc32c_append(seed, &record[4..]) != crc {
        return None;
    }
    Some(RawRecord {
        frame: frame_at(record)?,
        crc,
        framed_bytes: framed,
        kind: record[8],
        flags: [record[9], record[10], record[11]],
        body: &record[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + body_bytes],
    })
}

/// Decodes the start of `bytes` as a record frame, without checking the CRC.
pub fn frame_at(bytes: &[u8]) -> Option<RecordFrame> {
    Some(RecordFrame {
        previous_crc: u32_at(bytes, 12)?,
        generation: u64_at(bytes, 16)?,
        position: u64_at(bytes, POSITION_OFFSET)?,
        synced: u64_at(bytes, 32)?,
    })
}

impl<'a> RawRecord<'a> {
    pub fn content(&self) -> Result<RecordContent<'a>, RecordDecodeError> {
        if self.flags != [0; 3] {
            return Err(RecordDecodeError::NewerFormat(format!("record flags {:?}", self.flags)));
        }
        let word = |i: usize| u64_at(self.body, i * 8).unwrap_or(0);
        let content = match self.kind {
            kind::HARD_STATE => {
                let (term, vote, commit) = (Term(word(0)), MemberId(word(1)), LogIndex(word(2)));
                RecordContent::HardState(HardState { term, vote, commit })
            }
            kind::ENTRY => {
                let Some(payload) = self.body.get(ENTRY_PREFIX_BYTES..) else {
                    return Err(RecordDecodeError::Malformed(
                        "entry record is too short to hold an index and a term",
                    ));
                };
                RecordContent::Entry { index: LogIndex(word(0)), term: Term(word(1)), tag: None, payload }
            }
            kind::MARK => RecordContent::Mark,
            kind::RESTART => RecordContent::Restart {
                point: RestartPoint { index: LogIndex(word(0)), term: Term(word(1)) },
                store_generation: word(2),
            },
            kind::STORE_GENERATION => RecordContent::StoreGeneration(word(0)),
            kind::START => RecordContent::Start,
            kind::RELEASE => RecordContent::Release { through: LogIndex(word(0)), first_sequence: word(1) },
            kind::SEAL => RecordContent::Seal,
            kind::STAGE => {
                return Err(RecordDecodeError::NewerFormat("a chunk of a large command".to_owned()));
            }
            unknown => return Err(RecordDecodeError::NewerFormat(format!("record type {unknown}"))),
        };
        if content.body_bytes() != self.body.len() {
            return Err(RecordDecodeError::Malformed("record length does not match its type"));
        }
        Ok(content)
    }
}

/// The first block of a segment. It captures the state of the log at the time the segment became active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub segment_size_bytes: u64,
    pub identity: MemberIdentity,
    /// The segment's sequence number in the log, starting at 1.
    pub sequence: u64,
    /// The generation of this use of the file. It is greater than that of any record written earlier.
    pub generation: u64,
    /// The log-wide position of the segment's first byte.
    pub base: u64,
    /// The log-wide position at which the previous segment's records end, or 0 for the first segment.
    pub previous_end: u64,
    /// The CRC of the previous segment's last record, or 0 if there is none.
    pub chain_crc: u32,
    pub state: WalState,
    /// The sequence number of the oldest segment that the log needs.
    pub first_sequence: u64,
}

/// The result of decoding the first block of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderBlock {
    /// The block is all zeros: the segment was prepared but never used.
    Blank,
    /// The block starts like a header but has a wrong CRC. It is torn or corrupt.
    BadChecksum,
    /// The block was not written by a WAL.
    Unrecognized,
    /// The header is intact, but this code cannot read its format version.
    OtherVersion { version: u32 },
    /// The header is intact. Its fields have not been validated yet.
    Valid(SegmentHeader),
}

/// Encodes `header` into `block`.
pub fn encode_header(header: &SegmentHeader, block: &mut [u8]) {
    assert_eq!(block.len(), SEGMENT_HEADER_BYTES);
    block.fill(0);
    block[..8].copy_from_slice(&MAGIC);
    block[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    block[12..16].copy_from_slice(&header.chain_crc.to_le_bytes());
    let WalState { hard_state, restart, store_generation, last_index, last_term, released_through } =
        header.state;
    put_words(
        &mut block[16..],
        [
            header.segment_size_bytes,
            header.identity.cluster.0,
            header.identity.member.0,
            header.identity.incarnation.0,
            header.sequence,
            header.generation,
            header.base,
            header.previous_end,
            hard_state.term.0,
            hard_state.vote.0,
            hard_state.commit.0,
            restart.index.0,
            restart.term.0,
            store_generation,
            last_index.0,
            last_term.0,
            header.first_sequence,
            released_through.0,
        ],
    );
    let crc = header_crc(block);
    block[HEADER_CRC_OFFSET..HEADER_CRC_OFFSET + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the CRC of the block, excluding the CRC field itself.
fn header_crc(block: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&block[..HEADER_CRC_OFFSET]), &block[HEADER_CRC_OFFSET + 4..])
}

/// Returns the error for a segment whose header is [`HeaderBlock::OtherVersion`].
pub fn unsupported_version(file: String, found: u32) -> quorate_ids::UnsupportedFormat {
    quorate_ids::UnsupportedFormat { file, found, supported: FORMAT_VERSION }
}

/// Decodes and classifies the first block of a file.
pub fn decode_header(block: &[u8]) -> HeaderBlock {
    if block.len() != SEGMENT_HEADER_BYTES {
        return HeaderBlock::Unrecognized;
    }
    if block == [0; SEGMENT_HEADER_BYTES] {
        return HeaderBlock::Blank;
    }
    // Zeros within the magic number are tolerated: the file's first header may have been torn within its
    // first eight bytes.
    if block.iter().zip(MAGIC).any(|(&byte, magic)| byte != magic && byte != 0) {
        return HeaderBlock::Unrecognized;
    }
    if block[..8] != MAGIC || u32_at(block, HEADER_CRC_OFFSET) != Some(header_crc(block)) {
        return HeaderBlock::BadChecksum;
    }
    let version = u32_at(block, 8).unwrap_or(0);
    if version != FORMAT_VERSION {
        return HeaderBlock::OtherVersion { version };
    }
    let word = |i: usize| u64_at(block, 16 + i * 8).unwrap_or(0);
    HeaderBlock::Valid(SegmentHeader {
        segment_size_bytes: word(0),
        identity: MemberIdentity {
            cluster: ClusterId(word(1)),
            member: MemberId(word(2)),
            incarnation: Incarnation(word(3)),
        },
        sequence: word(4),
        generation: word(5),
        base: word(6),
        previous_end: word(7),
        chain_crc: u32_at(block, 12).unwrap_or(0),
        state: WalState {
            hard_state: HardState {
                term: Term(word(8)),
                vote: MemberId(word(9)),
                commit: LogIndex(word(10)),
            },
            restart: RestartPoint { index: LogIndex(word(11)), term: Term(word(12)) },
            store_generation: word(13),
            last_index: LogIndex(word(14)),
            last_term: Term(word(15)),
            released_through: LogIndex(word(17)),
        },
        first_sequence: word(16),
    })
}

/// Returns the initial CRC value for all records of a log. Seeding with the identity ensures that neither
/// another member's records nor client data inside a payload are mistaken for records of this log.
pub fn record_seed(identity: &MemberIdentity) -> u32 {
    let mut bytes = [0; 24];
    put_words(&mut bytes, [identity.cluster.0, identity.member.0, identity.incarnation.0]);
    crc32c::crc32c(&bytes)
}

fn put_words<const N: usize>(out: &mut [u8], words: [u64; N]) {
    for (slot, word) in out.chunks_exact_mut(8).zip(words) {
        slot.copy_from_slice(&word.to_le_bytes());
    }
}
