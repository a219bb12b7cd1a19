//! The log loop: the stage that runs Raft. It never waits for a disk and never runs `apply`.
//!
//! [`LogLoop`] only coordinates. This file routes its inputs and defines an iteration, `peers` handles what
//! other members send, and `replication` takes Raft's output to the WAL and to the apply stage. Every other
//! module owns one concern, with its state and its invariants.
//!
//! Invariants across those concerns:
//!
//! - A message that promises durability is sent only after the batch that makes it true is written.
//! - Entries go to the apply stage in order, without a gap, and only after they are committed.
//! - A membership request is validated when it commits, against the member list at that index of the log. Its
//!   commit is made durable at once, because the other members may already do without a member that this one
//!   would still need.

mod backlog;
mod config;
mod erasure;
mod events;
mod handover;
mod lifecycle;
mod membership;
mod moves;
mod outbox;
mod peers;
mod proposer;
mod quorum_loss;
mod read_queue;
mod recovery;
mod replication;
mod skips;
mod snapshots;
mod space;
mod stalls;
mod startup;
mod status;
mod ticker;
mod transport;
mod versions;
mod wal_pipeline;
mod write_queue;

use bytes::Bytes;
use quorate_consensus::{
    Consensus, Entry, EntryKind, Membership, MembershipChange, MembershipEntry, Observation, Role,
};
use quorate_ids::{ClusterTime, LogIndex, MemberId, Monotonic, WallTime};

use self::backlog::ApplyBacklog;
pub use self::config::{LogLoopConfig, QueueLengths};
pub use self::erasure::ErasureInput;
use self::erasure::ErasureTracker;
use self::handover::LeadershipHandover;
use self::lifecycle::Lifecycle;
use self::membership::{LearnerAction, MembershipManager};
use self::outbox::Outbox;
use self::proposer::Proposer;
use self::quorum_loss::QuorumLossReporter;
use self::read_queue::{PendingRead, ReadQueue};
use self::recovery::Recovery;
pub use self::skips::skipped_by;
use self::snapshots::SnapshotTracker;
use self::space::DiskSpaceTracker;
use self::stalls::StallTracker;
use self::startup::Startup;
use self::status::StatusPublisher;
use self::ticker::Ticker;
use self::transport::RaftTransport;
use self::versions::VersionGate;
use self::wal_pipeline::WalPipeline;
use self::write_queue::{Expiry, WriteQueue};
use crate::envelope::Envelope;
use crate::event::MemberEvent;
use crate::log_view::LogView;
use crate::membership::{MemberList, MembershipRequest, MoveKind};
use crate::mutants::planted;
use crate::peering::feature_versions::FeatureVersions;
use crate::pipeline::clock::TimestampAllocator;
use crate::pipeline::divergence::DivergenceDetector;
use crate::pipeline::proposals::ProposalRequest;
use crate::pipeline::replay::ReplayTracker;
use crate::pipeline::{ApplyInput, CurrentTime, Effect, LeaderQuery, LogInput, StageOutput};
use crate::request::{ReplicaStatus, RequestError};
use crate::statistics::ReplicationStatistics;

/// A stalled member waits this many more election timeouts before it campaigns. It cannot refrain entirely,
/// because all members may be stalled, or only this one may have the entries that a leader needs.
const STALLED_CAMPAIGN_DELAY_TIMEOUTS: usize = 5;

/// The stage that runs Raft. Inputs arrive through [`Self::step`], and [`Self::run_iteration`] runs one
/// iteration.
pub struct LogLoop {
    config: LogLoopConfig,
    consensus: Consensus,
    out: Outbox,

    // The path of a request.
    writes: WriteQueue,
    reads: ReadQueue,
    clock: TimestampAllocator,
    wal: WalPipeline,
    transport: RaftTransport,
    backlog: ApplyBacklog,

    // The cluster.
    membership: MembershipManager,
    versions: VersionGate,
    snapshots: SnapshotTracker,
    space: DiskSpaceTracker,
    stalls: StallTracker,
    table_hashes: DivergenceDetector,
    /// One entry for each move whose [`LogInput::OldProcessDisconnected`] is outstanding.
    replaced_peers: Vec<MemberId>,

