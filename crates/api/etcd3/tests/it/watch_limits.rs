//! Tests of watches with many watchers, large revisions and clients that do not read.

use std::time::Duration;

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::watch_client::WatchClient;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::Cluster;

const TIMEOUT: Duration = Duration::from_secs(60);

fn range(key: &'static str, end: &'static str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), range_end: end.into(), start_revision, ..Default::default() }
}

async fn open(channel: Channel, creates: Vec<pb::WatchCreateRequest>) -> Streaming<pb::WatchResponse> {
    let requests = creates.into_iter().map(|create| pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    });
    let requests = tokio_stream::iter(requests);
    WatchClient::new(channel).watch(requests).await.expect("the stream opens").into_inner()
}

async fn next(stream: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    let next = tokio::time::timeout(TIMEOUT, stream.message()).await.expect("a response arrives in time");
    next.expect("the stream does not fail").expect("the stream does not end")
}

/// Puts the keys in one revision.
async fn put_all(cluster: &Cluster, keys: &[String], value: &str) {
    let put = |key: &String| {
        let put =
            pb::PutRequest { key: key.clone().into(), value: value.to_owned().into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    let txn = pb::TxnRequest { success: keys.iter().map(put).collect(), ..Default::default() };
    KvClient::new(cluster.channel().await).txn(txn).await.expect("the puts succeed");
}

fn keys_of(response: &pb::WatchResponse) -> Vec<String> {
    let kvs = response.events.iter().map(|event| event.kv.as_ref().expect("the event has a key"));
    kvs.map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

#[tokio::test]
async fn revision_with_a_large_fan_out_reaches_each_watcher_in_one_message() {
    let cluster = Cluster::start().await;
    let keys: Vec<String> = (0..128).rev().map(|key| format!("k{key:03}")).collect();
    let no_puts = pb::WatchCreateRequest { filters: vec![0], ..range("k", "l", 0) };
    let mut creates = vec![no_puts, range("k005", "", 0), range("k010", "k012", 0), range("k126", "\0", 0)];
    creates.resize(600, range("k", "l", 0));
    let mut stream = open(cluster.channel().await, creates).await;
    for _ in 0..600 {
        assert!(next(&mut stream).await.created);
    }
    put_all(&cluster, &keys, "").await;
    for watch_id in 1..600 {
        let expected = match watch_id {
            1 => &keys[122..123],
            2 => &keys[116..118],
            3 => &keys[..2],
            _ => &keys[..],
        };
        let response = next(&mut stream).await;
        assert_eq!((response.watch_id, &keys_of(&response)[..]), (watch_id, expected));
    }
}

#[tokio::test]
async fn slow_watcher_receives_the_parts_of_a_revision_once() {
    let cluster = Cluster::start_with(|config, _| {
        config.txn_ops_max = 300;
        config.watch_queue_bytes_max = 32 * 1024;
    })
    .await;
    let mut keys: Vec<String> = (0..300).map(|key| format!("k{key:03}")).collect();
    put_all(&cluster, &keys, &"v".repeat(200)).await;
    keys.push("kz".to_owned());
    put_all(&cluster, &keys[300..], "").await;
    // The history returns the first revision in two parts, and the first part fills the queue.
    let mut stream = open(cluster.channel().await, vec![range("k", "l", 2); 3]).await;
    let mut received = vec![Vec::new(); 3];
    while received.iter().map(Vec::len).sum::<usize>() < 3 * keys.len() {
        let response = next(&mut stream).await;
        received[response.watch_id as usize].extend(keys_of(&response));
    }
    assert_eq!(received, vec![keys; 3]);
}

#[tokio::test]
async fn watchers_beyond_the_memory_budget_are_rejected_until_others_end() {
    let cluster = Cluster::start_with(|config, _| config.open_calls_bytes_max = 100_000).await;
    let large = pb::WatchCreateRequest { key: vec![b'k'; 60_000].into(), ..Default::default() };
    let mut stream = open(cluster.channel().await, vec![large.clone(); 2]).await;
    assert!(!next(&mut stream).await.canceled);
    let rejection = next(&mut stream).await;
    assert!(rejection.canceled && rejection.cancel_reason.contains("too many watchers"), "{rejection:?}");
    drop(stream);
    let accepted = async {
        let channel = cluster.channel().await;
        loop {
            // This call may itself be rejected while earlier streams are still closing.
            let create = pb::watch_request::RequestUnion::CreateRequest(large.clone());
            let requests = tokio_stream::iter([pb::WatchRequest { request_union: Some(create) }]);
            if let Ok(stream) = WatchClient::new(channel.clone()).watch(requests).await
                && !next(&mut stream.into_inner()).await.canceled
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, accepted).await.expect("the memory is released");
}

#[tokio::test]
async fn events_beyond_the_memory_budget_arrive_later() {
    let cluster = Cluster::start_with(|config, _| config.watch_events_bytes_max = 150_000).await;
    let mut stream = open(cluster.channel().await, vec![range("k", "", 0); 3]).await;
    for _ in 0..3 {
        assert!(next(&mut stream).await.created);
    }
    // Only one message fits at a time, so each must release its memory once it has been sent.
    put_all(&cluster, &["k".to_owned()], &"v".repeat(100_000)).await;
    let mut watch_ids = Vec::new();
    for _ in 0..3 {
        let response = next(&mut stream).await;
        assert_eq!(keys_of(&response), ["k"]);
        watch_ids.push(response.watch_id);
    }
    watch_ids.sort_unstable();
    assert_eq!(watch_ids, [0, 1, 2]);
}
