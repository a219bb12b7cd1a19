//! The write-ahead log (WAL) of one member. It performs the only sync on the write path.
//!
//! The WAL stores the latest Raft hard state and the entries that no durable checkpoint covers yet, in
//! segments that are preallocated and recycled. It is independent of Raft and of the models: payloads are
//! opaque bytes. `docs/formats/wal.md` describes the format, the commit protocol and why a crash at any step
//! is safe.
//!
//! Invariants:
//! - Once [`Wal::append`] has returned `Ok`, its records survive a crash, complete and in order. An earlier
//!   crash preserves some prefix of the records.
//! - Recovery returns every acknowledged record, or fails. It never returns a log that ends before a position
//!   that a later record proves was durable.
//! - A single bad read or a single misdirected write never truncates the log silently.
//! - Bytes left over from a torn write, or from the previous use of a recycled segment, are never mistaken
//!   for records.
//! - After a failed write or sync, the log rejects all further writes.
//!
//! Calls block on disk I/O. The WAL has no thread and no clock of its own.

#![forbid(unsafe_code)]

mod buffer;
mod error;
mod files;
mod format;
pub mod mutants;
mod recovery;
mod scan;
mod state;
mod tail_copy;
mod wal;

use std::fmt;

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId, Term};

pub use error::{WalError, WalWriteFailure};
pub use format::FORMAT_VERSION;
pub use quorate_ids::MemberIdentity;
pub use wal::{Wal, WalErasureStep, WalStats};

/// The default size of a segment.
pub const SEGMENT_SIZE_BYTES_DEFAULT: u64 = 8 << 20;
/// The default limit on the size of an entry's payload.
pub const PAYLOAD_BYTES_MAX_DEFAULT: u64 = 4 << 20;
/// The largest allowed segment size. Recovery reads a segment into memory in one go.
pub const SEGMENT_SIZE_BYTES_MAX: u64 = 1 << 30;
/// The space that ordinary records leave free at the end of a segment. It guarantees that a start, a mark and
/// a release record can be written without a new segment, even on a full disk.
pub const SEGMENT_RESERVE_BYTES: u64 = 512;

/// The configuration of a WAL.
#[derive(Clone, Debug)]
pub struct Config {
    /// The WAL directory, relative to the disk's root. It must contain no other files.
    pub dir: String,
    /// The size of newly created segments, a multiple of 4096. Existing segments keep their size until they
    /// are recycled.
    pub segment_size_bytes: u64,
    /// The largest allowed entry payload. An entry of this size must fit in a segment.
    pub payload_bytes_max: u64,
    /// The maximum number of freed segments to retain as spares. Any others are deleted.
    pub spare_segments_max: usize,
    /// Whether to bypass the page cache if the file system supports it.
    pub direct: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            dir: "wal".to_owned(),
            segment_size_bytes: SEGMENT_SIZE_BYTES_DEFAULT,
            payload_bytes_max: PAYLOAD_BYTES_MAX_DEFAULT,
            spare_segments_max: 2,
            direct: true,
        }
    }
}

/// The Raft hard state. The WAL does not interpret it; recovery returns the latest one written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    pub term: Term,
    /// The member that this member voted for in `term`, or 0 if it has not voted.
    pub vote: MemberId,
    pub commit: LogIndex,
}

/// The index and term of the last installed snapshot, initially 0. The log can hold only entries after this
/// point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestartPoint {
    pub index: LogIndex,
    pub term: Term,
}

/// A byte position in the log, counted across all segments that it has ever had. Positions never decrease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WalPosition(pub u64);

/// A record to append to the log.
///
/// A crash can preserve any prefix of a batch, so entries must precede the [`HardState`] whose commit index
/// covers them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalRecord {
    HardState(HardState),
    /// A log entry. It supersedes every earlier entry with the same or a higher index. It must follow the
    /// last entry or replace one that has not been released.
    Entry {
        index: LogIndex,
        term: Term,

        /// A byte to prepend to the payload, which saves the caller a copy. Recovery returns it as part of
        /// the payload.
        tag: Option<u8>,
        payload: Bytes,
    },
    /// Resets the log after a snapshot was installed. All entries are dropped and count as released. The next
    /// entry must have index `index + 1`.
    Restart {
        index: LogIndex,
        term: Term,
        store_generation: u64,
    },
    /// Switches to another store generation and keeps all entries.
    StoreGeneration(u64),
}

impl WalRecord {
    fn content(&self) -> format::RecordContent<'_> {
        match *self {
            Self::HardState(hard_state) => format::RecordContent::HardState(hard_state),
            Self::Entry { index, term, tag, ref payload } => {
                format::RecordContent::Entry { index, term, tag, payload }
            }
            Self::Restart { index, term, store_generation } => {
                format::RecordContent::Restart { point: RestartPoint { index, term }, store_generation }
            }
            Self::StoreGeneration(generation) => format::RecordContent::StoreGeneration(generation),
        }
    }
}

/// A file and offset near the end of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailLocation {
    pub file: String,
    pub offset: u64,
}

impl fmt::Display for TailLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}", self.file, self.offset)
    }
}

/// The contents of a log at the time it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredWal {
    pub identity: MemberIdentity,
    pub hard_state: HardState,
    /// The entries, in order and without gaps. They may start with released entries, because space is freed
    /// only in complete segments. If there are any, the last one has index `last_index`.
    pub entries: Vec<(LogIndex, Term, Bytes)>,
    pub restart: RestartPoint,
    pub store_generation: u64,
    /// The index of the newest entry that was written and not superseded, even if it is no longer stored, or
    /// else that of the restart point. A store that has applied more than this does not belong to this log.
    pub last_index: LogIndex,
    pub last_term: Term,
    /// The position of the end of the log.
    pub end: WalPosition,
    /// The end of the log, if bytes after its last complete record were discarded. They come from either a
    /// torn write or later corruption; recovery cannot distinguish the two.
    pub truncated_tail: Option<TailLocation>,
    /// The location at which corrupt or torn records near the end were repaired from their tail copy, if any
    /// were.
    pub repaired_tail: Option<TailLocation>,
}

impl RecoveredWal {
    /// Returns the index of the first recovered entry, or the next index to be written if there are no
    /// entries.
    #[must_use]
    pub fn first_index(&self) -> LogIndex {
        self.entries.first().map_or_else(|| self.last_index.next(), |(index, _, _)| *index)
    }
}
