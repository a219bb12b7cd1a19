//! Who belongs to the cluster: what decides about it, as plain structs without input or output of their own.
//!
//! [`Roster`] is what the log loop asks; the others answer a part of it each, or are asked at the peer port ([`gate`], [`PeerBook`]).

pub mod amnesia;
mod book;
pub(crate) mod founders;
pub mod gate;
pub(crate) mod introductions;
pub(crate) mod joins;
pub(crate) mod leaving;
pub mod levels;
mod passes;
pub(crate) mod quorums;
pub(crate) mod unknown_peers;
pub mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_consensus::Membership;
use quorate_ids::{MemberIdentity, Incarnation, MemberId, Monotonic};

use crate::joining::Told;
use crate::membership::{Member, MemberList};

pub use book::PeerBook;
pub use founders::LOST_ITS_DISK;
use founders::is_the_younger;
use joins::Joins;
pub use joins::{INVITE_AFTER_NANOS, JOIN_NANOS_MAX, JOINING_MAX};
use leaving::{Leaving, Unheard};
pub use passes::{Pass, Passes};
use quorums::quorum;
use unknown_peers::UnknownPeers;

/// All that a member knows of who belongs to its cluster.
///
/// Invariants: `members` and `membership` are as of the same place in the log, the last entry that was judged; `kept` is never
/// newer than `members`.
#[derive(Default)]
pub(crate) struct Roster {
    pub me: MemberIdentity,
    pub members: MemberList,
    pub membership: Membership,
    /// The list that no restart goes back behind.
    pub kept: Arc<MemberList>,
    /// This member was removed, and stays until the others can do without it.
    pub leaving: Option<Leaving>,
    pub unheard: Unheard,
    /// It was, and enough of the others know.
    pub removed: bool,
    pub joins: Joins,
    pub unknown_peers: UnknownPeers,
    /// The incarnations that peers were met in, and which of them this leader has put into the log.
    pub met: BTreeMap<MemberId, Incarnation>,
    pub noted: BTreeSet<MemberId>,
    /// When peers that do not let this member in were last asked why.
    pub asked_why: BTreeMap<MemberId, Monotonic>,
    /// Peers that came back with another data folder, and were refused.
    pub emptied: BTreeSet<MemberId>,
}

impl Roster {
    pub fn new(me: MemberIdentity, members: MemberList, membership: Membership) -> Self {
        Self { me, kept: Arc::new(members.clone()), members, membership, ..Self::default() }
    }

    /// All members but this one.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.me.member)
    }

    /// Whether this member is none any more, as far as it knows.
    pub fn is_out(&self) -> bool {
        self.removed || self.leaving.is_some()
    }

    /// The incarnation that this member met another one in, or its own.
    fn incarnation(&self, id: MemberId) -> Option<Incarnation> {
        if id == self.me.member { Some(self.me.incarnation) } else { self.met.get(&id).copied() }
    }

    /// The durable list, with the incarnations that this member knows and the log does not (yet).
    pub fn to_tell(&self) -> Told {
        Told {
            cluster: self.me.cluster,
            by: self.me.member,
            members: self.kept.with_incarnations(|id| self.incarnation(id)),
        }
    }

    /// Incarnations that are known here and that the log does not have, for those that never met these members.
    pub fn to_note(&self) -> Vec<(MemberId, Incarnation)> {
        let unlisted = self.members.iter().filter(|member| member.incarnation == Incarnation::ZERO);
        let unnoted = unlisted.filter(|member| !self.noted.contains(&member.id));
        let known = unnoted.filter_map(|member| Some((member.id, self.incarnation(member.id)?)));
        known.filter(|(_, incarnation)| *incarnation != Incarnation::ZERO).collect()
    }

    /// Whether another member remembers this one with another data folder, and is right.
    pub fn is_the_younger(&self, by: MemberId, told: &MemberList) -> bool {
        let listed = self.members.get(by).map_or(Incarnation::ZERO, |member| member.incarnation);
        let known = if listed == Incarnation::ZERO { self.met.get(&by).copied() } else { Some(listed) };
        is_the_younger(self.me, by, told, known.unwrap_or_default())
    }

    /// A peer came back with another data folder. True where too few of the voters are left that have theirs.
    pub fn came_back_empty(&mut self, member: MemberId) -> bool {
        let is_learner = self.members.get(member).is_none_or(|member| member.is_learner);
        if is_learner || !self.emptied.insert(member) {
            return false;
        }
        let voters = &self.membership.voters;
        voters.iter().filter(|id| !self.emptied.contains(id)).count() < quorum(voters.len())
    }
}
