//! The cluster's member list and the requests that change it. `docs/formats/entry.md` describes the
//! encodings.
//!
//! Invariants:
//! - A member ID is never reused after removal.
//! - No two members share a peer URL, except while members exchange addresses in confirmed moves.
//! - The list stays within its [`limits`].
//! - Every member applies the same committed requests in the same order to the same list, so all of them
//!   accept and reject the same requests.

mod codec;
pub mod limits;

use std::collections::{BTreeMap, BTreeSet};

use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId};
use sha1::{Digest, Sha1};

use crate::mutants::planted;
use crate::request::MembershipRejection;

/// A member as recorded in the replicated member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub id: MemberId,
    /// The member's name. Empty until the member has started and published it.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// The member's client URLs. Empty until the member has started and published them.
    pub client_urls: Vec<String>,
    pub is_learner: bool,
    /// The incarnation of the member's first data directory. It is known from the start for a member that
    /// joined by request or bootstrapped alone, and for others once a leader has seen them
    /// ([`MembershipRequest::RecordIncarnation`]).
    pub incarnation: Incarnation,
    /// Whether this is a learner that the cluster promotes once it has caught up.
    pub auto_promote: bool,
    /// Whether the member was admitted by a join request and is not known to have started yet. The leader
    /// either completes or reverts the admission.
    pub is_joining: bool,
    /// The number of times that the peer URLs have changed.
    pub address_version: u64,
}

impl Member {
    /// Returns whether this member has changed its address and is waiting to be promoted.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.address_version > 0 && self.is_learner && self.auto_promote
    }
}

/// How a [`MembershipRequest::Move`] treats the member's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveKind {
    /// The member is a voter. It becomes a learner, and is promoted again once it has caught up.
    Voter,
    /// The member is a learner, and stays one.
    Learner,
    /// The member keeps its role, because it is the only voter or an operator has confirmed that no other copy
    /// of its data directory runs.
    Confirmed,
}

/// A request about the cluster itself, not about its data. All but one change the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipRequest {
    /// Adds a member with these peer URLs. [`member_id`] computes its ID.
    Add { id: MemberId, name: String, peer_urls: Vec<String>, is_learner: bool },
    /// Removes a member permanently. Its ID is never reused.
    Remove { id: MemberId },
    /// Replaces a member's peer URLs. If they lead to another host or port, the leader proposes a `Move` instead.
    Update { id: MemberId, peer_urls: Vec<String> },
    /// Replaces the process that acts as a member with the one at these URLs, which may run on a copy of the
    /// data directory. See `docs/decisions/0065-moving-a-member.md`.
    Move { id: MemberId, peer_urls: Vec<String>, kind: MoveKind },
    /// Turns a learner into a voter.
    Promote { id: MemberId },
    /// Turns a voter into a learner. If `unresponsive_for_nanos` is nonzero, the leader proposes this only if the voter
    /// has been unresponsive for that long and a caught-up learner can replace it.
    Demote { id: MemberId, unresponsive_for_nanos: u64 },
    /// Publishes a member's name and client URLs after it has started.
    Publish { id: MemberId, name: String, client_urls: Vec<String> },
    /// Admits a member that requested to join. It becomes a learner, and is promoted later if `auto_promote`
    /// is set. If the name belongs to another incarnation that no longer responds, the leader removes that
    /// member instead.
    Join {
        id: MemberId,
        name: String,
        incarnation: Incarnation,
        peer_urls: Vec<String>,
        client_urls: Vec<String>,
        auto_promote: bool,
    },
    /// Records the first incarnation of a member that was added, or was an initial member, before it first
    /// started.
    RecordIncarnation { id: MemberId, incarnation: Incarnation },
    /// Turns the command in the earlier entry at `index`, at which apply is paused, into a rejection. See
    /// [`crate::pipeline::containment`].
    SkipEntry { index: LogIndex },
}

/// An error from decoding a member list or membership request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid member list or membership request, or one of an unknown version")]
pub struct MembershipDecodeError;

/// Computes a member ID as etcd does: the first 8 bytes of the SHA-1 of the sorted peer URLs, the cluster
/// token and, for a member added later, the Unix time in seconds. The result is never 0.
#[must_use]
pub fn member_id(peer_urls: &[String], token: &str, unix_seconds: Option<u64>) -> MemberId {
    let mut urls = peer_urls.to_vec();
    urls.sort();
    let mut text = urls.concat() + token;
    if let Some(seconds) = unix_seconds {
        text += &seconds.to_string();
    }
    MemberId(first_eight_bytes(text.as_bytes()).max(1))
}

