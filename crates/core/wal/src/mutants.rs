//! Planted bugs, which prove that the simulator's oracles detect them. In a normal build, `planted!` is
//! always false.

/// A bug that the simulator can plant.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Batches are written and acknowledged without being synced.
    SkipSync,
    /// Recovery accepts a gap even though a later record proves that the missing data was durable.
    IgnoreSynced,
    /// Recovery trusts a single read instead of verifying it with a second one.
    TrustOneRead,
    /// Recovery ignores records left by misdirected writes.
    IgnoreMisdirectedWrites,
    /// Recovery does not repair the last records from their tail copy.
    IgnoreTailCopies,
    /// An erasure keeps used segments as spares.
    EraseWithoutSpares,
}

quorate_ids::planting!();
