//! The log loop: consensus, peers and ticks. It never waits for a disk and never runs `apply`.
//!
//! Invariants:
//!
//! - One batch is with the log writer at a time; what arrives meanwhile is the next. Messages that promise durability
//!   leave only once the batch that makes them true is written.
//! - Entries go to the apply stage in order, without a gap, and only after they are committed.
//! - Membership requests are judged here when they are committed, from the list as of that place in the log. That it is
//!   committed is made durable at once: others may do without a member that this one could not do without.

mod founders;
mod joins;
mod known;
mod levels;
mod news;
mod observing;
mod peers;
mod queues;
mod replication;
mod requests;
mod snapshots;
mod space;
mod time;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::{
    Consensus, Entry, EntryKind, Membership, MembershipChange, MembershipEntry, Message, MessageKind,
    Observation, ProposeError, ReadOutcome, ReplicationState, Role, StepError,
};
use quorate_ids::{
    ClusterTime, Identity, Incarnation, LogIndex, MemberId, Monotonic, Origin, Term, WallTime,
};
use quorate_models::ModelId;

pub use self::queues::Queues;
use crate::envelope::Envelope;
use crate::event::Event;
use crate::frame::{ForwardRefusal, Forwarded, ForwardedBody, Frame, Lane, SnapshotPoint};
use crate::joining::Admits;
use crate::kinds::{Kinds, Level};
use crate::membership::{MemberList, MembershipRequest};
use crate::mutants::planted;
use crate::opening::FOUNDING_INDEX;
use crate::pipeline::batching::{Flight, Lingering};
use crate::pipeline::clock::Stamper;
use crate::pipeline::divergence::{Comparison, Divergence};
use crate::pipeline::offers::Offers;
use crate::pipeline::proposals::{Proposals, Request};
use crate::pipeline::reads::Reads;
use crate::pipeline::replay::Replay;
use crate::pipeline::traffic::Traffic;
use crate::pipeline::{
    ApplyInput, Asked, Committed, Effect, LogBatch, LogInput, Now, Output, TransferInput, Verdict,
};
use crate::request::{MembershipRefusal, RequestError, Status};
use crate::roster::Roster;
use crate::roster::amnesia::Amnesia;
use crate::roster::founders::Inquiry;
use crate::roster::leaving::Leaving;
use crate::roster::levels::Levels;
use crate::roster::quorums::quorum;
use crate::statistics::Statistics;

/// Bounds and times of the log loop.
#[derive(Clone, Debug)]
pub struct LogLoopConfig {
    pub identity: Identity,
    /// New at every start of the member.
    pub start: u64,
    pub tick_nanos: u64,
    pub election_timeout_nanos: u64,
    /// How long a message may wait for another that makes it needless; requests wait up to three times as long for a batch.
    pub linger_nanos: u64,
    /// Notices of commits wait only once so many batches have followed each other closely: who writes a little and then looks
    /// at a follower finds no delay.
    pub linger_after_batches: u32,
    /// Once nothing but heartbeats happened for so many ticks, up to three are taken at a time, with one heartbeat.
    pub rest_after_ticks: u32,
    /// Requests of this member's clients whose outcome is not known yet.
    pub proposals_max: usize,
    pub proposal_bytes_max: usize,
    pub reads_max: usize,
    /// After this long a request is given up; its client has gone by then.
    pub request_timeout_nanos: u64,
    /// Committed entries that may wait for the apply stage before the member takes no more.
    pub apply_lag_entries_max: u64,
    pub apply_lag_bytes_max: usize,
    /// Bytes of log that stay in memory and on disk beyond what a checkpoint needs, for followers that lag.
    pub log_retained_bytes: usize,
    pub admits: Admits,
    pub learners_max: usize,
    /// Make every learner a voter once it has caught up. Those that joined by request to vote are in any case.
    pub promote_learners: bool,
    /// Do not let the first election wait for a whole timeout; only with elections that ask tentatively first.
    pub hasten_start: bool,
    /// Refuse membership changes that would leave too few started members.
    pub strict_membership: bool,
    /// Let founders that were never met say first whether this cluster is founded already. See `roster/founders.rs`.
    pub checks_founding: bool,
    /// What this program knows of what may stand in the log.
    pub kinds: Kinds,
}

