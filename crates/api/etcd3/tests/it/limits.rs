//! Tests of the storage quota, automatic compaction, the response memory budget, watch fragments and the
//! related metrics.

use std::time::Duration;

use quorate_api_etcd3::AutoCompaction;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd3_wire::etcdserverpb::watch_client::WatchClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_stream::StreamExt;
use tonic::Code;

use crate::Cluster;

const TIMEOUT: Duration = Duration::from_secs(10);

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

#[tokio::test]
async fn puts_over_quota_are_rejected_until_space_is_freed() {
    let cluster = Cluster::start_with(|config, _| config.quota_bytes = 100_000).await;
    let mut client = KvClient::new(cluster.channel().await);
    let value = "v".repeat(10_000);
    let rejection = async {
        loop {
            // Overwritten versions count against the quota until they are compacted.
            if let Err(rejection) = client.put(put("k", &value)).await {
                return rejection;
            }
        }
    };
    let rejection = tokio::time::timeout(TIMEOUT, rejection).await.expect("a put is rejected in time");
    assert_eq!(
        (rejection.code(), rejection.message()),
        (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
    );
    let mut maintenance = MaintenanceClient::new(cluster.channel().await);
    let get = pb::AlarmRequest::default();
    let raised = async {
        while maintenance.alarm(get).await.expect("the alarms can be listed").into_inner().alarms.is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, raised).await.expect("the alarm is raised");
    let read = client.range(pb::RangeRequest { key: "k".into(), ..Default::default() }).await;
    let revision =
        read.expect("reads still succeed").into_inner().header.expect("the response has a header").revision;
    let delete = pb::DeleteRangeRequest { key: "other".into(), ..Default::default() };
    client.delete_range(delete).await.expect("deletes still succeed");
    client
        .compact(pb::CompactionRequest { revision, physical: true })
        .await
        .expect("compaction still succeeds");
    let accepted = async {
        while client.put(put("k", "small")).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, accepted).await.expect("puts are accepted again without intervention");
    let mut maintenance = MaintenanceClient::new(cluster.channel().await);
    let alarms = maintenance
        .alarm(pb::AlarmRequest::default())
        .await
        .expect("the alarms can be listed")
        .into_inner()
        .alarms;
    assert_eq!(alarms, [], "the alarm is cleared automatically");
}

#[tokio::test]
async fn periodic_auto_compaction_removes_old_history() {
    let rule = AutoCompaction::OlderThan(Duration::from_millis(200));
    let cluster = Cluster::start_with(|config, _| config.auto_compaction = rule).await;
    let mut client = KvClient::new(cluster.channel().await);
    for value in ["1", "2", "3"] {
        client.put(put("k", value)).await.expect("the put succeeds");
    }
    let past = pb::RangeRequest { key: "k".into(), revision: 2, ..Default::default() };
    let wait_for_compaction = async {
        loop {
            match client.range(past.clone()).await {
                Err(compacted) => return compacted,
                Ok(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let compacted =
        tokio::time::timeout(TIMEOUT, wait_for_compaction).await.expect("the revision is compacted in time");
    assert_eq!(compacted.message(), "etcdserver: mvcc: required revision has been compacted");
    let now = client
        .range(pb::RangeRequest { key: "k".into(), ..Default::default() })
        .await
        .expect("the range request succeeds");
    assert_eq!(now.into_inner().kvs[0].value, "3");
}

#[tokio::test]
async fn response_over_memory_budget_is_rejected() {
    let cluster = Cluster::start_with(|config, _| config.response_bytes_max = 300_000).await;
    let mut client = KvClient::new(cluster.channel().await);
    let value = "v".repeat(100_000);
    for key in ["k1", "k2"] {
        client.put(put(key, &value)).await.expect("the put succeeds");
    }
    let read = |end: &'static str| {
        let range = pb::RangeRequest { key: "k1".into(), range_end: end.into(), ..Default::default() };
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) };
        pb::TxnRequest { success: vec![op], ..Default::default() }
    };
    client.txn(read("")).await.expect("one value fits");
    let rejection = client.txn(read("k3")).await.expect_err("two values exceed the budget");
    assert_eq!(rejection.code(), Code::ResourceExhausted);
    assert!(
        rejection.message().contains("does not fit in the response memory budget"),
        "{}",
        rejection.message()
    );
    let delete = pb::DeleteRangeRequest { key: "k1".into(), range_end: "k3".into(), prev_kv: true };
    let rejection = client.delete_range(delete).await.expect_err("the previous values exceed the budget");
    assert!(
        rejection.message().starts_with("etcdserver: the change was applied, but "),
        "{}",
        rejection.message()
    );
    client.txn(read("k3")).await.expect("the budget is released and the keys are deleted");
}

#[tokio::test]
async fn keys_of_ranges_count_against_the_memory_budget() {
    use pb::request_op::Request;
    let cluster = Cluster::start_with(|config, _| config.response_bytes_max = 300_000).await;
    let mut client = KvClient::new(cluster.channel().await);
    let txn = |requests: Vec<Request>| pb::TxnRequest {
        success: requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect(),
        ..Default::default()
    };
    for batch in 0..30 {
        let puts = (0..100).map(|key| Request::RequestPut(put(&format!("k{batch:02}{key:02}"), "v")));
        client.txn(txn(puts.collect())).await.expect("the puts succeed");
    }
    let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let rejection = client.range(all.clone()).await.expect_err("all keys exceed the budget");
    assert_eq!(rejection.code(), Code::ResourceExhausted);

    // Each of these ranges needs more than half of the budget, so they wait for each other.
    let most = pb::RangeRequest { limit: 1100, ..all.clone() };
    let (mut first, mut second) = (client.clone(), client.clone());
    let (first, second) = tokio::join!(first.range(most.clone()), second.range(most.clone()));
    for response in [first, second] {
        assert_eq!(response.expect("the range gets its memory").into_inner().kvs.len(), 1100);
    }

    let mut requests = vec![Request::RequestRange(most); 127];
    requests.push(Request::RequestPut(put("k", "first")));
    let rejection = client.txn(txn(requests)).await.expect_err("the ranges exceed the budget");
    assert!(rejection.message().starts_with("etcdserver: the change was applied, but "), "{rejection:?}");

    let by_value = pb::RangeRequest { limit: 1, sort_target: 4, ..all };
    let requests = vec![Request::RequestRange(by_value), Request::RequestPut(put("k", "a"))];
    let response = client.txn(txn(requests)).await.expect("a limited range needs little memory").into_inner();
    let Some(pb::response_op::Response::ResponseRange(range)) = &response.responses[0].response else {
        panic!("{response:?}")
    };
    assert_eq!((range.count, &range.kvs[0].value[..]), (3001, &b"first"[..]));
}

#[tokio::test]
async fn unread_range_stays_in_the_memory_budget() {
    // The first response is built completely, and the second is streamed.
    for value_bytes in [100_000, 400_000] {
        let cluster = Cluster::start_with(|config, _| config.response_bytes_max = 7 * value_bytes / 2).await;
        let mut client = KvClient::new(cluster.channel().await);
        client.put(put("k", &"v".repeat(value_bytes))).await.expect("the put succeeds");
        let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
        client.range(get.clone()).await.expect("one response fits");

        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.addr));
        let endpoint = endpoint.expect("the address is valid").initial_stream_window_size(0);
        let mut stalled = KvClient::new(endpoint.connect().await.expect("the port is open"));
        let stalled = tokio::spawn(async move {
            // Retry, because the other client may hold the budget at first.
            while stalled.range(get.clone()).await.is_err() {}
        });
        // Unlike a range, this does not wait for memory.
        let replace = pb::PutRequest { prev_kv: true, ..put("k", &"v".repeat(value_bytes)) };
        let rejection = async {
            loop {
                if let Err(rejection) = client.put(replace.clone()).await {
                    return rejection;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let rejection = tokio::time::timeout(6 * TIMEOUT, rejection).await.expect("the budget is occupied");
        assert_eq!(rejection.code(), Code::ResourceExhausted, "{rejection:?}");
        stalled.abort();
    }
}

#[tokio::test]
async fn large_revision_is_fragmented_only_on_request() {
    let cluster = Cluster::start_with(|config, _| config.request_bytes_max = 1_200_000).await;
    let mut client = KvClient::new(cluster.channel().await);
    // The transaction just fits in one request. With the previous values, its watch events are twice that
    // size.
    let txn = |fill: &str| {
        let puts = (0..18).map(|key| put(&format!("k{key:02}"), &fill.repeat(60_000)));
        let op = |put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
        pb::TxnRequest { success: puts.map(op).collect(), ..Default::default() }
    };
    client.txn(txn("a")).await.expect("the transaction succeeds");
    let mut responses = Vec::new();
    for fragment in [true, false] {
        let create = pb::WatchCreateRequest {
            key: "k".into(),
            range_end: "l".into(),
            start_revision: 3,
            prev_kv: true,
            fragment,
            ..Default::default()
        };
        let create =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut watch = WatchClient::new(cluster.channel().await).max_decoding_message_size(16 << 20);
        let requests = tokio_stream::iter([create]).chain(tokio_stream::pending());
        let mut stream = watch.watch(requests).await.expect("the stream opens").into_inner();
        assert!(
            stream
                .message()
                .await
                .expect("the stream does not fail")
                .expect("the watcher is created")
                .created
        );
        responses.push((fragment, stream));
    }
    client.txn(txn("b")).await.expect("the transaction succeeds");
    for (fragment, stream) in &mut responses {
        let (mut keys, mut parts) = (0, 0);
        while keys < 18 {
            let next =
                tokio::time::timeout(TIMEOUT, stream.message()).await.expect("a response arrives in time");
            let response = next.expect("the stream does not fail").expect("the stream does not end");
            keys += response.events.len();
            parts += 1;
            assert!(response.events.iter().all(|event| event.prev_kv.is_some()));
            assert_eq!(
                response.fragment,
                *fragment && keys < 18,
                "all fragments except the last have the flag set"
            );
        }
        assert_eq!(keys, 18);
        assert_eq!(parts > 1, *fragment, "{parts} parts");
    }
}

async fn http_get(cluster: &Cluster, path: &str) -> String {
    let mut connection = tokio::net::TcpStream::connect(cluster.addr).await.expect("the port is open");
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
    connection.write_all(request.as_bytes()).await.expect("the request can be sent");
    let mut response = String::new();
    connection.read_to_string(&mut response).await.expect("the response can be read");
    response
}

/// The metrics that etcd's dashboards and alerting rules use, as far as they apply to Quorate.
const EXPECTED_METRICS: &str = "etcd_server_has_leader etcd_server_is_leader etcd_server_is_learner \
    etcd_server_leader_changes_seen_total etcd_server_proposals_committed_total \
    etcd_server_proposals_applied_total etcd_server_proposals_pending etcd_server_proposals_failed_total \
    etcd_server_quota_backend_bytes etcd_server_version etcd_server_id etcd_server_health_success \
    etcd_server_health_failures etcd_cluster_version etcd_mvcc_db_total_size_in_bytes \
    etcd_mvcc_db_total_size_in_use_in_bytes etcd_mvcc_put_total etcd_mvcc_delete_total etcd_mvcc_range_total \
    etcd_mvcc_txn_total etcd_disk_wal_fsync_duration_seconds_bucket \
    etcd_disk_backend_commit_duration_seconds_bucket etcd_network_client_grpc_received_bytes_total \
    etcd_network_client_grpc_sent_bytes_total etcd_debugging_mvcc_keys_total etcd_debugging_mvcc_watcher_total \
    etcd_debugging_mvcc_slow_watcher_total etcd_debugging_mvcc_watch_stream_total \
    etcd_debugging_mvcc_events_total etcd_debugging_mvcc_current_revision etcd_debugging_mvcc_compact_revision \
    grpc_server_started_total grpc_server_handled_total grpc_server_msg_received_total \
    grpc_server_msg_sent_total grpc_server_handling_seconds_bucket process_cpu_seconds_total process_open_fds \
    process_max_fds process_resident_memory_bytes process_virtual_memory_bytes process_start_time_seconds \
    os_fd_used os_fd_limit";

#[tokio::test]
async fn metrics_used_by_etcd_dashboards_are_exported() {
    let cluster = Cluster::start_with(|config, _| {
        config.metrics_extensive = true;
        config.quota_bytes = 7 << 30;
    })
    .await;
    let mut client = KvClient::new(cluster.channel().await);
    client.put(put("k", "v")).await.expect("the put succeeds");
    assert!(http_get(&cluster, "/health").await.contains(r#""health":"true""#));
    let text = http_get(&cluster, "/metrics").await;
    let value = |name: &str| -> Option<f64> {
        let line = text.lines().find(|line| {
            line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ') || rest.starts_with('{'))
        })?;
        line.rsplit(' ').next()?.parse().ok()
    };
    let missing: Vec<_> = EXPECTED_METRICS.split_whitespace().filter(|name| value(name).is_none()).collect();
    assert_eq!(missing, Vec::<&str>::new());
    assert_eq!(value("etcd_mvcc_put_total"), Some(1.0));
    assert_eq!(value("etcd_debugging_mvcc_current_revision"), Some(2.0));
    assert_eq!(value("etcd_server_quota_backend_bytes"), Some(7.0 * f64::from(1 << 30)));
    assert_eq!(value("etcd_server_health_success"), Some(1.0));
    for positive in ["process_resident_memory_bytes", "process_start_time_seconds", "process_open_fds"] {
        assert!(value(positive).is_some_and(|value| value > 0.0), "{positive}");
    }
    assert!(value("etcd_network_client_grpc_received_bytes_total").is_some_and(|bytes| bytes > 0.0));
    assert!(!text.contains("\ngo_"), "no Go runtime metrics are exported");
}

#[test]
fn monitoring_port_responds_while_the_lock_on_the_tables_is_stuck() {
    use quorate_net::listener::{ApiSet, ListenConfig, ListenPort, serve};
    use std::io::{Read as _, Write as _};
    let send = |addr, path: &str| {
        let mut connection = std::net::TcpStream::connect(addr).expect("the port is open");
        connection.set_read_timeout(Some(6 * TIMEOUT)).expect("the timeout is valid");
        let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
        connection.write_all(request.as_bytes()).expect("the request can be sent");
        let mut response = String::new();
        connection.read_to_string(&mut response).expect("the member responds");
        response
    };
    let member = quorate_member::start(quorate_member::Config::new("a")).expect("the member starts");
    let handle = member.handle();
    // The quota's task reads the tables as soon as the only network thread starts, and blocks it.
    let config = quorate_api_etcd3::Config { quota_bytes: 1 << 30, ..Default::default() };
    let api = quorate_api_etcd3::Etcd3Api::new(handle.clone(), config);
    let monitoring = ApiSet::of(api.monitoring_api());
    let mut listen = ListenConfig::new(vec![([127, 0, 0, 1], 0).into()], &ApiSet::of(api));
    listen.net_threads = 1;
    listen.ports.push(ListenPort { apis: monitoring, is_monitoring: true, ..listen.ports[0].clone() });
    let stuck = handle.store().write();
    let listener = serve(listen).expect("ports are available");
    let addr = listener.addrs()[1];
    let [metrics, liveness, health] = std::thread::scope(|scope| {
        let requests = ["/metrics", "/health?serializable=true", "/health"]
            .map(|path| scope.spawn(move || send(addr, path)));
        requests.map(|request| request.join().expect("the request succeeds"))
    });
    drop(stuck);
    assert!(
        metrics.contains("quorate_stalled{") && !metrics.contains("quorate_store_live_bytes"),
        "{metrics}"
    );
    assert!(liveness.starts_with("HTTP/1.1 200"), "{liveness}");
    assert!(health.starts_with("HTTP/1.1 503"), "{health}");
    listener.stop();
    member.stop();
}
