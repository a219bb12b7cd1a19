//! A simple reference implementation of the member list. It tracks the members after each log index.
//!
//! It checks these invariants:
//!
//! - At the same applied index, every member has the same members, voters and learners.
//! - A removed ID is never reused.
//! - A member's incarnation never changes once it is known.

use std::collections::{BTreeMap, BTreeSet};

use quorate_consensus::Membership;
use quorate_ids::{Incarnation, LogIndex, MemberId};
use quorate_replica::membership::MoveKind;
use quorate_replica::{MemberList, MembershipRequest};

use super::{CheckResult, ensure};

#[derive(Clone, Debug, PartialEq, Eq)]
struct ReferenceMember {
    is_learner: bool,
    incarnation: Incarnation,
    urls: Vec<String>,
    name: String,
    /// Whether the member is a learner that is to be promoted automatically.
    wants_vote: bool,
    /// Whether the member has yet to report that it started.
    is_joining: bool,
}

/// Counts of the membership changes in the log, and of the comparisons made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberCounts {
    pub joined: u64,
    pub promoted: u64,
    pub demoted: u64,
    pub removed: u64,
    pub rejected: u64,
    pub compared: u64,
}

/// The reference implementation of the member list.
#[derive(Default)]
pub struct MembersOracle {
    members: BTreeMap<MemberId, ReferenceMember>,
    removed: BTreeSet<MemberId>,
    /// The member list after each index that changed it.
    history: Vec<(LogIndex, BTreeMap<MemberId, ReferenceMember>)>,
    /// The log index at which each ID was removed.
    removed_at: BTreeMap<MemberId, LogIndex>,
    /// Promotions that have not been checked yet.
    promoted: Vec<(MemberId, LogIndex)>,
    pub counts: MemberCounts,
}

impl MembersOracle {
    pub fn bootstrapped(list: &MemberList) -> Self {
        let members: BTreeMap<_, _> = list
            .iter()
            .map(|member| {
                let entry = ReferenceMember {
                    is_learner: member.is_learner,
                    incarnation: member.incarnation,
                    urls: member.peer_urls.clone(),
                    name: member.name.clone(),
                    wants_vote: member.auto_promote,
                    is_joining: member.is_joining,
                };
                (member.id, entry)
            })
            .collect();
        Self { history: vec![(LogIndex(1), members.clone())], members, ..Self::default() }
    }

    /// Applies a membership request that was committed at `index`.
    pub fn apply(&mut self, index: LogIndex, request: &MembershipRequest) {
        if !self.execute(index, request) {
            self.counts.rejected += 1;
            return;
        }
        self.history.push((index, self.members.clone()));
    }

    fn execute(&mut self, index: LogIndex, request: &MembershipRequest) -> bool {
        match request {
            MembershipRequest::Add { id, name, peer_urls, is_learner } => {
                let is_duplicate =
                    self.members.values().any(|m| m.urls.iter().any(|url| peer_urls.contains(url)));
                if self.members.contains_key(id) || self.removed.contains(id) || is_duplicate {
                    return false;
                }
                self.counts.joined += 1;
                let entry = ReferenceMember {
                    is_learner: *is_learner,
                    incarnation: Incarnation::ZERO,
                    urls: peer_urls.clone(),
                    name: name.clone(),
                    wants_vote: false,
                    is_joining: false,
                };
                self.members.insert(*id, entry);
                true
            }
            MembershipRequest::Join {
                id, name, incarnation, peer_urls, auto_promote: wants_vote, ..
            } => {
                let is_duplicate = self
                    .members
                    .values()
                    .any(|m| m.name == *name || m.urls.iter().any(|url| peer_urls.contains(url)));
                if self.members.contains_key(id) || self.removed.contains(id) || is_duplicate {
                    return false;
                }
                self.counts.joined += 1;
                let entry = ReferenceMember {
                    is_learner: true,
                    incarnation: *incarnation,
                    urls: peer_urls.clone(),
                    name: name.clone(),
                    wants_vote: *wants_vote,
                    is_joining: true,
                };
                self.members.insert(*id, entry);
                true
            }
            MembershipRequest::Demote { id, .. } => {
                let voters = self.members.values().filter(|entry| !entry.is_learner).count();
                match self.members.get_mut(id) {
                    Some(entry) if !entry.is_learner && voters > 1 => {
                        entry.is_learner = true;
                        self.counts.demoted += 1;
                        true
                    }
                    _ => false,
                }
            }
            MembershipRequest::Remove { id } => {
                let existed = self.members.remove(id).is_some();
                if existed {
                    self.counts.removed += 1;
                    self.removed.insert(*id);
                    self.removed_at.insert(*id, index);
                }
                existed
            }
            MembershipRequest::Promote { id } => match self.members.get_mut(id) {
                Some(entry) if entry.is_learner => {
                    entry.is_learner = false;
                    entry.wants_vote = false;
                    entry.is_joining = false;
                    self.counts.promoted += 1;
                    self.promoted.push((*id, index));
                    true
                }
                _ => false,
            },
            MembershipRequest::RecordIncarnation { id, incarnation } => match self.members.get_mut(id) {
                Some(entry)
                    if entry.incarnation == Incarnation::ZERO || entry.incarnation == *incarnation =>
                {
                    entry.incarnation = *incarnation;
                    true
                }
                _ => false,
            },
            MembershipRequest::Publish { id, name, .. } => match self.members.get_mut(id) {
                Some(entry) => {
                    entry.name.clone_from(name);
                    entry.is_joining = false;
                    true
                }
                None => false,
            },
            MembershipRequest::SkipEntry { .. } => true,
            MembershipRequest::Update { id, peer_urls } => {
                self.execute_move(*id, peer_urls, MoveKind::Confirmed)
            }
            MembershipRequest::Move { id, peer_urls, kind } => self.execute_move(*id, peer_urls, *kind),
        }
    }

