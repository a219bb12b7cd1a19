//! Tests that invalid or excessive requests are rejected with etcd's status codes and messages, which clients
//! use to distinguish failures.

use std::time::Duration;

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::cluster_client::ClusterClient;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd3_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd3_wire::etcdserverpb::watch_client::WatchClient;
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::Cluster;

const TIMEOUT: Duration = Duration::from_secs(10);
const UNKNOWN_MEMBER_ID: u64 = 404;

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(result: Result<Response<T>, Status>, code: Code, text: &str) {
    let status = result.expect_err("the request is rejected");
    assert_eq!((status.code(), status.message()), (code, text));
}

async fn grant(
    leases: &mut LeaseClient<Channel>,
    id: i64,
    ttl: i64,
) -> Result<pb::LeaseGrantResponse, Status> {
    leases.lease_grant(pb::LeaseGrantRequest { ttl, id }).await.map(Response::into_inner)
}

#[tokio::test]
async fn out_of_range_ttl_is_rejected_or_raised_to_minimum() {
    let cluster = Cluster::start().await;
    let mut leases = LeaseClient::new(cluster.channel().await);
    for ttl in [9_000_000_001, i64::MAX] {
        let result = leases.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 }).await;
        assert_rejected(result, Code::OutOfRange, "etcdserver: too large lease TTL");
    }
    let longest = grant(&mut leases, 0, 9_000_000_000).await.expect("the maximum TTL is accepted");
    assert_eq!(longest.ttl, 9_000_000_000);
    for ttl in [0, -1, i64::MIN] {
        let shortest =
            grant(&mut leases, 0, ttl).await.expect("as in etcd, the TTL is raised to the minimum");
        assert!((1..=2).contains(&shortest.ttl), "{ttl}: {}", shortest.ttl);
    }
}

#[tokio::test]
async fn duplicate_and_unknown_leases_are_rejected() {
    let cluster = Cluster::start().await;
    let mut leases = LeaseClient::new(cluster.channel().await);
    let mut keys = KvClient::new(cluster.channel().await);
    assert_eq!(grant(&mut leases, 77, 100).await.expect("the lease is granted").id, 77);
    let again = leases.lease_grant(pb::LeaseGrantRequest { ttl: 100, id: 77 }).await;
    assert_rejected(again, Code::FailedPrecondition, "etcdserver: lease already exists");
    let put = pb::PutRequest { key: "k".into(), lease: 78, ..Default::default() };
    assert_rejected(keys.put(put.clone()).await, Code::NotFound, "etcdserver: requested lease not found");
    let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
    let txn = pb::TxnRequest { success: vec![op], ..Default::default() };
    assert_rejected(keys.txn(txn).await, Code::NotFound, "etcdserver: requested lease not found");
    let revoke = pb::LeaseRevokeRequest { id: 78 };
    assert_rejected(
        leases.lease_revoke(revoke).await,
        Code::NotFound,
        "etcdserver: requested lease not found",
    );
    let request = pb::LeaseTimeToLiveRequest { id: 78, keys: true };
    let unknown = leases
        .lease_time_to_live(request)
        .await
        .expect("as in etcd, an unknown lease is not an error")
        .into_inner();
    assert_eq!((unknown.id, unknown.ttl), (78, -1));
}

