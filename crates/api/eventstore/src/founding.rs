//! How nodes found a cluster that know addresses of others alone, and how many they are to be: each asks the others by HTTP, round
//! after round. One proposes a set of founders, a majority at least; those pledge themselves to it; once all have, it founds, and
//! they follow. See `docs/decisions/0028-founding-by-a-majority.md`.
//!
//! Invariants: a node has one pledge at a time, durable before it is told; the proposer alone decides, and the others are free again
//! only once they have heard that it gave up. Any two majorities share a node, so one set is founded at most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use ::http::{Request, Response, StatusCode};
use quorate_net::grpc;
use quorate_net::listener::{
    Answering, Body, Face, JSON, RequestBody, Stopping, TEXT, ThreadFace, is_grpc, reply,
};
use serde::{Deserialize, Serialize};

use super::refused;

/// Where nodes tell it.
pub const PATH: &str = "/gossip/peers";

/// Rounds in which a majority waits for the rest: one of those may have a cluster already.
const GRACE_ROUNDS: u32 = 10;
/// Rounds in which a proposer waits for pledges.
const PLEDGE_ROUNDS: u32 = 20;

/// The founders that a node has bound itself to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pledge {
    pub proposer: String,
    /// Tells a proposal from earlier ones of the same founders.
    pub id: u64,
    pub founders: BTreeSet<String>,
}

/// Whom a node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    /// The peer URL of the node that tells it.
    pub own: String,
    /// Peer URLs of the nodes that answered it last, itself among them; of the members, once there is a cluster.
    pub peers: BTreeSet<String>,
    /// The cluster that it is a member of.
    pub cluster: Option<String>,
    /// Its cluster had a leader.
    pub serves: bool,
    #[serde(default)]
    pub pledge: Option<Pledge>,
    /// It founds nothing, and does not count.
    #[serde(default)]
    pub is_read_only: bool,
    /// Rounds in which it has had its pledge, or a majority without one.
    #[serde(skip)]
    pub rounds: u32,
}

/// What a node without data does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    Ask,
    /// Found a cluster with these, itself among them.
    Found(BTreeSet<String>),
    /// There is one: ask these to be let in.
    Join(BTreeSet<String>),
}

/// Why a node can't go on by itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotFound {
    #[error("the gossip seeds lead to two clusters, {0} and {1}: name nodes of one alone")]
    TwoClusters(String, String),
}

impl Known {
    /// Takes in what others told, each for itself, after the round before had ended. `random` is another each time.
    pub fn hear(&mut self, told: &[Self], size: usize, random: u64) -> Result<Next, NotFound> {
        let told = || told.iter().filter(|told| told.own != self.own);
        let mut clusters = told().filter_map(|told| Some((told.cluster.as_ref()?, told)));
        if let Some((cluster, member)) = clusters.next() {
            if let Some((other, _)) = clusters.find(|(other, _)| *other != cluster) {
                return Err(NotFound::TwoClusters(cluster.clone(), other.clone()));
            }
            let mut members = told().filter(|told| told.cluster.is_some());
            if let Some(serving) = members.find(|told| told.serves) {
                return Ok(Next::Join(serving.peers.clone()));
            }
            return Ok(match () {
                () if member.peers.contains(&self.own) && !self.is_read_only => {
                    Next::Found(member.peers.clone())
                }
                // Those that found it have yet to find each other.
                () => Next::Ask,
            });
        }
        let others: BTreeMap<&String, &Self> =
            told().filter(|told| !told.is_read_only).map(|told| (&told.own, told)).collect();
        self.peers = others.keys().copied().chain([&self.own]).cloned().collect();
        self.rounds = self.rounds.saturating_add(1);
        let pledge = match &self.pledge {
            _ if self.is_read_only => None,
            None => self.choose(&others, size, random),
            Some(own) if own.proposer != self.own => {
                let is_given_up = others.get(&own.proposer).is_some_and(|told| told.pledge != self.pledge);
                (!is_given_up).then(|| own.clone())
            }
            Some(own) => {
                let rest = own.founders.iter().filter(|founder| **founder != self.own);
                let mut pledges = rest.map(|founder| others.get(founder)?.pledge.as_ref());
                if pledges.clone().all(|pledge| pledge == Some(own)) {
                    return Ok(Next::Found(own.founders.clone()));
                }
                let yields = pledges.any(|pledge| pledge.is_some_and(|pledge| pledge.proposer < self.own));
                (!yields && self.rounds < PLEDGE_ROUNDS).then(|| own.clone())
            }
        };
        if pledge != self.pledge {
            (self.pledge, self.rounds) = (pledge, 0);
        }
        Ok(Next::Ask)
    }

