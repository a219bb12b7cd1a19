//! The outputs of one consensus iteration.

use quorate_ids::{LogIndex, MemberId, Term};

use crate::consensus::Consensus;
use crate::entry::{Entry, HardState};
use crate::membership::SnapshotPoint;
use crate::message::{Message, MessageKind};
use crate::mutants::planted;
use crate::outstanding::UnpersistedReady;
use crate::reads::ReadToken;
use crate::status::Role;

/// A change of role, leader or term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    pub role: Role,
    pub leader: Option<MemberId>,
    pub term: Term,
}

/// The work that the caller must perform after an iteration.
///
/// Several readies may be outstanding. They must be persisted in order of their numbers, each as a unit:
/// first `snapshot`, which replaces the log, then `entries`, then `hard_state`. The caller must then call
/// [`Consensus::report_persisted`] with the number, even if the ready writes nothing. `committed` may be
/// applied immediately.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ready {
    /// An increasing number that identifies this ready to [`Consensus::report_persisted`].
    pub number: u64,
    /// Messages that may be sent immediately, without waiting for the disk.
    pub messages: Vec<Message>,
    /// Messages that may be sent only after all readies up to `number` are durable.
    pub persisted_messages: Vec<Message>,
    /// Entries to append. If the log already has the first one's index, that entry and all later ones are
    /// replaced.
    pub entries: Vec<Entry>,
    /// The hard state to persist, if it has changed.
    pub hard_state: Option<HardState>,
    /// Whether persisting requires a sync. If false, only the commit index has changed, and it is safe to
    /// lose the write in a crash.
    pub must_sync: bool,
    /// Entries to apply, in order. They are committed and locally durable. Each membership entry must be
    /// passed to [`Consensus::apply_membership`] immediately.
    pub committed: Vec<Entry>,
    /// Results of [`Consensus::read_index`], as pairs of request number and read index. A read may be served
    /// once its index is applied.
    pub reads: Vec<(u64, LogIndex)>,
    pub role_change: Option<RoleChange>,
    /// An installed snapshot to persist. It replaces the log and the membership, and no entry before it will
    /// be returned as committed again.
    pub snapshot: Option<SnapshotPoint>,
    /// Followers that need a snapshot when none can be offered. The caller should create one whose membership
    /// includes them and call [`Consensus::set_snapshot_point`]. A follower is reported again on every
    /// attempt.
    pub snapshot_requests: Vec<MemberId>,
}

impl Consensus {
    /// Returns all outputs since the last call, or `None` if there are none. Call it until it returns `None`,
    /// because committed entries are returned in pages of `committed_bytes_per_ready_max`.
    pub fn ready(&mut self) -> Option<Ready> {
        self.send_proposed();
        if !self.node.has_ready() && !self.node.store().has_snapshot_requests() {
            return None;
        }
        let mut raft_ready = self.node.ready();
        let number = raft_ready.number();
        let must_sync = raft_ready.must_sync();
        let snapshot =
            (!raft_ready.snapshot().is_empty()).then(|| SnapshotPoint::from_raft(raft_ready.snapshot()));
        if let Some(point) = &snapshot {
            self.node.mut_store().restore(point);
            self.undecided_membership.clear();
        }
        let raft_entries = raft_ready.take_entries();
        self.node.mut_store().append(&raft_entries);
        let mut hard_state = raft_ready.hs().map(HardState::from_raft);
        if planted!(ForgetVote) {
            hard_state = hard_state.map(|state| HardState { vote: None, ..state });
        }
        self.outstanding.push(UnpersistedReady {
            number,
            term_and_vote: raft_ready.hs().map(|hs| (hs.term, hs.vote)),
            changes_log: snapshot.is_some() || !raft_entries.is_empty(),
            snapshot: snapshot.as_ref().map(|point| point.index),
            must_sync,
        });
        let mut messages = raft_ready.take_messages();
        messages.append(&mut raft_ready.take_persisted_messages());
        let (messages, persisted_messages) = self.partition_messages(messages);
        let committed: Vec<Entry> =
            raft_ready.take_committed_entries().iter().map(Entry::from_raft).collect();
        if let Some(last) = committed.last() {
            let log = &self.node.raft.raft_log;
            assert!(last.index.0 <= log.committed, "entries to apply must be committed");
            assert!(last.index.0 <= log.persisted, "entries to apply must be locally durable");
        }
        let changes = committed.iter().filter(|entry| entry.kind == crate::EntryKind::Membership);
        self.undecided_membership.extend(changes.map(|entry| entry.index));
        let reads = raft_ready
            .take_read_states()
            .into_iter()
            .filter_map(|state| {
                let token = ReadToken::from_bytes(&state.request_ctx)?;
                Some((token.number, LogIndex(state.index)))
            })
            .collect();
        let entries = raft_entries.iter().map(Entry::from_raft).collect();
        // The in-memory log holds these entries, so the `raft` crate may drop its copy.
        self.node.advance_append_async(raft_ready);
        let snapshot_requests =
            self.node.mut_store().take_snapshot_requests().into_iter().map(MemberId).collect();
        Some(Ready {
            number,
            messages,
            persisted_messages,
            entries,
            hard_state,
            must_sync,
            committed,
            reads,
            role_change: self.take_role_change(),
            snapshot,
            snapshot_requests,
        })
    }

    /// Splits messages into those that may be sent immediately and those that must wait until the state is
    /// durable.
    ///
    /// A leader's messages may be sent immediately if its term is durable. That is always true except for a
    /// sole voter, which becomes leader before its own vote is written, and after a crash could lead the same
    /// term again with different entries. Heartbeat responses and read requests depend only on the term, not
    /// on the log.
    fn partition_messages(&self, messages: Vec<raft::eraftpb::Message>) -> (Vec<Message>, Vec<Message>) {
        let raft = &self.node.raft;
        let term_durable = self.outstanding.durable() == (raft.term, raft.vote);
        let is_leader = raft.state == raft::StateRole::Leader;
        let message_bytes_max = self.config.message_bytes_max;
        messages
            .into_iter()
            .filter_map(|message| crate::message::fix_previous_index(message, |index| self.term_at(index)))
            .flat_map(|message| crate::message::split_append(message, message_bytes_max))
            .filter_map(Message::from_raft)
            .partition(|message| {
                term_durable
                    && (is_leader
                        || matches!(message.kind(), MessageKind::HeartbeatResponse | MessageKind::ReadIndex))
            })
    }

    /// Returns the term of the entry at `index`, if the log still knows it.
    fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft.raft_log.term(index).ok().filter(|term| *term > 0)
    }

    fn take_role_change(&mut self) -> Option<RoleChange> {
        let (role, leader, term) = self.leadership();
        let current = RoleChange { role, leader, term };
        (self.reported_role.replace(current) != Some(current)).then_some(current)
    }
}