    // This member.
    /// The peer URLs at which this process runs, which the member list may not have yet.
    advertised_urls: Vec<String>,
    may_campaign: bool,
    ticker: Ticker,
    startup: Startup,
    handover: LeadershipHandover,
    lifecycle: Lifecycle,
    recovery: Recovery,
    erasure: ErasureTracker,
    status: StatusPublisher,
    quorum_loss: QuorumLossReporter,
}

impl LogLoop {
    /// Creates the log loop from recovered state. `timestamps` are the greatest that the member has applied.
    #[must_use]
    pub fn new(
        config: LogLoopConfig,
        consensus: Consensus,
        members: MemberList,
        membership: Membership,
        versions: FeatureVersions,
        timestamps: (ClusterTime, WallTime),
        now: CurrentTime,
    ) -> Self {
        let recovered = consensus.status();
        let timeout_nanos = config.election_timeout_nanos;
        let replay = ReplayTracker::new(recovered.last_index, recovered.commit, timeout_nanos, now.monotonic);
        let mut out = Outbox::default();
        let membership = MembershipManager::new(&config, members, membership, &mut out);
        let mut this = Self {
            writes: WriteQueue::new(&config),
            reads: ReadQueue::new(&config),
            clock: TimestampAllocator::new(timestamps.0, timestamps.1),
            wal: WalPipeline::new(recovered.last_index, timeout_nanos),
            transport: RaftTransport::new(&config),
            backlog: ApplyBacklog::new(&config, recovered.applied),
            versions: VersionGate::new(&config, versions),
            snapshots: SnapshotTracker::default(),
            space: DiskSpaceTracker::new(&config),
            stalls: StallTracker::new(&config),
            table_hashes: DivergenceDetector::default(),
            replaced_peers: Vec::new(),
            advertised_urls: Vec::new(),
            may_campaign: true,
            quorum_loss: QuorumLossReporter::new(timeout_nanos),
            ticker: Ticker::new(&config, now.monotonic),
            startup: Startup::new(&config, membership.membership_state(), &consensus, now.monotonic),
            handover: LeadershipHandover::new(&config),
            lifecycle: Lifecycle::default(),
            recovery: Recovery::new(&config),
            erasure: ErasureTracker::default(),
            status: StatusPublisher::new(replay),
            membership,
            config,
            consensus,
            out,
        };
        this.recovery.skips.record_appended(&this.consensus.log().1, &mut this.out);
        this.leave_if_removed();
        if this.consensus.is_observed() {
            this.out.push(Effect::Event(MemberEvent::Consensus(Observation::Follower { leader: None })));
        }
        this.startup.elect_early_if_ready(this.membership.raft_membership(), &mut this.consensus);
        this
    }

    /// Returns when the next iteration is due if no input arrives.
    #[must_use]
    pub fn next_iteration_at(&self) -> Monotonic {
        let deadlines = [self.writes.next_deadline(), self.transport.next_deadline()].into_iter().flatten();
        deadlines.filter(|_| self.participates_in_raft()).fold(self.ticker.wake_at(), Monotonic::min)
    }

    /// Returns whether a leader that starts an iteration at `now` is so late that it has missed a heartbeat.
    #[must_use]
    pub fn missed_heartbeat(&self, now: CurrentTime) -> bool {
        self.status().is_leader && self.ticker.is_late(now.monotonic)
    }

    /// Returns the status as of the end of the last iteration.
    #[must_use]
    pub fn status(&self) -> &ReplicaStatus {
        self.status.current()
    }

    /// Returns the replication statistics.
    #[must_use]
    pub fn statistics(&self, now: CurrentTime) -> ReplicationStatistics {
        self.transport.statistics(now.monotonic)
    }