/// What waits for a quorum to confirm the leader.
#[derive(Clone, Copy, Debug)]
enum Confirm {
    Read { seq: u64 },
    Question(Asked),
}

/// What became durable with a batch, for consensus.
#[derive(Debug, Default)]
struct AfterWrite {
    ready_number: Option<u64>,
    messages: Vec<Message>,
    install: Option<(SnapshotPoint, u64)>,
    /// A member list whose place in the log is durable as committed once this batch is.
    members: Option<Arc<MemberList>>,
}

struct InFlight {
    number: u64,
    since: Monotonic,
    after: AfterWrite,
}

/// A snapshot message that waits for the files it stands for.
struct Fetching {
    from: MemberId,
    point: SnapshotPoint,
    message: Message,
}

/// The stage that runs consensus.
pub struct LogLoop {
    config: LogLoopConfig,
    consensus: Consensus,
    roster: Roster,
    stamper: Stamper,
    proposals: Proposals,
    reads: Reads<Confirm>,
    /// What models let run out, to be proposed.
    expiries: VecDeque<(Term, ModelId, Bytes)>,
    next_tick: Monotonic,
    /// The leader was heard since the last tick.
    ticks_ride: bool,
    /// Since anything but heartbeats happened.
    idle_ticks: u32,
    /// So many ticks are slept through, and taken with the next.
    resting_ticks: u64,
    /// This turn has heartbeats that all followers need.
    beats: bool,
    flight: Flight,
    /// Requests wait for the flight, until then at most.
    held_until: Option<Monotonic>,
    /// What followers forwarded, and under which term. Beyond a turn it waits only for the flight.
    forwarded: Vec<(MemberId, Term, Vec<Forwarded>)>,
    lingering: Lingering,
    batch: LogBatch,
    batch_needs_write: bool,
    after: AfterWrite,
    in_flight: Option<InFlight>,
    batches: u64,
    /// Handed to the apply stage and not reported back: entries, with bytes.
    applying: VecDeque<(LogIndex, usize)>,
    applying_bytes: usize,
    applied: LogIndex,
    committed: LogIndex,
    last_index: LogIndex,
    replay: Replay,
    fetching: Option<Fetching>,
    /// Stepped into consensus; if its next ready does not take it, it was stale.
    fetched: Option<(SnapshotPoint, u64)>,
    offers: Offers,
    comparison: Comparison,
    /// The generation that the apply stage switches to.
    installing: Option<u64>,
    /// Committed while the apply stage installs a snapshot: judged once its member list is known.
    unjudged: Vec<Entry>,
    transfer_since: Option<Monotonic>,
    no_space: bool,
    store_no_space: bool,
    front_tight: bool,
    /// The leader had no room for what this follower forwarded: it is asked again at the next tick.
    leader_is_full: bool,
    space: space::SpaceBook,
    failed: Option<String>,
    stopping: bool,
    levels: Levels,
    /// When this member says its level again.
    next_tell: Monotonic,
    traffic: Traffic,
    /// The peers that this member reaches, until its first election need not be hastened any more.
    starting: Option<BTreeSet<MemberId>>,
    giving_up: Option<joins::GivingUp>,
    given_up: bool,
    said: Status,
    out: Vec<Output>,
}

