//! Routes peer connections by address, in worlds where members move and data directories are copied.
//!
//! Several nodes may then run the same member. Each member reaches the one at the address that its
//! `PeerAddresses` gives, as in production.
//!
//! Invariants that this module checks: a member receives frames from only one copy of a peer, and only one node
//! leads a term.

use std::collections::BTreeMap;

use quorate_ids::{MemberId, Term};
use quorate_replica::MemberList;
use quorate_replica::peering::PeerToken;

use super::World;
use crate::oracle::{CheckResult, ensure};

/// The state of a world in which a data directory has been copied.
#[derive(Default)]
pub(super) struct Moves {
    /// The node at which each node last expected each member.
    routes: BTreeMap<(usize, MemberId), usize>,
    leader_nodes: BTreeMap<Term, usize>,
}

impl World {
    /// Returns the node that `from` reaches when it dials member `id`.
    pub(super) fn route(&self, from: usize, id: MemberId) -> Option<usize> {
        if self.moves.is_none() {
            return self.node_by_member_id.get(&id).copied();
        }
        let running = self.nodes[from].running.as_ref()?;
        let member = running.members.get(id).or_else(|| running.provisional_peers.get(&id))?;
        self.node_at(running.addresses.urls_of(member).first()?)
    }

    /// Returns the token that the current process on `node` presents to `peer`.
    pub(super) fn token_of(&self, node: usize, peer: MemberId) -> PeerToken {
        PeerToken((node as u128) << 112 | u128::from(self.nodes[node].epoch) << 64 | u128::from(peer.0))
    }

    /// Makes `node` forget the tokens of the peers whose address has changed.
    pub(super) fn update_routes(&mut self, node: usize) {
        let Some(running) = self.nodes[node].running.as_ref().filter(|_| self.moves.is_some()) else {
            return;
        };
        let routes: Vec<_> =
            running.members.iter().filter_map(|peer| Some((peer.id, self.route(node, peer.id)?))).collect();
        let (Some(moves), Some(running)) = (&mut self.moves, &mut self.nodes[node].running) else { return };
        for (id, to) in routes {
            if moves.routes.insert((node, id), to).is_some_and(|before| before != to) {
                running.peer_tokens.forget_moved(id);
            }
        }
    }

    /// Lets `node` adopt the newer addresses in a peer's list.
    pub(super) fn learn_addresses(&mut self, node: usize, reported: &MemberList) {
        let Some(running) = self.nodes[node].running.as_mut().filter(|_| self.moves.is_some()) else {
            return;
        };
        if running.addresses.learn_from(&running.members, reported) {
            self.count("moves: address learned from a peer");
            self.update_routes(node);
        }
    }

    /// Returns whether the connection of `from` to `to` is no longer verified, because its member has moved.
    pub(super) fn is_superseded(&self, from: usize, to: usize) -> CheckResult<bool> {
        let Some(receiver) = self.nodes[to].running.as_ref().filter(|_| self.moves.is_some()) else {
            return Ok(false);
        };
        // A frame from a process that has since crashed is attributed to no copy.
        if self.nodes[from].running.is_none() {
            return Ok(true);
        }
        let id = self.id_of(from);
        let is_verified = receiver.peer_tokens.is_verified(id, self.token_of(from, self.id_of(to)));
        ensure!(
            !is_verified || self.route(to, id) == Some(from),
            "m{to} accepts frames of member {id} from m{from}, although it knows that the member has moved"
        );
        Ok(!is_verified)
    }

    pub(super) fn check_single_leader_node(&mut self, node: usize, term: Term) -> CheckResult {
        let Some(moves) = &mut self.moves else { return Ok(()) };
        let first = *moves.leader_nodes.entry(term).or_insert(node);
        ensure!(first == node, "m{first} and m{node} are both leader in term {term}");
        Ok(())
    }
}
