//! The consensus driver and its inputs.
//!
//! Invariants:
//! - After every call, the election timeout inside `node` equals `election_timeout_ticks`. That value is
//!   redrawn exactly when the role, term or leader changes (see `timeout_drawn_for`).
//! - `outstanding` tracks every ready that was returned and is not durable yet. The log inside `node` holds
//!   their entries.
//! - `undecided_membership` holds the committed membership entries that were returned but not yet accepted or
//!   rejected. The applied index never passes them.
//! - A leader is always a voter: it steps down in the call that applies its removal.
//! - A candidate whose log ends before `known_commit` never gets this member's vote, and that includes this
//!   member itself. Raft alone guarantees this only if every member retains what it acknowledged; this check
//!   also holds when a member has lost data.

use std::collections::{BTreeMap, VecDeque};

use quorate_ids::{LogIndex, MemberId, Term};
use raft::{RawNode, SnapshotStatus, StateRole, Storage};

use crate::config::{Config, ConfigError};
use crate::election::ElectionTimeouts;
use crate::entry::{Entry, HardState, optional_member_id};
use crate::log::MemoryLog;
use crate::membership::{Membership, MembershipChange, MembershipError, SnapshotPoint};
use crate::message::{Message, MessageKind};
use crate::mutants::planted;
use crate::observe::ObservationBuffer;
use crate::outstanding::OutstandingReadies;
use crate::reads::{ReadOutcome, ReadToken};
use crate::ready::RoleChange;
use crate::restored::{RestoredState, RestoredStateError};
use crate::status::{ConsensusStatus, ReplicationProgress, ReplicationState, Role};
use crate::validation::StepError;

/// An error from starting consensus.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Restored(#[from] RestoredStateError),
    #[error("the raft crate failed to start: {0}")]
    Raft(String),
}

/// The reason why a leadership transfer cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This member is not the leader. Send the request to `leader`, if one is known.
    #[error("not the leader")]
    NotLeader { leader: Option<MemberId> },
    #[error("member {to} is not a voter; only a voter can become leader")]
    NotAVoter { to: MemberId },
    #[error("member {to} is already the leader")]
    AlreadyLeader { to: MemberId },
}

/// An attempt to compact entries that have not been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot compact the log through index {through}: the applied index is only {applied}")]
pub struct CompactError {
    pub through: LogIndex,
    pub applied: LogIndex,
}

/// The reason why a snapshot cannot be offered to followers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotPointError {
    #[error("snapshot index {index} is past the commit index {commit}")]
    BeyondCommit { index: LogIndex, commit: LogIndex },
    #[error("snapshot index {index} is before the log, which starts after index {compacted}")]
    BeforeLog { index: LogIndex, compacted: LogIndex },
    #[error("the entry at index {index} has term {log}, but the snapshot has term {snapshot}")]
    Term { index: LogIndex, log: Term, snapshot: Term },
    #[error("the snapshot's membership is invalid: {0}")]
    Membership(#[from] MembershipError),
}

/// An append acknowledgement that this member sent, and the tick at which it did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AppendAck {
    to: u64,
    term: u64,
    index: u64,
    tick: u64,
}

/// The Raft state machine of one member.
pub struct Consensus {
    pub(crate) config: Config,
    pub(crate) node: RawNode<MemoryLog>,
    pub(crate) outstanding: OutstandingReadies,
    pub(crate) undecided_membership: VecDeque<LogIndex>,
    pub(crate) reported_role: Option<RoleChange>,
    pub(crate) observations: ObservationBuffer,
    pub(crate) ticks: u64,
    /// The highest commit index that any peer has reported. It may be past the end of the local log.
    pub(crate) known_commit: LogIndex,
    /// Whether something was proposed since the last ready.
    pub(crate) has_unsent_proposals: bool,
    last_ack: Option<AppendAck>,
    timeouts: ElectionTimeouts,
    /// The role, term and leader ID for which the current election timeout was drawn.
    timeout_drawn_for: (StateRole, u64, u64),
    election_timeout_ticks: usize,
    /// The time that this member waits after its election timeout before it campaigns.
    campaign_delay_ticks: usize,
}

