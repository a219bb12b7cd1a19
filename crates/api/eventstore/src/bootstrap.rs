//! Bootstraps a cluster from gossip seeds and an expected cluster size.
//!
//! Each node polls the others over HTTP in rounds. One node proposes a set of initial members that is at
//! least a majority, and those nodes vote for it. Once all of them have voted, the proposer bootstraps the
//! cluster and the others follow. See `docs/decisions/0028-bootstrap-by-gossip.md`.
//!
//! Invariants:
//!
//! - A node has one vote at a time, and persists it before publishing it.
//! - Only the proposer decides. The others are released from their vote only after they see that it has
//!   abandoned the proposal.
//!
//! Any two majorities share a node, so at most one set is bootstrapped.
//!
//! If a node has restored data, only such nodes propose. Nodes without data count toward the majority, but
//! join the cluster afterwards instead of bootstrapping it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use ::http::{Request, Response, StatusCode};
use quorate_net::grpc;
use quorate_net::listener::{
    Api, ApiHandler, Body, JSON, RequestBody, ResponseFuture, ShutdownSignal, TEXT, is_grpc, reply,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::error;
use super::http::{json_page, ping_page};

/// The path at which a node publishes its bootstrap state.
pub const PATH: &str = "/gossip/peers";

/// The number of rounds for which a majority waits for the remaining nodes, since one of those may already
/// have a cluster.
const GRACE_ROUNDS: u32 = 10;
/// The number of rounds for which a proposer waits for votes.
const VOTE_ROUNDS: u32 = 20;

/// A node's binding vote for a proposed set of initial members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapVote {
    pub proposer: String,
    /// Distinguishes a proposal from earlier ones with the same members.
    pub id: u64,
    /// The proposed initial members. The serialized name is part of the gossip format and of the stored vote.
    pub initial_members: BTreeSet<String>,
}

/// The bootstrap state that a node publishes to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapState {
    /// The peer URL of this node.
    pub own: String,
    /// The peer URLs of this node and of those that responded in the last round. Once there is a cluster,
    /// those of its members.
    pub peers: BTreeSet<String>,
    /// The ID of the cluster to which the node belongs.
    pub cluster: Option<String>,
    /// Whether that cluster has ever had a leader.
    pub serves: bool,
    /// The node's current vote, if it has one. The field name is part of the gossip format.
    #[serde(default)]
    pub vote: Option<BootstrapVote>,
    /// A read-only node never bootstraps and does not count toward a majority.
    #[serde(default)]
    pub is_read_only: bool,
    /// The digest of the restored data with which the node would bootstrap, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<String>,
    /// The number of rounds for which the node has held its vote, or has seen a majority without voting.
    #[serde(skip)]
    pub rounds: u32,
}

/// The next step for a node that has no data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapStep {
    Poll,
    /// Bootstrap a cluster with these members, which include this node.
    Bootstrap(BTreeSet<String>),
    /// A cluster already exists. Send a join request to these members.
    Join(BTreeSet<String>),
}

/// The reason why bootstrap cannot continue without an operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    #[error("the gossip seeds belong to two different clusters, {0} and {1}; list the nodes of only one")]
    TwoClusters(String, String),
    #[error(
        "this node and {0} were restored from different backups or with different options; restore the same \
         backup on all nodes"
    )]
    DifferentBackups(String),
}

impl BootstrapState {
    /// Processes the states that the other nodes published. Each must have been fetched from the node itself
    /// after the previous round ended. `random` must differ on every call.
    pub fn process_round(
        &mut self,
        published: &[Self],
        size: usize,
        random: u64,
    ) -> Result<BootstrapStep, DiscoveryError> {
        let published = || published.iter().filter(|published| published.own != self.own);
        let mut clusters = published().filter_map(|published| Some((published.cluster.as_ref()?, published)));
        if let Some((cluster, member)) = clusters.next() {
            if let Some((other, _)) = clusters.find(|(other, _)| *other != cluster) {
                return Err(DiscoveryError::TwoClusters(cluster.clone(), other.clone()));
            }
            let mut members = published().filter(|published| published.cluster.is_some());
            if let Some(serving) = members.find(|published| published.serves) {
                return Ok(BootstrapStep::Join(serving.peers.clone()));
            }
            return Ok(match () {
                () if member.peers.contains(&self.own) && !self.is_read_only => {
                    BootstrapStep::Bootstrap(member.peers.clone())
                }
                // The initial members have not connected to each other yet.
                () => BootstrapStep::Poll,
            });
        }
        let others: BTreeMap<&String, &Self> = published()
            .filter(|published| !published.is_read_only)
            .map(|published| (&published.own, published))
            .collect();
        let has_other_backup = |peer: &&&Self| peer.restored.is_some() && peer.restored != self.restored;
        if let Some(peer) = others.values().find(has_other_backup).filter(|_| self.restored.is_some()) {
            return Err(DiscoveryError::DifferentBackups(peer.own.clone()));
        }
        let lacks_data = others.values().any(|peer| has_other_backup(&peer));
        self.peers = others.keys().copied().chain([&self.own]).cloned().collect();
        self.rounds = self.rounds.saturating_add(1);
        let vote = match &self.vote {
            _ if self.is_read_only => None,
            None => self.choose_vote(&others, size, random, lacks_data),
            Some(own_vote) if own_vote.proposer != self.own => {
                let is_abandoned =
                    others.get(&own_vote.proposer).is_some_and(|published| published.vote != self.vote);
                (!is_abandoned).then(|| own_vote.clone())
            }
            Some(_) if lacks_data => None,
            Some(own_vote) => {
                let rest =
                    own_vote.initial_members.iter().filter(|initial_member| **initial_member != self.own);
                let mut votes = rest.map(|initial_member| others.get(initial_member)?.vote.as_ref());
                if votes.clone().all(|vote| vote == Some(own_vote)) {
                    let has_same_data =
                        |url: &&String| others.get(url).is_none_or(|peer| peer.restored == self.restored);
                    let members = own_vote.initial_members.iter().filter(has_same_data);
                    return Ok(BootstrapStep::Bootstrap(members.cloned().collect()));
                }
                let yields = votes.any(|vote| vote.is_some_and(|vote| vote.proposer < self.own));
                (!yields && self.rounds < VOTE_ROUNDS).then(|| own_vote.clone())
            }
        };
        if vote != self.vote {
            (self.vote, self.rounds) = (vote, 0);
        }
        Ok(BootstrapStep::Poll)
    }

