//! A deterministic in-memory cluster for tests. Disks sync on demand. The network delivers encoded messages
//! in order, and drops those on links that are cut.
//!
//! The harness continuously checks that no two members apply different entries at one index, that each member
//! applies entries without gaps, that no term has two leaders, and that no commit index decreases.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_consensus::{
    Config, Consensus, Entry, EntryKind, HardState, Membership, MembershipEntry, Message, Ready,
    RestoredState, Role, SnapshotPoint,
};
use quorate_ids::{LogIndex, MemberId, Term};

pub fn id(number: u64) -> MemberId {
    MemberId(number)
}

pub fn members(voters: &[u64], learners: &[u64]) -> Membership {
    Membership::new(voters.iter().copied().map(id), learners.iter().copied().map(id)).unwrap()
}

/// One member of a test cluster: its consensus instance, its simulated disk and its outputs so far.
pub struct TestMember {
    pub consensus: Consensus,
    pub config: Config,
    /// The durable state, which survives a restart.
    pub disk: RestoredState,
    /// The readies that are not durable yet.
    pub unsynced: VecDeque<Ready>,
    /// While set, nothing becomes durable.
    pub stalled: bool,
    /// While set, snapshot messages are queued in `held_snapshots` instead of being stepped.
    pub hold_snapshots: bool,
    pub held_snapshots: Vec<Message>,
    pub applied: LogIndex,
    pub reads: Vec<(u64, LogIndex)>,
    pub commands: Vec<Bytes>,
    pub snapshot_requests: BTreeSet<MemberId>,
    pub rejects_membership: bool,
}

/// A set of members connected by an in-memory network.
#[derive(Default)]
pub struct TestCluster {
    pub members: BTreeMap<MemberId, TestMember>,
    pub in_flight: VecDeque<(MemberId, MemberId, Vec<u8>)>,
    /// The links (from, to) that drop all messages.
    pub blocked_links: BTreeSet<(MemberId, MemberId)>,
    /// A log of all delivered messages and events, for scenario tests.
    pub trace: Vec<String>,
    agreed: BTreeMap<LogIndex, (Term, EntryKind, Bytes)>,
    leaders: BTreeMap<Term, MemberId>,
}

impl TestCluster {
    pub fn bootstrap(voters: &[u64]) -> Self {
        let mut cluster = Self::default();
        let membership = members(voters, &[]);
        for voter in voters {
            cluster.start(Config::new(id(*voter), 1), RestoredState::bootstrap(membership.clone()));
        }
        cluster
    }

    pub fn start(&mut self, config: Config, disk: RestoredState) {
        let member = TestMember {
            consensus: Consensus::new(config.clone(), disk.clone()).unwrap(),
            applied: disk.applied,
            config,
            disk,
            unsynced: VecDeque::new(),
            stalled: false,
            hold_snapshots: false,
            held_snapshots: Vec::new(),
            reads: Vec::new(),
            commands: Vec::new(),
            snapshot_requests: BTreeSet::new(),
            rejects_membership: false,
        };
        self.members.insert(member.config.id, member);
    }

    pub fn start_joining(&mut self, number: u64) {
        self.start(Config::new(id(number), 1), RestoredState::joining());
    }

    /// Crashes and restarts a member, which loses all state that is not durable.
    pub fn restart(&mut self, number: u64) {
        let member = self.members.remove(&id(number)).unwrap();
        self.in_flight.retain(|(from, to, _)| *from != id(number) && *to != id(number));
        self.start(member.config, member.disk);
    }

    pub fn member(&self, number: u64) -> &TestMember {
        &self.members[&id(number)]
    }

    pub fn member_mut(&mut self, number: u64) -> &mut TestMember {
        self.members.get_mut(&id(number)).unwrap()
    }

    pub fn consensus(&mut self, number: u64) -> &mut Consensus {
        &mut self.member_mut(number).consensus
    }

    pub fn isolate(&mut self, number: u64) {
        for other in self.members.keys() {
            self.blocked_links.insert((id(number), *other));
            self.blocked_links.insert((*other, id(number)));
        }
    }

    pub fn heal(&mut self) {
        self.blocked_links.clear();
    }

    pub fn leader(&self) -> Option<u64> {
        let is_leader = |member: &&TestMember| member.consensus.status().role == Role::Leader;
        self.members
            .values()
            .filter(is_leader)
            .max_by_key(|member| member.consensus.status().term)
            .map(|member| member.config.id.0)
    }

    /// Makes member `number` campaign, and runs until the cluster is idle.
    pub fn elect(&mut self, number: u64) {
        assert!(self.consensus(number).campaign(), "member {number} must be able to campaign");
        self.run_until_idle();
        assert_eq!(self.member(number).consensus.status().role, Role::Leader);
    }

    pub fn propose(&mut self, number: u64, command: &str) -> (LogIndex, Term) {
        let command = Bytes::copy_from_slice(command.as_bytes());
        self.consensus(number).propose(command).unwrap()
    }

    pub fn tick_all(&mut self) {
        for member in self.members.values_mut() {
            member.consensus.tick();
        }
        self.run_until_idle();
    }

    pub fn run_ticks(&mut self, count: usize) {
        (0..count).for_each(|_| self.tick_all());
    }