impl Consensus {
    /// Starts from the durable state in `restored`. The commit index is set to the greater of the stored
    /// commit index and the applied index.
    pub fn new(config: Config, restored: RestoredState) -> Result<Self, StartError> {
        config.validate()?;
        restored.validate()?;
        let hard_state = HardState { commit: restored.commit(), ..restored.hard_state };
        let raft_config = raft::Config {
            id: config.id.0,
            election_tick: config.election_timeout_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied: restored.applied.0,
            max_size_per_msg: config.message_bytes_max as u64,
            max_inflight_msgs: config.inflight_messages_max,
            // A leader steps down if it has no contact with a majority for an election timeout.
            check_quorum: true,
            pre_vote: config.pre_vote,
            batch_append: true,
            max_uncommitted_size: config.uncommitted_bytes_max as u64,
            max_committed_size_per_ready: config.committed_bytes_per_ready_max as u64,
            ..Default::default()
        };
        let log = MemoryLog::new(
            hard_state,
            restored.membership,
            (restored.compacted.0.0, restored.compacted.1.0),
            restored.entries.into_iter().map(Entry::into_raft).collect(),
        );
        // Discard the `raft` crate's log output. Role changes, votes and similar events are reported through
        // our own outputs.
        let silent = slog::Logger::root(slog::Discard, slog::o!());
        let node =
            RawNode::new(&raft_config, log, &silent).map_err(|error| StartError::Raft(error.to_string()))?;
        let mut timeouts = ElectionTimeouts::new(config.seed, config.id.0, config.election_timeout_ticks);
        let election_timeout_ticks = timeouts.draw();
        let mut consensus = Self {
            outstanding: OutstandingReadies::new((node.raft.term, node.raft.vote)),
            undecided_membership: VecDeque::new(),
            reported_role: None,
            observations: ObservationBuffer::default(),
            ticks: 0,
            known_commit: LogIndex::ZERO,
            has_unsent_proposals: false,
            last_ack: None,
            timeout_drawn_for: (node.raft.state, node.raft.term, node.raft.leader_id),
            config,
            node,
            timeouts,
            election_timeout_ticks,
            campaign_delay_ticks: 0,
        };
        consensus.finish_input();
        Ok(consensus)
    }

    /// Advances logical time by one tick.
    pub fn tick(&mut self) {
        self.ticks += 1;
        let raft = &self.node.raft;
        let would_campaign = raft.state != StateRole::Leader
            && raft.promotable()
            && raft.election_elapsed + 1 >= self.election_timeout_ticks;
        if would_campaign
            && raft.election_elapsed + 1 < self.election_timeout_ticks + self.campaign_delay_ticks
        {
            // Time must still pass, or this member would keep rejecting candidates in favour of its old
            // leader.
            self.node.raft.election_elapsed += 1;
            return;
        }
        // If this tick would start an election that is not allowed yet, skip it and try again on the next
        // one.
        let should_tick = !would_campaign || self.may_campaign();
        let before = self.capture_state(None);
        if should_tick {
            self.node.tick();
        }
        self.finish_input();
        self.observe_changes(before, would_campaign && should_tick);
    }

    /// Makes this member wait `timeouts` more election timeouts before each campaign, so that another member
    /// wins if one can. It still votes, and still accepts a leadership transfer.
    pub fn set_campaign_delay(&mut self, timeouts: usize) {
        self.campaign_delay_ticks = timeouts * self.config.election_timeout_ticks;
    }

    /// Processes a message from a peer. If this returns an error, the message had no effect.
    ///
    /// A snapshot message must be stepped after its data has arrived, which may be minutes later. If the
    /// snapshot is still needed, the next ready contains [`crate::Ready::snapshot`]; otherwise it is ignored
    /// and the data can be discarded. If the message's term has ended, the response goes to the current
    /// leader, because a snapshot holds only committed state, which is valid in any term.
    pub fn step(&mut self, mut message: Message) -> Result<(), StepError> {
        self.validate(&message)?;
        if message.kind() == MessageKind::Append {
            self.record_peer_commit(message.commit());
        }
        if message.kind() == MessageKind::Snapshot && message.term().0 < self.node.raft.term {
            message.readdress(self.node.raft.leader_id, self.node.raft.term);
        }
        if self.must_reject_vote(&message) {
            // Reject the vote request instead of dropping it. A candidate and a voter that never learn each
            // other's terms would never converge on one.
            message.clear_candidate_log();
        }
        if message.kind() == MessageKind::ReadIndex && self.is_quorum_with(message.from()) {
            self.respond_to_read(message);
            return Ok(());
        }
        let from = message.from();
        let before = self.capture_state(Some(&message));
        let (is_append, entries) = (message.kind() == MessageKind::Append, message.entries_count());
        let messages_before = self.node.raft.msgs.len();
        let result = self.node.step(message.raft);
        if is_append && self.node.raft.msgs.len() == messages_before + 1 {
            self.suppress_redundant_ack(entries == 0);
        }
        self.finish_input();
        self.observe_changes(before, false);
        result.map_err(|error| match error {
            raft::Error::StepPeerNotFound => StepError::UnknownMember { from },
            other => StepError::Rejected(other.to_string()),
        })
    }

