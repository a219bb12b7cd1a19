//! Deliberate mistakes, to prove that the simulator's oracles catch them. A normal build has none: `planted!` is false.

/// A deliberate mistake.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Batches are written and acknowledged without being synced.
    SkipSync,
    /// A log opens although a later record says that it was durable beyond the hole.
    IgnoreSynced,
    /// What the disk read once is taken for what is there.
    TrustOneRead,
    /// Records that lie where they do not belong are overlooked.
    OverlookStrays,
    /// The last records are taken as they stand, though they stand there twice.
    OverlookEchoes,
}

quorate_ids::planting!();
