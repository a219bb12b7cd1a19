//! Verifies that a connection comes from the member that it claims to come from. This module does no I/O.
//!
//! Nothing in a handshake is secret: anyone who can reach a peer port can obtain it by requesting the member
//! list. Each member therefore generates a random token for every other member after each start, and sends
//! it after its handshake. A receiver that does not know the token yet asks the member to confirm it, at the
//! member's address in the member list.
//!
//! Invariant: only a process that can respond at a member's address can act as that member. With peer
//! certificates, TLS authenticates the address; without them, it is only as trustworthy as the network.

use std::collections::BTreeMap;

use quorate_ids::MemberId;

use crate::membership::MemberList;
use crate::mutants::planted;

/// A random secret that authenticates one member to one other member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PeerToken(pub u128);

impl std::fmt::Debug for PeerToken {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("PeerToken")
    }
}

/// The tokens that this member issued since it started, and the verified tokens of its peers.
#[derive(Debug, Default)]
pub struct PeerTokens {
    issued_for: BTreeMap<MemberId, PeerToken>,
    verified: BTreeMap<MemberId, PeerToken>,
}

impl PeerTokens {
    /// Returns the token that this member presents to `peer`. The token is generated on first use and stays
    /// the same until the member restarts.
    pub fn issued_for(&mut self, peer: MemberId, generate: impl FnOnce() -> PeerToken) -> PeerToken {
        *self.issued_for.entry(peer).or_insert_with(generate)
    }

    /// Returns whether `token` is the token that this member presents to `requester`.
    #[must_use]
    pub fn is_own(&self, requester: MemberId, token: PeerToken) -> bool {
        self.issued_for.get(&requester) == Some(&token)
    }

    /// Returns whether `member` has confirmed that this token belongs to it.
    #[must_use]
    pub fn is_verified(&self, member: MemberId, token: PeerToken) -> bool {
        self.verified.get(&member) == Some(&token)
    }

    pub fn mark_verified(&mut self, member: MemberId, token: PeerToken) {
        self.verified.insert(member, token);
    }

    /// Drops the verified token of a member whose address has changed, which ends its connections.
    pub fn forget_moved(&mut self, member: MemberId) {
        if !planted!(KeepOldAddressConnected) {
            self.verified.remove(&member);
        }
    }

    /// Drops the tokens of removed members.
    pub fn forget_removed(&mut self, members: &MemberList) {
        self.issued_for.retain(|member, _| !members.was_removed(*member));
        self.verified.retain(|member, _| !members.was_removed(*member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_specific_to_one_peer_and_valid_once_confirmed() {
        let (local_id, peer, other) = (MemberId(1), MemberId(2), MemberId(3));
        let (mut local_tokens, mut peer_tokens) = (PeerTokens::default(), PeerTokens::default());
        let token = local_tokens.issued_for(peer, || PeerToken(7));
        assert_eq!(
            local_tokens.issued_for(peer, || PeerToken(8)),
            token,
            "the token is stable while the member runs"
        );
        assert!(!peer_tokens.is_verified(local_id, token) && local_tokens.is_own(peer, token));
        peer_tokens.mark_verified(local_id, token);
        assert!(
            peer_tokens.is_verified(local_id, token)
                && !peer_tokens.is_verified(local_id, PeerToken(8))
                && !peer_tokens.is_verified(other, token)
        );
        assert!(!local_tokens.is_own(other, token), "a peer cannot reuse the token with another member");
    }
}