/// Computes the ID of the cluster with these initial members, as etcd does. The result is never 0.
#[must_use]
pub fn cluster_id(members: impl IntoIterator<Item = MemberId>) -> ClusterId {
    let ids: BTreeSet<MemberId> = members.into_iter().collect();
    let bytes: Vec<u8> = ids.iter().flat_map(|id| id.0.to_be_bytes()).collect();
    ClusterId(first_eight_bytes(&bytes).max(1))
}

/// Computes the ID of a cluster that is bootstrapped with initial data, of which `digest` is a hash.
/// Bootstraps with different data, or with none, thus produce different clusters even if their settings are
/// equal. The low 32 bits depend only on the data (see [`was_bootstrapped_with`]). The result is never 0.
#[must_use]
pub fn cluster_id_with_data(members: impl IntoIterator<Item = MemberId>, digest: &[u8]) -> ClusterId {
    let mut bytes = cluster_id(members).0.to_be_bytes().to_vec();
    bytes.extend_from_slice(digest);
    ClusterId((first_eight_bytes(&bytes) << 32) | data_tag(digest))
}

/// Returns whether `cluster` was bootstrapped with the data of which `digest` is a hash, whatever its members
/// were. It detects mistakes, and is wrong for one unrelated cluster in 2^32.
#[must_use]
pub fn was_bootstrapped_with(cluster: ClusterId, digest: &[u8]) -> bool {
    cluster.0 & u64::from(u32::MAX) == data_tag(digest)
}

fn data_tag(digest: &[u8]) -> u64 {
    (first_eight_bytes(digest) >> 32).max(1)
}

fn first_eight_bytes(text: &[u8]) -> u64 {
    let digest = Sha1::digest(text);
    u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 digest has 20 bytes"))
}

/// The member list as of some log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberList {
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
}

impl MemberList {
    #[must_use]
    pub fn from_initial_members(members: impl IntoIterator<Item = Member>) -> Self {
        Self {
            members: members.into_iter().map(|member| (member.id, member)).collect(),
            removed: BTreeSet::new(),
        }
    }

    #[must_use]
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    #[must_use]
    pub fn to_vec(&self) -> Vec<Member> {
        self.members.values().cloned().collect()
    }

    /// Returns whether `id` was once a member and has been removed.
    #[must_use]
    pub fn was_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the member with this name.
    #[must_use]
    pub fn find_by_name(&self, name: &str) -> Option<&Member> {
        self.members.values().find(|member| member.name == name)
    }

    /// Returns a copy of the list in which missing incarnations are filled in from `known`.
    #[must_use]
    pub fn with_incarnations(&self, known: impl Fn(MemberId) -> Option<Incarnation>) -> Self {
        let mut list = self.clone();
        for member in list.members.values_mut().filter(|member| member.incarnation == Incarnation::ZERO) {
            member.incarnation = known(member.id).unwrap_or_default();
        }
        list
    }

    /// Returns a member that has different incarnations in the two lists, if any. Such lists cannot come from
    /// the same log.
    #[must_use]
    pub fn find_incarnation_conflict(&self, other: &Self) -> Option<MemberId> {
        let incarnation_of = |member: &Member| {
            Some(member.incarnation).filter(|incarnation_of| *incarnation_of != Incarnation::ZERO)
        };
        let differs = |member: &&Member| {
            let other_incarnation = other.get(member.id).and_then(incarnation_of);
            other_incarnation
                .zip(incarnation_of(member))
                .is_some_and(|(other_incarnation, own_incarnation)| other_incarnation != own_incarnation)
        };
        self.iter().find(differs).map(|member| member.id)
    }

    /// Returns whether this list is at least as recent as `earlier`, judging by the numbers of additions and
    /// removals.
    #[must_use]
    pub fn is_no_older_than(&self, earlier: &Self) -> bool {
        // IDs are never reused, so neither count can decrease.
        let total_ever = |list: &Self| list.members.len() + list.removed.len();
        self.removed.len() >= earlier.removed.len() && total_ever(self) >= total_ever(earlier)
    }

    /// Returns whether `id` is the only member that this list has ever had.
    #[must_use]
    pub fn has_only_ever_had(&self, id: MemberId) -> bool {
        self.removed.is_empty() && self.members.keys().eq([&id])
    }

    fn peer_url_taken(&self, urls: &[String], except: MemberId) -> bool {
        self.members
            .values()
            .any(|member| member.id != except && member.peer_urls.iter().any(|u| urls.contains(u)))
    }