#[tokio::test]
async fn lease_flood_stops_at_quota_and_revocation_frees_space() {
    const QUOTA_BYTES: u64 = 100_000;
    let cluster = Cluster::start_with(|config, _| config.quota_bytes = QUOTA_BYTES).await;
    let mut leases = LeaseClient::new(cluster.channel().await);
    let mut lease_ids = Vec::new();
    let flood = async {
        loop {
            match grant(&mut leases, 0, 1000).await {
                Ok(granted) => lease_ids.push(granted.id),
                Err(rejection) => return rejection,
            }
        }
    };
    let rejection = tokio::time::timeout(3 * TIMEOUT, flood).await.expect("a grant is rejected in time");
    assert_eq!(
        (rejection.code(), rejection.message()),
        (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
    );
    let listed =
        leases.lease_leases(pb::LeaseLeasesRequest {}).await.expect("the leases can be listed").into_inner();
    assert_eq!(listed.leases.len(), lease_ids.len());
    for id in lease_ids {
        leases.lease_revoke(pb::LeaseRevokeRequest { id }).await.expect("revocations still succeed");
    }
    let accepted = async {
        while grant(&mut leases, 0, 1000).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, accepted).await.expect("leases are granted again without intervention");
}

#[tokio::test]
async fn lease_key_list_over_memory_budget_is_rejected() {
    let cluster = Cluster::start_with(|config, _| config.response_bytes_max = 70_000).await;
    let mut leases = LeaseClient::new(cluster.channel().await);
    let mut keys = KvClient::new(cluster.channel().await);
    let lease = grant(&mut leases, 0, 1000).await.expect("the lease is granted").id;
    let name = |number: usize| format!("{number:04}-{}", "k".repeat(1000));
    for number in 0..40 {
        let put = pb::PutRequest { key: name(number).into(), lease, ..Default::default() };
        keys.put(put).await.expect("the put succeeds");
    }
    let request = |keys| pb::LeaseTimeToLiveRequest { id: lease, keys };
    let rejection = leases.lease_time_to_live(request(true)).await.expect_err("the keys exceed the budget");
    assert_eq!(rejection.code(), Code::ResourceExhausted);
    assert!(
        rejection.message().contains("does not fit in the response memory budget"),
        "{}",
        rejection.message()
    );
    leases.lease_time_to_live(request(false)).await.expect("the response fits without the keys");
}

#[tokio::test]
async fn invalid_membership_changes_are_rejected() {
    let cluster = Cluster::start().await;
    let mut members = ClusterClient::new(cluster.channel().await);
    let own_id = members
        .member_list(pb::MemberListRequest::default())
        .await
        .expect("the members can be listed")
        .into_inner();
    let own_id = own_id.members[0].id;
    let urls = |url: &str| vec![url.to_owned()];
    let unknown = (Code::NotFound, "etcdserver: member not found");
    assert_rejected(
        members.member_remove(pb::MemberRemoveRequest { id: UNKNOWN_MEMBER_ID }).await,
        unknown.0,
        unknown.1,
    );
    assert_rejected(
        members.member_promote(pb::MemberPromoteRequest { id: UNKNOWN_MEMBER_ID }).await,
        unknown.0,
        unknown.1,
    );
    let update = pb::MemberUpdateRequest { id: UNKNOWN_MEMBER_ID, peer_ur_ls: urls("http://127.0.0.1:1") };
    assert_rejected(members.member_update(update).await, unknown.0, unknown.1);
    let add = |url: &str, is_learner| pb::MemberAddRequest { peer_ur_ls: urls(url), is_learner };
    for url in ["127.0.0.1:1", "http://127.0.0.1", "ftp://127.0.0.1:1", ""] {
        let result = members.member_add(add(url, true)).await;
        assert_rejected(result, Code::InvalidArgument, "etcdserver: given member URLs are invalid");
    }
    let added =
        members.member_add(add("http://127.0.0.1:1", true)).await.expect("the learner is added").into_inner();
    let learner = added.member.expect("the response includes the new member").id;
    for is_learner in [true, false] {
        let result = members.member_add(add("http://127.0.0.1:1", is_learner)).await;
        assert_rejected(result, Code::FailedPrecondition, "etcdserver: Peer URLs already exists");
    }
    let result = members.member_add(add("http://127.0.0.1:2", true)).await;
    assert_rejected(result, Code::FailedPrecondition, "etcdserver: too many learner members in cluster");
    let update = pb::MemberUpdateRequest { id: own_id, peer_ur_ls: urls("http://127.0.0.1:1") };
    assert_rejected(
        members.member_update(update).await,
        Code::FailedPrecondition,
        "etcdserver: Peer URLs already exists",
    );
    assert_rejected(
        members.member_promote(pb::MemberPromoteRequest { id: own_id }).await,
        Code::FailedPrecondition,
        "etcdserver: can only promote a learner member",
    );
    assert_rejected(
        members.member_promote(pb::MemberPromoteRequest { id: learner }).await,
        Code::FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader",
    );
    // etcd servers lose the status code of this error and return `Unknown`.
    assert_rejected(
        members.member_remove(pb::MemberRemoveRequest { id: own_id }).await,
        Code::Unknown,
        "etcdserver: re-configuration failed due to not enough started members",
    );
    let mut maintenance = MaintenanceClient::new(cluster.channel().await);
    for target_id in [UNKNOWN_MEMBER_ID, learner] {
        let result = maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await;
        assert_rejected(result, Code::FailedPrecondition, "etcdserver: bad leader transferee");
    }
    members.member_remove(pb::MemberRemoveRequest { id: learner }).await.expect("the learner is removed");
    assert_rejected(
        members.member_remove(pb::MemberRemoveRequest { id: learner }).await,
        unknown.0,
        unknown.1,
    );
    members.member_add(add("http://127.0.0.1:1", true)).await.expect("the learner slot is free again");
}

/// Opens a watch stream, sends the create requests, and returns the first `count` responses.
async fn watch(
    cluster: &Cluster,
    creates: Vec<pb::WatchCreateRequest>,
    count: usize,
) -> Vec<pb::WatchResponse> {
    let requests = creates.into_iter().map(|create| pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    });
    let requests = tokio_stream::iter(requests.collect::<Vec<_>>()).chain(tokio_stream::pending());
    let mut client = WatchClient::new(cluster.channel().await);
    let mut stream = client.watch(requests).await.expect("the stream opens").into_inner();
    let mut responses = Vec::new();
    while responses.len() < count {
        let next = tokio::time::timeout(TIMEOUT, stream.message()).await.expect("a response arrives in time");
        responses.push(next.expect("the stream does not fail").expect("the stream does not end"));
    }
    responses
}