    /// Chooses the vote of a node that has none: another node's proposal, or its own if it has the lowest
    /// address. `lacks_data` means that another node has restored data and this one has none.
    fn choose_vote(
        &mut self,
        others: &BTreeMap<&String, &Self>,
        size: usize,
        random: u64,
        lacks_data: bool,
    ) -> Option<BootstrapVote> {
        let is_restore = lacks_data || self.restored.is_some();
        let may_propose = |peer: &Self| peer.restored.is_some() == is_restore;
        let is_majority = |nodes: &BTreeSet<String>| nodes.len() > size / 2;
        let mut proposals = others.values().filter_map(|peer| {
            peer.vote.as_ref().filter(|vote| vote.proposer == peer.own && may_propose(peer))
        });
        if let Some(proposal) = proposals.find(|candidate| {
            candidate.initial_members.contains(&self.own) && is_majority(&candidate.initial_members)
        }) {
            return Some(proposal.clone());
        }
        let unvoted = || others.values().filter(|peer| peer.vote.is_none() && peer.peers.contains(&self.own));
        let initial_members =
            std::iter::once(&self.own).chain(unvoted().map(|peer| &peer.own)).take(size).cloned().collect();
        if lacks_data || !is_majority(&initial_members) {
            self.rounds = 0;
            return None;
        }
        let wait = match () {
            // That node should propose first, but it may reach fewer nodes than this one, so the wait is
            // limited.
            () if unvoted().any(|peer| peer.own < self.own && may_propose(peer)) => 2 * GRACE_ROUNDS,
            () if initial_members.len() < size => GRACE_ROUNDS,
            () => 0,
        };
        (self.rounds >= wait).then(|| BootstrapVote {
            proposer: self.own.clone(),
            id: random,
            initial_members,
        })
    }
}

/// The API that a node serves before it belongs to a cluster.
#[derive(Clone, Debug, Default)]
pub struct BootstrapApi {
    state: Arc<Mutex<BootstrapState>>,
    serves_statistics: bool,
}

impl BootstrapApi {
    /// `serves_statistics` says whether unauthenticated clients may read `/stats`.
    #[must_use]
    pub fn new(serves_statistics: bool) -> Self {
        Self { serves_statistics, ..Self::default() }
    }

    pub fn publish(&self, state: BootstrapState) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = state;
    }

    fn respond(&self, request: &Request<RequestBody>) -> Response<Body> {
        if is_grpc(request.headers()) {
            return grpc::response_status(&error::STOPPED);
        }
        match request.uri().path() {
            PATH => {
                let state = self.state.lock().unwrap_or_else(PoisonError::into_inner).clone();
                reply(StatusCode::OK, JSON, serde_json::to_vec(&state).unwrap_or_default())
            }
            // A StatefulSet starts the next node only after this one has passed a probe of these pages.
            "/ping" => json_page(&ping_page()),
            "/stats" if self.serves_statistics => json_page(&json!({ "proc": { "id": std::process::id() } })),
            _ => reply(
                StatusCode::SERVICE_UNAVAILABLE,
                TEXT,
                "the node is waiting for the other nodes of its cluster\n",
            ),
        }
    }
}

