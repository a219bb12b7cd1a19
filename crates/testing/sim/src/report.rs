//! The options and outcome of a single seed, and totals over many seeds.

use std::collections::BTreeMap;

/// A planted bug. Builds without the `mutants` feature have none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mutant {
    #[default]
    None,
    #[cfg(feature = "mutants")]
    Log(quorate_wal::mutants::Mutant),
    #[cfg(feature = "mutants")]
    Consensus(quorate_consensus::mutants::Mutant),
    #[cfg(feature = "mutants")]
    Member(quorate_replica::mutants::Mutant),
    #[cfg(feature = "mutants")]
    Store(quorate_store::mutants::Mutant),
    #[cfg(feature = "mutants")]
    Models(quorate_models::mutants::Mutant),
}

#[cfg(feature = "mutants")]
mod planted {
    use super::Mutant;
    use quorate_consensus::mutants::Mutant as Consensus;
    use quorate_models::mutants::Mutant as Models;
    use quorate_replica::mutants::Mutant as Member;
    use quorate_store::mutants::Mutant as Store;
    use quorate_wal::mutants::Mutant as Log;

    pub const ALL: &[(&str, Mutant)] = &[
        ("skip-sync", Mutant::Log(Log::SkipSync)),
        ("ignore-synced", Mutant::Log(Log::IgnoreSynced)),
        ("trust-one-read", Mutant::Log(Log::TrustOneRead)),
        ("ignore-misdirected-writes", Mutant::Log(Log::IgnoreMisdirectedWrites)),
        ("ignore-tail-copies", Mutant::Log(Log::IgnoreTailCopies)),
        ("commit-without-quorum", Mutant::Consensus(Consensus::CommitWithoutQuorum)),
        ("forget-vote", Mutant::Consensus(Consensus::ForgetVote)),
        ("ignore-known-commit", Mutant::Consensus(Consensus::IgnoreKnownCommit)),
        ("acknowledge-before-write", Mutant::Member(Member::PromiseBeforeWrite)),
        ("apply-twice", Mutant::Member(Member::ApplyTwice)),
        ("apply-differently", Mutant::Member(Member::ApplyDifferently)),
        ("skip-read-round", Mutant::Member(Member::SkipReadRound)),
        ("read-before-apply", Mutant::Member(Member::ReadBeforeApply)),
        ("respond-before-visible", Mutant::Member(Member::RespondBeforeVisible)),
        ("serve-before-replay", Mutant::Member(Member::ServeBeforeReplay)),
        ("drop-watch-event", Mutant::Models(Models::DropWatchEvent)),
        ("progress-before-start", Mutant::Models(Models::ProgressBeforeStart)),
        ("keep-watch-events", Mutant::Models(Models::KeepWatchEvents)),
        ("forward-twice", Mutant::Member(Member::ForwardTwice)),
        ("reject-unknown-outcome", Mutant::Member(Member::RejectUnknownOutcome)),
        ("free-log-early", Mutant::Member(Member::FreeLogEarly)),
        ("follow-wall-clock", Mutant::Member(Member::FollowWallClock)),
        ("keep-lease-clock", Mutant::Member(Member::KeepLeaseClock)),
        ("revoke-in-a-later-term", Mutant::Member(Member::RevokeInALaterTerm)),
        ("confirm-lease-alone", Mutant::Member(Member::ConfirmLeaseAlone)),
        ("skip-checkpoint-sync", Mutant::Store(Store::SkipSync)),
        ("skip-body-check", Mutant::Store(Store::SkipBodyCheck)),
        ("skip-snapshot-check", Mutant::Store(Store::SkipSnapshotCheck)),
        ("keep-segments", Mutant::Store(Store::KeepSegments)),
        ("bump-empty-revision", Mutant::Models(Models::BumpEmptyRevision)),
        ("compact-too-far", Mutant::Models(Models::CompactTooFar)),
        ("drop-tree-event", Mutant::Models(Models::DropTreeEvent)),
        ("expire-tree-early", Mutant::Models(Models::ExpireTreeEarly)),
        ("swap-without-compare", Mutant::Models(Models::SwapWithoutCompare)),
        ("skip-auth-revision", Mutant::Models(Models::SkipAuthRevision)),
        ("skip-users-revision", Mutant::Models(Models::SkipUsersRevision)),
        ("append-twice", Mutant::Models(Models::AppendTwice)),
        ("redeliver-acknowledged-events", Mutant::Models(Models::GiveSettledAgain)),
        ("hide-tombstone", Mutant::Models(Models::HideTombstone)),
        ("import-out-of-order", Mutant::Models(Models::ImportOutOfTurn)),
        ("append-below-imported-end", Mutant::Models(Models::AppendBelowImportedEnd)),
        ("reclaim-too-much", Mutant::Models(Models::ReclaimTooMuch)),
        ("append-half-uploaded", Mutant::Models(Models::AppendHalfUploaded)),
        ("close-twice", Mutant::Models(Models::CloseTwice)),
        ("fire-cron-twice", Mutant::Models(Models::FireCronTwice)),
        ("run-for-ever", Mutant::Models(Models::RunForEver)),
        ("assign-twice", Mutant::Models(Models::AssignTwice)),
        ("run-before-parents", Mutant::Models(Models::RunBeforeParents)),
        ("spare-running-steps", Mutant::Models(Models::SpareRunningSteps)),
        ("leave-out-of-history", Mutant::Models(Models::LeaveOutOfHistory)),
        ("ignore-missing-chunks", Mutant::Models(Models::IgnoreMissingChunks)),
        ("forget-staged-at-start", Mutant::Models(Models::ForgetStagedAtStart)),
        ("forget-removed", Mutant::Member(Member::ForgetRemoved)),
        ("count-a-wiped-vote", Mutant::Member(Member::CountAWipedVote)),
        ("promote-too-early", Mutant::Member(Member::PromoteTooEarly)),
        ("leave-before-removal-is-durable", Mutant::Member(Member::LeaveAtOnce)),
        ("trust-one-vote-write", Mutant::Member(Member::TrustOneVoteWrite)),
        ("ignore-bootstrap-mismatch", Mutant::Member(Member::IgnoreBootstrapMismatch)),
        ("ignore-lost-log", Mutant::Member(Member::IgnoreLostLog)),
        ("ignore-feature-versions", Mutant::Member(Member::IgnoreFeatureVersions)),
        ("forget-feature-versions", Mutant::Member(Member::ForgetFeatureVersions)),
        ("ignore-peer-stalls", Mutant::Member(Member::IgnorePeerStalls)),
        ("campaign-while-stalled", Mutant::Member(Member::CampaignWhileStalled)),
        ("admit-every-join", Mutant::Member(Member::AdmitEveryJoin)),
        ("drop-forwarded-share", Mutant::Member(Member::DropForwardedShare)),
        ("keep-abandoned-requests", Mutant::Member(Member::KeepAbandonedRequests)),
        ("commit-before-entries", Mutant::Member(Member::CommitBeforeEntries)),
        ("forget-force-new-cluster", Mutant::Member(Member::ForgetForceNewCluster)),
        ("keep-panicked-changes", Mutant::Member(Member::KeepPanickedChanges)),
        ("count-replay-as-first-attempt", Mutant::Member(Member::CountReplayAsFirstAttempt)),
        ("forget-failed-entry", Mutant::Member(Member::ForgetFailedEntry)),
        ("skip-without-all-reports", Mutant::Member(Member::SkipWithoutAllReports)),
        ("ignore-uncommitted-skips", Mutant::Member(Member::IgnoreUncommittedSkips)),
        ("commit-ahead-of-skips", Mutant::Member(Member::CommitAheadOfSkips)),
        ("move-without-demotion", Mutant::Member(Member::MoveWithoutDemotion)),
        ("keep-progress-of-old-address", Mutant::Member(Member::KeepProgressOfOldAddress)),
        ("keep-old-address-connected", Mutant::Member(Member::KeepOldAddressConnected)),
        ("adopt-unfinished-move", Mutant::Member(Member::AdoptUnfinishedMove)),
        ("campaign-during-move", Mutant::Member(Member::CampaignDuringMove)),
        ("report-status-during-replay", Mutant::Member(Member::ReportStatusDuringReplay)),
        ("count-empty-tables", Mutant::Models(Models::CountEmptyTables)),
        ("keep-all-events", Mutant::Models(Models::KeepAllEvents)),
        ("cache-untrimmed-chunks", Mutant::Store(Store::CacheUntrimmedChunks)),
        ("read-old-leaf", Mutant::Store(Store::ReadOldLeaf)),
        ("forget-superseded", Mutant::Store(Store::ForgetSuperseded)),
        ("ignore-leaves", Mutant::Store(Store::IgnoreLeaves)),
        ("keep-rolled-back-changes", Mutant::Store(Store::KeepRolledBackChanges)),
        ("ignore-grace-period", Mutant::Models(Models::IgnoreGracePeriod)),
        ("erase-before-removals", Mutant::Models(Models::EraseBeforeRemovals)),
        ("erase-without-rewrite", Mutant::Store(Store::EraseWithoutRewrite)),
        ("erase-without-merge", Mutant::Store(Store::EraseWithoutMerge)),
        ("erase-without-spares", Mutant::Log(Log::EraseWithoutSpares)),
        ("erase-without-wal", Mutant::Member(Member::EraseWithoutWal)),
        ("erase-without-snapshots", Mutant::Member(Member::EraseWithoutSnapshots)),
        ("reject-before-loading", Mutant::Models(Models::RejectBeforeLoading)),
    ];
}

