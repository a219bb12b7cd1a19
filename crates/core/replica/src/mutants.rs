//! Deliberate mistakes, to prove that the simulator's oracles catch them. A normal build has none: `planted!` is false.

/// A deliberate mistake.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Some commands are applied twice.
    ApplyTwice,
    /// Some commands are applied twice by member 2 alone.
    ApplyDifferently,
    /// A linearizable read asks no quorum.
    SkipReadRound,
    /// A linearizable read does not wait until its index is applied.
    ReadBeforeApply,
    /// Answers leave before readers may see what they tell of.
    AnswerBeforeVisible,
    /// A member that was started again answers at once whoever asks only it.
    ShowBeforeReplay,
    /// Votes and acknowledgements leave before what they promise is durable.
    PromiseBeforeWrite,
    /// Some requests are forwarded twice in one term.
    ForwardTwice,
    /// A request whose outcome is unknown is refused as if it had not happened.
    RefuseTheUnknown,
    /// The log is freed up to what is applied, not up to what a checkpoint holds.
    FreeLogEarly,
    /// A leader stamps entries with its wall clock, whatever the last stamp was.
    FollowWallClock,
    /// A leader goes on with the lease clock of an earlier term.
    KeepLeaseClock,
    /// What ran out in an earlier term is proposed as if it had run out in this one.
    RevokeInALaterTerm,
    /// A leader answers for leases without a quorum.
    ConfirmLeaseAlone,
    /// The member list does not remember who was removed.
    ForgetRemoved,
    /// A member that comes back with an empty folder is let in as if it were the one that it was.
    CountAWipedVote,
    /// A learner becomes a voter whatever it has of the log.
    PromoteTooEarly,
    /// A member that was removed ends at once, whatever the others know.
    LeaveAtOnce,
    /// A vote is told once it was written, before anything proves that it was.
    TrustOneVoteWrite,
    /// Members of two foundings speak consensus with each other.
    OverlookFounding,
    /// A member that has forgotten what it acknowledged goes on.
    OverlookAmnesia,
    /// A command is proposed whatever versions the members run, and none of them stops at what it does not know.
    IgnoreLevels,
    /// What a member said that it knows is forgotten with its connection.
    ForgetLevels,
    /// Requests that are given up while nobody leads stay in a queue.
    KeepGivenUp,
    /// What makes a cluster of one is committed before it is in the log.
    CommitBeforeEntries,
    /// That a cluster of one is to be made is not noted.
    ForgetTheSurvivor,
    /// Whoever asks is admitted, whatever the settings and the users say.
    AdmitUnasked,
}

quorate_ids::planting!();
