//! Deliberate mistakes, to prove that the simulator's oracles catch them. A normal build can't be told to make any.

/// A deliberate mistake.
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

impl crate::Config {
    /// Whether this mistake was planted.
    #[cfg(feature = "mutants")]
    pub(crate) fn plants(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Whether this mistake was planted: never.
    #[cfg(not(feature = "mutants"))]
    #[allow(clippy::unused_self)]
    pub(crate) fn plants(&self, _: Mutant) -> bool {
        false
    }
}