impl Mutant {
    /// Returns the mutants in this build, with their names.
    #[must_use]
    pub fn all() -> &'static [(&'static str, Self)] {
        #[cfg(feature = "mutants")]
        return planted::ALL;
        #[cfg(not(feature = "mutants"))]
        &[]
    }

    /// Returns the mutant's command-line name.
    #[must_use]
    pub fn name(self) -> Option<&'static str> {
        Self::all().iter().find(|(_, mutant)| *mutant == self).map(|(name, _)| *name)
    }

    /// Returns whether the log world can detect this mutant. That world has no store, models or member
    /// stages.
    #[must_use]
    pub fn is_detectable_in_log_world(self) -> bool {
        match self {
            Self::None => true,
            #[cfg(feature = "mutants")]
            Self::Log(_) | Self::Consensus(_) => true,
            #[cfg(feature = "mutants")]
            _ => false,
        }
    }

    /// Returns whether only the store world can detect this mutant, because no model uses tables larger than
    /// memory yet.
    #[must_use]
    pub fn needs_paged_tables(self) -> bool {
        #[cfg(feature = "mutants")]
        {
            use quorate_store::mutants::Mutant as Store;
            let planted = [Store::ReadOldLeaf, Store::ForgetSuperseded, Store::IgnoreLeaves];
            matches!(self, Self::Store(mutant) if planted.contains(&mutant))
        }
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// Returns whether only the world with changing membership can detect this mutant.
    #[must_use]
    pub fn needs_changing_members(self) -> bool {
        #[cfg(feature = "mutants")]
        {
            use quorate_replica::mutants::Mutant as Member;
            let planted = [
                Member::ForgetRemoved,
                Member::CountAWipedVote,
                Member::PromoteTooEarly,
                Member::LeaveAtOnce,
            ];
            matches!(self, Self::Member(mutant) if planted.contains(&mutant))
        }
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// Returns whether this mutant needs a scripted scenario, because random runs rarely reach the conditions
    /// that expose it.
    #[must_use]
    pub fn needs_scenario(self) -> bool {
        #[cfg(feature = "mutants")]
        {
            use quorate_replica::mutants::Mutant as Member;
            matches!(
                self,
                Self::Member(
                    Member::RevokeInALaterTerm
                        | Member::FreeLogEarly
                        | Member::KeepLeaseClock
                        | Member::ConfirmLeaseAlone
                        | Member::IgnorePeerStalls
                        | Member::CampaignWhileStalled
                        | Member::AdmitEveryJoin
                        | Member::IgnoreLostLog
                        | Member::TrustOneVoteWrite
                        | Member::IgnoreBootstrapMismatch
                        | Member::KeepAbandonedRequests
                        | Member::DropForwardedShare
                        | Member::KeepPanickedChanges
                        | Member::CountReplayAsFirstAttempt
                        | Member::ForgetFailedEntry
                        | Member::SkipWithoutAllReports
                        | Member::IgnoreUncommittedSkips
                        | Member::CommitAheadOfSkips
                        | Member::MoveWithoutDemotion
                        | Member::KeepProgressOfOldAddress
                        | Member::KeepOldAddressConnected
                        | Member::AdoptUnfinishedMove
                        | Member::CampaignDuringMove
                        | Member::ReportStatusDuringReplay
                        | Member::CommitBeforeEntries
                        | Member::ForgetForceNewCluster
                        | Member::LeaveAtOnce
                        | Member::EraseWithoutWal
                        | Member::EraseWithoutSnapshots
                ) | Self::Log(quorate_wal::mutants::Mutant::EraseWithoutSpares)
                    | Self::Models(quorate_models::mutants::Mutant::EraseBeforeRemovals)
                    | Self::Store(
                        quorate_store::mutants::Mutant::EraseWithoutRewrite
                            | quorate_store::mutants::Mutant::EraseWithoutMerge
                    )
                    | Self::Consensus(quorate_consensus::mutants::Mutant::IgnoreKnownCommit)
                    | Self::Models(quorate_models::mutants::Mutant::CountEmptyTables)
                    | Self::Models(quorate_models::mutants::Mutant::ProgressBeforeStart)
                    | Self::Models(quorate_models::mutants::Mutant::RejectBeforeLoading)
                    | Self::Store(quorate_store::mutants::Mutant::KeepRolledBackChanges)
            )
        }
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// Returns true for the mutant that affects only one member. The members must detect it themselves, so
    /// the simulator's oracles do not check that member.
    #[must_use]
    pub fn affects_one_member(self) -> bool {
        #[cfg(feature = "mutants")]
        return self == Self::Member(quorate_replica::mutants::Mutant::ApplyDifferently);
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// Activates this mutant for all code that runs on the current thread from now on.
    pub fn plant(self) {
        #[cfg(feature = "mutants")]
        {
            quorate_wal::mutants::plant(if let Self::Log(m) = self { Some(m) } else { None });
            quorate_consensus::mutants::plant(if let Self::Consensus(m) = self { Some(m) } else { None });
            quorate_replica::mutants::plant(if let Self::Member(m) = self { Some(m) } else { None });
            quorate_store::mutants::plant(if let Self::Store(m) = self { Some(m) } else { None });
            quorate_models::mutants::plant(if let Self::Models(m) = self { Some(m) } else { None });
        }
    }
}

/// The options for running one seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    pub seed: u64,
    pub mutant: Mutant,
    /// Whether to print the events of the run.
    pub trace: bool,
}

/// The outcome of running one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunOutcome {
    pub seed: u64,
    /// The violated property and the time of the violation, if there was one.
    pub violation: Option<String>,
    pub events: u64,
    pub virtual_nanos: u64,
    pub hash: u64,
    /// The number of client operations with a known outcome.
    pub operations: u64,
    pub faults: BTreeMap<&'static str, u64>,
}

impl RunOutcome {
    /// Combines this outcome with that of another run of the same seed.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        for (kind, count) in other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        Self {
            seed: self.seed,
            violation: self.violation.or(other.violation),
            events: self.events + other.events,
            virtual_nanos: self.virtual_nanos + other.virtual_nanos,
            hash: self.hash.rotate_left(1) ^ other.hash,
            operations: self.operations + other.operations,
            faults: self.faults,
        }
    }
}

