//! Tests of the etcd v3 lock and election services.

use std::time::Duration;

use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd3_wire::v3electionpb::election_client::ElectionClient;
use quorate_etcd3_wire::v3lockpb::lock_client::LockClient;
use quorate_etcd3_wire::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use tonic::{Code, Status};

use crate::Cluster;

const TIMEOUT: Duration = Duration::from_secs(10);

async fn grant_lease(cluster: &Cluster, ttl: i64) -> i64 {
    let mut leases = LeaseClient::new(cluster.channel().await);
    leases
        .lease_grant(pb::LeaseGrantRequest { ttl, id: 0 })
        .await
        .expect("the lease is granted")
        .into_inner()
        .id
}

async fn revoke(cluster: &Cluster, id: i64) {
    let mut leases = LeaseClient::new(cluster.channel().await);
    leases.lease_revoke(pb::LeaseRevokeRequest { id }).await.expect("the lease is revoked");
}

/// Waits until there are `len` keys under `q/` and returns them.
async fn wait_for_queue(cluster: &Cluster, len: i64) -> Vec<String> {
    let mut client = KvClient::new(cluster.channel().await);
    let all = pb::RangeRequest { key: "q/".into(), range_end: "q0".into(), ..Default::default() };
    let wait = async {
        loop {
            let read = client.range(all.clone()).await.expect("the range request succeeds").into_inner();
            if read.count == len {
                let text = |kv: quorate_etcd3_wire::mvccpb::KeyValue| String::from_utf8(kv.key.to_vec());
                return read.kvs.into_iter().map(text).collect::<Result<_, _>>().expect("the keys are UTF-8");
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the queue reaches the expected length in time")
}

type LockTask = tokio::task::JoinHandle<Result<lock::LockResponse, Status>>;

async fn spawn_lock(cluster: &Cluster, lease: i64) -> LockTask {
    let mut client = LockClient::new(cluster.channel().await);
    let request = lock::LockRequest { name: "q".into(), lease };
    tokio::spawn(async move { client.lock(request).await.map(tonic::Response::into_inner) })
}

async fn await_lock(task: LockTask) -> Result<lock::LockResponse, Status> {
    tokio::time::timeout(TIMEOUT, task)
        .await
        .expect("the lock request completes in time")
        .expect("the task does not panic")
}

async fn unlock(cluster: &Cluster, key: bytes::Bytes) {
    let mut client = LockClient::new(cluster.channel().await);
    client.unlock(lock::UnlockRequest { key }).await.expect("the lock is released");
}

#[tokio::test]
async fn a_lock_has_one_holder_and_passes_on_in_order() {
    let cluster = Cluster::start().await;
    let (a, b, c) =
        (grant_lease(&cluster, 60).await, grant_lease(&cluster, 60).await, grant_lease(&cluster, 60).await);
    let first = await_lock(spawn_lock(&cluster, a).await).await.expect("the lock is acquired");
    assert_eq!(first.key, format!("q/{a:x}"));
    let again = await_lock(spawn_lock(&cluster, a).await).await.expect("the holder can lock again");
    assert_eq!(again.key, first.key);
    let second = spawn_lock(&cluster, b).await;
    wait_for_queue(&cluster, 2).await;
    let third = spawn_lock(&cluster, c).await;
    wait_for_queue(&cluster, 3).await;
    assert!(!second.is_finished() && !third.is_finished(), "the lock has only one holder");
    unlock(&cluster, first.key).await;
    let second = await_lock(second).await.expect("the second waiter acquires the lock");
    assert_eq!(second.key, format!("q/{b:x}"));
    assert!(!third.is_finished());
    unlock(&cluster, second.key).await;
    let third = await_lock(third).await.expect("the third waiter acquires the lock");
    assert!(third.header.expect("the response has a header").revision >= 4);
}

#[tokio::test]
async fn lock_is_released_when_its_lease_ends() {
    let cluster = Cluster::start().await;
    let (a, b) = (grant_lease(&cluster, 60).await, grant_lease(&cluster, 60).await);
    await_lock(spawn_lock(&cluster, a).await).await.expect("the lock is acquired");
    let second = spawn_lock(&cluster, b).await;
    wait_for_queue(&cluster, 2).await;
    revoke(&cluster, a).await;
    await_lock(second).await.expect("the lock is free");
    // This lease expires instead of being revoked.
    let short = grant_lease(&cluster, 1).await;
    revoke(&cluster, b).await;
    await_lock(spawn_lock(&cluster, short).await).await.expect("the lock is acquired");
    let c = grant_lease(&cluster, 60).await;
    await_lock(spawn_lock(&cluster, c).await).await.expect("the lock is free once the lease expired");
}

#[tokio::test]
async fn waiter_whose_lease_ends_does_not_acquire_the_lock() {
    let cluster = Cluster::start().await;
    let (a, b) = (grant_lease(&cluster, 60).await, grant_lease(&cluster, 60).await);
    let first = await_lock(spawn_lock(&cluster, a).await).await.expect("the lock is acquired");
    let second = spawn_lock(&cluster, b).await;
    wait_for_queue(&cluster, 2).await;
    revoke(&cluster, b).await;
    unlock(&cluster, first.key).await;
    let error = await_lock(second).await.expect_err("the waiter's key was deleted");
    assert_eq!((error.code(), error.message()), (Code::Unknown, "mutex: session is expired"));
    let missing = await_lock(spawn_lock(&cluster, 404).await).await.expect_err("no such lease");
    assert_eq!(missing.message(), "etcdserver: requested lease not found");
}

#[tokio::test]
async fn canceled_waiter_leaves_the_queue() {
    let cluster = Cluster::start().await;
    let (a, b) = (grant_lease(&cluster, 60).await, grant_lease(&cluster, 60).await);
    await_lock(spawn_lock(&cluster, a).await).await.expect("the lock is acquired");
    let second = spawn_lock(&cluster, b).await;
    wait_for_queue(&cluster, 2).await;
    second.abort();
    assert_eq!(wait_for_queue(&cluster, 1).await, [format!("q/{a:x}")]);
}

#[tokio::test]
async fn call_that_ends_during_its_proposal_leaves_the_queue() {
    let cluster = Cluster::start().await;
    let (a, b) = (grant_lease(&cluster, 60).await, grant_lease(&cluster, 60).await);
    await_lock(spawn_lock(&cluster, a).await).await.expect("the lock is acquired");
    let mut client = LockClient::new(cluster.channel().await);
    let hanging = cluster.disk.block_syncs("wal");
    let mut request = tonic::Request::new(lock::LockRequest { name: "q".into(), lease: b });
    request.set_timeout(Duration::from_millis(300));
    client.lock(request).await.expect_err("the proposal cannot be committed");
    drop(hanging);
    // This follows the proposal in the log.
    grant_lease(&cluster, 60).await;
    assert_eq!(wait_for_queue(&cluster, 1).await, [format!("q/{a:x}")]);
}

#[tokio::test]
async fn a_lock_without_a_lease_gets_one_of_its_own() {
    let cluster = Cluster::start().await;
    await_lock(spawn_lock(&cluster, 0).await).await.expect("the lock is acquired");
    let mut leases = LeaseClient::new(cluster.channel().await);
    let granted = leases
        .lease_leases(pb::LeaseLeasesRequest {})
        .await
        .expect("the leases can be listed")
        .into_inner()
        .leases;
    assert_eq!(wait_for_queue(&cluster, 1).await, [format!("q/{:x}", granted[0].id)]);
}

async fn campaign(
    cluster: &Cluster,
    lease: i64,
    value: &'static str,
) -> tokio::task::JoinHandle<election::LeaderKey> {
    let mut client = ElectionClient::new(cluster.channel().await);
    let request = election::CampaignRequest { name: "q".into(), lease, value: value.into() };
    tokio::spawn(async move {
        client
            .campaign(request)
            .await
            .expect("the campaign succeeds")
            .into_inner()
            .leader
            .expect("the response has a leader key")
    })
}

#[tokio::test]
async fn an_election_has_one_leader_whom_observers_see() {
    let cluster = Cluster::start().await;
    let mut client = ElectionClient::new(cluster.channel().await);
    let name = || election::LeaderRequest { name: "q".into() };
    let no_leader = client.leader(name()).await.expect_err("there is no campaign yet");
    assert_eq!((no_leader.code(), no_leader.message()), (Code::Unknown, "election: no leader"));
    let mut observed = client.observe(name()).await.expect("the stream opens").into_inner();
    let (a, b) = (grant_lease(&cluster, 60).await, grant_lease(&cluster, 60).await);

    let first = campaign(&cluster, a, "one").await.await.expect("the first candidate is elected");
    assert_eq!((first.key.clone(), first.lease), (format!("q/{a:x}").into(), a));
    let second = campaign(&cluster, b, "two").await;
    wait_for_queue(&cluster, 2).await;
    let leader_kv = client
        .leader(name())
        .await
        .expect("a leader was elected")
        .into_inner()
        .kv
        .expect("the response has a key-value pair");
    assert_eq!(leader_kv.value, "one");
    let mut next = async || {
        let response = tokio::time::timeout(TIMEOUT, observed.message()).await;
        response
            .expect("a response arrives in time")
            .expect("the stream does not fail")
            .expect("the stream does not end")
            .kv
            .expect("the response has a key-value pair")
            .value
    };
    assert_eq!(next().await, "one");
    let value = "one more".into();
    client
        .proclaim(election::ProclaimRequest { leader: Some(first.clone()), value })
        .await
        .expect("the leader can proclaim");
    assert_eq!(next().await, "one more");
    assert!(!second.is_finished());

    client
        .resign(election::ResignRequest { leader: Some(first.clone()) })
        .await
        .expect("the leader can resign");
    let second = tokio::time::timeout(TIMEOUT, second)
        .await
        .expect("the campaign completes in time")
        .expect("the second candidate is elected");
    assert_eq!(second.lease, b);
    assert_eq!(next().await, "two", "observers see a leader whose key is older than the last proclamation");
    let late = election::ProclaimRequest { leader: Some(first.clone()), value: "late".into() };
    let late = client.proclaim(late).await.expect_err("the former leader cannot proclaim");
    assert_eq!((late.code(), late.message()), (Code::Unknown, "election: not leader"));
    client.resign(election::ResignRequest { leader: Some(first) }).await.expect("resigning is idempotent");
    let unnamed =
        client.resign(election::ResignRequest { leader: None }).await.expect_err("the leader key is missing");
    assert_eq!(unnamed.message(), "\"leader\" field must be provided");
}
