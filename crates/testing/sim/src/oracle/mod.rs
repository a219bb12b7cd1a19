//! The oracles, which check the properties that must hold under any faults.
//!
//! The committed log is the single order that must explain every history. The first member to commit an entry
//! reports it to the oracle, which applies it to a [`KeysReference`] model. The oracle then checks that:
//!
//! - every member that commits that index commits the same bytes;
//! - a response equals the reference model's result for the entry that carries the request, and a request
//!   enters the log at most once, and never after its client was told that it had no effect;
//! - real-time order is respected: a request that began after another ended comes after it in the log, and a
//!   linearizable read sees at least everything that any client had observed when the read began. Together
//!   with the log order this is linearizability. It covers unknown outcomes too, which may enter the log at
//!   any later time or never;
//! - a read at a revision returns what the reference model holds at that revision;
//! - all members count the same work for each command;
//! - the tables have equal hashes at equal applied indexes;
//! - a member that has reported an erasure holds none of the erased bytes (`world/erasure.rs`);
//! - no lease expires earlier than a client may expect after it was granted or renewed.

// The simulator reuses the reference models from the tests of the models.
mod budget;
mod erasure;
#[path = "../../../../core/models/tests/it/streams/subscription_reference.rs"]
mod group_reference;
mod jobs;
mod members;
mod reference;
mod staged;
#[path = "../../../../core/models/tests/it/streams/reference.rs"]
mod streams_reference;
mod tree;
#[path = "../../../../core/models/tests/it/tree/reference.rs"]
mod tree_reference;
mod watch;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_consensus::{Entry, EntryKind, MembershipEntry};
use quorate_ids::{LogIndex, RequestOrigin, Revision, Term};
use quorate_models::keys::{
    self, Command, KeyEvent, KeysError, KeysResult, OpResult, RangeQuery, RangeResult,
};
use quorate_models::{EntryTimestamps, ModelId};
use quorate_replica::envelope::Envelope;
use quorate_replica::{MemberList, MembershipRequest};

use crate::events::EventHash;
pub use budget::BudgetOracle;
pub use jobs::JobsOracle;
pub use members::MembersOracle;
pub use reference::KeysReference;
use staged::{StagedReference, StagingOutcome};
pub use tree::{TreeOracle, TreeWatchCursor};
pub use tree_reference::ReferenceAuth;
pub use watch::KeyWatchCursor;

/// A description of a violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

pub type CheckResult<T = ()> = Result<T, Violation>;

macro_rules! ensure {
    ($cond:expr, $($arg:tt)*) => {
        if !$cond {
            return Err(crate::oracle::Violation(format!($($arg)*)));
        }
    };
}
pub(crate) use ensure;

/// The highest index and revision that any client had observed at some time. It is a lower bound for
/// operations that begin later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedFloor {
    pub index: LogIndex,
    pub revision: Revision,
}

/// The outcome of a request as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestStatus {
    Pending,
    /// The client was told that the request had no effect.
    Rejected,
    Unknown,
}

/// A client's command that has started and has not returned a result.
struct TrackedRequest {
    floor: ObservedFloor,
    status: RequestStatus,
    is_in_log: bool,
    expected: Option<(LogIndex, quorate_models::CommandResult)>,
}

#[derive(Clone, Copy)]
struct CommittedEntry {
    term: u64,
    hash: u64,
}

/// All oracles of one simulation run.
#[derive(Default)]
pub struct Oracle {
    reference: KeysReference,
    log: Vec<CommittedEntry>,
    /// The store revision after each index.
    revisions: Vec<u64>,
    started: BTreeMap<RequestOrigin, TrackedRequest>,
    hashes: BTreeMap<LogIndex, (u128, usize)>,
    floor: ObservedFloor,
    timestamps: (u64, u64),
    /// For each lease, the time until which clients know that it is alive.
    leases: BTreeMap<i64, u64>,
    pub tree: TreeOracle,
    pub jobs: JobsOracle,
    pub streams: streams_reference::ReferenceStreams,
    pub subscriptions: group_reference::ReferenceSubscriptions,
    pub staged: StagedReference,
    pub erasures: erasure::ErasureOracle,
    pub members: MembersOracle,
    pub budget: BudgetOracle,
    pub counts: OracleCounts,
    /// The number of user commands, not counting the members' own requests.
    commands: u64,
    /// The command that the cluster must skip, and the entries that carry it and have not been skipped yet.
    doomed_command: Option<Bytes>,
    doomed_entries: Vec<LogIndex>,
}