/// Returns the lines of `list` without comments and blank lines.
fn entries(list: &str) -> impl Iterator<Item = &str> {
    let lines = list.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty())
}

/// Parses a list with one seed per line. A `#` starts a comment.
///
/// Panics on a malformed line, because the list is compiled into the program.
#[must_use]
pub fn parse_regression_seeds(list: &str) -> Vec<u64> {
    entries(list).map(|line| line.parse().expect("each line is a seed")).collect()
}

/// Returns the seed for mutant `name` from a list of `NAME SEED` lines.
///
/// Panics on a malformed line, because the list is compiled into the program.
#[must_use]
pub fn recorded_seed(list: &str, name: &str) -> Option<u64> {
    let mut pairs = entries(list).map(|line| line.split_once(' ').expect("each line is a name and a seed"));
    let (_, seed) = pairs.find(|(entry_name, _)| *entry_name == name)?;
    Some(seed.parse().expect("the seed is a number"))
}

/// Totals over many seeds.
#[derive(Clone, Debug, Default)]
pub struct RunTotals {
    pub seeds: u64,
    pub failed: u64,
    pub events: u64,
    pub virtual_nanos: u64,
    pub operations: u64,
    pub faults: BTreeMap<&'static str, u64>,
}

/// Adds `counts` to the counters in `table`.
pub fn tally(table: &mut BTreeMap<&'static str, u64>, counts: impl IntoIterator<Item = (&'static str, u64)>) {
    for (kind, count) in counts {
        *table.entry(kind).or_default() += count;
    }
}

