//! Planted bugs, which prove that the simulator's oracles detect them. In a normal build, `planted!` is
//! always false.

/// A bug that the simulator can plant.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Body checksums are not verified.
    SkipBodyCheck,
    /// The checksums of received snapshot files are not verified.
    SkipSnapshotCheck,
    /// Checkpoint writes are not synced.
    SkipSync,
    /// Obsolete segments are not deleted.
    KeepSegments,
    /// The body cache retains full-size chunks but accounts only for their filled part.
    CacheUntrimmedChunks,
    /// Reads return the old version of a leaf that was rewritten.
    ReadOldLeaf,
    /// A row that changed while its leaf was being rewritten is counted in addition to the leaf's version.
    ForgetSuperseded,
    /// Rewriting treats bodies whose rows are in leaves as dead.
    IgnoreLeaves,
    /// A rollback restores the rows in memory, but the next checkpoint still writes the changes.
    KeepRolledBackChanges,
    /// An erasure keeps the segments that hold removed records.
    EraseWithoutRewrite,
    /// An erasure keeps the runs that hold old rows and the keys of removed ones.
    EraseWithoutMerge,
}

quorate_ids::planting!();
