//! The logic that decides which peers belong to the cluster, as plain structs without network I/O.
//!
//! The log loop uses `MembershipState`. The submodules each handle one part of it, or are used at the peer
//! port ([`handshake`], [`PeerRegistry`]).

mod addresses;
mod directory_keys;
pub mod feature_versions;
pub mod handshake;
pub(crate) mod initial_members;
pub(crate) mod introductions;
pub(crate) mod joins;
pub(crate) mod leaving;
pub mod lost_log;
pub(crate) mod quorums;
mod registry;
mod tokens;
pub(crate) mod unknown_peers;
pub mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_consensus::Membership;
use quorate_ids::{Incarnation, MemberId, MemberIdentity, Monotonic};

use crate::joining::MemberListReport;
use crate::membership::{Member, MemberList};

pub use addresses::{PeerAddresses, shares_address};
pub use directory_keys::{DirectoryKey, DirectoryKeys};
pub use initial_members::LOST_DATA_DIR_MESSAGE;
use initial_members::is_wiped;
use joins::JoinTracker;
pub use joins::{INVITE_AFTER_NANOS, JOIN_NANOS_MAX, JOINING_MAX};
use leaving::{LeaderAbsence, LeavingMember};
use quorums::quorum;
pub use registry::PeerRegistry;
pub use tokens::{PeerToken, PeerTokens};
use unknown_peers::UnknownPeers;

/// A member's knowledge of who belongs to its cluster.
///
/// Invariants: `members` and `membership` both reflect the last committed entry that was processed;
/// `durable_members` is never newer than `members`.
#[derive(Default)]
pub(crate) struct MembershipState {
    pub identity: MemberIdentity,
    pub members: MemberList,
    pub membership: Membership,
    /// The durably committed member list. No restart can return to an earlier one.
    pub durable_members: Arc<MemberList>,
    /// Set when this member has been removed, and is staying until the others no longer need it.
    pub leaving: Option<LeavingMember>,
    pub leader_absence: LeaderAbsence,
    /// Whether this member has been removed and enough of the others know.
    pub removed: bool,
    pub joins: JoinTracker,
    pub unknown_peers: UnknownPeers,
    /// The incarnation with which each peer was seen. `proposed_incarnations` lists those that this leader
    /// has proposed.
    pub seen_incarnations: BTreeMap<MemberId, Incarnation>,
    pub proposed_incarnations: BTreeSet<MemberId>,
    /// When each peer that rejects this member was last asked for its member list.
    pub members_requested_at: BTreeMap<MemberId, Monotonic>,
    /// The peers that returned with a different data directory and were rejected.
    pub wiped_peers: BTreeSet<MemberId>,
}

impl MembershipState {
    pub fn new(identity: MemberIdentity, members: MemberList, membership: Membership) -> Self {
        Self { identity, durable_members: Arc::new(members.clone()), members, membership, ..Self::default() }
    }

    /// Returns all members except this one.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.identity.member)
    }

    /// Returns whether this member knows that it has been removed.
    pub fn is_removed(&self) -> bool {
        self.removed || self.leaving.is_some()
    }

    /// Returns the incarnation with which member `id` was seen, or this member's own.
    fn incarnation(&self, id: MemberId) -> Option<Incarnation> {
        if id == self.identity.member {
            Some(self.identity.incarnation)
        } else {
            self.seen_incarnations.get(&id).copied()
        }
    }

    /// Returns a report of the durable member list, with the incarnations that this member knows but the log
    /// does not have yet.
    pub fn member_list_report(&self) -> MemberListReport {
        MemberListReport {
            cluster: self.identity.cluster,
            reporter: self.identity.member,
            members: self.durable_members.with_incarnations(|id| self.incarnation(id)),
        }
    }

    /// Returns the incarnations that this member knows and that still need to be proposed.
    pub fn incarnations_to_propose(&self) -> Vec<(MemberId, Incarnation)> {
        let unlisted = self.members.iter().filter(|member| member.incarnation == Incarnation::ZERO);
        let unproposed = unlisted.filter(|member| !self.proposed_incarnations.contains(&member.id));
        let known = unproposed.filter_map(|member| Some((member.id, self.incarnation(member.id)?)));
        known.filter(|(_, incarnation)| *incarnation != Incarnation::ZERO).collect()
    }

    /// Returns whether a trustworthy peer has recorded this member with a different data directory.
    pub fn is_wiped_according_to(&self, reporter: MemberId, reported: &MemberList) -> bool {
        let listed = self.members.get(reporter).map_or(Incarnation::ZERO, |member| member.incarnation);
        let known = if listed == Incarnation::ZERO {
            self.seen_incarnations.get(&reporter).copied()
        } else {
            Some(listed)
        };
        is_wiped(self.identity, reporter, reported, known.unwrap_or_default())
    }

    /// Records that a peer returned with a different data directory. Returns true if too few voters with
    /// their original directories remain for a quorum.
    pub fn record_wiped_peer(&mut self, member: MemberId) -> bool {
        let is_learner = self.members.get(member).is_none_or(|member| member.is_learner);
        if is_learner || !self.wiped_peers.insert(member) {
            return false;
        }
        let voters = &self.membership.voters;
        voters.iter().filter(|id| !self.wiped_peers.contains(id)).count() < quorum(voters.len())
    }
}