/// Counts of what the oracles checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OracleCounts {
    pub committed: u64,
    pub responses: u64,
    pub rejected: u64,
    pub unknown: u64,
    pub reads: u64,
    pub serializable_reads: u64,
    pub watch_events: u64,
    pub hashes_compared: u64,
    pub imports: u64,
    pub leases_expired: u64,
    pub keep_alives: u64,
}

impl Oracle {
    /// Creates an oracle for a cluster with these initial members.
    #[must_use]
    pub fn bootstrapped(list: &MemberList) -> Self {
        Self { members: MembersOracle::bootstrapped(list), ..Self::default() }
    }

    #[must_use]
    pub fn reference(&self) -> &KeysReference {
        &self.reference
    }

    /// Returns the highest index and revision that any client has observed so far.
    #[must_use]
    pub fn floor(&self) -> ObservedFloor {
        self.floor
    }

    /// Returns the highest index that any member has committed.
    #[must_use]
    pub fn committed_index(&self) -> LogIndex {
        LogIndex(self.log.len() as u64)
    }

    /// Declares that the cluster will skip `command`. The reference models then ignore it.
    pub fn expect_skip(&mut self, command: Bytes) {
        self.doomed_command = Some(command);
    }

    /// Checks an entry that a member passes to its apply stage.
    pub fn check_committed(&mut self, member: usize, entry: &Entry, now: u64) -> CheckResult {
        self.counts.committed += 1;
        let mut hash = EventHash::default();
        hash.add_number(u64::from(entry.kind.code()));
        hash.add_bytes(&entry.data);
        let logged = CommittedEntry { term: entry.term.0, hash: hash.value() };
        let index = entry.index.0 as usize;
        ensure!(index > 1, "member {member} committed index {index}, but index 1 is the bootstrap entry");
        if self.log.is_empty() {
            self.log.push(CommittedEntry { term: 1, hash: 0 });
            self.revisions.push(1);
            self.tree.on_entry_committed();
        }
        if let Some(previous) = self.log.get(index - 1) {
            ensure!(
                previous.term == logged.term && previous.hash == logged.hash,
                "committed prefixes disagree: member {member} has an entry at index {} (term {}) that \
                 differs from the one committed earlier (term {})",
                entry.index,
                logged.term,
                previous.term
            );
            return Ok(());
        }
        ensure!(
            index == self.log.len() + 1,
            "member {member} committed index {index} before any member committed index {}",
            self.log.len() + 1
        );
        let last = self.log.last().map_or(0, |last| last.term);
        ensure!(logged.term >= last, "the term regressed from {last} to {} at index {index}", logged.term);
        self.log.push(logged);
        // Copy the data, so that what the oracle retains does not count as the member's memory.
        let copy = Entry { data: Bytes::copy_from_slice(&entry.data), ..entry.clone() };
        self.apply(&copy, now)?;
        self.revisions.push(self.reference.revision());
        self.tree.on_entry_committed();
        Ok(())
    }

    fn apply(&mut self, entry: &Entry, now: u64) -> CheckResult {
        let undecodable = |error: &dyn std::fmt::Display| {
            Violation(format!("committed entry {} cannot be decoded: {error}", entry.index))
        };
        let data = match entry.kind {
            EntryKind::Empty => return Ok(()),
            EntryKind::Command => entry.data.clone(),
            EntryKind::Membership => {
                MembershipEntry::decode(&entry.data).map_err(|error| undecodable(&error))?.context
            }
        };
        let envelope = Envelope::decode(&data).map_err(|error| undecodable(&error))?;
        let timestamps = (envelope.cluster_time.0, envelope.wall_time.0);
        ensure!(
            timestamps.0 >= self.timestamps.0 && timestamps.1 >= self.timestamps.1,
            "timestamps regressed at entry {}: {timestamps:?} after {:?}",
            entry.index,
            self.timestamps
        );
        self.timestamps = timestamps;
        self.commands += u64::from(envelope.model != ModelId::MEMBER);
        let timestamps = EntryTimestamps {
            index: entry.index,
            term: entry.term,
            cluster_time: envelope.cluster_time,
            wall_time: envelope.wall_time,
        };
        let expected = self.apply_to_reference(envelope.model, &envelope.command, &timestamps, now)?;
        let Some(request) = self.started.get_mut(&envelope.origin) else { return Ok(()) };
        ensure!(
            request.status != RequestStatus::Rejected,
            "{:?} was reported as having no effect, but is committed at index {}",
            envelope.origin,
            entry.index
        );
        ensure!(
            !request.is_in_log,
            "{:?} is in the log twice, the second time at index {}",
            envelope.origin,
            entry.index
        );
        ensure!(
            entry.index > request.floor.index,
            "{:?} began after index {} was observed, but precedes it in the log at index {}",
            envelope.origin,
            request.floor.index,
            entry.index
        );
        request.is_in_log = true;
        if let Some(expected) = expected {
            request.expected = Some((entry.index, expected));
        }
        Ok(())
    }