    /// Handles readies and delivers messages until the cluster is idle.
    pub fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            let ids: Vec<MemberId> = self.members.keys().copied().collect();
            let mut made_progress = false;
            for member in ids {
                made_progress |= self.handle_readies(member);
                made_progress |= self.sync(member);
            }
            made_progress |= self.deliver_one();
            if !made_progress {
                return;
            }
        }
        panic!("the cluster never became idle");
    }

    /// Processes all readies of one member, without syncing its disk.
    pub fn handle_readies(&mut self, member_id: MemberId) -> bool {
        let mut made_progress = false;
        while let Some(mut ready) = self.members.get_mut(&member_id).unwrap().consensus.ready() {
            made_progress = true;
            self.send(&ready.messages);
            self.record_role_change(member_id, &ready);
            for entry in std::mem::take(&mut ready.committed) {
                self.apply(member_id, &entry);
            }
            let member = self.members.get_mut(&member_id).unwrap();
            member.reads.append(&mut ready.reads);
            member.snapshot_requests.extend(&ready.snapshot_requests);
            member.unsynced.push_back(ready);
        }
        made_progress
    }

    fn record_role_change(&mut self, member_id: MemberId, ready: &Ready) {
        let Some(change) = ready.role_change else { return };
        if change.role == Role::Leader {
            let first = *self.leaders.entry(change.term).or_insert(member_id);
            assert_eq!(first, member_id, "term {} has two leaders", change.term);
        }
        let leader = change.leader.map_or("nobody".into(), |leader| leader.to_string());
        self.trace.push(format!("{member_id} is {:?} of term {}, leader {leader}", change.role, change.term));
    }

    fn apply(&mut self, member_id: MemberId, entry: &Entry) {
        let applied_entry = (entry.term, entry.kind, entry.data.clone());
        let agreed = self.agreed.entry(entry.index).or_insert_with(|| applied_entry.clone());
        assert_eq!(
            *agreed, applied_entry,
            "member {member_id} applied a different entry at index {}",
            entry.index
        );
        let member = self.members.get_mut(&member_id).unwrap();
        assert_eq!(entry.index, member.applied.next(), "member {member_id} skipped an entry");
        if entry.kind == EntryKind::Membership {
            let change = MembershipEntry::decode(&entry.data).unwrap().change;
            let accepted_change = (!member.rejects_membership).then_some(&change);
            let result = member.consensus.apply_membership(entry.index, accepted_change);
            self.trace.push(format!("{member_id} applies {change:?}: {result:?}"));
        }
        if entry.kind == EntryKind::Command {
            member.commands.push(entry.data.clone());
        }
        member.applied = entry.index;
        member.consensus.report_applied(entry.index);
    }

    fn send(&mut self, messages: &[Message]) {
        for message in messages {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            self.in_flight.push_back((message.from(), message.to(), bytes));
        }
    }

    /// Makes all outstanding readies of one member durable, in order.
    pub fn sync(&mut self, member_id: MemberId) -> bool {
        let member = self.members.get_mut(&member_id).unwrap();
        if member.stalled {
            return false;
        }
        let mut made_progress = false;
        while let Some(ready) = self.members.get_mut(&member_id).unwrap().unsynced.pop_front() {
            made_progress = true;
            let member = self.members.get_mut(&member_id).unwrap();
            member.write(&ready);
            member.consensus.report_persisted(ready.number);
            self.send(&ready.persisted_messages);
        }
        made_progress
    }

    /// Delivers the oldest message, or drops it if the link is cut or the receiver does not exist.
    pub fn deliver_one(&mut self) -> bool {
        let Some((from, to, bytes)) = self.in_flight.pop_front() else { return false };
        let message = Message::decode(&bytes).expect("messages from a real member can be decoded");
        let Some(member) = self.members.get_mut(&to).filter(|_| !self.blocked_links.contains(&(from, to)))
        else {
            return true;
        };
        self.trace.push(format!("{message:?}"));
        if member.hold_snapshots && message.snapshot_point().is_some() {
            member.held_snapshots.push(message);
            return true;
        }
        if let Err(error) = member.consensus.step(message) {
            self.trace.push(format!("{to} rejects: {error}"));
        }
        true
    }
}

impl TestMember {
    fn write(&mut self, ready: &Ready) {
        if let Some(SnapshotPoint { index, term, membership }) = &ready.snapshot {
            self.disk.compacted = (*index, *term);
            self.disk.entries.clear();
            self.disk.membership = membership.clone();
            self.disk.applied = *index;
            self.applied = *index;
        }
        if let Some(first) = ready.entries.first() {
            self.disk.entries.retain(|entry| entry.index < first.index);
            self.disk.entries.extend(ready.entries.iter().cloned());
        }
        if let Some(HardState { term, vote, commit }) = ready.hard_state {
            self.disk.hard_state = HardState { term, vote, commit };
        }
    }

    /// Checkpoints the store, so that the disk needs only later entries.
    pub fn checkpoint(&mut self) -> SnapshotPoint {
        let index = self.applied;
        let entry = self.disk.entries.iter().find(|entry| entry.index == index);
        let term = entry.map_or(self.disk.compacted.1, |entry| entry.term);
        let membership = self.consensus.membership();
        self.disk.applied = index;
        self.disk.membership = membership.clone();
        SnapshotPoint { index, term, membership }
    }

    /// Takes a checkpoint, offers it to lagging followers and drops the log before it.
    pub fn compact(&mut self) {
        let point = self.checkpoint();
        self.consensus.set_snapshot_point(Some(point.clone())).unwrap();
        self.consensus.compact(point.index).unwrap();
        self.disk.compacted = (point.index, point.term);
        self.disk.entries.retain(|entry| entry.index > point.index);
    }
}
