//! The messages with which a member finds its peers after addresses have changed, asks to be moved, and
//! recognizes copies of its data directory. See `docs/decisions/0065-moving-a-member.md`.

use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberIdentity, Term};

use super::JoinDecodeError;
use super::codec::{FieldDecoder, read_member_list};
use crate::fields::FieldWriter;
use crate::frame::SnapshotId;
use crate::membership::{Member, MemberList, cluster_id, member_id};
use crate::peering::PeerToken;

/// A member's request to be reached at new addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveRequest {
    pub identity: MemberIdentity,
    pub peer_urls: Vec<String>,
    /// The token with which the receiver calls the new addresses back.
    pub token: PeerToken,
    /// Whether an operator has confirmed that the directory is current and that no other copy runs.
    pub is_confirmed: bool,
}

/// What a process reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocationReport {
    pub identity: MemberIdentity,
    /// A random number that distinguishes processes with the same identity.
    pub process: u64,
    /// The advertised peer URLs, which may differ from those in `members`.
    pub peer_urls: Vec<String>,
    /// The end of the log, while the process would bootstrap a new cluster with copies of its directory.
    pub copy_log_end: Option<SnapshotId>,
    /// The committed member list.
    pub members: MemberList,
}

/// The cluster that copies of one data directory bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterOfCopies {
    pub cluster: ClusterId,
    pub members: Vec<Member>,
}

impl ClusterOfCopies {
    /// Derives the IDs from `origin`, which identifies the copied state, and from each node's peer URLs.
    #[must_use]
    pub fn new(origin: &str, nodes: impl IntoIterator<Item = Vec<String>>) -> Self {
        let member = |peer_urls: Vec<String>| Member {
            id: member_id(&peer_urls, origin, None),
            peer_urls,
            ..Member::default()
        };
        let mut members: Vec<Member> = nodes.into_iter().map(member).collect();
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        Self { cluster: cluster_id(members.iter().map(|member| member.id)), members }
    }
}

impl LocationReport {
    /// Returns the cluster that this process must bootstrap, given the reports of the other configured nodes.
    /// Either all `cluster_size` nodes have the same copy, or one of them has already found that they do.
    #[must_use]
    pub fn cluster_of_copies(&self, others: &[Self], cluster_size: usize) -> Option<ClusterOfCopies> {
        let SnapshotId { index, term } = self.copy_log_end?;
        let MemberIdentity { cluster, member, incarnation } = self.identity;
        let origin = format!("{cluster}/{member}/{incarnation}/{index}/{term}");
        let already_formed = others.iter().find_map(|other| {
            let nodes = other.members.iter().map(|member| member.peer_urls.clone());
            Some(ClusterOfCopies::new(&origin, nodes)).filter(|new| new.cluster == other.identity.cluster)
        });
        let unanimous = || {
            let is_same =
                |other: &Self| (other.identity, other.copy_log_end) == (self.identity, self.copy_log_end);
            let nodes = others.iter().chain([self]).map(|node| node.peer_urls.clone());
            others.iter().all(is_same).then(|| ClusterOfCopies::new(&origin, nodes))
        };
        already_formed.or_else(unanimous).filter(|new| {
            let has_this_node = new.members.iter().any(|member| member.peer_urls == self.peer_urls);
            cluster_size > 1 && new.members.len() == cluster_size && has_this_node
        })
    }

    pub(super) fn write<'a>(&self, w: &'a mut FieldWriter) -> &'a mut FieldWriter {
        let end = self.copy_log_end.unwrap_or_default();
        write_identity(w, self.identity).u64(self.process).strings(&self.peer_urls);
        w.flag(self.copy_log_end.is_some()).u64(end.index.0).u64(end.term.0).bytes(self.members.encode())
    }

    pub(super) fn read(r: &mut FieldDecoder<'_>) -> Result<Self, JoinDecodeError> {
        let (identity, process, peer_urls) = (read_identity(r)?, r.u64()?, r.strings()?);
        let (is_copy, end) = (r.u8()? != 0, SnapshotId { index: LogIndex(r.u64()?), term: Term(r.u64()?) });
        let members = read_member_list(r)?;
        Ok(Self { identity, process, peer_urls, copy_log_end: is_copy.then_some(end), members })
    }
}

impl MoveRequest {
    pub(super) fn write<'a>(&self, w: &'a mut FieldWriter) -> &'a mut FieldWriter {
        write_identity(w, self.identity).strings(&self.peer_urls).u128(self.token.0).flag(self.is_confirmed)
    }

    pub(super) fn read(r: &mut FieldDecoder<'_>) -> Result<Self, JoinDecodeError> {
        let (identity, peer_urls) = (read_identity(r)?, r.strings()?);
        Ok(Self { identity, peer_urls, token: PeerToken(r.u128()?), is_confirmed: r.u8()? != 0 })
    }
}

fn write_identity(w: &mut FieldWriter, identity: MemberIdentity) -> &mut FieldWriter {
    w.u64(identity.cluster.0).u64(identity.member.0).u64(identity.incarnation.0)
}

fn read_identity(r: &mut FieldDecoder<'_>) -> Result<MemberIdentity, JoinDecodeError> {
    Ok(MemberIdentity { cluster: ClusterId(r.u64()?), member: r.id()?, incarnation: Incarnation(r.u64()?) })
}

#[cfg(test)]
mod tests {
    use quorate_ids::MemberId;

    use super::*;

    fn copy(node: u64) -> LocationReport {
        LocationReport {
            identity: MemberIdentity {
                cluster: ClusterId(1),
                member: MemberId(2),
                incarnation: Incarnation(3),
            },
            process: node,
            peer_urls: vec![format!("http://n{node}:1")],
            copy_log_end: Some(SnapshotId { index: LogIndex(9), term: Term(2) }),
            members: MemberList::default(),
        }
    }

    #[test]
    fn all_nodes_with_the_same_copy_derive_the_same_new_cluster() {
        let new = copy(1).cluster_of_copies(&[copy(2), copy(3)], 3).expect("all nodes agree");
        assert_ne!(new.cluster, ClusterId(1));
        assert_eq!(copy(3).cluster_of_copies(&[copy(2), copy(1), copy(1)], 3).as_ref(), Some(&new));
        let formed = LocationReport {
            identity: MemberIdentity { cluster: new.cluster, ..MemberIdentity::default() },
            copy_log_end: None,
            members: MemberList::from_initial_members(new.members.clone()),
            ..copy(1)
        };
        assert_eq!(copy(2).cluster_of_copies(std::slice::from_ref(&formed), 3), Some(new));
        assert_eq!(copy(4).cluster_of_copies(&[formed], 3), None, "the fourth node is not a member");
    }

    #[test]
    fn missing_or_different_copy_prevents_a_new_cluster() {
        assert_eq!(copy(1).cluster_of_copies(&[copy(2), copy(2)], 3), None);
        assert_eq!(copy(1).cluster_of_copies(&[], 1), None);
        let older = Some(SnapshotId { index: LogIndex(8), term: Term(2) });
        let other_member = MemberIdentity { member: MemberId(5), ..copy(3).identity };
        for third in [
            LocationReport { copy_log_end: older, ..copy(3) },
            LocationReport { copy_log_end: None, ..copy(3) },
            LocationReport { identity: other_member, ..copy(3) },
        ] {
            assert_eq!(copy(1).cluster_of_copies(&[copy(2), third], 3), None);
        }
    }
}