    /// Applies a command of any model to its reference model and returns the expected result.
    fn apply_to_reference(
        &mut self,
        model: ModelId,
        command: &Bytes,
        timestamps: &EntryTimestamps,
        now: u64,
    ) -> CheckResult<Option<quorate_models::CommandResult>> {
        let undecodable = |error: &dyn std::fmt::Display| {
            Violation(format!("committed entry {} cannot be decoded: {error}", timestamps.index))
        };
        if model == ModelId::MEMBER {
            let request = MembershipRequest::decode(command).map_err(|error| undecodable(&error))?;
            if let MembershipRequest::SkipEntry { index } = request {
                ensure!(
                    self.doomed_entries.contains(&index),
                    "entry {index} was skipped twice, or although a client may have seen its effect"
                );
                self.doomed_entries.retain(|doomed| *doomed != index);
            }
            self.members.apply(timestamps.index, &request);
            return Ok(None);
        }
        if self.doomed_command.as_ref() == Some(command) {
            self.doomed_entries.push(timestamps.index);
            let rejection = quorate_models::ApplyRejection::Skipped { index: timestamps.index };
            return Ok(Some(quorate_models::CommandResult::Rejected(rejection)));
        }
        if let Some(rejection) = self.budget.expected_rejection(command) {
            return Ok(Some(quorate_models::CommandResult::Rejected(rejection)));
        }
        let command = quorate_models::Command::decode(model, command).map_err(|error| undecodable(&error))?;
        Ok(Some(match command {
            quorate_models::Command::Keys(command) => {
                let reply = self.reference.apply(&command, timestamps.term);
                if let KeysResult::LeaseExpire { expired, .. } = &reply {
                    self.check_lease_expiry(expired, now)?;
                }
                let imported = matches!(
                    (&command, &reply),
                    (keys::Command::EndImport { .. }, KeysResult::Import { .. })
                );
                self.counts.imports += u64::from(imported);
                quorate_models::CommandResult::Keys(reply)
            }
            quorate_models::Command::Tree(command) => {
                quorate_models::CommandResult::Tree(self.tree.apply(&command, timestamps, now)?)
            }
            quorate_models::Command::Jobs(command) => {
                quorate_models::CommandResult::Jobs(self.jobs.apply(&command, timestamps))
            }
            quorate_models::Command::Streams(command) => {
                use quorate_models::streams::{Command, StreamsResult};
                let current = self.reference.auth_revision();
                quorate_models::CommandResult::Streams(match &command {
                    Command::Authorized { authorization: authority, .. } if authority.revision != current => {
                        StreamsResult::StaleAuth { current }
                    }
                    command => match command.without_auth() {
                        Command::Subscription(command) => {
                            let end_of = |source: &str| self.streams.end_of(source);
                            StreamsResult::Subscription(self.subscriptions.apply(command, timestamps, end_of))
                        }
                        command => self.streams.apply(command, timestamps),
                    },
                })
            }
            quorate_models::Command::Erasure(command) => {
                quorate_models::CommandResult::Erasure(self.erasures.apply(command, timestamps.index)?)
            }
            quorate_models::Command::Staged(command) => match self.staged.apply(command, timestamps) {
                StagingOutcome::Reply(reply) => quorate_models::CommandResult::Staged(reply),
                StagingOutcome::Complete(model, command) => {
                    return self.apply_to_reference(model, &command, timestamps, now);
                }
            },
        }))
    }

    /// Records the start of a client's command.
    pub fn started(&mut self, origin: RequestOrigin) {
        let request = TrackedRequest {
            floor: self.floor,
            status: RequestStatus::Pending,
            is_in_log: false,
            expected: None,
        };
        let old = self.started.insert(origin, request);
        assert!(old.is_none(), "the simulator used {origin:?} twice");
    }