impl LogLoop {
    #[must_use]
    pub fn new(
        config: LogLoopConfig,
        consensus: Consensus,
        members: MemberList,
        membership: Membership,
        levels: Levels,
        stamps: (ClusterTime, WallTime),
        now: Now,
    ) -> Self {
        let found = consensus.status();
        let (applied, last_index) = (found.applied, found.last_index);
        let replay = Replay::of(last_index, found.commit, config.election_timeout_nanos, now.monotonic);
        let mut this = Self {
            proposals: Proposals::new(config.proposals_max, config.proposal_bytes_max),
            reads: Reads::new(config.start, config.reads_max),
            expiries: VecDeque::new(),
            stamper: Stamper::new(stamps.0, stamps.1),
            next_tick: now.monotonic.plus(config.tick_nanos),
            ticks_ride: false,
            idle_ticks: 0,
            resting_ticks: 0,
            beats: false,
            flight: Flight::new(config.linger_nanos),
            held_until: None,
            forwarded: Vec::new(),
            lingering: Lingering::new(config.linger_nanos, config.linger_after_batches),
            roster: Roster::new(config.identity, members, membership),
            config,
            consensus,
            batch: LogBatch::default(),
            batch_needs_write: false,
            after: AfterWrite::default(),
            in_flight: None,
            batches: 0,
            applying: VecDeque::new(),
            applying_bytes: 0,
            applied,
            committed: applied,
            last_index,
            replay,
            fetching: None,
            fetched: None,
            offers: Offers::default(),
            comparison: Comparison::default(),
            installing: None,
            unjudged: Vec::new(),
            transfer_since: None,
            no_space: false,
            store_no_space: false,
            front_tight: false,
            leader_is_full: false,
            space: space::SpaceBook::default(),
            failed: None,
            stopping: false,
            levels,
            next_tell: Monotonic::default(),
            traffic: Traffic::default(),
            starting: Some(BTreeSet::new()),
            giving_up: None,
            given_up: false,
            said: Status::default(),
            out: Vec::new(),
        };
        this.say_members(this.roster.kept.clone());
        this.out.push(Effect::MembersKept(this.roster.kept.clone()).into());
        this.leave_if_removed();
        if this.consensus.is_observed() {
            this.out.push(Effect::Event(Event::Consensus(Observation::Follower { leader: None })).into());
        }
        this.ask_founders(now);
        this.start_early();
        this
    }

    /// When the loop wants its next turn even if nothing arrives.
    #[must_use]
    pub fn next_turn(&self) -> Monotonic {
        // While heartbeats come, each brings the turn that a tick needs.
        let slack_nanos = if self.ticks_ride { self.config.tick_nanos * 3 / 2 } else { 0 };
        let held = [self.held_until, self.lingering.next_due()].into_iter().flatten();
        let held = held.filter(|_| self.takes_part());
        held.fold(self.wakes_at().plus(slack_nanos), Monotonic::min)
    }

    /// Of this run's request `seq`; 0 names none: nobody waits for it.
    fn origin(&self, seq: u64) -> Origin {
        Origin { member: self.config.identity.member, start: self.config.start, seq }
    }

    fn takes_part(&self) -> bool {
        self.failed.is_none() && !self.roster.removed && !self.given_up
    }

    /// Whether a leader begins its turn so late that a heartbeat was left out.
    #[must_use]
    pub fn missed_heartbeat(&self, now: Now) -> bool {
        self.said.is_leader && now.monotonic.since(self.wakes_at()) > self.config.tick_nanos
    }

    #[must_use]
    pub fn status(&self) -> &Status {
        &self.said
    }

    /// What is counted of appends.
    #[must_use]
    pub fn statistics(&self, now: Now) -> Statistics {
        self.traffic.statistics(now.monotonic)
    }