    /// Returns whether this leader and `requester` form a quorum, so that a read needs no heartbeat round.
    /// The requester accepts the response only if its own term is not higher. Neither of the two had
    /// therefore voted in a later term when the read began, so no later leader can have existed.
    fn is_quorum_with(&self, requester: MemberId) -> bool {
        let raft = &self.node.raft;
        let is_quorum = raft.prs().has_quorum(&[raft.id, requester.0].into_iter().collect());
        is_quorum && raft.commit_to_current_term()
    }

    fn respond_to_read(&mut self, request: Message) {
        let raft = &mut self.node.raft;
        assert_eq!(raft.state, StateRole::Leader, "validation rejects read requests on non-leaders");
        let mut response = request.raft;
        response.set_msg_type(raft::eraftpb::MessageType::MsgReadIndexResp);
        (response.to, response.from) = (response.from, raft.id);
        (response.term, response.index) = (raft.term, raft.raft_log.committed);
        raft.msgs.push(response);
    }

    /// Records that a peer reported `index` as committed, whether or not this member has that entry.
    pub fn record_peer_commit(&mut self, index: LogIndex) {
        if planted!(IgnoreKnownCommit) {
            return;
        }
        self.known_commit = self.known_commit.max(index);
    }

    /// Drops the pending append acknowledgement if it is redundant.
    ///
    /// A leader announces each commit with an empty append, and the `raft` crate acknowledges every append.
    /// Omitting acknowledgements that carry no new information saves two messages per write. One is still
    /// sent per tick in case the leader missed the last; with each heartbeat, the leader sends appends to any
    /// follower that appears to lag.
    fn suppress_redundant_ack(&mut self, append_was_empty: bool) {
        let messages = &mut self.node.raft.msgs;
        let Some(response) = messages.last() else { return };
        if response.get_msg_type() != raft::eraftpb::MessageType::MsgAppendResponse || response.reject {
            return;
        }
        let ack = AppendAck { to: response.to, term: response.term, index: response.index, tick: self.ticks };
        if append_was_empty && self.last_ack == Some(ack) {
            messages.pop();
        }
        self.last_ack = Some(ack);
    }

    /// Requests the index that a linearizable read must wait for. A follower forwards the request to the
    /// leader. `number` identifies the response, and this member must never reuse it, even after a restart.
    pub fn read_index(&mut self, number: u64) -> ReadOutcome {
        let raft = &self.node.raft;
        match raft.state {
            StateRole::Leader if !raft.commit_to_current_term() => return ReadOutcome::NoCommitInTerm,
            StateRole::Leader if raft.pending_read_count() >= self.config.reads_pending_max => {
                return ReadOutcome::Full;
            }
            StateRole::Leader => {}
            _ if raft.leader_id == 0 => return ReadOutcome::NoLeader,
            StateRole::Follower => {}
            StateRole::Candidate | StateRole::PreCandidate => return ReadOutcome::NoLeader,
        }
        let token = ReadToken { member: self.config.id, number };
        self.node.read_index(token.to_bytes());
        self.finish_input();
        ReadOutcome::Started
    }