    /// Checks whether `request` is valid for this list. Does not consider the cluster's health.
    pub fn validate(&self, request: &MembershipRequest) -> Result<(), MembershipRejection> {
        request.check_limits()?;
        let existing = |id: &MemberId| self.members.get(id).ok_or(MembershipRejection::NotFound);
        match request {
            MembershipRequest::Add { id, peer_urls, .. } | MembershipRequest::Join { id, peer_urls, .. } => {
                if self.members.contains_key(id) || self.removed.contains(id) {
                    return Err(MembershipRejection::IdExists);
                }
                if let MembershipRequest::Join { name, incarnation, .. } = request {
                    match self.find_by_name(name).map(|holder| holder.incarnation == *incarnation) {
                        Some(true) => return Err(MembershipRejection::AlreadyJoined),
                        Some(false) => return Err(MembershipRejection::NameExists),
                        None => {}
                    }
                }
                if self.peer_url_taken(peer_urls, MemberId::ZERO) {
                    return Err(MembershipRejection::PeerUrlExists);
                }
                self.check_capacity()?;
            }
            MembershipRequest::Remove { id } | MembershipRequest::Publish { id, .. } => {
                existing(id)?;
            }
            MembershipRequest::RecordIncarnation { id, incarnation } => {
                let first = existing(id)?.incarnation;
                if first != Incarnation::ZERO && first != *incarnation {
                    return Err(MembershipRejection::IdExists);
                }
            }
            MembershipRequest::Update { id, peer_urls } => {
                existing(id)?;
                if self.peer_url_taken(peer_urls, *id) {
                    return Err(MembershipRejection::PeerUrlExists);
                }
            }
            MembershipRequest::Promote { id } => {
                if !existing(id)?.is_learner {
                    return Err(MembershipRejection::NotLearner);
                }
            }
            MembershipRequest::Demote { id, .. } => self.validate_demotion(existing(id)?)?,
            MembershipRequest::Move { id, peer_urls, kind } => {
                self.validate_move(existing(id)?, peer_urls, *kind)?
            }
            MembershipRequest::SkipEntry { .. } => {}
        }
        Ok(())
    }

    fn validate_demotion(&self, member: &Member) -> Result<(), MembershipRejection> {
        if member.is_learner {
            return Err(MembershipRejection::NotVoter);
        }
        if self.is_sole_voter(member.id) { Err(MembershipRejection::LastVoter) } else { Ok(()) }
    }

    fn validate_move(
        &self,
        member: &Member,
        urls: &[String],
        kind: MoveKind,
    ) -> Result<(), MembershipRejection> {
        // In a confirmed move, the member that had this address may have moved too and not yet recorded that.
        if member.peer_urls == urls || (kind != MoveKind::Confirmed && self.peer_url_taken(urls, member.id)) {
            return Err(MembershipRejection::PeerUrlExists);
        }
        match kind {
            MoveKind::Voter => self.validate_demotion(member),
            MoveKind::Learner if !member.is_learner => Err(MembershipRejection::NotLearner),
            MoveKind::Learner | MoveKind::Confirmed => Ok(()),
        }
    }

    /// Returns whether `id` is a voter and no other member is.
    #[must_use]
    pub fn is_sole_voter(&self, id: MemberId) -> bool {
        self.iter().filter(|member| !member.is_learner).map(|member| member.id).eq([id])
    }

    /// Applies a committed request, or rejects it and changes nothing.
    pub fn apply(&mut self, request: &MembershipRequest) -> Result<(), MembershipRejection> {
        self.validate(request)?;
        match request.clone() {
            MembershipRequest::Add { id, name, peer_urls, is_learner } => {
                let member = Member { id, name, peer_urls, is_learner, ..Member::default() };
                self.members.insert(id, member);
            }
            MembershipRequest::Join { id, name, incarnation, peer_urls, client_urls, auto_promote } => {
                let member = Member {
                    id,
                    name,
                    peer_urls,
                    client_urls,
                    is_learner: true,
                    incarnation,
                    auto_promote,
                    is_joining: true,
                    address_version: 0,
                };
                self.members.insert(id, member);
            }
            MembershipRequest::Remove { id } => {
                self.members.remove(&id);
                if !planted!(ForgetRemoved) {
                    self.removed.insert(id);
                }
            }
            MembershipRequest::RecordIncarnation { id, incarnation } => {
                self.update_member(id, |member| member.incarnation = incarnation)
            }
            MembershipRequest::Update { id, peer_urls } => self.set_peer_urls(id, peer_urls),
            MembershipRequest::Move { id, peer_urls, kind } => {
                self.set_peer_urls(id, peer_urls);
                if kind == MoveKind::Voter {
                    self.update_member(id, |member| (member.is_learner, member.auto_promote) = (true, true));
                }
            }
            MembershipRequest::Promote { id } => self.update_member(id, |member| {
                member.is_learner = false;
                member.auto_promote = false;
                member.is_joining = false;
            }),
            MembershipRequest::Demote { id, .. } => self.update_member(id, |member| member.is_learner = true),
            MembershipRequest::Publish { id, name, client_urls } => self.update_member(id, |member| {
                member.name = name;
                member.client_urls = client_urls;
                member.is_joining = false;
            }),
            MembershipRequest::SkipEntry { .. } => {}
        }
        Ok(())
    }