    /// Returns the current queue lengths.
    #[must_use]
    pub fn queues(&self) -> QueueLengths {
        QueueLengths {
            requests: self.writes.open_requests(),
            requests_to_send: self.writes.send_queue_slots(),
            reads: self.reads.count(),
            expiries: self.writes.pending_expiries(),
            applying: self.backlog.unapplied_entries(),
            applying_bytes: self.backlog.unapplied_bytes(),
            deferred_entries: self.backlog.undispatched_entries(),
            log_bytes: self.consensus.log_bytes(),
        }
    }

    /// Accepts one input. This is cheap, because [`Self::run_iteration`] does most of the work.
    pub fn step(&mut self, input: LogInput, now: CurrentTime) {
        if !matches!(input, LogInput::Frame { .. }) {
            self.ticker.record_activity();
        }
        let out = &mut self.out;
        match input {
            // Clients and operators.
            LogInput::Propose { seq, model, share, command } => {
                self.accept_write(seq, ProposalRequest::Command { model, share, command }, now)
            }
            LogInput::ChangeMembership { seq, request } => {
                self.accept_write(seq, ProposalRequest::Membership(request), now)
            }
            LogInput::Read { seq } => self.accept_read(PendingRead::Read { seq }),
            LogInput::Query { seq, query } => {
                self.accept_read(PendingRead::LeaderQuery(LeaderQuery {
                    origin: self.config.origin(seq),
                    query,
                }));
            }
            LogInput::TransferLeadership { to } => {
                self.handover.request_transfer(to, &mut self.consensus, now.monotonic, out)
            }
            LogInput::ReadLog { seq, from, entries_max } => self.read_log(seq, from, entries_max),
            LogInput::Statistics { seq } => {
                out.push(Effect::RespondStatistics {
                    seq,
                    statistics: self.transport.statistics(now.monotonic),
                });
            }
            LogInput::Checkpoint => out.push(ApplyInput::CheckpointNow),
            LogInput::Stop => self.handover.begin_shutdown(),

            // Peers.
            LogInput::Frame { from, frame } => self.receive_frame(from, frame, now),
            LogInput::Reachable { peer } => self.peer_connected(peer, now),
            LogInput::Unreachable { to } => self.peer_disconnected(to),
            LogInput::RejectedByPeer { peer: by } => {
                self.membership.on_rejected_by_peer(by, now.monotonic, out)
            }
            LogInput::PeerWasWiped { member } => self.membership.record_wiped_peer(member),
            LogInput::PeerSeen { member, incarnation } => {
                self.membership.record_handshake(member, incarnation)
            }
            LogInput::UnknownPeer { member, incarnation } => {
                self.membership.unknown_peer_connected(member, incarnation, now.monotonic, out);
            }
            LogInput::MembersReported { reporter: by, members } => self.receive_member_list(by, &members),
            LogInput::JoinRequest { request_id, request, is_admitting } => {
                self.respond_to_join_request(request_id, request, is_admitting, now)
            }
            LogInput::OfferRejected { member } => self.on_offer_rejected(member, now),
            LogInput::OldProcessDisconnected { member } => self.on_old_process_disconnected(member),

            // The other stages.
            LogInput::Written { number } => self.batch_written(number, now),
            LogInput::Applied { index } => self.entries_applied(index),
            LogInput::ApplyPaused { entry, members } => self.on_apply_paused(entry, members, now),
            LogInput::LeaderStateDropped { term, has_panicked } => {
                self.on_leader_state_dropped(term, has_panicked, now)
            }
            LogInput::CheckpointPanicked => self.recovery.record_checkpoint_panic(),
            LogInput::Expire { term, model, command } => {
                self.writes.accept_expiry(Expiry { term, model, command })
            }
            LogInput::Hashed { index, hash } => self.share_table_hash(index, hash),
            LogInput::MemtablePressure(are_full) => self.backlog.set_memtables_full(are_full),
            LogInput::Checkpointed { point, membership } => self.compact_log(point, membership),
            LogInput::Erasure(input) => self.on_erasure_input(input, now),
            LogInput::SnapshotFetched { from, point, generation } => {
                self.on_snapshot_fetched(from, point, generation)
            }
            LogInput::SnapshotFailed { from, point } => self.snapshots.fetch_failed(from, point, out),
            LogInput::Installed { point, members, timestamps: snapshot_timestamps, non_empty_tables } => {
                self.clock.committed(snapshot_timestamps.0, snapshot_timestamps.1);
                self.snapshot_installed(point, members, &non_empty_tables, now);
            }
            LogInput::Failed { reason } => self.fail(reason),
            LogInput::Stalled(is_stalled) => self.stalls.record_watchdog_report(is_stalled),

            // Disk space.
            LogInput::NoSpace => self.space.set_wal_blocked(true),
            LogInput::StoreNoSpace(is_blocked) => self.space.set_checkpoint_blocked(is_blocked),
            LogInput::LogSpace(space) => {
                self.space.set_wal_space(space);
                self.update_space(now);
            }
            LogInput::StoreSpace(space) => {
                self.space.set_store_space(space);
                self.update_space(now);
            }
            LogInput::SnapshotNoSpace { point, bytes, free_bytes } => {
                self.space.record_oversized_snapshot(point, bytes, free_bytes);
                self.update_space(now);
            }
        }
    }

