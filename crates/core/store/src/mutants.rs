//! Deliberate mistakes, to prove that the simulator's oracles catch them. A normal build has none: `planted!` is false.

/// A deliberate mistake.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The checksum of a body is not looked at.
    SkipBodyCheck,
    /// The checksums of received files are not looked at.
    SkipSnapshotCheck,
    /// What a checkpoint writes is not synced.
    SkipSync,
    /// A segment that is not needed any more is not unlinked.
    KeepSegments,
    /// What is cached of past checkpoints is counted as what is filled of it, and takes whole pieces.
    KeepWholePieces,
    /// A leaf of a paged table that was written anew is read as it was before.
    ReadOldLeaf,
    /// A row that changed while its leaf was written anew counts along with what the leaf says.
    ForgetSuperseded,
    /// Rewriting takes bodies whose rows are in leaves for dead.
    OverlookLeaves,
}

quorate_ids::planting!();
