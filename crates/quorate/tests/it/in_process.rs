//! Tests for the in-process client.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate::client::{
    Compare, ErrorKind, EventKind, Is, Keys, Op, Outcome, PutOptions, RangeOptions, Txn, WatchOptions,
};
use quorate::{Config, Server, balsa};
use quorate_interop::free_port;

async fn member(name: &str) -> Server {
    let config = Config::new(name)
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"]);
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    server
}

#[tokio::test(flavor = "current_thread")]
async fn keys_watches_leases_and_locks_work_without_a_socket() {
    let server = member("alone").await;
    let client = server.client();
    let mut watch =
        client.watch(Keys::prefix("k/"), WatchOptions::new()).await.expect("the watch is created");
    let lease = client.lease_grant(60).await.expect("the lease is granted").id;
    client.put_with("k/a", "1", PutOptions::new().lease(lease)).await.expect("the put succeeds");
    let event =
        &watch.next().await.expect("the watch is active").expect("the watch delivers an event").events[0];
    assert_eq!((event.kind, &event.kv.value[..]), (EventKind::Put, &b"1"[..]));
    client.lease_revoke(lease).await.expect("the lease is revoked");
    let event =
        &watch.next().await.expect("the watch is active").expect("the watch delivers an event").events[0];
    assert_eq!(event.kind, EventKind::Delete);
    let lock = client.lock("l", 30).await.expect("the lock is free");
    lock.unlock().await.expect("the lock is released");
    assert_eq!(client.endpoints(), ["alone"]);
    let status = client.status("alone").await.expect("the status request succeeds");
    assert_eq!(status.leader, server.member_id().0);
    server.shutdown().await;
}

#[tokio::test(flavor = "current_thread")]
async fn large_response_is_delivered_completely() {
    const KEYS: usize = 40;
    let server = member("large").await;
    let client = server.client();
    for number in 0..KEYS {
        client.put(format!("k/{number}"), vec![7; 100_000]).await.expect("the put succeeds");
    }
    let all =
        client.range(Keys::prefix("k/"), RangeOptions::new()).await.expect("the range request succeeds");
    assert_eq!(all.kvs.len(), KEYS);
    assert!(all.kvs.iter().all(|kv| kv.value.len() == 100_000));
    server.shutdown().await;
}

#[tokio::test(flavor = "current_thread")]
async fn clients_of_a_stopped_member_get_an_error_and_do_not_keep_it_running() {
    let server = member("stopping").await;
    let (client, never_used) = (server.client(), server.client());
    client.put("k", "v").await.expect("the put succeeds");
    let mut watch = client.watch("k", WatchOptions::new()).await.expect("the watch is created");
    let addr = server.client_addrs()[0];
    server.shutdown().await;
    assert!(std::net::TcpListener::bind(addr).is_ok(), "the port is free again");
    for client in [&client, &never_used] {
        let error = client.put("k", "w").await.expect_err("the member has stopped");
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Gone, Outcome::NotApplied));
        let error = client.get("k").await.expect_err("the member has stopped");
        assert_eq!(error.to_string(), "stopping: the member has stopped");
    }
    let last = watch
        .next()
        .await
        .expect("the watch reports why it ended")
        .expect_err("the watch ends with an error");
    assert_eq!(last.kind(), ErrorKind::Gone);
    assert!(watch.next().await.is_none());
}

#[tokio::test(flavor = "current_thread")]
async fn two_members_in_one_process_are_independent() {
    let (first, second) = (member("same").await, member("same").await);
    first.client().put("k", "one").await.expect("the put succeeds");
    assert!(second.client().get("k").await.expect("the get succeeds").is_none());
    assert_ne!(first.client_addrs(), second.client_addrs());
    first.shutdown().await;
    second.client().put("k", "other").await.expect("the other member keeps running");
    second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_process_client_of_a_balsa_node_needs_no_token() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let port = || SocketAddr::from(([127, 0, 0, 1], free_port()));
    let settings = balsa::Settings {
        token: Some("secret".to_owned()),
        ..balsa::Settings::new("n1", dir.path(), port(), port())
    };
    let node = balsa::start(&settings, Arc::new(balsa::NullSink)).expect("the node starts");
    node.ready().await.expect("the member becomes ready");
    node.client().put("balsa/k", "v").await.expect("the put succeeds");
    let network_client =
        quorate::Client::new([node.client_addrs()[0].to_string()]).expect("the endpoint is valid");
    assert!(
        network_client.get("balsa/k").await.is_err(),
        "a network client without the token cannot read the key"
    );
    node.shutdown().await;
}

#[tokio::test(flavor = "current_thread")]
async fn transaction_over_the_work_budget_is_rejected_and_changes_nothing() {
    let server = member("budget").await;
    let client = server.client();
    for key in ["k/a", "k/b"] {
        client.put(key, vec![7; 1 << 20]).await.expect("the put succeeds");
    }
    let compare_values = |times: usize| {
        let compares = (0..times).map(|_| Compare::value(Keys::prefix("k/"), Is::NotEqual, "other"));
        Txn::new().when(compares).and_then([Op::put("result", "written")])
    };
    let error = client.txn(compare_values(100)).await.expect_err("200 MiB exceed the budget");
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::OverBudget, Outcome::NotApplied), "{error}");
    assert!(error.message().contains("bytes read; nothing was changed"), "{error}");
    let result = client.range("result", RangeOptions::new()).await.expect("the range request succeeds");
    assert!(result.kvs.is_empty());
    assert!(client.txn(compare_values(10)).await.expect("20 MiB are within the budget").succeeded);
    server.shutdown().await;
}