impl RunTotals {
    pub fn add(&mut self, outcome: &RunOutcome) {
        self.seeds += 1;
        self.failed += u64::from(outcome.violation.is_some());
        self.events += outcome.events;
        self.virtual_nanos += outcome.virtual_nanos;
        self.operations += outcome.operations;
        tally(&mut self.faults, outcome.faults.iter().map(|(kind, count)| (*kind, *count)));
    }

    /// Formats the totals as a table. `elapsed` is wall-clock time.
    #[must_use]
    pub fn format_table(&self, elapsed: std::time::Duration) -> String {
        let per_second = self.events as f64 / elapsed.as_secs_f64().max(1e-9);
        let mut lines = vec![
            format!("{:<42}{:>14}", "seeds", self.seeds),
            format!("{:<42}{:>14}", "failed seeds", self.failed),
            format!("{:<42}{:>14.2}", "virtual hours", self.virtual_nanos as f64 / 3.6e12),
            format!("{:<42}{:>14}", "events", self.events),
            format!("{:<42}{:>14.0}", "events per second", per_second),
            format!("{:<42}{:>14}", "client operations with a known outcome", self.operations),
        ];
        lines.extend(self.faults.iter().map(|(kind, count)| format!("{kind:<42}{count:>14}")));
        lines.join("\n")
    }
}

/// Runs a seed and reports a panic as a violation.
#[must_use]
pub fn run_catching_panics(
    options: RunOptions,
    run: impl FnOnce(RunOptions) -> RunOutcome + std::panic::UnwindSafe,
) -> RunOutcome {
    options.mutant.plant();
    std::panic::catch_unwind(|| run(options)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().cloned();
        let message = message.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
        RunOutcome {
            seed: options.seed,
            violation: Some(format!("panic: {}", message.unwrap_or_else(|| "unknown payload".to_owned()))),
            events: 0,
            virtual_nanos: 0,
            hash: 0,
            operations: 0,
            faults: BTreeMap::new(),
        }
    })
}