    /// Runs one iteration: does the work that the inputs since the last iteration require, and returns the
    /// outputs.
    pub fn run_iteration(&mut self, now: CurrentTime) -> Vec<StageOutput> {
        if self.participates_in_raft() {
            self.recover(now);
            self.update_stalls(now);
            self.tick(now);
            self.handover.step_down_if_needed(
                &mut self.consensus,
                self.membership.raft_membership(),
                &self.space,
                &self.stalls,
                now.monotonic,
                &mut self.out,
            );
            self.advance_erasure(now);
            self.dispatch_writes(now);
            self.reads.start_round(&mut self.consensus, now.monotonic);
            self.drain_consensus(now);
            if self.reads.needs_round() {
                // These reads arrived during the round that has just ended.
                self.reads.start_round(&mut self.consensus, now.monotonic);
                self.drain_consensus(now);
            }
            self.flush_wal(now);
            self.transport.send_due(now.monotonic, &mut self.out);
            self.merge_if_drained();
        } else {
            self.ticker.skip_to(now.monotonic);
        }
        self.transport.end_iteration();
        self.ticker.plan_sleep(self.is_leader(), self.backlog.committed() == self.wal.last_index());
        events::publish_observations(&mut self.consensus, self.membership.membership_state(), &mut self.out);
        self.publish_status(now);
        self.assert_invariants();
        self.out.take()
    }

    /// Passes the ticks that are due to Raft and, if there were any, runs the periodic tasks.
    fn tick(&mut self, now: CurrentTime) {
        let ticks = self.ticker.take_due_ticks(now.monotonic);
        if ticks == 0 {
            return;
        }
        let is_waiting = self.startup.is_waiting() || !self.may_campaign || self.awaits_own_move();
        for _ in 0..ticks {
            // A follower with a stalled disk must not start an election.
            if !is_waiting && (self.is_leader() || !self.wal.is_stalled(now.monotonic)) {
                self.consensus.tick();
            }
        }
        self.transport.require_heartbeats();
        self.writes.resume_forwarding();
        self.finish_bootstrap_wait(now);
        self.writes.reject_timed_out(self.has_leader(), now.monotonic, &mut self.out);
        if self.is_leader() {
            self.snapshots.retry_stalled_offers(&mut self.consensus, now.monotonic);
        }
        self.maintain_membership(now);
        self.quorum_loss.tick(self.has_leader(), self.membership.membership_state(), now.monotonic);
        self.versions.tick(self.membership.membership_state(), now.monotonic, &mut self.out);
        self.update_space(now);
    }

