//! Tests of the behavior that etcd v3 clients rely on.

use std::time::Duration;

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd3_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd3_wire::etcdserverpb::watch_client::WatchClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

use crate::Cluster;

const TIMEOUT: Duration = Duration::from_secs(10);

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

struct TestWatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl TestWatchStream {
    async fn open(cluster: &Cluster) -> Self {
        let (requests, receiver) = mpsc::channel(64);
        let mut client = WatchClient::new(cluster.channel().await);
        let responses =
            client.watch(ReceiverStream::new(receiver)).await.expect("the watch stream opens").into_inner();
        Self { requests, responses }
    }

    async fn send(&self, request: pb::watch_request::RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).await.expect("the stream is open");
    }

    async fn create(&mut self, create: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send(pb::watch_request::RequestUnion::CreateRequest(create)).await;
        self.next().await
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let next = tokio::time::timeout(TIMEOUT, self.responses.message()).await;
        next.expect("a response arrives in time")
            .expect("the stream does not fail")
            .expect("the stream does not end")
    }
}

fn watch_range(key: &'static str, end: &'static str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), range_end: end.into(), start_revision, ..Default::default() }
}

#[tokio::test]
async fn keys_are_put_read_and_deleted() {
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    let first = client.put(put("a", "1")).await.expect("the put succeeds").into_inner();
    let header = first.header.expect("the response has a header");
    assert_eq!(header.revision, 2, "an empty store is at revision 1");
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);
    let again = client
        .put(pb::PutRequest { prev_kv: true, ..put("a", "2") })
        .await
        .expect("the put succeeds")
        .into_inner();
    assert_eq!(again.prev_kv.expect("the previous value is returned").value, "1");
    client.put(put("b", "3")).await.expect("the put succeeds");

    let read = client
        .range(pb::RangeRequest { limit: 1, ..all_keys() })
        .await
        .expect("the range request succeeds")
        .into_inner();
    assert_eq!((read.kvs.len(), read.count, read.more), (1, 2, true));
    assert_eq!((read.kvs[0].create_revision, read.kvs[0].mod_revision, read.kvs[0].version), (2, 3, 2));
    let past = pb::RangeRequest { revision: 2, ..all_keys() };
    assert_eq!(client.range(past).await.expect("the range request succeeds").into_inner().kvs[0].value, "1");
    let future = client
        .range(pb::RangeRequest { revision: 99, ..all_keys() })
        .await
        .expect_err("the revision is in the future");
    assert_eq!(future.code(), Code::OutOfRange);
    assert_eq!(future.message(), "etcdserver: mvcc: required revision is a future revision");

    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "c".into(), prev_kv: true };
    let deleted = client.delete_range(delete).await.expect("the delete succeeds").into_inner();
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (2, 2));
    assert_eq!(client.range(all_keys()).await.expect("the range request succeeds").into_inner().count, 0);
}

#[tokio::test]
async fn large_range_is_returned_completely() {
    const KEYS: usize = 300;
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await).max_decoding_message_size(64 << 20);
    let value = "v".repeat(10_000);
    for i in 0..KEYS {
        client.put(put(&format!("k{i:04}"), &value)).await.expect("the put succeeds");
    }
    let read = client.range(all_keys()).await.expect("the range request succeeds").into_inner();
    assert_eq!((read.kvs.len(), read.count, read.more), (KEYS, KEYS as i64, false));
    assert!(read.kvs.iter().all(|kv| kv.value == value.as_bytes()));
    let mut stream = client.range_stream(all_keys()).await.expect("the stream opens").into_inner();
    let mut keys = Vec::new();
    let mut last = None;
    while let Some(chunk) = stream.message().await.expect("the stream does not fail") {
        let chunk = chunk.range_response.expect("the chunk has a range response");
        keys.extend(chunk.kvs.iter().map(|kv| kv.key.clone()));
        last = Some(chunk);
    }
    assert_eq!(keys, read.kvs.iter().map(|kv| kv.key.clone()).collect::<Vec<_>>());
    let last = last.expect("the stream has at least one chunk");
    assert_eq!((last.count, last.header.is_some()), (KEYS as i64, true));
}