#[tokio::test]
async fn compacted_or_invalid_watches_are_canceled_with_a_reason() {
    let cluster = Cluster::start().await;
    let mut keys = KvClient::new(cluster.channel().await);
    for value in ["1", "2", "3", "4"] {
        let put = pb::PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
        keys.put(put).await.expect("the put succeeds");
    }
    keys.compact(pb::CompactionRequest { revision: 4, physical: false })
        .await
        .expect("the compaction succeeds");
    let create =
        |start_revision| pb::WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };

    let responses = watch(&cluster, vec![create(3)], 2).await;
    assert!(responses[0].created && !responses[0].canceled, "{responses:?}");
    assert!(responses[1].canceled && responses[1].compact_revision == 4, "{responses:?}");

    let first_readable = watch(&cluster, vec![create(4)], 2).await;
    let revision = |result: &pb::WatchResponse| result.events[0].kv.as_ref().map(|kv| kv.mod_revision);
    assert_eq!(revision(&first_readable[1]), Some(4), "the compacted revision itself can be watched");

    let negative = watch(&cluster, vec![create(-1)], 1).await.remove(0);
    assert!(negative.created && negative.canceled && negative.watch_id == -1, "{negative:?}");
    assert_eq!(negative.cancel_reason, "etcdserver: mvcc: required revision has been compacted");

    let empty = pb::WatchCreateRequest { range_end: "a".into(), ..create(0) };
    let empty = watch(&cluster, vec![empty], 1).await.remove(0);
    assert!(empty.created && empty.canceled && empty.watch_id == -1, "{empty:?}");
    assert_eq!(empty.cancel_reason, "mvcc: watcher range is empty");

    let numbered = pb::WatchCreateRequest { watch_id: 9, ..create(0) };
    let twice = watch(&cluster, vec![numbered.clone(), numbered], 2).await;
    assert!(twice[0].created && !twice[0].canceled, "{twice:?}");
    assert!(twice[1].created && twice[1].canceled && twice[1].watch_id == -1, "{twice:?}");
    assert_eq!(twice[1].cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream");

    let range = pb::RangeRequest { key: "k".into(), revision: 3, ..Default::default() };
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_rejected(keys.range(range).await, Code::OutOfRange, compacted);
    let again = pb::CompactionRequest { revision: 4, physical: false };
    assert_rejected(keys.compact(again).await, Code::OutOfRange, compacted);
    let future = pb::CompactionRequest { revision: 99, physical: false };
    assert_rejected(
        keys.compact(future).await,
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision",
    );
}
