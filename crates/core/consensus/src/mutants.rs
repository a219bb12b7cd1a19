//! Deliberate mistakes, to prove that the simulator's oracles catch them. A normal build has none: `planted!` is false.

/// A deliberate mistake.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A leader treats what it alone has persisted as committed.
    CommitWithoutQuorum,
    /// The vote is missing from every hard state that is handed out for persistence.
    ForgetVote,
    /// A member whose log ends before what it heard to be committed stands for election, and votes for such.
    OverlookCommitted,
}

quorate_ids::planting!();
