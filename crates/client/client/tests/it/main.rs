//! Tests the client against an in-process member, or against the cluster in `QUORATE_TEST_ENDPOINTS`
//! (comma-separated endpoints). Both Quorate and etcd must pass.

mod members;
mod tls;

use quorate::{Config, Server};
use quorate_client::{
    Client, Compare, ErrorKind, EventKind, Is, Keys, Op, OpResponse, PutOptions, RangeOptions, Txn,
    WatchOptions,
};

/// Returns a client, a key prefix unique to the test, and the in-process member, which must live as long as
/// the test.
async fn cluster(test: &str) -> (Client, String, Option<Server>) {
    let unique = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .expect("the clock is after 1970")
        .as_nanos();
    let prefix = format!("{test}/{unique}/");
    if let Ok(endpoints) = std::env::var("QUORATE_TEST_ENDPOINTS") {
        return (Client::new(endpoints.split(',')).expect("the endpoints are valid"), prefix, None);
    }
    let config = Config::new("alone")
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"]);
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    let client = Client::new([server.client_addrs()[0].to_string()]).expect("the endpoint is valid");
    (client, prefix, Some(server))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_written_read_compared_and_deleted() {
    let (client, prefix, _server) = cluster("keys").await;
    let key = |name: &str| format!("{prefix}{name}");
    client.put(key("a"), "1").await.expect("the put succeeds");
    let old = client.put_with(key("a"), "2", PutOptions::new().previous()).await.expect("the put succeeds");
    assert_eq!(old.prev_kv.expect("the response has the previous value").value, "1");
    client.put(key("b"), "3").await.expect("the put succeeds");
    assert_eq!(client.get(key("a")).await.expect("the get succeeds").expect("the key exists").version, 2);
    let all = client
        .range(Keys::prefix(&prefix), RangeOptions::new().limit(1))
        .await
        .expect("the range read succeeds");
    assert_eq!((all.kvs.len(), all.count, all.more), (1, 2, true));
    let txn = Txn::new()
        .when([Compare::value(key("a"), Is::Equal, "2"), Compare::version(key("c"), Is::Equal, 0)])
        .and_then([Op::put(key("c"), "4"), Op::txn(Txn::new().and_then([Op::get(key("b"))]))])
        .or_else([Op::get(key("a"))]);
    let response = client.txn(txn).await.expect("the transaction succeeds");
    assert!(response.succeeded);
    let OpResponse::Txn(inner) = &response.responses[1] else { panic!("{response:?}") };
    let OpResponse::Get(range) = &inner.responses[0] else { panic!("{response:?}") };
    assert_eq!(range.kvs[0].value, "3");
    let rejection = client.put("", "x").await.expect_err("an empty key is rejected");
    assert_eq!(rejection.kind(), ErrorKind::KeyNotProvided);
    assert_eq!(client.delete(Keys::prefix(&prefix)).await.expect("the delete succeeds").deleted, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_delivers_future_and_past_events() {
    let (client, prefix, _server) = cluster("watch").await;
    let key = format!("{prefix}k");
    let before = client
        .put(&key, "1")
        .await
        .expect("the put succeeds")
        .header
        .expect("the response has a header")
        .revision;
    let mut live = client.watch(&key, WatchOptions::new().previous()).await.expect("the watch is created");
    client.put(&key, "2").await.expect("the put succeeds");
    let response = live.next().await.expect("the watch is still open").expect("a response arrives");
    assert_eq!(response.events[0].kv.value, "2");
    assert_eq!(response.events[0].previous.as_ref().expect("the event has the previous value").value, "1");
    client.delete(&key).await.expect("the delete succeeds");
    assert_eq!(
        live.next().await.expect("the watch is still open").expect("a response arrives").events[0].kind,
        EventKind::Delete
    );
    let mut past =
        client.watch(&key, WatchOptions::new().start_revision(before)).await.expect("the watch is created");
    let mut events = Vec::new();
    while events.len() < 3 {
        events
            .extend(past.next().await.expect("the watch is still open").expect("a response arrives").events);
    }
    assert_eq!(events[0].kv.mod_revision, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_is_kept_alive_and_revoking_it_deletes_its_keys() {
    let (client, prefix, _server) = cluster("lease").await;
    let key = format!("{prefix}k");
    let lease = client.lease_grant(60).await.expect("the lease is granted").id;
    client.put_with(&key, "x", PutOptions::new().lease(lease)).await.expect("the put succeeds");
    let alive = client.lease_keep_alive(lease).await.expect("the keep-alive starts");
    assert_eq!(alive.ttl_seconds(), Some(60));
    let remaining = client
        .lease_time_to_live(lease, true)
        .await
        .expect("the TTL query succeeds")
        .expect("a lease exists");
    assert_eq!((remaining.granted_seconds, remaining.keys.len()), (60, 1));
    client.lease_revoke(lease).await.expect("the lease can be revoked");
    assert!(client.get(&key).await.expect("the get succeeds").is_none());
    assert!(client.lease_time_to_live(lease, false).await.expect("the TTL query succeeds").is_none());
    let error = client.lease_keep_alive_once(lease).await.expect_err("the lease was revoked");
    assert_eq!(error.kind(), ErrorKind::LeaseNotFound);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_lock_holder_has_a_greater_revision() {
    let (client, prefix, _server) = cluster("lock").await;
    let first = client.lock(&prefix, 30).await.expect("the lock is acquired");
    let revision = first.revision();
    let waiting = tokio::spawn({
        let (client, name) = (client.clone(), prefix.clone());
        async move { client.lock(&name, 30).await }
    });
    // The second locker is waiting once its key appears in the queue.
    let queue = Keys::prefix(format!("{prefix}/"));
    while client
        .range(queue.clone(), RangeOptions::new().count_only())
        .await
        .expect("the range read succeeds")
        .count
        < 2
    {}
    assert!(!waiting.is_finished());
    first.unlock().await.expect("the unlock succeeds");
    let second = waiting.await.expect("the task does not panic").expect("the waiter acquires the lock");
    assert!(second.revision() > revision);
    second.unlock().await.expect("the unlock succeeds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observer_sees_every_leader_and_proclaimed_value() {
    let (client, name, _server) = cluster("election").await;
    assert!(client.election_leader(&name).await.expect("a response arrives").is_none());
    let mut leaders = client.observe_election(&name);
    let observing = tokio::spawn(async move {
        let observed = leaders.next().await.expect("a leader is elected").value;
        (leaders, observed)
    });
    let first = client.campaign(&name, "first", 30).await.expect("the candidate is elected");
    let revision = first.revision();
    let leader =
        client.election_leader(&name).await.expect("a response arrives").expect("a leader is elected");
    assert_eq!((&leader.key[..], &leader.value[..]), (first.key(), &b"first"[..]));
    let waiting = tokio::spawn({
        let (client, name) = (client.clone(), name.clone());
        async move { client.campaign(&name, "second", 30).await }
    });
    let candidates = Keys::prefix(format!("{name}/"));
    while client
        .range(candidates.clone(), RangeOptions::new().count_only())
        .await
        .expect("the range read succeeds")
        .count
        < 2
    {}
    let (mut leaders, observed) = observing.await.expect("the task does not panic");
    assert_eq!(observed, "first");
    for value in ["first, still", "first, again"] {
        first.proclaim(value).await.expect("the leader can proclaim a value");
        assert_eq!(leaders.next().await.expect("a leader is elected").value, value);
    }
    first.resign().await.expect("the leader can resign");
    let second = waiting.await.expect("the task does not panic").expect("the second candidate is elected");
    assert!(second.revision() > revision);
    assert_eq!(leaders.next().await.expect("a leader is elected").value, "second");
    second.proclaim("second, still").await.expect("the leader can proclaim a value");
    assert_eq!(leaders.next().await.expect("a leader is elected").value, "second, still");
    second.resign().await.expect("the leader can resign");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_is_reported_and_a_dead_endpoint_is_skipped() {
    let (client, prefix, _server) = cluster("endpoints").await;
    let mut endpoints = client.endpoints();
    let status = client.status(&endpoints[0]).await.expect("the member reports its status");
    assert_ne!(status.leader, 0);
    assert!(!client.member_list().await.expect("the members can be listed").members.is_empty());
    endpoints.insert(0, "127.0.0.1:1".to_owned());
    client.set_endpoints(endpoints).expect("the endpoints are valid");
    client.put(format!("{prefix}k"), "v").await.expect("another member accepts the write");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_any_member_the_request_was_certainly_not_applied() {
    let client = Client::builder(["127.0.0.1:1"])
        .request_timeout(std::time::Duration::from_millis(200))
        .build()
        .expect("create a client");
    let error = client.put("k", "v").await.expect_err("no member is listening");
    assert_eq!(
        (error.kind(), error.outcome()),
        (ErrorKind::Unreachable, quorate_client::Outcome::NotApplied)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeatable_transaction_without_a_response_may_have_been_applied() {
    // The server starts an HTTP/2 connection with an empty SETTINGS frame, and never responds to a request.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let endpoint = listener.local_addr().expect("the listener has an address").to_string();
    std::thread::spawn(move || {
        let mut connections = Vec::new();
        for mut connection in listener.incoming().flatten() {
            let _ = std::io::Write::write_all(&mut connection, &[0, 0, 0, 4, 0, 0, 0, 0, 0]);
            connections.push(connection);
        }
    });
    let client = Client::builder([endpoint])
        .request_timeout(std::time::Duration::from_secs(3))
        .build()
        .expect("create a client");
    let txn = Txn::new().and_then([Op::put("k", "v")]);
    let error = client.txn_repeatable(txn).await.expect_err("the server does not respond");
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Timeout, quorate_client::Outcome::Unknown));
}