    /// Starts transferring leadership to `to`, which is first brought up to date and then told to campaign.
    /// Proposals are rejected in the meantime. The transfer is aborted after an election timeout.
    pub fn transfer_leadership(&mut self, to: MemberId) -> Result<(), TransferError> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return Err(TransferError::NotLeader { leader: optional_member_id(raft.leader_id) });
        }
        if to == self.config.id {
            return Err(TransferError::AlreadyLeader { to });
        }
        if !self.membership().is_voter(to) {
            return Err(TransferError::NotAVoter { to });
        }
        self.node.transfer_leader(to.0);
        self.finish_input();
        Ok(())
    }

    /// Starts an election immediately if this member is eligible, and returns whether it did.
    pub fn campaign(&mut self) -> bool {
        let raft = &self.node.raft;
        if raft.state == StateRole::Leader || !self.may_campaign() || self.lacks_committed_entries() {
            return false;
        }
        let before = self.capture_state(None);
        let result = self.node.campaign();
        self.finish_input();
        self.observe_changes(before, false);
        result.is_ok()
    }

    /// Shortens the current election timeout once. Intended for a member that has just started, knows of no
    /// leader and can reach a majority.
    ///
    /// The remaining time is randomized between two ticks and two ticks plus half an election timeout, so
    /// that members that start together do not campaign together. A sole voter campaigns immediately. The
    /// caller sets `is_first` on the member that it ranks first among the reachable ones; that member
    /// campaigns on the next tick.
    pub fn shorten_election_timeout(&mut self, is_first: bool) {
        const TICKS_LEFT_MIN: usize = 2;
        let membership = self.membership();
        if membership.voters == [self.config.id] {
            self.campaign();
            return;
        }
        let raft = &mut self.node.raft;
        if raft.state != StateRole::Follower || raft.leader_id != 0 || !raft.promotable() {
            return;
        }
        let jitter_ticks = self.election_timeout_ticks.saturating_sub(self.config.election_timeout_ticks);
        let remaining_ticks = if is_first { 1 } else { TICKS_LEFT_MIN + jitter_ticks / 2 };
        let elapsed = self.election_timeout_ticks.saturating_sub(remaining_ticks);
        raft.election_elapsed = raft.election_elapsed.max(elapsed);
    }

    /// Makes a leader send heartbeats immediately, so that a reconnected follower need not wait for the next
    /// interval.
    pub fn send_heartbeats(&mut self) {
        self.node.ping();
    }

    /// Reports that the connection to `id` failed, so messages sent to it may have been lost.
    pub fn report_unreachable(&mut self, id: MemberId) {
        self.node.report_unreachable(id.0);
        self.finish_input();
    }

    /// Makes a leader forget what member `id` has acknowledged, because another process has taken its place.
    /// The member must be a learner, so that no commit depends on it.
    pub fn reset_progress(&mut self, id: MemberId) {
        let raft = &mut self.node.raft;
        if raft.state != StateRole::Leader || raft.id == id.0 {
            return;
        }
        // A pending heartbeat carries a commit index that only the old process had acknowledged.
        raft.msgs.retain(|message| message.to != id.0);
        let next_index = raft.raft_log.last_index() + 1;
        if let Some(progress) = raft.mut_prs().get_mut(id.0) {
            *progress = raft::Progress::new(next_index, self.config.inflight_messages_max);
        }
    }

    /// Reports whether the snapshot sent to `id` was installed or failed. The leader sends that follower
    /// nothing until then, so this must be called for every snapshot message that was sent.
    pub fn report_snapshot(&mut self, id: MemberId, is_installed: bool) {
        self.node.report_snapshot(
            id.0,
            if is_installed { SnapshotStatus::Finish } else { SnapshotStatus::Failure },
        );
        self.finish_input();
    }

    /// Reports that all readies up to `number` are durable. Call it before sending that ready's
    /// `persisted_messages`. Resulting commits and messages appear in the next [`Consensus::ready`].
    pub fn report_persisted(&mut self, number: u64) {
        let snapshot = self.outstanding.mark_persisted(number);
        self.node.on_persist_ready(number);
        if let Some(index) = snapshot {
            self.advance_applied_index(index);
        }
        if planted!(CommitWithoutQuorum) {
            self.commit_without_quorum();
        }
        self.finish_input();
    }

    /// Reports that the caller has applied all entries up to `index`. Membership entries in that range must
    /// already have been passed to [`Self::apply_membership`].
    pub fn report_applied(&mut self, index: LogIndex) {
        assert!(
            self.undecided_membership.front().is_none_or(|undecided| *undecided > index),
            "index {index} was applied before membership entry {:?} was accepted or rejected",
            self.undecided_membership.front()
        );
        self.advance_applied_index(index);
        self.finish_input();
    }

    fn advance_applied_index(&mut self, index: LogIndex) {
        let raft_log = &self.node.raft.raft_log;
        let readable = raft_log.committed.min(raft_log.persisted);
        assert!(
            index.0 <= readable,
            "index {index} was applied, but entries are committed and durable only up to {readable}"
        );
        // An installed snapshot may already be ahead of the apply stage.
        if index.0 > raft_log.applied {
            self.node.advance_apply_to(index.0);
        }
    }

    /// Applies `change` for the committed membership entry at `index`, or rejects the entry if `change` is
    /// `None`. Returns the resulting membership.
    ///
    /// Call it for each membership entry in log order, directly after the ready that contained it. An invalid
    /// change returns an error and counts as rejected, so all members that process the same entries reach the
    /// same membership.
    pub fn apply_membership(
        &mut self,
        index: LogIndex,
        change: Option<&MembershipChange>,
    ) -> Result<Membership, MembershipError> {
        let next = self.undecided_membership.pop_front();
        assert_eq!(next, Some(index), "each membership entry must be decided exactly once, in log order");
        let Some(change) = change else { return Ok(self.membership()) };
        let expected = self.membership().with_change(change)?;
        let before = self.capture_state(None);
        let state = self
            .node
            .apply_conf_change(&change.to_raft())
            .expect("a validated single-member change can be applied");
        assert_eq!(
            Membership::from_raft(&state),
            expected,
            "the raft crate must compute the same membership"
        );
        let raft = &mut self.node.raft;
        // The `raft` crate lets a removed leader continue, and would panic when that leader next counts
        // itself.
        if raft.state != StateRole::Follower && !raft.promotable() {
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
        }
        self.finish_input();
        self.observe_changes(before, false);
        Ok(expected)
    }

    /// Drops the entries up to `through` from memory. They must have been applied, and the store must no
    /// longer need them.
    pub fn compact(&mut self, through: LogIndex) -> Result<(), CompactError> {
        let applied = LogIndex(self.node.raft.raft_log.applied);
        if through > applied {
            return Err(CompactError { through, applied });
        }
        self.node.mut_store().compact(through.0);
        Ok(())
    }

    /// Sets or clears the snapshot to offer to followers that need compacted entries. The snapshot must
    /// remain available until it is replaced. It is offered only to members that its membership includes.
    pub fn set_snapshot_point(&mut self, point: Option<SnapshotPoint>) -> Result<(), SnapshotPointError> {
        if let Some(point) = &point {
            point.membership.validate()?;
            let raft_log = &self.node.raft.raft_log;
            if point.index.0 > raft_log.committed {
                let commit = LogIndex(raft_log.committed);
                return Err(SnapshotPointError::BeyondCommit { index: point.index, commit });
            }
            let compacted = LogIndex(self.node.store().compacted().0);
            if point.index < compacted || point.index == LogIndex::ZERO {
                return Err(SnapshotPointError::BeforeLog { index: point.index, compacted });
            }
            let log = Term(raft_log.term(point.index.0).unwrap_or(0));
            if log != point.term {
                return Err(SnapshotPointError::Term { index: point.index, log, snapshot: point.term });
            }
        }
        self.node.mut_store().offer_snapshot(point);
        Ok(())
    }

    /// Returns the role, leader and term. Cheaper than [`Self::status`].
    #[must_use]
    pub fn leadership(&self) -> (Role, Option<MemberId>, Term) {
        let raft = &self.node.raft;
        (Role::from_raft(raft.state), optional_member_id(raft.leader_id), Term(raft.term))
    }

    /// Returns the index of the last entry, including entries that no ready has returned yet.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.node.raft.raft_log.last_index())
    }

    #[must_use]
    pub fn is_all_committed(&self) -> bool {
        self.node.raft.raft_log.committed == self.last_index().0
    }

    /// Returns whether this leader has reads that are waiting for quorum confirmation.
    #[must_use]
    pub fn has_pending_reads(&self) -> bool {
        self.node.raft.pending_read_count() > 0
    }

    /// Returns the highest index up to which the log can be compacted while retaining at least its newest
    /// `bytes`.
    #[must_use]
    pub fn compactable_index(&self, bytes: usize) -> LogIndex {
        LogIndex(self.node.store().compactable_index(bytes))
    }

    /// Returns the in-memory log: the index that precedes it, and its entries in order, whether durable or
    /// not.
    #[must_use]
    pub fn log(&self) -> (LogIndex, Vec<Entry>) {
        let raft_log = &self.node.raft.raft_log;
        let store = self.node.store();
        let from = store.compacted().0;
        let stable = store.entries(from + 1, store.last() + 1, None, raft::GetEntriesContext::empty(false));
        let unstable = raft_log.unstable_entries();
        let first_unstable = unstable.first().map_or(u64::MAX, |entry| entry.index);
        let stable = stable.unwrap_or_default();
        let stable = stable.iter().filter(|entry| entry.index < first_unstable);
        (LogIndex(from), stable.chain(unstable).map(Entry::from_raft).collect())
    }

    /// Returns the memory used by the log, in bytes.
    #[must_use]
    pub fn log_bytes(&self) -> usize {
        self.node.store().bytes() + self.node.raft.raft_log.unstable.entries_size
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> ConsensusStatus {
        let raft = &self.node.raft;
        ConsensusStatus {
            id: self.config.id,
            role: Role::from_raft(raft.state),
            term: Term(raft.term),
            vote: optional_member_id(raft.vote),
            leader: optional_member_id(raft.leader_id),
            commit: LogIndex(raft.raft_log.committed),
            applied: LogIndex(raft.raft_log.applied),
            persisted: LogIndex(raft.raft_log.persisted),
            last_index: LogIndex(raft.raft_log.last_index()),
            first_index: LogIndex(self.node.store().first_index().unwrap_or(0)),
            log_bytes: self.log_bytes(),
            committed_in_term: raft.state == StateRole::Leader && raft.commit_to_current_term(),
            transferring_to: raft.lead_transferee.map(MemberId),
            readies_unpersisted: self.outstanding.len(),
            election_timeout_ticks: self.election_timeout_ticks,
            progress: self.progress(),
        }
    }

    fn progress(&self) -> BTreeMap<MemberId, ReplicationProgress> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return BTreeMap::new();
        }
        let others = raft.prs().iter().filter(|(id, _)| **id != raft.id);
        others
            .map(|(id, pr)| {
                let id = MemberId(*id);
                let progress = ReplicationProgress {
                    matched: LogIndex(pr.matched),
                    state: match pr.state {
                        raft::ProgressState::Probe => ReplicationState::Probe,
                        raft::ProgressState::Replicate => ReplicationState::Replicate,
                        raft::ProgressState::Snapshot => ReplicationState::Snapshot,
                    },
                    recent_active: pr.recent_active,
                };
                (id, progress)
            })
            .collect()
    }

    /// Runs after every input. Replaces any election timeout that the `raft` crate drew with our seeded one,
    /// and asserts the invariants.
    fn finish_input(&mut self) {
        let raft = &mut self.node.raft;
        let current = (raft.state, raft.term, raft.leader_id);
        if current != self.timeout_drawn_for {
            assert!(raft.term >= self.timeout_drawn_for.1, "the term must not decrease");
            self.timeout_drawn_for = current;
            self.election_timeout_ticks = self.timeouts.draw();
        }
        raft.set_randomized_election_timeout(self.election_timeout_ticks);
        let log = &raft.raft_log;
        assert!(log.applied <= log.committed, "the applied index must not exceed the commit index");
        assert!(log.committed <= log.last_index(), "the commit index must not exceed the last index");
        assert!(log.persisted <= log.last_index(), "the persisted index must not exceed the last index");
        assert!(
            self.outstanding.durable().0 <= raft.term,
            "the durable term must not exceed the current term"
        );
        if raft.state == StateRole::Leader {
            assert_eq!(raft.leader_id, raft.id, "a leader must name itself as leader");
            assert_eq!(raft.vote, raft.id, "a leader must have voted for itself");
        }
    }

    /// Implements the planted bug `CommitWithoutQuorum`. A normal build never calls it.
    fn commit_without_quorum(&mut self) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader {
            let (persisted, term) = (raft.raft_log.persisted, raft.term);
            if raft.raft_log.maybe_commit(persisted, term) {
                raft.bcast_append();
            }
        }
    }
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").field("status", &self.status()).finish_non_exhaustive()
    }
}

// An instance must be able to move between threads, although the simulator runs many on one.
const _: fn() = || {
    fn assert_send<T: Send>() {}
    assert_send::<Consensus>();
};
