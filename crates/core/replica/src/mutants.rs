//! Planted bugs, which prove that the simulator's oracles detect them. In a normal build, `planted!` is
//! always false.

/// A bug that the simulator can plant.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Some commands are applied twice.
    ApplyTwice,
    /// Some commands are applied twice, but only on member 2.
    ApplyDifferently,
    /// A linearizable read skips the quorum round.
    SkipReadRound,
    /// A linearizable read does not wait until its index is applied.
    ReadBeforeApply,
    /// Responses are sent before their effects are visible to readers.
    RespondBeforeVisible,
    /// A restarted member serves serializable reads before it has replayed its log.
    ServeBeforeReplay,
    /// Votes and acknowledgements are sent before the state that they promise is durable.
    PromiseBeforeWrite,
    /// Some requests are forwarded twice in one term.
    ForwardTwice,
    /// A request with an unknown outcome is rejected as if it had definitely not happened.
    RejectUnknownOutcome,
    /// The log is released up to the applied index instead of the checkpoint's index.
    FreeLogEarly,
    /// A leader timestamps entries with its wall clock, even if that is before the previous timestamp.
    FollowWallClock,
    /// A leader continues with the lease clock of an earlier term.
    KeepLeaseClock,
    /// A lease that expired in an earlier term is revoked as if it had expired in the current one.
    RevokeInALaterTerm,
    /// A leader responds to lease queries without confirming its leadership with a quorum.
    ConfirmLeaseAlone,
    /// The member list does not record removed members.
    ForgetRemoved,
    /// A member that returns with an empty data directory is admitted as its previous incarnation.
    CountAWipedVote,
    /// A stalled leader transfers leadership to members that are stalled too.
    IgnorePeerStalls,
    /// A stalled member campaigns as early as the others.
    CampaignWhileStalled,
    /// A learner is promoted regardless of how much of the log it has.
    PromoteTooEarly,
    /// A removed member exits immediately, whether or not the others know of its removal.
    LeaveAtOnce,
    /// A vote is sent as soon as it is written, before a later record proves that write.
    TrustOneVoteWrite,
    /// Members from two different bootstraps exchange Raft messages.
    IgnoreBootstrapMismatch,
    /// A member that has lost acknowledged entries keeps running.
    IgnoreLostLog,
    /// Commands are proposed regardless of the members' feature versions, and members do not stop at unknown
    /// commands.
    IgnoreFeatureVersions,
    /// A peer's feature version is forgotten when its connection closes.
    ForgetFeatureVersions,
    /// Requests that are abandoned while there is no leader stay queued.
    KeepAbandonedRequests,
    /// The leader grants a forwarded command the whole work budget instead of its share.
    DropForwardedShare,
    /// The entries of a force-new-cluster recovery are committed before they are in the log.
    CommitBeforeEntries,
    /// A pending force-new-cluster recovery is not recorded on disk.
    ForgetForceNewCluster,
    /// Every join request is admitted, regardless of the settings and of authentication.
    AdmitEveryJoin,
    /// The changes of a command that panicked stay in the tables.
    KeepPanickedChanges,
    /// A failure during replay is reported as a failure on the first attempt.
    CountReplayAsFirstAttempt,
    /// A restarted member attempts an entry although it has reported that it failed on it.
    ForgetFailedEntry,
    /// An entry is skipped automatically although some members have not reported.
    SkipWithoutAllReports,
    /// A member starts an entry although its log holds an uncommitted request to skip it.
    IgnoreUncommittedSkips,
    /// A leader reports a skipped entry as committed to a follower that lacks the request to skip it.
    CommitAheadOfSkips,
    /// A voter that moves keeps its vote, although the process at the new address may run on an old copy.
    MoveWithoutDemotion,
    /// The leader credits a moved member with what the process at its old address acknowledged.
    KeepProgressOfOldAddress,
    /// A peer that was verified at its old address stays connected after a move.
    KeepOldAddressConnected,
    /// A lagging member adopts a peer's new address before that peer's promotion is committed.
    AdoptUnfinishedMove,
    /// A member campaigns at its new address although it does not know that its move is committed.
    CampaignDuringMove,
    /// A restarted member reports its revision before it has replayed its log.
    ReportStatusDuringReplay,
    /// An erasure leaves the WAL as it is.
    EraseWithoutWal,
    /// An erasure is reported although another generation of the store may exist.
    EraseWithoutSnapshots,
}

quorate_ids::planting!();