    /// Checks the result of a client's command. `reply` has all values loaded, or is `None` if disk
    /// corruption prevented loading one.
    pub fn check_response(
        &mut self,
        origin: RequestOrigin,
        index: LogIndex,
        reply: Option<&quorate_models::CommandResult>,
    ) -> CheckResult {
        self.counts.responses += 1;
        let Some(request) = self.started.get(&origin) else {
            return Err(Violation(format!("{origin:?} received two responses")));
        };
        let Some((log_index, expected)) = &request.expected else {
            return Err(Violation(format!(
                "{origin:?} was acknowledged at index {index}, but no member committed it"
            )));
        };
        ensure!(
            *log_index == index,
            "{origin:?} was acknowledged at index {index}, but is in the log at index {log_index}"
        );
        if let Some(reply) = reply {
            let (actual, expected_result) = (normalize(reply.clone()), normalize(expected.clone()));
            ensure!(
                actual == expected_result,
                "{origin:?} at index {index} returned\n  {actual:?}\nbut the expected result is\n  \
                 {expected_result:?}"
            );
        }
        self.started.remove(&origin);
        self.observe(index, Revision(self.revisions[index.0 as usize - 1]));
        Ok(())
    }

    /// Checks that a command which the members rejected when they applied it had to be rejected.
    pub fn check_rejected_by_apply(
        &mut self,
        origin: RequestOrigin,
        reason: quorate_models::ApplyRejection,
    ) -> CheckResult {
        let expected = self.started.get(&origin).and_then(|request| request.expected.as_ref());
        let index = expected.map_or(LogIndex::ZERO, |(index, _)| *index);
        self.check_response(origin, index, Some(&quorate_models::CommandResult::Rejected(reason)))
    }

    /// Checks a membership change that was reported to the operator as committed, or as rejected when it was
    /// applied.
    pub fn check_membership_change(&mut self, origin: RequestOrigin) -> CheckResult {
        let is_in_log = self.started.remove(&origin).is_some_and(|request| request.is_in_log);
        ensure!(is_in_log, "the membership change {origin:?} was acknowledged, but no member committed it");
        Ok(())
    }

    /// Returns true if any user command was ever committed.
    #[must_use]
    pub fn has_user_commands(&self) -> bool {
        self.commands > 0
    }

    /// Returns true if the request is in the log.
    #[must_use]
    pub fn is_in_log(&self, origin: RequestOrigin) -> bool {
        self.started.get(&origin).is_some_and(|request| request.is_in_log)
    }

    /// Records that a client was told that its command had no effect (`certain`) or has an unknown outcome.
    pub fn check_failure(&mut self, origin: RequestOrigin, certain: bool) -> CheckResult {
        let Some(request) = self.started.get_mut(&origin) else {
            return Err(Violation(format!("{origin:?} received two responses")));
        };
        ensure!(
            !certain || request.expected.is_none(),
            "{origin:?} was reported as having no effect, but was committed at {:?}",
            request.expected
        );
        request.status = if certain { RequestStatus::Rejected } else { RequestStatus::Unknown };
        if certain {
            self.counts.rejected += 1;
        } else {
            self.counts.unknown += 1;
        }
        Ok(())
    }

    /// Records that a lease must live for its full TTL from virtual time `since`, when a client sent a
    /// request that confirmed it.
    pub fn record_lease_confirmed(&mut self, id: i64, since: u64, ttl_seconds: i64) {
        // The members' clocks drift by less than 0.5%.
        let ttl_nanos = ttl_seconds.unsigned_abs() * 1_000_000_000 / 1_000 * 995;
        let until = self.leases.entry(id).or_default();
        *until = (*until).max(since + ttl_nanos);
    }

    fn check_lease_expiry(&mut self, ids: &[i64], now: u64) -> CheckResult {
        for id in ids {
            self.counts.leases_expired += 1;
            let until = self.leases.remove(id).unwrap_or(0);
            ensure!(
                now >= until,
                "lease {id:x} expired {:.3} ms early",
                until.saturating_sub(now) as f64 / 1e6
            );
        }
        Ok(())
    }

    fn observe(&mut self, index: LogIndex, revision: Revision) {
        self.floor.index = self.floor.index.max(index);
        self.floor.revision = self.floor.revision.max(revision);
    }