    fn maintain_membership(&mut self, now: CurrentTime) {
        for action in self.membership.review_learners(&self.consensus, now.monotonic) {
            match action {
                LearnerAction::Propose(request) => {
                    self.proposer().propose_internal(request, now);
                }
                LearnerAction::Invite { urls, offer } => self.out.push(Effect::SendOffer { urls, offer }),
            }
        }
        for (id, incarnation) in self.membership.unreplicated_incarnations(&self.consensus) {
            if self.proposer().propose_internal(MembershipRequest::RecordIncarnation { id, incarnation }, now)
            {
                self.membership.mark_incarnation_proposed(id);
            }
        }
        self.membership.poll_for_removal(self.has_leader(), now.monotonic, &mut self.out);
    }

    fn update_stalls(&mut self, now: CurrentTime) {
        let is_wal_stalled = self.wal.is_stalled(now.monotonic);
        self.stalls.update(is_wal_stalled, self.membership.membership_state(), now.monotonic, &mut self.out);
        let holds_back = self.stalls.is_stalled() && !planted!(CampaignWhileStalled);
        self.consensus.set_campaign_delay(if holds_back { STALLED_CAMPAIGN_DELAY_TIMEOUTS } else { 0 });
    }

    fn update_space(&mut self, now: CurrentTime) {
        let voters = &self.membership.raft_membership().voters;
        self.space.update(&self.consensus, voters, &self.backlog, now.monotonic, &mut self.out);
    }

    fn accept_write(&mut self, seq: u64, request: ProposalRequest, now: CurrentTime) {
        let rejection = self.lifecycle.rejection(self.membership.membership_state());
        let rejection = rejection
            .or_else(|| self.recovery.rejection().filter(|_| !request.ends_pause()))
            .or_else(|| self.space.rejects(&request, &self.backlog).then_some(RequestError::NoSpace));
        self.writes.accept(seq, request, rejection, now.monotonic, &mut self.out);
    }

    fn accept_read(&mut self, read: PendingRead) {
        let index = self.backlog.applied();
        match read {
            PendingRead::Read { seq } if planted!(SkipReadRound) => {
                self.out.push(ApplyInput::Reads { seqs: vec![seq], index });
            }
            PendingRead::LeaderQuery(query) if planted!(ConfirmLeaseAlone) && self.is_leader() => {
                let term = self.consensus.leadership().2;
                self.out.push(ApplyInput::Queries { queries: vec![query], index, term });
            }
            _ => match self
                .lifecycle
                .rejection(self.membership.membership_state())
                .or(self.recovery.rejection())
            {
                None => self.reads.accept(read, &mut self.out),
                Some(error) => self.reads.reject(read, error, &mut self.out),
            },
        }
    }

    fn read_log(&mut self, seq: u64, from: LogIndex, entries_max: usize) {
        let view = LogView {
            first: self.consensus.status().first_index,
            last: self.wal.last_index(),
            committed: self.backlog.committed(),
            entries: events::view_entries(&self.consensus, from, entries_max),
        };
        self.out.push(Effect::RespondLog { seq, view });
    }

    fn dispatch_writes(&mut self, now: CurrentTime) {
        let (writes, mut proposer) = self.split_for_proposing();
        writes.dispatch(&mut proposer, now);
    }

