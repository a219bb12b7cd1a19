//! Planted bugs, which prove that the simulator's oracles detect them. In a normal build, `planted!` is
//! always false.

/// A bug that the simulator can plant.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A leader commits entries as soon as it has persisted them itself.
    CommitWithoutQuorum,
    /// The vote is omitted from every hard state that is returned for persistence.
    ForgetVote,
    /// A member campaigns even though its log ends before a known commit index, and votes for candidates
    /// whose log does.
    IgnoreKnownCommit,
}

quorate_ids::planting!();
