//! Service Election: who leads is first in the queue of an election's name; its key's value is its proclamation.

use bytes::Bytes;
use quorate_etcd3_wire::v3electionpb as pb;
use quorate_ids::Revision;
use quorate_models::keys::{KeyValue, Op, Put, TxnResult};
use quorate_net::grpc;

use super::access::Call;
use super::answers;
use super::call::Answer;
use super::errors::{
    CANCELED, ELECTION_NO_LEADER, ELECTION_NOT_LEADER, EMPTY_KEY, MISSING_LEADER_KEY, Status,
};
use super::queues::{Name, delete, if_created};
use super::streams::Stream;

/// Proclamations that wait for one client; a slower one gets the newest.
const QUEUED_BYTES_MAX: usize = 64 * 1024;

impl Call<'_> {
    /// Waits until the campaign is won. A call that ends before leaves the election.
    pub(super) async fn campaign(&self, request: pb::CampaignRequest) -> Result<Answer, Status> {
        self.check_space()?;
        let name = Name::new(&request.name);
        let lease = self.session(request.lease).await?;
        let place = self.take_place(&name, lease, request.value.clone()).await?;
        if let Some(held) = &place.held {
            let value = answers::value(self.handle(), held.value.clone()).await?;
            if value != request.value {
                self.proclaim_as(&place.key, place.created, lease, request.value).await?;
            }
        }
        if self.wait_for_turn(&name, &place).await?.is_none() {
            return Err(ELECTION_NOT_LEADER);
        }
        let leader = pb::LeaderKey {
            name: request.name,
            key: place.key.clone(),
            rev: answers::signed(place.created),
            lease,
        };
        let header = Some(self.header(place.revision));
        place.keep();
        Ok(Answer::message(&pb::CampaignResponse { header, leader: Some(leader) }))
    }

    async fn proclaim_as(
        &self,
        key: &Bytes,
        created: Revision,
        lease: i64,
        value: Bytes,
    ) -> Result<Revision, Status> {
        let reply = self.if_leader(key, created, Op::Put(Put::new(key.clone(), value, lease))).await?;
        if reply.succeeded { Ok(reply.revision) } else { Err(ELECTION_NOT_LEADER) }
    }

    async fn if_leader(&self, key: &Bytes, created: Revision, op: Op) -> Result<TxnResult, Status> {
        if key.is_empty() {
            return Err(EMPTY_KEY);
        }
        self.propose_txn(if_created(key, created, op)).await
    }

    pub(super) async fn proclaim(&self, request: pb::ProclaimRequest) -> Result<Answer, Status> {
        self.check_space()?;
        let leader = request.leader.ok_or(MISSING_LEADER_KEY)?;
        let revision =
            self.proclaim_as(&leader.key, revision_of(&leader), leader.lease, request.value).await?;
        Ok(Answer::message(&pb::ProclaimResponse { header: Some(self.header(revision)) }))
    }

    /// Ends the leader's term. One that has ended already is no error.
    pub(super) async fn resign(&self, request: pb::ResignRequest) -> Result<Answer, Status> {
        let leader = request.leader.ok_or(MISSING_LEADER_KEY)?;
        let reply = self.if_leader(&leader.key, revision_of(&leader), delete(&leader.key)).await?;
        Ok(Answer::message(&pb::ResignResponse { header: Some(self.header(reply.revision)) }))
    }

    pub(super) async fn leader(&self, request: pb::LeaderRequest) -> Result<Answer, Status> {
        self.handle().read_index().await?;
        let (revision, leader) = self.first(&Name::new(&request.name)).await?;
        let kv = answers::key_value(self.handle(), leader.ok_or(ELECTION_NO_LEADER)?).await?;
        Ok(Answer::message(&pb::LeaderResponse { header: Some(self.header(revision)), kv: Some(kv) }))
    }

    async fn first(&self, name: &Name) -> Result<(Revision, Option<KeyValue>), Status> {
        let mut reply = self.read(&name.first()).await?;
        Ok((reply.revision, reply.kvs.pop()))
    }
}

impl Stream<'_> {
    /// Tells the leader's proclamation, and each newer one that the client has time for.
    pub(super) async fn observe(&self, request: &pb::LeaderRequest) -> Result<(), Status> {
        let (call, name) = (&self.call, Name::new(&request.name));
        call.read_index_patiently().await?;
        let waiting = call.waits.on(name.prefix());
        let mut told = Revision::ZERO;
        loop {
            let change = waiting.change();
            let pin = call.handle().store().pin();
            let (revision, leader) = call.first(&name).await?;
            // The next leader's key may be older than what the last one proclaimed: only equality says nothing new.
            if let Some(leader) = leader.filter(|leader| leader.meta.mod_revision != told) {
                told = leader.meta.mod_revision;
                let kv = Some(answers::key_value(call.handle(), leader).await?);
                self.push(grpc::framed(&pb::LeaderResponse { header: Some(call.header(revision)), kv }));
            }
            drop(pin);
            if !self.outgoing.below(QUEUED_BYTES_MAX).await {
                return Err(CANCELED);
            }
            change.await;
        }
    }
}

fn revision_of(leader: &pb::LeaderKey) -> Revision {
    Revision(u64::try_from(leader.rev).unwrap_or(u64::MAX))
}
