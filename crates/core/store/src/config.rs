//! The store's limits, configuration and file names.

use quorate_disk::DIRECT_ALIGN_BYTES;

use crate::TableId;

/// The maximum size of a row.
pub const ROW_BYTES_MAX: usize = 1024;
/// The maximum size of a key.
pub const KEY_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a body. It is a quarter of the range of an offset, so that sums of lengths cannot
/// overflow.
pub const BODY_BYTES_MAX: usize = 1 << 30;
/// The maximum size of the member's metadata in a checkpoint, excluding index and term.
pub const METADATA_BYTES_MAX: usize = 4 << 20;
/// The size of each background write. Every write is followed by a sync.
pub const CHUNK_BYTES: usize = 256 * 1024;
/// A block of a run is closed once its entries reach this size.
pub(crate) const RUN_BLOCK_BYTES: usize = 64 * 1024;
/// The increment in which file space is preallocated, so that the writes themselves cannot run out of space.
pub(crate) const PREALLOCATE_BYTES: u64 = 1 << 20;
/// The size of a segment's header block. The data that each checkpoint appends is padded to a multiple of it.
pub(crate) const SEGMENT_BLOCK_BYTES: u32 = DIRECT_ALIGN_BYTES as u32;

/// The configuration of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// The size at which a memtable is due for a checkpoint. Two memtables may be in memory: the active one
    /// and the one being written. See [`crate::Store::memtable_free_bytes`].
    pub memtable_bytes_max: u64,
    /// The size beyond which a segment is not extended. Only a single larger record produces a larger
    /// segment. While the store is small, segments are limited to a quarter of this size, so that space is
    /// reclaimed in smaller steps.
    pub segment_bytes_max: u32,
    /// The size of the cache for recently checkpointed bodies, which are not in the page cache.
    pub body_cache_bytes: u64,
    /// A segment is rewritten when less than this percentage of it is live.
    pub rewrite_below_percent: u8,
    /// The number of small segments above which they are rewritten into larger ones. A segment is small if it
    /// has less than an eighth of `segment_bytes_max`; every restart leaves one behind.
    pub small_segments_max: usize,
    /// The number of runs of similar size that are merged into one.
    pub merge_width: usize,
    /// The number of runs above which the newest ones are merged regardless of their sizes.
    pub runs_max: usize,
    /// The tables that may outgrow memory, whose leaves are read from disk. Their IDs must be below 0x80.
    /// Whether a table is paged is fixed permanently at its first write.
    pub paged: Vec<TableId>,
    /// The size of the leaf cache, which all paged tables share.
    pub leaf_cache_bytes: u64,
    /// The limit on changes to paged tables that are held in memory until they are folded into leaves.
    /// Folding starts at half of the limit; at the limit, no more writes are admitted.
    pub pending_bytes_max: u64,
    /// Whether to fold all changes instead of waiting for half of that limit, so that small tests have leaves.
    pub folds_eagerly: bool,
}

/// The target segment size is the live data divided by this number, within the configured limits.
const SEGMENT_COUNT_TARGET: u64 = 8;

impl StoreConfig {
    /// Returns the target segment size for a store with `live` bytes of live data.
    pub(crate) fn segment_bytes(&self, live: u64) -> u32 {
        let target = u32::try_from(live / SEGMENT_COUNT_TARGET).unwrap_or(u32::MAX);
        target.clamp(self.segment_bytes_max / 4, self.segment_bytes_max)
    }
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            memtable_bytes_max: 16 << 20,
            segment_bytes_max: 64 << 20,
            body_cache_bytes: 8 << 20,
            rewrite_below_percent: 50,
            small_segments_max: 8,
            merge_width: 4,
            runs_max: 16,
            paged: Vec::new(),
            leaf_cache_bytes: 32 << 20,
            pending_bytes_max: 32 << 20,
            folds_eagerly: false,
        }
    }
}

/// A callback that is notified of each chunk written to disk, so that the caller can throttle background
/// writes.
pub trait WritePacer {
    /// Reports that `bytes` were written and synced. `direct` is false if the file system rejected
    /// `O_DIRECT`.
    fn on_write(&mut self, bytes: usize, direct: bool);
}

/// A pacer that never throttles.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unpaced;

impl WritePacer for Unpaced {
    fn on_write(&mut self, _bytes: usize, _direct: bool) {}
}

/// Returns the name of the directory of a store generation.
#[must_use]
pub fn generation_dir(generation: u64) -> String {
    format!("store-{generation:016x}")
}

pub(crate) fn segment_name(segment: u32) -> String {
    format!("segment-{segment:08x}")
}

pub(crate) fn run_name(run: u64) -> String {
    format!("run-{run:016x}")
}

pub(crate) fn run_path(generation: u64, run: u64) -> String {
    format!("{}/{}", generation_dir(generation), run_name(run))
}

/// Rounds `offset` up to a multiple of [`SEGMENT_BLOCK_BYTES`].
pub(crate) fn padded(offset: u32) -> u32 {
    offset.checked_next_multiple_of(SEGMENT_BLOCK_BYTES).expect("segment offsets stay far below 4 GiB")
}