    /// What a free node pledges itself to: another one's proposal, or its own where it is the first by its address.
    fn choose(&mut self, others: &BTreeMap<&String, &Self>, size: usize, random: u64) -> Option<Pledge> {
        let is_majority = |nodes: &BTreeSet<String>| nodes.len() > size / 2;
        let mut proposals = others
            .values()
            .filter_map(|told| told.pledge.as_ref().filter(|pledge| pledge.proposer == told.own));
        if let Some(proposal) =
            proposals.find(|one| one.founders.contains(&self.own) && is_majority(&one.founders))
        {
            return Some(proposal.clone());
        }
        let free = || others.values().filter(|told| told.pledge.is_none() && told.peers.contains(&self.own));
        let founders =
            std::iter::once(&self.own).chain(free().map(|told| &told.own)).take(size).cloned().collect();
        if !is_majority(&founders) {
            self.rounds = 0;
            return None;
        }
        let wait = match () {
            // That one has its turn, but it may see fewer than this one does.
            () if free().any(|told| told.own < self.own) => 2 * GRACE_ROUNDS,
            () if founders.len() < size => GRACE_ROUNDS,
            () => 0,
        };
        (self.rounds >= wait).then(|| Pledge { proposer: self.own.clone(), id: random, founders })
    }
}

/// What a node's ports show before it is of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Waiting(Arc<Mutex<Known>>);

impl Waiting {
    pub fn tell(&self, known: Known) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = known;
    }

    fn answer(&self, request: &Request<RequestBody>) -> Response<Body> {
        if is_grpc(request.headers()) {
            return grpc::response_status(&refused::STOPPED);
        }
        match request.uri().path() {
            PATH => {
                let known = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
                reply(StatusCode::OK, JSON, serde_json::to_vec(&known).unwrap_or_default())
            }
            _ => {
                reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, "the node waits for the others of its cluster\n")
            }
        }
    }
}

impl Face for Waiting {
    fn on_thread(&self, _: &Stopping) -> Arc<dyn ThreadFace> {
        Arc::new(self.clone())
    }
}

impl ThreadFace for Waiting {
    fn takes(&self, _: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        let answer = self.answer(&request);
        Box::pin(std::future::ready(answer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> Known {
        let own = format!("http://n{number}:1112");
        Known { own: own.clone(), peers: BTreeSet::from([own]), ..Known::default() }
    }

    /// Nodes of a cluster of `size` ask in any order, hear some, act on it late, are cut off from each other, and start again with
    /// their pledges alone. Those from `present` on never come. All sets that were founded.
    fn found(seed: u64, size: usize, present: usize) -> BTreeSet<BTreeSet<String>> {
        let mut random = seed;
        let mut draw = |below: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) as usize % below
        };
        let mut nodes: Vec<Known> = (0..present).map(node).collect();
        let (mut heard, mut links) = (vec![Vec::new(); present], 0);
        for step in 0..2000 {
            let (me, is_stormy) = (draw(present), step < 1200);
            if draw(40) == 0 {
                links = draw(1 << 25) | draw(1 << 25);
            }
            if nodes[me].cluster.is_some() {
                continue;
            }
            if is_stormy && draw(60) == 0 {
                (nodes[me], heard[me]) = (Known { pledge: nodes[me].pledge.take(), ..node(me) }, Vec::new());
            }
            if let Next::Found(peers) = nodes[me].hear(&heard[me], size, step).expect("one cluster at most") {
                nodes[me] = Known { cluster: Some(format!("{peers:?}")), peers, ..node(me) };
            }
            // In the storm, who has founded is heard no more: pledges alone keep the others from doing it again.
            let is_heard = |other: &usize| {
                !is_stormy || (links >> (5 * me + other) & 1 == 1 && nodes[*other].cluster.is_none())
            };
            heard[me] = (0..present).filter(is_heard).map(|other| nodes[other].clone()).collect();
        }
        nodes.retain(|node| node.cluster.is_some());
        assert!(
            nodes.iter().all(|node| node.peers.len() == nodes.len()),
            "seed {seed}: a founder is missing"
        );
        nodes.into_iter().map(|node| node.peers).collect()
    }

    #[test]
    fn a_majority_founds_one_cluster_and_fewer_found_none() {
        for seed in 0..40 {
            for (size, present, clusters) in
                [(3, 3, 1), (3, 2, 1), (5, 5, 1), (5, 3, 1), (4, 2, 0), (3, 1, 0)]
            {
                assert_eq!(found(seed, size, present).len(), clusters, "seed {seed}: {present} of {size}");
            }
        }
    }

    #[test]
    fn a_read_only_node_makes_no_majority() {
        let (mut voter, mut copy) = (node(0), Known { is_read_only: true, ..node(1) });
        for round in 0..100 {
            assert_eq!(voter.hear(std::slice::from_ref(&copy), 3, round), Ok(Next::Ask));
            assert_eq!(copy.hear(std::slice::from_ref(&voter), 1, round), Ok(Next::Ask));
        }
    }

    #[test]
    fn a_cluster_that_is_there_is_joined_and_two_are_none() {
        let member = |number, cluster: &str, serves| Known {
            cluster: Some(cluster.to_owned()),
            serves,
            peers: BTreeSet::from(["http://n1:1112".to_owned(), "http://n2:1112".to_owned()]),
            ..node(number)
        };
        let hear = |told: &[Known]| node(0).hear(told, 3, 0);
        assert_eq!(hear(&[member(1, "a", false)]), Ok(Next::Ask));
        assert!(matches!(hear(&[member(1, "a", false), member(2, "a", true)]), Ok(Next::Join(_))));
        assert!(matches!(
            hear(&[member(1, "a", true), member(2, "b", true)]),
            Err(NotFound::TwoClusters(..))
        ));
    }
}
