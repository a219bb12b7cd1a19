//! Planted bugs that prove the simulator's oracles can detect them. In a normal build `planted!` is always
//! false.

/// A planted bug.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// An empty table that older versions do not know is included in the hash comparison between members.
    CountEmptyTables,
    /// A command is rejected as over budget although it took a longer path for lack of cached bodies.
    RejectBeforeLoading,
    /// Some events are never delivered to watchers.
    DropWatchEvent,
    /// A watch that starts at a future revision is notified of progress before that revision.
    ProgressBeforeStart,
    /// After a snapshot is installed, watchers are still served the events buffered before it.
    KeepWatchEvents,
    /// The buffer of events for watchers is unbounded.
    KeepAllEvents,
    /// A transaction that changes nothing increments the revision.
    BumpEmptyRevision,
    /// Compaction discards versions that are visible at the compacted revision.
    CompactTooFar,
    /// Some tree events are not delivered to live watchers.
    DropTreeEvent,
    /// A tree node expires up to one second early.
    ExpireTreeEarly,
    /// A compare-and-swap on the tree ignores the value.
    SwapWithoutCompare,
    /// A command takes effect even though users or roles have changed since it was authorized.
    SkipAuthRevision,
    /// The same as `SkipAuthRevision`, for the users and roles of etcd v3.
    SkipUsersRevision,
    /// Events that a client resends are appended a second time.
    AppendTwice,
    /// Reclaiming the space of unreadable events also removes one readable event.
    ReclaimTooMuch,
    /// Events are appended even though some chunks of their payload never arrived.
    AppendHalfUploaded,
    /// A tombstone is missing from its virtual streams.
    HideTombstone,
    /// Events are imported regardless of what was imported before.
    ImportOutOfTurn,
    /// Events that are appended after an import get positions below the end of its source.
    AppendBelowImportedEnd,
    /// Some events that a consumer has settled are delivered again.
    GiveSettledAgain,
    /// A closed process can be closed again.
    CloseTwice,
    /// A cron starts its workflow twice.
    FireCronTwice,
    /// A process that exceeds its execution time keeps running.
    RunForEver,
    /// A retried assignment request is assigned a second process.
    AssignTwice,
    /// A process in a workflow does not wait for its parents.
    RunBeforeParents,
    /// The running processes of a failed workflow continue, and can be assigned again.
    SpareRunningSteps,
    /// A failed process is never written to the history.
    LeaveOutOfHistory,
    /// A staged command takes effect even if chunks are missing.
    IgnoreMissingChunks,
    /// Staged chunks are lost when a member restarts.
    ForgetStagedAtStart,
    /// An erasure begins although earlier removals are unfinished.
    EraseBeforeRemovals,
    /// An automatic scavenge removes events whose grace period has not ended.
    IgnoreGracePeriod,
}

quorate_ids::planting!();
