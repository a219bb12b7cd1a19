//! Tests specific to the cluster back end: changing endpoints and unreachable members.

use std::time::Duration;

use quorate_client::Client;
use quorate_snet_storage::{AtomicStorage as _, Cluster, StorageError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_changes_apply_to_all_clones() {
    let first = crate::member().await;
    let second = crate::member().await;
    let address = |server: &quorate::Server| server.client_addrs()[0].to_string();
    let storage = Cluster::new(Client::new([address(&first)]).expect("the endpoint is valid"));
    let shared = storage.clone();
    shared.put(b"k", b"first").await.expect("the put succeeds");
    storage.set_endpoints(["x:y"]).expect_err("an invalid endpoint is rejected");
    assert_eq!(
        shared.get(b"k").await.expect("the read succeeds").expect("the first member is still in use").value,
        "first"
    );
    storage.set_endpoints([address(&second)]).expect("the endpoint is valid");
    assert!(shared.get(b"k").await.expect("the read succeeds").is_none(), "the clone uses the second member");
    first.shutdown().await;
    shared.put(b"k", b"second").await.expect("the put succeeds");
    second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probe_queries_every_endpoint() {
    let (storage, _, _server) = crate::cluster("probe").await;
    let mut endpoints = storage.client().endpoints();
    endpoints.insert(0, "127.0.0.1:1".to_owned());
    let client = Client::builder(endpoints)
        .request_timeout(Duration::from_secs(3))
        .build()
        .expect("the client can be created");
    let probes = Cluster::new(client).probe().await;
    assert!(!probes[0].is_healthy() && probes[0].status.is_err());
    assert!(
        probes[1..].iter().all(quorate_snet_storage::Probe::is_healthy) && probes.len() > 1,
        "{probes:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_cluster_reports_that_nothing_was_changed() {
    let client = Client::builder(["127.0.0.1:1"])
        .request_timeout(Duration::from_millis(200))
        .build()
        .expect("the client can be created");
    let storage = Cluster::new(client);
    let error = storage.put(b"k", b"v").await.expect_err("no member is listening");
    assert!(matches!(error, StorageError::Unavailable { .. }) && !error.is_outcome_unknown(), "{error}");
    assert!(error.to_string().contains("nothing was changed"), "{error}");
    assert!(storage.get_prefix(b"").await.is_err());
}
