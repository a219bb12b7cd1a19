//! Tests of read-only transactions and physical compaction.

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::Code;

use crate::Cluster;

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

fn get(range: pb::RangeRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }
}

fn value_is(key: &'static str, end: &'static str, value: &'static str) -> pb::Compare {
    pb::Compare {
        result: 0,
        target: 3,
        key: key.into(),
        range_end: end.into(),
        target_union: Some(pb::compare::TargetUnion::Value(value.into())),
    }
}

async fn applied_index(cluster: &Cluster) -> u64 {
    let mut maintenance = MaintenanceClient::new(cluster.channel().await);
    maintenance
        .status(pb::StatusRequest {})
        .await
        .expect("the status request succeeds")
        .into_inner()
        .raft_applied_index
}

#[tokio::test]
async fn read_only_transaction_bypasses_the_log() {
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    for key in ["k1", "k2", "k3"] {
        client.put(put(key, "v")).await.expect("the put succeeds");
    }
    client.put(put("x", "w")).await.expect("the put succeeds");
    let before = applied_index(&cluster).await;
    let range = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let nested = pb::TxnRequest {
        compare: vec![value_is("k", "y", "v")],
        success: vec![],
        failure: vec![get(pb::RangeRequest { key: "x".into(), ..Default::default() })],
    };
    let nested = pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(nested)) };
    let txn = pb::TxnRequest {
        compare: vec![value_is("k", "l", "v")],
        success: vec![get(range.clone()), nested],
        failure: vec![],
    };
    let reply = client.txn(txn).await.expect("the transaction succeeds").into_inner();
    assert!(reply.succeeded);
    assert_eq!(reply.header.expect("the response has a header").revision, 5);
    let Some(pb::response_op::Response::ResponseRange(range_response)) = &reply.responses[0].response else {
        panic!("{reply:?}")
    };
    assert_eq!((range_response.count, range_response.kvs.len()), (3, 3));
    let Some(pb::response_op::Response::ResponseTxn(nested)) = &reply.responses[1].response else {
        panic!("{reply:?}")
    };
    assert!(!nested.succeeded, "one value in the range differs");
    assert_eq!(nested.responses.len(), 1);
    let past = pb::RangeRequest { revision: 99, ..range };
    let future = pb::TxnRequest { success: vec![get(past)], ..Default::default() };
    assert_eq!(client.txn(future).await.expect_err("the revision is in the future").code(), Code::OutOfRange);
    assert_eq!(applied_index(&cluster).await, before, "nothing was appended to the log");
}

#[tokio::test]
async fn a_physical_compaction_waits_until_old_versions_are_gone() {
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    let size = async || {
        let mut maintenance = MaintenanceClient::new(cluster.channel().await);
        maintenance
            .status(pb::StatusRequest {})
            .await
            .expect("the status request succeeds")
            .into_inner()
            .db_size_in_use
    };
    let empty = size().await;
    for _ in 0..50 {
        client.put(put("k", "v")).await.expect("the put succeeds");
    }
    let live = async || size().await - empty;
    let before = live().await;
    client
        .compact(pb::CompactionRequest { revision: 51, physical: true })
        .await
        .expect("the compaction succeeds");
    let after = live().await;
    assert!(after * 10 < before, "{before} bytes before, {after} after");
    let again = client.compact(pb::CompactionRequest { revision: 51, physical: true }).await;
    let again = again.expect_err("the revision is already compacted");
    assert_eq!(
        (again.code(), again.message()),
        (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
    );
    for revision in [0, -1] {
        let result = client.compact(pb::CompactionRequest { revision, physical: false }).await;
        assert_eq!(
            result.expect_err("the revision is below the compacted revision").code(),
            Code::OutOfRange
        );
    }
    let future = client.compact(pb::CompactionRequest { revision: 99, physical: true }).await;
    assert_eq!(
        future.expect_err("the revision is in the future").message(),
        "etcdserver: mvcc: required revision is a future revision"
    );
}

#[tokio::test]
async fn open_ended_delete_and_put_replace_keys_atomically() {
    use pb::request_op::Request;
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    for key in ["conf/a", "conf/b"] {
        client.put(put(key, "old")).await.expect("the put succeeds");
    }
    let op = |request| pb::RequestOp { request: Some(request) };
    let delete = pb::DeleteRangeRequest { key: "conf/".into(), range_end: "\0".into(), prev_kv: false };
    let delete = op(Request::RequestDeleteRange(delete));
    let new = op(Request::RequestPut(put("conf/a", "new")));
    let all = pb::RangeRequest { key: "conf/".into(), range_end: "conf0".into(), ..Default::default() };
    let txn = |success| pb::TxnRequest { success, ..Default::default() };
    let replaced = client
        .txn(txn(vec![delete.clone(), new.clone()]))
        .await
        .expect("the transaction is accepted")
        .into_inner();
    assert_eq!(replaced.header.expect("the response has a header").revision, 4);
    let remaining = client.range(all.clone()).await.expect("the range request succeeds").into_inner().kvs;
    let [kv] = &remaining[..] else { panic!("{remaining:?}") };
    assert_eq!(
        (&kv.value[..], kv.create_revision, kv.version),
        (&b"new"[..], 4, 1),
        "the key was created again"
    );
    client.txn(txn(vec![new, delete])).await.expect("the reverse order is also accepted");
    assert_eq!(client.range(all).await.expect("the range request succeeds").into_inner().count, 0);
}