#[tokio::test]
async fn a_watcher_gets_each_change_once_and_in_order() {
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    client.put(put("k1", "before")).await.expect("the put succeeds");
    let mut watch = TestWatchStream::open(&cluster).await;
    let created = watch.create(watch_range("k", "l", 2)).await;
    assert!(created.created && created.watch_id == 0);
    client.put(put("k2", "after")).await.expect("the put succeeds");
    client.put(put("other", "unwatched")).await.expect("the put succeeds");
    client
        .delete_range(pb::DeleteRangeRequest { key: "k1".into(), ..Default::default() })
        .await
        .expect("the delete succeeds");
    let mut events = Vec::new();
    while events.len() < 3 {
        events.extend(watch.next().await.events);
    }
    let summary: Vec<_> = events
        .iter()
        .map(|event| {
            let kv = event.kv.as_ref().expect("the event has a key-value pair");
            (event.r#type, kv.key.clone(), kv.mod_revision)
        })
        .collect();
    assert_eq!(summary, [(0, "k1".into(), 2), (0, "k2".into(), 3), (1, "k1".into(), 5)]);

    watch.send(pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let progress = watch.next().await;
    assert_eq!((progress.watch_id, progress.events.len()), (-1, 0));
    assert_eq!(progress.header.expect("the response has a header").revision, 5);

    // A client would resume after the revision of a notification, which must not precede the start of a watch.
    assert!(watch.create(watch_range("future", "", 8)).await.created);
    watch.send(pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    for _ in 6..8 {
        let unwatched = pb::PutRequest { key: "unwatched".into(), ..Default::default() };
        client.put(unwatched).await.expect("the put succeeds");
    }
    assert_eq!(watch.next().await.header.expect("the response has a header").revision, 7);

    let duplicate = watch.create(pb::WatchCreateRequest { watch_id: 7, ..watch_range("x", "", 0) }).await;
    assert!(duplicate.created && !duplicate.canceled);
    let duplicate = watch.create(pb::WatchCreateRequest { watch_id: 7, ..watch_range("x", "", 0) }).await;
    assert!(duplicate.created && duplicate.canceled && duplicate.watch_id == -1);
    assert_eq!(duplicate.cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream");
    watch.send(pb::watch_request::RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 7 })).await;
    let canceled = watch.next().await;
    assert!(canceled.canceled && canceled.watch_id == 7);
}

#[tokio::test]
async fn watch_of_compacted_history_reports_compact_revision() {
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    for value in ["1", "2", "3"] {
        client.put(put("k", value)).await.expect("the put succeeds");
    }
    client
        .compact(pb::CompactionRequest { revision: 4, physical: true })
        .await
        .expect("the compaction succeeds");
    let mut watch = TestWatchStream::open(&cluster).await;
    assert!(watch.create(watch_range("k", "", 2)).await.created);
    let canceled = watch.next().await;
    assert!(canceled.canceled);
    assert_eq!(canceled.compact_revision, 4);
}

#[tokio::test]
async fn slow_watcher_receives_every_event_exactly_once() {
    const PUTS: i64 = 200;
    let cluster = Cluster::start_with(|config, _| config.watch_queue_bytes_max = 32 * 1024).await;
    let mut client = KvClient::new(cluster.channel().await);
    let mut watch = TestWatchStream::open(&cluster).await;
    assert!(watch.create(watch_range("k", "l", 0)).await.created);
    // Write far more than the flow control windows and the watch queue can hold before reading the first
    // event.
    let value = "v".repeat(64 * 1024);
    for i in 0..PUTS {
        client.put(put(&format!("k{i}"), &value)).await.expect("the put succeeds");
    }
    let mut revisions = Vec::new();
    while revisions.len() < PUTS as usize {
        let events = watch.next().await.events;
        revisions.extend(
            events
                .iter()
                .map(|event| event.kv.as_ref().expect("the event has a key-value pair").mod_revision),
        );
    }
    assert_eq!(revisions, (2..2 + PUTS).collect::<Vec<_>>());
}

#[tokio::test]
async fn leases_are_granted_kept_alive_and_revoked() {
    let cluster = Cluster::start().await;
    let mut leases = LeaseClient::new(cluster.channel().await);
    let mut client = KvClient::new(cluster.channel().await);
    let granted = leases
        .lease_grant(pb::LeaseGrantRequest { ttl: 100, id: 0 })
        .await
        .expect("the lease is granted")
        .into_inner();
    assert_eq!(granted.ttl, 100);
    assert!(granted.id > 0);
    client.put(pb::PutRequest { lease: granted.id, ..put("k", "v") }).await.expect("the put succeeds");
    let request = pb::LeaseTimeToLiveRequest { id: granted.id, keys: true };
    let remaining = leases.lease_time_to_live(request).await.expect("the TTL request succeeds").into_inner();
    assert_eq!((remaining.granted_ttl, remaining.keys.len()), (100, 1));
    assert!((95..=100).contains(&remaining.ttl), "{} seconds left", remaining.ttl);
    let alive = tokio_stream::iter([granted.id, 404].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut alive = leases.lease_keep_alive(alive).await.expect("the stream opens").into_inner();
    assert_eq!(
        alive.message().await.expect("the stream does not fail").expect("a response arrives").ttl,
        100
    );
    assert_eq!(
        alive.message().await.expect("the stream does not fail").expect("a response arrives").ttl,
        0,
        "an unknown lease has a TTL of 0"
    );
    leases.lease_revoke(pb::LeaseRevokeRequest { id: granted.id }).await.expect("the lease is revoked");
    assert_eq!(
        client.range(all_keys()).await.expect("the range request succeeds").into_inner().count,
        0,
        "the lease's key is deleted"
    );
    let missing = leases
        .lease_revoke(pb::LeaseRevokeRequest { id: granted.id })
        .await
        .expect_err("the lease no longer exists");
    assert_eq!(
        (missing.code(), missing.message()),
        (Code::NotFound, "etcdserver: requested lease not found")
    );
}

#[tokio::test]
async fn pipelined_keep_alive_responses_arrive_in_order() {
    const LEASES: i64 = 10_000;
    let cluster = Cluster::start().await;
    let mut leases = LeaseClient::new(cluster.channel().await);
    let granted =
        leases.lease_grant(pb::LeaseGrantRequest { ttl: 100, id: 1 }).await.expect("the lease is granted");
    assert_eq!(granted.into_inner().id, 1);
    let requests = tokio_stream::iter((1..=LEASES).map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut alive = leases.lease_keep_alive(requests).await.expect("the stream opens").into_inner();
    for id in 1..=LEASES {
        let response =
            alive.message().await.expect("the stream does not fail").expect("every request has a response");
        assert_eq!((response.id, response.ttl), (id, if id == 1 { 100 } else { 0 }));
    }
    assert_eq!(alive.message().await.expect("the stream does not fail"), None);
}

#[tokio::test]
async fn nospace_alarm_rejects_only_puts() {
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    let mut maintenance = MaintenanceClient::new(cluster.channel().await);
    client.put(put("k", "v")).await.expect("the put succeeds");
    let activate = pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 };
    maintenance.alarm(activate).await.expect("the alarm is activated");
    let error = client.put(put("k", "v")).await.expect_err("the NOSPACE alarm rejects puts");
    assert_eq!(error.message(), "etcdserver: mvcc: database space exceeded");
    assert_eq!(error.code(), Code::ResourceExhausted);
    client.range(all_keys()).await.expect("reads still succeed");
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    client.delete_range(delete).await.expect("deletes still succeed");
    maintenance
        .alarm(pb::AlarmRequest { action: 2, member_id: 0, alarm: 0 })
        .await
        .expect("the alarm is cleared");
    client.put(put("k", "v")).await.expect("the put succeeds");
    let status =
        maintenance.status(pb::StatusRequest {}).await.expect("the status request succeeds").into_inner();
    assert_eq!((status.version.as_str(), status.errors.len()), ("3.7.1", 0));
}

#[tokio::test]
async fn downgrade_is_validated_like_etcd_but_never_enabled() {
    let cluster = Cluster::start().await;
    let mut maintenance = MaintenanceClient::new(cluster.channel().await);
    let (validate, enable, cancel) = (0, 1, 2);
    let mut downgrade = async |action: i32, version: &str| {
        let request = pb::DowngradeRequest { action, version: version.to_owned() };
        maintenance.downgrade(request).await.map(|response| response.into_inner().version)
    };
    for (action, version) in [(validate, "3.6"), (validate, "3.6.14"), (cancel, "")] {
        assert_eq!(
            downgrade(action, version).await.expect("the downgrade request succeeds"),
            "3.7",
            "{version}"
        );
    }
    for (action, version, text) in [
        (validate, "3.5", "etcdserver: invalid downgrade target version"),
        (validate, "3.7", "etcdserver: invalid downgrade target version"),
        (validate, "x", "etcdserver: wrong downgrade target version format"),
        (enable, "3.5", "etcdserver: invalid downgrade target version"),
    ] {
        let error = downgrade(action, version).await.expect_err("the target version is invalid");
        assert_eq!((error.code(), error.message()), (Code::InvalidArgument, text));
    }
    let error = downgrade(enable, "3.6").await.expect_err("etcd cannot read Quorate's data");
    assert_eq!(error.code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn range_stream_accepts_sort_target_without_sort_order() {
    const KEYS: i32 = 40;
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    for i in 0..KEYS {
        client.put(put(&format!("k{i:02}"), &format!("{:02}", KEYS - i))).await.expect("the put succeeds");
    }
    let by_value = 4;
    let mut streamed = async |request: pb::RangeRequest| {
        let mut stream = client.range_stream(request).await.expect("the stream opens").into_inner();
        let (mut values, mut last) = (Vec::new(), None);
        while let Some(chunk) = stream.message().await.expect("the stream does not fail") {
            let chunk = chunk.range_response.expect("the chunk has a range response");
            values.extend(chunk.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()));
            last = Some(chunk);
        }
        (values, last.expect("the stream has at least one chunk"))
    };
    let (values, last) = streamed(pb::RangeRequest { sort_target: by_value, ..all_keys() }).await;
    assert_eq!(values, (1..=KEYS).map(|value| format!("{value:02}")).collect::<Vec<_>>());
    assert_eq!((last.count, last.more, last.header.is_some()), (i64::from(KEYS), false, true));
    let (values, last) = streamed(pb::RangeRequest { sort_target: by_value, limit: 2, ..all_keys() }).await;
    assert_eq!(
        (values, last.count, last.more),
        (vec!["01".to_owned(), "02".to_owned()], i64::from(KEYS), true)
    );
    let ascending = pb::RangeRequest { sort_order: 1, ..all_keys() };
    assert_eq!(streamed(ascending).await.0.len(), KEYS as usize, "ascending key order is the default");
}