    fn proposer(&mut self) -> Proposer<'_> {
        self.split_for_proposing().1
    }

    /// Borrows the write queue and the parts that it proposes to at the same time.
    fn split_for_proposing(&mut self) -> (&mut WriteQueue, Proposer<'_>) {
        let proposer = Proposer {
            config: &self.config,
            membership_state: self.membership.membership_state(),
            backlog: &self.backlog,
            snapshots: &self.snapshots,
            space: &self.space,
            consensus: &mut self.consensus,
            clock: &mut self.clock,
            versions: &mut self.versions,
            transport: &mut self.transport,
            recovery: &mut self.recovery,
            out: &mut self.out,
        };
        (&mut self.writes, proposer)
    }

    /// Stops this member permanently.
    fn fail(&mut self, reason: String) {
        if let Some(error) = self.lifecycle.fail(reason) {
            self.reject_all_requests(&error);
        }
    }

    fn leave_if_removed(&mut self) {
        if self.membership.reveals_own_removal(self.membership.members()) {
            self.leave(self.membership.members().clone());
        }
    }

    /// Stops serving clients. `members` is a list from which this member was removed.
    fn leave(&mut self, members: MemberList) {
        self.reject_all_requests(&lifecycle::removed_error());
        self.membership.begin_leaving(members, &mut self.out);
    }

    fn reject_all_requests(&mut self, error: &RequestError) {
        self.writes.reject_all(error, &mut self.out);
        self.reads.reject_all(error, &mut self.out);
    }

    fn publish_status(&mut self, now: CurrentTime) {
        let (role, leader, term) = self.consensus.leadership();
        let peering = self.membership.membership_state();
        let applied = self.backlog.applied();
        let status = ReplicaStatus {
            leader: leader.filter(|_| !self.lifecycle.has_failed() && !peering.is_removed()),
            is_leader: role == Role::Leader,
            is_learner: peering.membership.is_learner(self.config.identity.member),
            term,
            committed: self.backlog.committed(),
            applied,
            last_index: self.wal.last_index(),
            failed: self.lifecycle.failure().map(str::to_owned),
            no_space: self.space.is_exhausted(&self.backlog) || self.space.is_full(),
            replayed: self.status.update_replay(applied, leader.is_some(), now.monotonic),
            paused: self.recovery.paused_entry().cloned(),
            is_checkpoint_failing: self.recovery.is_checkpoint_failing(),
        };
        self.status.publish(status, &mut self.out);
    }

    /// Checks the invariants that hold between iterations.
    fn assert_invariants(&self) {
        assert!(self.backlog.committed() <= self.wal.last_index(), "committed entries are in the log");
        self.backlog.assert_invariants(self.snapshots.is_installing());
        self.wal.assert_invariants(self.snapshots.is_installing());
    }

    fn is_leader(&self) -> bool {
        is_leader(&self.consensus)
    }

    fn has_leader(&self) -> bool {
        self.consensus.leadership().1.is_some()
    }

    fn participates_in_raft(&self) -> bool {
        self.lifecycle.participates_in_raft(self.membership.membership_state())
    }

    /// Simulates a restart with a binary that supports `kinds`.
    #[cfg(test)]
    pub(crate) fn set_command_kinds(&mut self, kinds: crate::command_kinds::CommandKinds) {
        self.versions.set_supported(kinds);
    }
}

fn is_leader(consensus: &Consensus) -> bool {
    consensus.leadership().0 == Role::Leader
}

/// Decodes the envelope of `entry`. Returns `None` for an empty entry, which has no envelope.
#[must_use]
pub fn envelope_of(entry: &Entry) -> Option<Result<Envelope, String>> {
    let decode = |data: &Bytes| Envelope::decode(data).map_err(|error| error.to_string());
    match entry.kind {
        EntryKind::Empty => None,
        EntryKind::Command => Some(decode(&entry.data)),
        EntryKind::Membership => Some(
            MembershipEntry::decode(&entry.data)
                .map_err(|error| error.to_string())
                .and_then(|membership| decode(&membership.context)),
        ),
    }
}

/// Returns the change to the Raft configuration that `request` implies, if any.
fn membership_change_of(request: &MembershipRequest) -> Option<MembershipChange> {
    match request {
        MembershipRequest::Add { id, is_learner: true, .. } | MembershipRequest::Join { id, .. } => {
            Some(MembershipChange::AddLearner(*id))
        }
        MembershipRequest::Add { id, is_learner: false, .. } => Some(MembershipChange::AddVoter(*id)),
        MembershipRequest::Remove { id } => Some(MembershipChange::Remove(*id)),
        MembershipRequest::Promote { id } => Some(MembershipChange::Promote(*id)),
        MembershipRequest::Demote { id, .. } | MembershipRequest::Move { id, kind: MoveKind::Voter, .. } => {
            Some(MembershipChange::Demote(*id))
        }
        MembershipRequest::Update { .. }
        | MembershipRequest::Move { .. }
        | MembershipRequest::Publish { .. }
        | MembershipRequest::SkipEntry { .. }
        | MembershipRequest::RecordIncarnation { .. } => None,
    }
}