    /// Takes one input in. Cheap: the work is done in [`Self::turn`].
    pub fn step(&mut self, input: LogInput, now: Now) {
        if !matches!(input, LogInput::Frame { .. }) {
            self.idle_ticks = 0;
        }
        match input {
            LogInput::Propose { seq, model, command } => {
                self.accept(seq, Request::Command { model, command }, now)
            }
            LogInput::ChangeMembership { seq, request } => {
                self.accept(seq, Request::Membership(request), now)
            }
            LogInput::Read { seq } => self.accept_read(Confirm::Read { seq }),
            LogInput::Ask { seq, question } => {
                self.accept_read(Confirm::Question(Asked { asker: self.origin(seq), question }));
            }
            LogInput::Expire { term, model, command } => self.expiries.push_back((term, model, command)),
            LogInput::TransferLeadership { to } => self.transfer(to, now),
            LogInput::ReadLog { seq, from, entries_max } => self.read_log(seq, from, entries_max),
            LogInput::Statistics { seq } => {
                let statistics = self.statistics(now);
                self.out.push(Effect::AnswerStatistics { seq, statistics }.into());
            }
            LogInput::Checkpoint => self.out.push(ApplyInput::CheckpointNow.into()),
            LogInput::Frame { from, frame } => self.frame(from, frame, now),
            LogInput::Reachable { peer } => self.reachable(peer, now),
            LogInput::ShutOut { by } => self.shut_out(by, now),
            LogInput::CameBackEmpty { member } => self.came_back_empty(member),
            LogInput::Unreachable { to } => {
                self.levels.lost(to);
                self.traffic.lost(to);
                self.consensus.report_unreachable(to);
            }
            LogInput::Written { number } => self.written(number, now),
            LogInput::NoSpace => self.no_space = true,
            LogInput::Applied { index } => self.applied(index),
            LogInput::Hashed { index, hash } => self.hashed(index, hash),
            LogInput::FrontTight(tight) => self.front_tight = tight,
            LogInput::StoreNoSpace(full) => self.store_no_space = full,
            LogInput::LogSpace(space) => self.own_space(space, self.space.store, now),
            LogInput::StoreSpace(space) => self.own_space(self.space.log, space, now),
            LogInput::Checkpointed { point, membership } => self.checkpointed(point, membership),
            LogInput::SnapshotFetched { from, point, generation } => {
                self.snapshot_fetched(from, point, generation)
            }
            LogInput::SnapshotHasNoRoom { point, bytes, room } => {
                self.snapshot_has_no_room(point, (bytes, room), now);
            }
            LogInput::SnapshotFailed { from, point } => self.snapshot_failed(from, point),
            LogInput::Installed { point, members, stamps, filled } => {
                self.stamper.settled(stamps.0, stamps.1);
                match self.config.kinds.shown_by(&filled) {
                    Ok(level) => self.levels.logged(level),
                    Err(table) => self.fail(format!("a snapshot has {table}")),
                }
                self.installed(point, members);
                if let (Role::Leader, _, term) = self.consensus.leadership() {
                    self.lead_time(term, now);
                }
            }
            LogInput::JoinQuestion { ask, question, hosts } => self.join_question(ask, question, hosts, now),
            LogInput::Met { member, incarnation } => {
                self.roster.met.insert(member, incarnation);
                self.roster.emptied.remove(&member);
            }
            LogInput::Knocked { member, incarnation } => self.knocked(member, incarnation, now),
            LogInput::MembersTold { by, members } => self.members_told(by, &members),
            LogInput::InvitationRefused { member } => self.invitation_refused(member, now),
            LogInput::Failed { reason } => self.fail(reason),
            LogInput::Stop => self.stopping = true,
        }
    }

    /// Does everything that the inputs since the last turn ask for.
    pub fn turn(&mut self, now: Now) -> Vec<Output> {
        if self.takes_part() {
            self.tick(now);
            self.watch_the_disk(now);
            self.send_requests(now);
            self.read_round(now);
            self.drain_consensus(now);
            if self.reads.wants_round() {
                // Those that came during the round which has just ended.
                self.read_round(now);
                self.drain_consensus(now);
            }
            self.flush(now);
            self.send_lingering(now);
            self.give_up_at_rest();
        } else {
            self.next_tick = now.monotonic.plus(self.config.tick_nanos);
        }
        self.beats = false;
        self.plan_rest();
        self.tell_observations();
        self.say_status(now);
        self.assert_invariants();
        std::mem::take(&mut self.out)
    }

