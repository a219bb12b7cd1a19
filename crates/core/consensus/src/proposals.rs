//! Proposals. Only a leader accepts them, and only within the configured limits. The caller is responsible
//! for forwarding to the leader.

use bytes::Bytes;
use protobuf::Message as _;
use quorate_ids::{LogIndex, MemberId, Term};
use raft::StateRole;
use raft::eraftpb;

use crate::ENTRY_BYTES_MAX;
use crate::consensus::Consensus;
use crate::entry::{EntryKind, optional_member_id, raft_entry};
use crate::log::ENTRY_OVERHEAD_BYTES;
use crate::membership::{Membership, MembershipChange, MembershipEntry, MembershipError};

/// The reason why a proposal was rejected. Nothing was appended to the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This member is not the leader. Send the proposal to `leader`, if one is known.
    #[error("not the leader")]
    NotLeader { leader: Option<MemberId> },
    #[error("leadership is being transferred to member {to}; retry shortly")]
    Transferring { to: MemberId },
    #[error("{bytes} bytes of proposals are not yet committed; retry later")]
    UncommittedFull { bytes: usize },
    #[error("the log uses {bytes} bytes of memory and must be compacted first")]
    LogFull { bytes: usize },
    #[error("a command must not be empty")]
    Empty,
    #[error("command of {len} bytes exceeds the limit of {ENTRY_BYTES_MAX} bytes; split it into chunks")]
    TooLarge { len: usize },
    /// Only one membership change may be pending. At the start of a term, all earlier entries must be applied
    /// first.
    #[error("another membership change may be in progress; retry after index {until} is applied")]
    MembershipPending { until: LogIndex },
    #[error("membership change rejected: {0}")]
    Membership(#[from] MembershipError),
}

impl Consensus {
    /// Appends a command to the leader's log and returns its index and term. The command is committed if and
    /// only if an entry of that term is committed at that index.
    pub fn propose(&mut self, data: Bytes) -> Result<(LogIndex, Term), ProposeError> {
        self.check_may_propose()?;
        if data.is_empty() {
            return Err(ProposeError::Empty);
        }
        if data.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { len: data.len() });
        }
        let uncommitted_bytes = self.node.raft.uncommitted_size();
        if uncommitted_bytes + data.len() > self.config.uncommitted_bytes_max {
            return Err(ProposeError::UncommittedFull { bytes: uncommitted_bytes });
        }
        let log_bytes = self.log_bytes();
        if log_bytes + data.len() + ENTRY_OVERHEAD_BYTES > self.config.log_bytes_max {
            return Err(ProposeError::LogFull { bytes: log_bytes });
        }
        let raft = &mut self.node.raft;
        let is_accepted = raft.append_entry(&mut [raft_entry(EntryKind::Command, 0, 0, data)]);
        assert!(is_accepted, "the raft crate must accept a validated proposal");
        self.has_unsent_proposals = true;
        Ok((LogIndex(raft.raft_log.last_index()), Term(raft.term)))
    }

    /// Sends all entries proposed since the last ready. By default the `raft` crate would send on every
    /// proposal and count each send against `inflight_messages_max`, even though they are merged into one
    /// message.
    pub(crate) fn send_proposed(&mut self) {
        let raft = &mut self.node.raft;
        if !std::mem::take(&mut self.has_unsent_proposals) || raft.state != StateRole::Leader {
            return;
        }
        let followers: Vec<u64> = raft.prs().iter().map(|(id, _)| *id).filter(|id| *id != raft.id).collect();
        for id in followers {
            let mut sent_from = 0;
            while let Some(next) = raft.prs().get(id).map(|progress| progress.next_idx)
                && (sent_from + 1..=raft.raft_log.last_index()).contains(&next)
            {
                raft.send_append(id);
                sent_from = next;
            }
        }
    }

    /// Proposes a membership change, with `context` attached. The change takes effect when its entry is
    /// committed and accepted through [`Consensus::apply_membership`].
    pub fn propose_membership(
        &mut self,
        change: MembershipChange,
        context: Bytes,
    ) -> Result<(LogIndex, Term), ProposeError> {
        self.check_may_propose()?;
        if context.len() > MembershipEntry::CONTEXT_BYTES_MAX {
            return Err(ProposeError::TooLarge { len: context.len() });
        }
        let raft = &self.node.raft;
        if raft.has_pending_conf() {
            return Err(ProposeError::MembershipPending { until: LogIndex(raft.pending_conf_index) });
        }
        if let Some(undecided) = self.undecided_membership.front() {
            return Err(ProposeError::MembershipPending { until: *undecided });
        }
        self.membership().with_change(&change)?;
        let uncommitted_bytes = self.node.raft.uncommitted_size();
        let data = MembershipEntry { change, context }.encode();
        // The `raft` crate reads this encoding only during the proposal. Our own encoding is the one that is
        // sent and stored.
        let raft_change =
            change.to_raft().write_to_bytes().expect("a message of integer fields always encodes");
        if uncommitted_bytes + raft_change.len() > self.config.uncommitted_bytes_max {
            return Err(ProposeError::UncommittedFull { bytes: uncommitted_bytes });
        }
        let mut entry = raft_entry(EntryKind::Membership, 0, 0, data);
        entry.data = raft_change.into();
        let first = LogIndex(self.node.raft.raft_log.last_index()).next();
        let mut message = eraftpb::Message { from: self.config.id.0, ..Default::default() };
        message.set_msg_type(eraftpb::MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        // All reasons for rejection were ruled out above: this member is the leader and a member, no transfer
        // is in progress, and the uncommitted bytes are within the limit.
        self.node.raft.step(message).expect("the raft crate accepts a validated proposal");
        assert_eq!(
            self.node.raft.pending_conf_index, first.0,
            "the entry must be appended as a membership change"
        );
        Ok((first, Term(self.node.raft.term)))
    }

    /// Returns the membership that consensus currently uses on this member.
    #[must_use]
    pub fn membership(&self) -> Membership {
        Membership::from_raft(&self.node.raft.prs().conf().to_conf_state())
    }

    fn check_may_propose(&self) -> Result<(), ProposeError> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader { leader: optional_member_id(raft.leader_id) });
        }
        match raft.lead_transferee {
            Some(to) => Err(ProposeError::Transferring { to: MemberId(to) }),
            None => Ok(()),
        }
    }
}