    fn set_peer_urls(&mut self, id: MemberId, peer_urls: Vec<String>) {
        self.update_member(id, |member| {
            member.address_version =
                member.address_version.saturating_add(u64::from(member.peer_urls != peer_urls));
            member.peer_urls = peer_urls;
        });
    }

    fn update_member(&mut self, id: MemberId, update: impl FnOnce(&mut Member)) {
        update(self.members.get_mut(&id).expect("the request was validated"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member { id: MemberId(id), peer_urls: vec![url.to_owned()], ..Member::default() }
    }

    fn add(id: u64, url: &str, is_learner: bool) -> MembershipRequest {
        MembershipRequest::Add {
            id: MemberId(id),
            name: String::new(),
            peer_urls: vec![url.to_owned()],
            is_learner,
        }
    }

    #[test]
    fn ids_match_etcd() {
        // These are the IDs that etcd 3.4 prints for a default single-member cluster.
        let id = member_id(&["http://localhost:2380".to_owned()], "etcd-cluster", None);
        assert_eq!(id.to_string(), "8e9e05c52164694d");
        assert_eq!(cluster_id([id]).to_string(), "cdf818194e3a8c32");
    }

    #[test]
    fn removed_id_is_never_reused() {
        let mut list = MemberList::from_initial_members([member(1, "http://a"), member(2, "http://b")]);
        assert_eq!(list.apply(&MembershipRequest::Remove { id: MemberId(2) }), Ok(()));
        assert_eq!(list.apply(&add(2, "http://c", false)), Err(MembershipRejection::IdExists));
        assert!(list.was_removed(MemberId(2)));
    }

    #[test]
    fn two_members_never_share_a_peer_url() {
        let mut list = MemberList::from_initial_members([member(1, "http://a"), member(2, "http://b")]);
        assert_eq!(list.apply(&add(3, "http://b", true)), Err(MembershipRejection::PeerUrlExists));
        let update = MembershipRequest::Update { id: MemberId(1), peer_urls: vec!["http://b".to_owned()] };
        assert_eq!(list.apply(&update), Err(MembershipRejection::PeerUrlExists));
    }

    #[test]
    fn move_demotes_a_voter_and_is_rejected_if_the_role_has_changed() {
        let mut list = MemberList::from_initial_members([member(1, "http://a"), member(2, "http://b")]);
        let to =
            |url: &str, kind| MembershipRequest::Move { id: MemberId(2), peer_urls: vec![url.into()], kind };
        assert_eq!(list.apply(&to("http://c", MoveKind::Learner)), Err(MembershipRejection::NotLearner));
        assert_eq!(list.apply(&to("http://a", MoveKind::Voter)), Err(MembershipRejection::PeerUrlExists));
        assert_eq!(list.apply(&to("http://c", MoveKind::Voter)), Ok(()));
        assert!(list.get(MemberId(2)).is_some_and(Member::is_moving) && list.is_sole_voter(MemberId(1)));
        assert_eq!(MemberList::decode(&list.encode()), Ok(list.clone()));
        assert_eq!(list.apply(&to("http://d", MoveKind::Voter)), Err(MembershipRejection::NotVoter));
    }

    #[test]
    fn only_a_learner_is_promoted() {
        let mut list = MemberList::from_initial_members([member(1, "http://a")]);
        assert_eq!(list.apply(&add(3, "http://c", true)), Ok(()));
        assert_eq!(list.apply(&MembershipRequest::Promote { id: MemberId(3) }), Ok(()));
        let again = list.apply(&MembershipRequest::Promote { id: MemberId(3) });
        assert_eq!(again, Err(MembershipRejection::NotLearner));
    }

    #[test]
    fn a_voter_is_demoted_and_may_be_promoted_again_but_never_the_last() {
        let demote = |id| MembershipRequest::Demote { id: MemberId(id), unresponsive_for_nanos: 0 };
        let mut list = MemberList::from_initial_members([member(1, "http://a"), member(2, "http://b")]);
        assert_eq!(list.apply(&demote(3)), Err(MembershipRejection::NotFound));
        assert_eq!(list.apply(&demote(2)), Ok(()));
        assert!(list.get(MemberId(2)).expect("a demoted voter is still a member").is_learner);
        assert_eq!(list.apply(&demote(2)), Err(MembershipRejection::NotVoter));
        assert_eq!(list.apply(&demote(1)), Err(MembershipRejection::LastVoter));
        assert_eq!(list.apply(&MembershipRequest::Promote { id: MemberId(2) }), Ok(()));
    }

    fn join(id: u64, name: &str, incarnation: u64) -> MembershipRequest {
        MembershipRequest::Join {
            id: MemberId(id),
            name: name.to_owned(),
            incarnation: Incarnation(incarnation),
            peer_urls: vec![format!("http://{name}:{incarnation}")],
            client_urls: vec!["http://c".to_owned()],
            auto_promote: true,
        }
    }

    #[test]
    fn joining_member_is_learner_until_promoted_and_joins_once() {
        let mut list = MemberList::from_initial_members([member(1, "http://a")]);
        assert_eq!(list.apply(&join(5, "n2", 7)), Ok(()));
        let joining_member = list.find_by_name("n2").expect("the joining member was admitted");
        assert!(joining_member.is_learner && joining_member.auto_promote && joining_member.is_joining);
        assert_eq!(MemberList::decode(&list.encode()), Ok(list.clone()));
        assert_eq!(list.apply(&join(6, "n2", 7)), Err(MembershipRejection::AlreadyJoined));
        assert_eq!(list.apply(&join(6, "n2", 8)), Err(MembershipRejection::NameExists));
        assert_eq!(list.apply(&MembershipRequest::Promote { id: MemberId(5) }), Ok(()));
        let voter = list.get(MemberId(5)).expect("the promoted member is in the list");
        assert!(!voter.is_learner && !voter.auto_promote && !voter.is_joining);
        assert_eq!(voter.incarnation, Incarnation(7));
    }

    #[test]
    fn first_incarnation_cannot_be_replaced() {
        let mut list = MemberList::from_initial_members([member(1, "http://a")]);
        let record = |incarnation| MembershipRequest::RecordIncarnation {
            id: MemberId(1),
            incarnation: Incarnation(incarnation),
        };
        assert_eq!(list.apply(&record(7)), Ok(()));
        assert_eq!(list.apply(&record(7)), Ok(()), "recording the same incarnation again succeeds");
        assert_eq!(list.apply(&record(8)), Err(MembershipRejection::IdExists));
        assert_eq!(list.get(MemberId(1)).map(|member| member.incarnation), Some(Incarnation(7)));
    }

    #[test]
    fn lists_and_requests_round_trip() {
        let mut list = MemberList::from_initial_members([member(1, "http://a"), member(2, "http://b")]);
        list.apply(&MembershipRequest::Remove { id: MemberId(2) }).expect("member 2 can be removed");
        assert_eq!(MemberList::decode(&list.encode()), Ok(list.clone()));
        let requests = [
            add(5, "http://e", true),
            MembershipRequest::Remove { id: MemberId(1) },
            MembershipRequest::Update { id: MemberId(1), peer_urls: vec!["x".to_owned()] },
            MembershipRequest::Promote { id: MemberId(1) },
            MembershipRequest::Publish { id: MemberId(1), name: "n".to_owned(), client_urls: vec![] },
            join(6, "f", 7),
            MembershipRequest::Demote { id: MemberId(1), unresponsive_for_nanos: 1 << 40 },
            MembershipRequest::RecordIncarnation { id: MemberId(1), incarnation: Incarnation(9) },
            MembershipRequest::SkipEntry { index: LogIndex(10) },
            MembershipRequest::Move { id: MemberId(1), peer_urls: vec![], kind: MoveKind::Confirmed },
        ];
        for request in requests {
            let bytes = request.encode();
            assert_eq!(MembershipRequest::decode(&bytes), Ok(request));
            for keep in 0..bytes.len() {
                assert!(MembershipRequest::decode(&bytes[..keep]).is_err());
            }
        }
    }
}