    fn execute_move(&mut self, id: MemberId, urls: &[String], kind: MoveKind) -> bool {
        let voters = self.voters().len();
        let Some(entry) = self.members.get_mut(&id).filter(|entry| entry.urls != urls) else { return false };
        match kind {
            MoveKind::Voter if !entry.is_learner && voters > 1 => {
                (entry.is_learner, entry.wants_vote) = (true, true)
            }
            MoveKind::Learner if entry.is_learner => {}
            MoveKind::Confirmed => {}
            MoveKind::Voter | MoveKind::Learner => return false,
        }
        entry.urls = urls.to_vec();
        true
    }

    /// Checks the member list and Raft membership that node `node` reports after applying the log up to
    /// `index`.
    pub fn check_member_list(
        &mut self,
        node: usize,
        index: LogIndex,
        list: &MemberList,
        membership: &Membership,
    ) -> CheckResult {
        let after = self.history.partition_point(|(changed, _)| *changed <= index);
        let Some((_, expected)) = after.checked_sub(1).and_then(|last| self.history.get(last)) else {
            return Ok(());
        };
        self.counts.compared += 1;
        let actual: BTreeMap<MemberId, (bool, Incarnation)> =
            list.iter().map(|member| (member.id, (member.is_learner, member.incarnation))).collect();
        let expected_members: BTreeMap<MemberId, (bool, Incarnation)> =
            expected.iter().map(|(id, entry)| (*id, (entry.is_learner, entry.incarnation))).collect();
        ensure!(
            actual == expected_members,
            "m{node} has the members {actual:?} at index {index}, but the log implies {expected_members:?}"
        );
        let ids = |learners: bool| {
            expected.iter().filter(move |(_, entry)| entry.is_learner == learners).map(|(id, _)| *id)
        };
        ensure!(
            membership.voters.iter().copied().eq(ids(false))
                && membership.learners.iter().copied().eq(ids(true)),
            "m{node} has the Raft membership {membership:?} at index {index}, but the log implies \
             {expected_members:?}"
        );
        for (id, removed_at) in self.removed_at.iter().filter(|(_, removed_at)| **removed_at <= index) {
            ensure!(
                list.was_removed(*id),
                "at index {index}, m{node} does not know that {id} was removed at {removed_at}"
            );
        }
        Ok(())
    }

    #[must_use]
    pub fn is_member(&self, id: MemberId) -> bool {
        self.members.contains_key(&id)
    }

    #[must_use]
    pub fn is_voter(&self, id: MemberId) -> bool {
        self.members.get(&id).is_some_and(|entry| !entry.is_learner)
    }

    #[must_use]
    pub fn was_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    #[must_use]
    pub fn incarnation(&self, id: MemberId) -> Incarnation {
        self.members.get(&id).map_or(Incarnation::ZERO, |entry| entry.incarnation)
    }

    #[must_use]
    pub fn find_by_url(&self, url: &str) -> Option<MemberId> {
        let matching = self.members.iter().find(|(_, entry)| entry.urls.iter().any(|u| u == url));
        matching.map(|(id, _)| *id)
    }

    /// Returns the member with this name.
    #[must_use]
    pub fn find_by_name(&self, name: &str) -> Option<MemberId> {
        self.members.iter().find(|(_, entry)| entry.name == name).map(|(id, _)| *id)
    }

    /// Returns the number of members that the cluster has ever had.
    #[must_use]
    pub fn total_ever(&self) -> usize {
        self.members.len() + self.removed.len()
    }

    /// Returns the number of members that have not started yet or are waiting to be promoted.
    #[must_use]
    pub fn pending_count(&self) -> usize {
        self.members.values().filter(|entry| entry.is_joining || entry.is_learner && entry.wants_vote).count()
    }

    #[must_use]
    pub fn voters(&self) -> Vec<MemberId> {
        self.members.iter().filter(|(_, entry)| !entry.is_learner).map(|(id, _)| *id).collect()
    }

    #[must_use]
    pub fn learners(&self) -> Vec<MemberId> {
        self.members.iter().filter(|(_, entry)| entry.is_learner).map(|(id, _)| *id).collect()
    }

    #[must_use]
    pub fn all_removed(&self) -> Vec<MemberId> {
        self.removed.iter().copied().collect()
    }

    pub fn take_promoted(&mut self) -> Vec<(MemberId, LogIndex)> {
        std::mem::take(&mut self.promoted)
    }
}