impl Api for BootstrapApi {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for BootstrapApi {
    fn handles_path(&self, _: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let response = self.respond(&request);
        Box::pin(std::future::ready(response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> BootstrapState {
        let own = format!("http://n{number}:1112");
        BootstrapState { own: own.clone(), peers: BTreeSet::from([own]), ..BootstrapState::default() }
    }

    /// Simulates bootstrapping a cluster of `size` nodes, of which only `present` ever start. Nodes poll in
    /// random order, miss responses, act on stale ones, are partitioned, and restart with only their votes.
    /// Returns all member sets that were bootstrapped.
    fn simulate_bootstrap(seed: u64, size: usize, present: usize) -> BTreeSet<BTreeSet<String>> {
        let mut random = seed;
        let mut draw = |below: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) as usize % below
        };
        let mut nodes: Vec<BootstrapState> = (0..present).map(node).collect();
        let (mut received, mut links) = (vec![Vec::new(); present], 0);
        for step in 0..2000 {
            let (me, has_faults) = (draw(present), step < 1200);
            if draw(40) == 0 {
                links = draw(1 << 25) | draw(1 << 25);
            }
            if nodes[me].cluster.is_some() {
                continue;
            }
            if has_faults && draw(60) == 0 {
                (nodes[me], received[me]) =
                    (BootstrapState { vote: nodes[me].vote.take(), ..node(me) }, Vec::new());
            }
            if let BootstrapStep::Bootstrap(peers) =
                nodes[me].process_round(&received[me], size, step).expect("there is at most one cluster")
            {
                nodes[me] = BootstrapState { cluster: Some(format!("{peers:?}")), peers, ..node(me) };
            }
            // During the fault phase, a node that has bootstrapped is unreachable, so only the votes prevent
            // a second bootstrap.
            let is_reachable = |other: &usize| {
                !has_faults || (links >> (5 * me + other) & 1 == 1 && nodes[*other].cluster.is_none())
            };
            received[me] = (0..present).filter(is_reachable).map(|other| nodes[other].clone()).collect();
        }
        nodes.retain(|node| node.cluster.is_some());
        assert!(
            nodes.iter().all(|node| node.peers.len() == nodes.len()),
            "seed {seed}: an initial member is missing"
        );
        nodes.into_iter().map(|node| node.peers).collect()
    }

    #[test]
    fn majority_bootstraps_one_cluster_and_minority_none() {
        for seed in 0..40 {
            for (size, present, clusters) in
                [(3, 3, 1), (3, 2, 1), (5, 5, 1), (5, 3, 1), (4, 2, 0), (3, 1, 0)]
            {
                assert_eq!(
                    simulate_bootstrap(seed, size, present).len(),
                    clusters,
                    "seed {seed}: {present} of {size}"
                );
            }
        }
    }

    /// Runs rounds until a node bootstraps, and returns its number and the initial members.
    fn first_bootstrap(nodes: &mut [BootstrapState]) -> Result<(usize, usize), DiscoveryError> {
        for round in 0..100 {
            for me in 0..nodes.len() {
                let published = nodes.to_vec();
                if let BootstrapStep::Bootstrap(members) = nodes[me].process_round(&published, 3, round)? {
                    return Ok((me, members.len()));
                }
            }
        }
        panic!("no node bootstraps");
    }

    #[test]
    fn only_nodes_with_the_restored_data_bootstrap() {
        let restored =
            |number, digest: &str| BootstrapState { restored: Some(digest.to_owned()), ..node(number) };
        assert_eq!(first_bootstrap(&mut [restored(0, "a"), restored(1, "a"), restored(2, "a")]), Ok((0, 3)));
        assert_eq!(first_bootstrap(&mut [node(0), restored(1, "a"), restored(2, "a")]), Ok((1, 2)));
        assert_eq!(first_bootstrap(&mut [node(0), node(1), restored(2, "a")]), Ok((2, 1)));
        let mixed = first_bootstrap(&mut [restored(0, "a"), node(1), restored(2, "b")]);
        assert!(matches!(mixed, Err(DiscoveryError::DifferentBackups(_))), "{mixed:?}");
    }

    #[test]
    fn a_read_only_node_makes_no_majority() {
        let (mut voter, mut replica) = (node(0), BootstrapState { is_read_only: true, ..node(1) });
        for round in 0..100 {
            assert_eq!(
                voter.process_round(std::slice::from_ref(&replica), 3, round),
                Ok(BootstrapStep::Poll)
            );
            assert_eq!(
                replica.process_round(std::slice::from_ref(&voter), 1, round),
                Ok(BootstrapStep::Poll)
            );
        }
    }

    #[test]
    fn existing_cluster_is_joined_and_two_clusters_are_an_error() {
        let member = |number, cluster: &str, serves| BootstrapState {
            cluster: Some(cluster.to_owned()),
            serves,
            peers: BTreeSet::from(["http://n1:1112".to_owned(), "http://n2:1112".to_owned()]),
            ..node(number)
        };
        let process_round = |states: &[BootstrapState]| node(0).process_round(states, 3, 0);
        assert_eq!(process_round(&[member(1, "a", false)]), Ok(BootstrapStep::Poll));
        assert!(matches!(
            process_round(&[member(1, "a", false), member(2, "a", true)]),
            Ok(BootstrapStep::Join(_))
        ));
        assert!(matches!(
            process_round(&[member(1, "a", true), member(2, "b", true)]),
            Err(DiscoveryError::TwoClusters(..))
        ));
    }
}
