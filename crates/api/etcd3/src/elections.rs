//! The `Election` service. The leader is the first entry in the queue for the election's name, and the value
//! of its key is its proclamation.

use bytes::Bytes;
use quorate_etcd3_wire::v3electionpb as pb;
use quorate_ids::Revision;
use quorate_models::keys::{KeyValue, Op, Put, TxnResult};
use quorate_net::grpc;

use super::access::CallContext;
use super::call::UnaryResponse;
use super::errors::{
    CANCELED, ELECTION_NO_LEADER, ELECTION_NOT_LEADER, EMPTY_KEY, MISSING_LEADER_KEY, Status,
};
use super::queues::{QueueName, delete_op, txn_if_created_at};
use super::responses;
use super::streams::ResponseStream;

/// The maximum bytes of proclamations queued for one client. A slower client skips to the newest.
const QUEUED_BYTES_MAX: usize = 64 * 1024;

impl CallContext<'_> {
    /// Waits until the caller is elected. If the call ends earlier, the caller leaves the election.
    pub(super) async fn campaign(&self, request: pb::CampaignRequest) -> Result<UnaryResponse, Status> {
        self.check_space()?;
        let name = QueueName::new(&request.name);
        let lease = self.lease_or_grant(request.lease).await?;
        let pin = self.handle().store().pin();
        let entry = self.enqueue(&name, lease, request.value.clone()).await?;
        if let Some(existing) = &entry.existing {
            let value = responses::value(self.handle(), existing.value.clone()).await?;
            if value != request.value {
                self.proclaim_as(&entry.key, entry.created, lease, request.value).await?;
            }
        }
        drop(pin);
        if self.wait_until_first(&name, &entry).await?.is_none() {
            return Err(ELECTION_NOT_LEADER);
        }
        let leader = pb::LeaderKey {
            name: request.name,
            key: entry.key.clone(),
            rev: responses::wire_revision(entry.created),
            lease,
        };
        let header = Some(self.header(entry.revision));
        entry.keep();
        Ok(UnaryResponse::message(&pb::CampaignResponse { header, leader: Some(leader) }))
    }

    async fn proclaim_as(
        &self,
        key: &Bytes,
        created: Revision,
        lease: i64,
        value: Bytes,
    ) -> Result<Revision, Status> {
        let reply = self.apply_if_leader(key, created, Op::Put(Put::new(key.clone(), value, lease))).await?;
        if reply.succeeded { Ok(reply.revision) } else { Err(ELECTION_NOT_LEADER) }
    }

    async fn apply_if_leader(&self, key: &Bytes, created: Revision, op: Op) -> Result<TxnResult, Status> {
        if key.is_empty() {
            return Err(EMPTY_KEY);
        }
        Ok(self.propose_txn(txn_if_created_at(key, created, op)).await?.output)
    }

    pub(super) async fn proclaim(&self, request: pb::ProclaimRequest) -> Result<UnaryResponse, Status> {
        self.check_space()?;
        let leader = request.leader.ok_or(MISSING_LEADER_KEY)?;
        let revision =
            self.proclaim_as(&leader.key, revision_of(&leader), leader.lease, request.value).await?;
        Ok(UnaryResponse::message(&pb::ProclaimResponse { header: Some(self.header(revision)) }))
    }

    /// Gives up leadership. It is not an error if the caller is no longer the leader.
    pub(super) async fn resign(&self, request: pb::ResignRequest) -> Result<UnaryResponse, Status> {
        let leader = request.leader.ok_or(MISSING_LEADER_KEY)?;
        let reply = self.apply_if_leader(&leader.key, revision_of(&leader), delete_op(&leader.key)).await?;
        Ok(UnaryResponse::message(&pb::ResignResponse { header: Some(self.header(reply.revision)) }))
    }

    pub(super) async fn leader(&self, request: pb::LeaderRequest) -> Result<UnaryResponse, Status> {
        self.handle().read_index().await?;
        let _pin = self.handle().store().pin();
        let (revision, leader) = self.first_in_queue(&QueueName::new(&request.name)).await?;
        Ok(UnaryResponse::Complete(self.leader_message(revision, leader.ok_or(ELECTION_NO_LEADER)?).await?))
    }

    /// Returns a framed response, which is reserved in the response memory budget until it has been sent.
    async fn leader_message(&self, revision: Revision, leader: KeyValue) -> Result<Bytes, Status> {
        let reservation = self.shared.response_budget.reserve(responses::kv_bytes(&leader))?;
        let kv = Some(responses::key_value(self.handle(), leader).await?);
        Ok(reservation
            .attach_to(grpc::framed(&pb::LeaderResponse { header: Some(self.header(revision)), kv })))
    }

    async fn first_in_queue(&self, name: &QueueName) -> Result<(Revision, Option<KeyValue>), Status> {
        let mut reply = self.read_range(&name.first_entry_query()).await?;
        Ok((reply.revision, reply.kvs.pop()))
    }
}

impl ResponseStream<'_> {
    /// Streams the leader's current proclamation and each later one, skipping those that a slow client
    /// misses.
    pub(super) async fn observe(&self, request: &pb::LeaderRequest) -> Result<(), Status> {
        let (call, name) = (&self.call, QueueName::new(&request.name));
        call.read_index_with_retry().await?;
        let subscription = call.key_waiters.subscribe(&name.prefix());
        let mut last_sent = Revision::ZERO;
        loop {
            let change = subscription.next_change();
            let pin = call.handle().store().pin();
            let (revision, leader) = call.first_in_queue(&name).await?;
            // The next leader's key may be older than the previous leader's last proclamation, so only an
            // equal revision means that nothing changed.
            if let Some(leader) = leader.filter(|leader| leader.meta.mod_revision != last_sent) {
                last_sent = leader.meta.mod_revision;
                self.push(call.leader_message(revision, leader).await?);
            }
            drop(pin);
            if !self.outgoing.wait_until_below(QUEUED_BYTES_MAX).await {
                return Err(CANCELED);
            }
            change.await;
        }
    }
}

fn revision_of(leader: &pb::LeaderKey) -> Revision {
    Revision(u64::try_from(leader.rev).unwrap_or(u64::MAX))
}
