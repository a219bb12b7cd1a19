//! Handshake validation, which decides whether a peer may connect. It performs no I/O.
//!
//! Invariants: nothing from a peer is read before its handshake is validated; a member that was removed, or
//! that returned with an empty data directory, is never admitted again under its ID.
//!
//! The peer registry has the final say on incarnations, because it records first contacts durably. The caller
//! consults it after [`validate_incoming`], and after the peer has confirmed that the connection is its own
//! (see [`crate::peering::PeerTokens`]).

use std::collections::BTreeMap;

use quorate_ids::{ClusterId, Incarnation, MemberId, MemberIdentity};

use crate::frame::{Hello, PROTOCOL_VERSION};
use crate::membership::{Member, MemberList};
use crate::mutants::planted;

/// The reason why a peer's handshake was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeRejection {
    #[error("the peer uses protocol version {peer_version}, but this member uses {PROTOCOL_VERSION}")]
    Version { peer_version: u16 },
    #[error(
        "cluster ID mismatch: member {member} belongs to cluster {peer_cluster}, but this is member {} \
         of cluster {}",
        local.member,
        local.cluster
    )]
    Cluster { member: MemberId, peer_cluster: ClusterId, local: MemberIdentity },
    #[error("member {member} was removed from the cluster")]
    Removed { member: MemberId },
    /// The peer is not in the local member list. That list may be stale, which other members can confirm.
    #[error("member {member} is not in this member's list (yet)")]
    Unknown { member: MemberId },
    #[error("the connection is for member {intended}, but this is member {local}")]
    WrongRecipient { intended: MemberId, local: MemberId },
    #[error(
        "member {member} returned with an empty data directory and may have forgotten its votes; remove \
         it from the cluster and add it again"
    )]
    Wiped { member: MemberId },
    #[error("member {member}, contacted at its peer URL, denies that this connection is its own")]
    Impostor { member: MemberId },
    #[error(
        "cannot contact member {member} at its peer URL to verify this connection: {reason}. If its \
         address has changed, it is admitted once the cluster has recorded the move"
    )]
    Unverified { member: MemberId, reason: String },
    #[error("member {member} has moved to another address or restarted since this connection was verified")]
    Superseded { member: MemberId },
}

/// Validates the handshake of a peer that connected to this member.
pub fn validate_incoming(
    local: MemberIdentity,
    members: &MemberList,
    provisional_peers: &BTreeMap<MemberId, Member>,
    hello: &Hello,
) -> Result<(), HandshakeRejection> {
    check_cluster(local, hello)?;
    let member = hello.member;
    if members.was_removed(member) {
        return Err(HandshakeRejection::Removed { member });
    }
    if members.get(member).is_none() && !provisional_peers.contains_key(&member) {
        return Err(HandshakeRejection::Unknown { member });
    }
    if hello.to != local.member {
        return Err(HandshakeRejection::WrongRecipient { intended: hello.to, local: local.member });
    }
    check_incarnation(members, provisional_peers, member, hello.incarnation)
}

/// Validates the handshake with which a peer responded to this member's.
pub fn validate_response(
    local: MemberIdentity,
    members: &MemberList,
    provisional_peers: &BTreeMap<MemberId, Member>,
    response: &Hello,
) -> Result<(), HandshakeRejection> {
    check_cluster(local, response)?;
    check_incarnation(members, provisional_peers, response.member, response.incarnation)
}

fn check_cluster(local: MemberIdentity, hello: &Hello) -> Result<(), HandshakeRejection> {
    if hello.version != PROTOCOL_VERSION {
        return Err(HandshakeRejection::Version { peer_version: hello.version });
    }
    if hello.cluster != local.cluster {
        return Err(HandshakeRejection::Cluster { member: hello.member, peer_cluster: hello.cluster, local });
    }
    Ok(())
}

/// Checks that `incarnation` is the one that the member list or the provisional peers record for `member`, if
/// any.
pub fn check_incarnation(
    members: &MemberList,
    provisional_peers: &BTreeMap<MemberId, Member>,
    member: MemberId,
    incarnation: Incarnation,
) -> Result<(), HandshakeRejection> {
    let known = members
        .get(member)
        .or_else(|| provisional_peers.get(&member))
        .map_or(Incarnation::ZERO, |m| m.incarnation);
    if known != Incarnation::ZERO && known != incarnation && !planted!(CountAWipedVote) {
        return Err(HandshakeRejection::Wiped { member });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Priority;
    use crate::membership::MembershipRequest;

    const LOCAL: MemberIdentity =
        MemberIdentity { cluster: ClusterId(7), member: MemberId(1), incarnation: Incarnation(10) };

    fn hello(member: u64, incarnation: u64) -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            cluster: LOCAL.cluster,
            member: MemberId(member),
            incarnation: Incarnation(incarnation),
            priority: Priority::Control,
            to: LOCAL.member,
        }
    }

    fn member(id: u64, incarnation: u64) -> Member {
        Member { id: MemberId(id), incarnation: Incarnation(incarnation), ..Member::default() }
    }

    #[test]
    fn only_first_incarnations_and_provisional_peers_are_admitted() {
        let mut list =
            MemberList::from_initial_members([member(1, 10), member(2, 20), member(3, 0), member(4, 40)]);
        list.apply(&MembershipRequest::Remove { id: MemberId(4) }).expect("member 4 can be removed");
        let provisional_peers = BTreeMap::from([(MemberId(5), member(5, 50))]);
        let validate = |hello: &Hello| validate_incoming(LOCAL, &list, &provisional_peers, hello);
        assert_eq!(validate(&hello(2, 20)), Ok(()));
        assert_eq!(validate(&hello(2, 21)), Err(HandshakeRejection::Wiped { member: MemberId(2) }));
        assert_eq!(validate(&hello(3, 30)), Ok(()), "the list has no incarnation for this member");
        assert_eq!(validate(&hello(4, 40)), Err(HandshakeRejection::Removed { member: MemberId(4) }));
        assert_eq!(validate(&hello(5, 50)), Ok(()));
        assert_eq!(validate(&hello(5, 51)), Err(HandshakeRejection::Wiped { member: MemberId(5) }));
        assert_eq!(validate(&hello(6, 60)), Err(HandshakeRejection::Unknown { member: MemberId(6) }));
        let other = Hello { cluster: ClusterId(8), ..hello(2, 20) };
        assert!(matches!(validate(&other), Err(HandshakeRejection::Cluster { .. })));
        let intended = Hello { to: MemberId(9), ..hello(2, 20) };
        assert!(matches!(validate(&intended), Err(HandshakeRejection::WrongRecipient { .. })));
    }
}