    /// Checks the read index given to a linearizable read that began at `floor`.
    pub fn check_read_index(&mut self, floor: ObservedFloor, index: LogIndex) -> CheckResult {
        ensure!(
            index >= floor.index,
            "a read that began after index {} was observed got read index {index}",
            floor.index
        );
        Ok(())
    }

    /// Checks the result of a read from a member whose store was at `actual.revision`. `floor` is `None` for
    /// a serializable read.
    pub fn check_read(
        &mut self,
        member: usize,
        floor: Option<ObservedFloor>,
        query: &RangeQuery,
        actual: Result<RangeResult, KeysError>,
    ) -> CheckResult {
        match floor {
            Some(_) => self.counts.reads += 1,
            None => self.counts.serializable_reads += 1,
        }
        let actual = match actual {
            Ok(actual) => actual,
            Err(KeysError::Compacted { requested, .. }) if requested.0 < self.reference.compacted() => {
                return Ok(());
            }
            Err(KeysError::FutureRevision { requested, current }) if requested > current => {
                let stale = floor.filter(|floor| current < floor.revision);
                ensure!(
                    stale.is_none(),
                    "member {member} reports {current} as the newest revision after {stale:?} was observed"
                );
                return Ok(());
            }
            Err(error) => return Err(Violation(format!("member {member} rejected {query:?}: {error}"))),
        };
        ensure!(
            actual.revision.0 <= self.reference.revision(),
            "member {member} returned revision {}, but only revision {} is committed",
            actual.revision,
            self.reference.revision()
        );
        if let Some(floor) = floor {
            ensure!(
                actual.revision >= floor.revision,
                "stale read: member {member} returned revision {} for a read that began after revision \
                 {} was observed",
                actual.revision,
                floor.revision
            );
            self.observe(LogIndex::ZERO, actual.revision);
        }
        // The reference model may have compacted further than the member had when it responded.
        if query.revision.0 != 0 && query.revision.0 < self.reference.compacted() {
            return Ok(());
        }
        let expected = self.reference.range(query, actual.revision.0);
        ensure!(
            expected.as_ref() == Ok(&actual),
            "member {member} answered {query:?} with\n  {actual:?}\nbut according to the log the result \
             is\n  {expected:?}"
        );
        Ok(())
    }

    /// Checks the hash of the tables of `member` after `index`.
    pub fn check_tables_hash(&mut self, member: usize, index: LogIndex, hash: u128) -> CheckResult {
        let (first, first_member) = *self.hashes.entry(index).or_insert((hash, member));
        self.counts.hashes_compared += u64::from(first_member != member);
        ensure!(
            first == hash,
            "members {first_member} and {member} have different tables at applied index {index}"
        );
        Ok(())
    }

    /// Returns the term of a committed entry.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Term {
        let offset = index.0.checked_sub(1).and_then(|offset| self.log.get(offset as usize));
        Term(offset.map_or(0, |logged| logged.term))
    }

    /// Returns the store revision at `index`.
    #[must_use]
    pub fn revision_at(&self, index: LogIndex) -> Revision {
        match index.0 {
            0 => Revision(1),
            index => Revision(self.revisions.get(index as usize - 1).copied().unwrap_or(0)),
        }
    }

    /// Returns the events that a watcher of all keys sees at `revision`.
    #[must_use]
    pub fn events_at(&self, revision: u64) -> &[KeyEvent] {
        self.reference.events_at(revision)
    }
}

/// Clears the revisions of nested results, which clients never see.
fn normalize(reply: quorate_models::CommandResult) -> quorate_models::CommandResult {
    match reply {
        quorate_models::CommandResult::Keys(KeysResult::Txn(mut txn)) => {
            normalize_ops(&mut txn.responses);
            quorate_models::CommandResult::Keys(KeysResult::Txn(txn))
        }
        other => other,
    }
}

fn normalize_ops(ops: &mut [OpResult]) {
    for op in ops {
        match op {
            OpResult::Range(range) => range.revision = Revision::ZERO,
            OpResult::Put(put) => put.revision = Revision::ZERO,
            OpResult::DeleteRange(delete) => delete.revision = Revision::ZERO,
            OpResult::Txn(txn) => {
                txn.revision = Revision::ZERO;
                normalize_ops(&mut txn.responses);
            }
        }
    }
}

/// Encodes a command in the same way as a client API does.
#[must_use]
pub fn encode_command(command: &Command) -> Bytes {
    keys::encode(command)
}