    /// What holds between turns.
    fn assert_invariants(&self) {
        assert!(self.applied <= self.committed, "only what is committed is applied");
        assert!(self.committed <= self.last_index, "what is committed is in the log");
        match (self.applying.front(), self.applying.back()) {
            (Some((first, _)), Some((last, _))) => {
                assert!(self.applied < *first, "what is applied is waited for no more");
                assert!(*last <= self.committed, "the apply stage gets only what is committed");
            }
            _ => assert_eq!(self.applying_bytes, 0, "no entries have no bytes"),
        }
        if self.installing.is_none() {
            let unapplied = self.committed.0 - self.applied.0;
            assert_eq!(self.applying.len() as u64, unapplied, "all that is committed is on its way");
            assert!(self.unjudged.is_empty(), "committed entries wait for nothing but a snapshot");
            assert!(self.after.install.is_none(), "a snapshot is being installed until it is visible");
        }
        if let Some(write) = &self.in_flight {
            assert_eq!(write.number, self.batches, "the batch in flight is the newest");
        }
        if let (Some(first), Some(last)) = (self.batch.entries.first(), self.batch.entries.last()) {
            assert!(self.batch_needs_write, "entries are written");
            assert_eq!(last.index, self.last_index, "the next batch ends where the log does");
            assert_eq!(
                last.index.0 - first.index.0 + 1,
                self.batch.entries.len() as u64,
                "a batch has no gap"
            );
        }
        assert_eq!(self.batch.restart, self.after.install, "a snapshot is installed once the log names it");
    }

    fn say_status(&mut self, now: Now) {
        let (role, leader, term) = self.consensus.leadership();
        let replayed = self.replay.is_done(self.applied, leader.is_some(), now.monotonic);
        let me = self.config.identity.member;
        let said = Status {
            leader: leader.filter(|_| self.failed.is_none() && !self.roster.is_out()),
            is_leader: role == Role::Leader,
            is_learner: self.roster.membership.is_learner(me),
            term,
            committed: self.committed,
            applied: self.applied,
            last_index: self.last_index,
            failed: self.failed.clone(),
            no_space: self.is_out_of_space() || self.space.own().is_full(),
            replayed,
        };
        if said != self.said {
            if said.replayed && !self.said.replayed && self.replay.lacks(self.applied) {
                tracing::warn!(
                    applied = %self.applied,
                    "shows what it knows without a leader, having heard of none for ten election timeouts: that may lack what \
                     was committed last"
                );
            }
            assert!(said.term >= self.said.term, "terms do not go back");
            assert!(said.committed >= self.said.committed, "what is committed stays so");
            assert!(said.applied >= self.said.applied, "what is applied stays so");
            assert!(said.replayed || !self.said.replayed, "the log is replayed once");
            self.said = said.clone();
            self.out.push(Effect::Status(said).into());
        }
    }
}

/// The envelope of an entry that has one, or what is wrong with it.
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

/// What a request changes in consensus, if anything.
fn change_of(request: &MembershipRequest) -> Option<MembershipChange> {
    match request {
        MembershipRequest::Add { id, is_learner: true, .. } | MembershipRequest::Join { id, .. } => {
            Some(MembershipChange::AddLearner(*id))
        }
        MembershipRequest::Add { id, is_learner: false, .. } => Some(MembershipChange::AddVoter(*id)),
        MembershipRequest::Remove { id } => Some(MembershipChange::Remove(*id)),
        MembershipRequest::Promote { id } => Some(MembershipChange::Promote(*id)),
        MembershipRequest::Demote { id, .. } => Some(MembershipChange::Demote(*id)),
        MembershipRequest::Update { .. }
        | MembershipRequest::Publish { .. }
        | MembershipRequest::Meet { .. } => None,
    }
}

/// Entries of a later turn replace those of an earlier one from their first index on.
fn append_entries(batch: &mut Vec<Entry>, entries: Vec<Entry>) {
    if let Some(first) = entries.first() {
        let keep = batch.partition_point(|entry| entry.index < first.index);
        batch.truncate(keep);
    }
    batch.extend(entries);
}
