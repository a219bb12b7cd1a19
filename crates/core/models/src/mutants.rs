//! Deliberate mistakes, to prove that the simulator's oracles catch them. A normal build has none: `planted!` is false.

/// A deliberate mistake.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A table that older programs do not know counts in the comparison of members while it is empty.
    CountEmptyTables,
    /// Some events never reach the watchers.
    DropWatchEvent,
    /// What watchers are given from memory after a snapshot is what was there before it.
    KeepWatchEvents,
    /// What is held for watchers has no bound.
    KeepAllEvents,
    /// A transaction that changes nothing makes a revision.
    BumpEmptyRevision,
    /// Compaction forgets what is visible at the compacted revision.
    CompactTooFar,
    /// Some events of the tree reach no live watcher.
    DropTreeEvent,
    /// A node of the tree ends up to a second before its time.
    ExpireTreeEarly,
    /// A compare-and-swap of the tree does not look at the value.
    SwapWithoutCompare,
    /// A command takes effect though users and roles have changed since it was allowed.
    SkipAuthRevision,
    /// The same for etcd v3's users and roles.
    SkipUsersRevision,
    /// Events that a client sends again are appended again.
    AppendTwice,
    /// Where space of events comes back, one more goes than nobody can read.
    ReclaimTooMuch,
    /// Events are appended though pieces of what they say never came.
    AppendHalfUploaded,
    /// Events are imported whatever was imported before.
    ImportOutOfTurn,
    /// Some events that a consumer has settled are given again.
    GiveSettledAgain,
    /// A process that was closed can be closed again.
    CloseTwice,
    /// A cron starts its workflow twice.
    FireCronTwice,
    /// A process that runs too long is left where it is.
    RunForEver,
    /// A try to get work that is proposed again takes another process.
    AssignTwice,
    /// A process of a workflow does not wait for those that it depends on.
    RunBeforeParents,
    /// A process that failed never comes to the history.
    LeaveOutOfHistory,
    /// A staged command takes effect whatever pieces of it are there.
    OverlookLostPieces,
    /// What is staged is forgotten when a member starts.
    ForgetStagedAtStart,
}

quorate_ids::planting!();
