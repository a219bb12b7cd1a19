//! Script operations that copy data directories and move members.

use quorate_ids::{LogIndex, MemberId, MemberIdentity};
use quorate_replica::MembershipRequest;
use quorate_replica::membership::MoveKind;

use super::{RETRY_NANOS, Script, WAIT_NANOS_MAX};
use crate::disk::{CrashKind, DiskSnapshot};
use crate::oracle::{CheckResult, ensure};
use crate::world::bootstrap::url;

/// A member's data directory at one point in time.
pub struct DirectoryCopy {
    identity: MemberIdentity,
    image: DiskSnapshot,
}

impl Script {
    #[must_use]
    pub fn copy_directory(&self, node: usize) -> DirectoryCopy {
        DirectoryCopy { identity: self.world.nodes[node].identity, image: self.copy_disk(node) }
    }

    /// Starts a process on the vacant `node`, with `copy` as its data directory.
    pub fn start_copy(&mut self, node: usize, copy: &DirectoryCopy) -> CheckResult {
        self.trace(|| format!("m{node} starts with a copy of member {}", copy.identity.member));
        self.enable_moves();
        let quiet_at = self.world.nodes[node].disk.process_exits_at();
        self.advance(quiet_at.saturating_sub(self.now()))?;
        let state = &mut self.world.nodes[node];
        state.disk.restore(&copy.image);
        (state.identity, state.joined_existing_cluster, state.failed_permanently) =
            (copy.identity, true, false);
        (state.log_end, state.written_term, state.served) = (LogIndex::ZERO, 0, 0);
        state.read_watermark = Default::default();
        self.world.node_by_member_id.insert(copy.identity.member, node);
        self.start(node)
    }

    /// Makes all members route their connections by address.
    pub fn enable_moves(&mut self) {
        self.world.moves.get_or_insert_default();
        (0..self.members()).for_each(|node| self.world.update_routes(node));
    }

    /// Returns the request with which an operator changes the address of member `id` to that of `node`.
    #[must_use]
    pub fn update_request(&self, id: MemberId, node: usize) -> MembershipRequest {
        MembershipRequest::Update { id, peer_urls: vec![url(node)] }
    }

    /// Returns the request with which the process on `node` asks to become its member.
    #[must_use]
    pub fn move_request(&self, node: usize, kind: MoveKind) -> MembershipRequest {
        MembershipRequest::Move { id: self.id(node), peer_urls: vec![url(node)], kind }
    }

    /// Sends `request` through random members of `hosts` until the log lists a member at `node`. `between` runs
    /// before each attempt.
    pub fn request_until_listed(
        &mut self,
        hosts: &[usize],
        request: &MembershipRequest,
        node: usize,
        mut between: impl FnMut(&mut Self),
    ) -> CheckResult {
        let deadline = self.now() + 4 * WAIT_NANOS_MAX;
        while self.listed_member(node).is_none() {
            ensure!(self.now() < deadline, "{request:?} never succeeded{}", self.world.describe());
            between(self);
            let via = hosts[self.random_below(hosts.len() as u64) as usize];
            if self.world.serving_clients(via).is_some() {
                self.try_change_membership(via, request.clone())?;
            }
            self.advance(5 * RETRY_NANOS)?;
        }
        Ok(())
    }

    /// Makes each running member of `nodes` accept the addresses of the others on an operator's confirmation.
    pub fn confirm_addresses(&mut self, nodes: &[usize]) {
        for &host in nodes {
            for &peer in nodes.iter().filter(|peer| **peer != host) {
                let id = self.id(peer);
                let is_known = self.world.route(host, id) == Some(peer);
                if let Some(running) = self.world.nodes[host].running.as_mut().filter(|_| !is_known)
                    && let Some(member) = running.members.get(id)
                {
                    running.addresses.accept_confirmed(member, vec![url(peer)]);
                }
            }
            self.world.update_routes(host);
        }
    }

    /// Cuts the power of a node, which restarts by itself after `down_nanos`.
    pub fn power_cycle(&mut self, node: usize, down_nanos: u64) {
        self.world.crash(node, CrashKind::Power, down_nanos);
    }
}
