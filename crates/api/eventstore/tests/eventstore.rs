//! Tests for authentication, authorization and the response memory budget on an Event Store node.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use quorate::eventstore::{self, InitialAccounts, ScavengeConfig, Settings};
use quorate_interop::wait_until;

/// Sends a request and returns the response's status and body. `user` is `name:password`, or empty for an
/// anonymous request. A body that contains `@` is sent as a link event.
fn send(addr: SocketAddr, request: &str, user: &str, body: &str) -> (u16, String) {
    use base64::Engine as _;
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let kind = if body.contains('@') { "$>" } else { "T" };
    let format = if kind == "T" { "json" } else { "octet-stream" };
    let mut request = hyper::Request::builder()
        .method(method)
        .uri(path)
        .header("Content-Type", format!("application/{format}"))
        .header("ES-EventType", kind)
        .header("ES-LongPoll", "600");
    if !user.is_empty() {
        let encoded = base64::engine::general_purpose::STANDARD.encode(user);
        request = request.header("Authorization", format!("Basic {encoded}"));
    }
    let request = request.body(body.into()).expect("a valid request");
    quorate_interop::http_exchange(&addr.to_string(), request, Duration::from_secs(60))
        .expect("the response is readable")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_acls_control_reads_and_writes() {
    let accounts = InitialAccounts { admin: "secret".to_owned(), operator: "other".to_owned() };
    let settings = Settings { http_port: 0, peer_port: 0, accounts: Some(accounts), ..Settings::in_memory() };
    let node = eventstore::start(&settings).await.expect("the node starts");
    node.ready().await.expect("the node becomes ready");
    let addr = node.client_addrs()[0];
    const ADMIN: &str = "admin:secret";
    let send = |request: &str, user: &str, body: &str| send(addr, request, user, body);
    let status = |request: &str, user: &str, body: &str| send(request, user, body).0;
    // Gossip needs no authentication and works before the accounts exist.
    assert_eq!(status("GET /gossip", "", ""), 200);
    wait_until("accounts", || status("GET /users", ADMIN, "") == 200).expect("the accounts are created");

    for (request, user, expected) in [
        ("GET /users", "", 401),
        ("GET /users", "admin:wrong", 401),
        ("GET /users", "ops:other", 401),
        ("GET /stats", "ops:other", 200),
        ("GET /streams/$users", ADMIN, 200),
        ("GET /streams/$users", "ops:other", 401),
        ("POST /admin/scavenge", "ops:other", 200),
        ("POST /streams/a", "", 401),
    ] {
        assert_eq!(status(request, user, "{}"), expected, "{request} {user}");
    }
    let ann = r#"{"loginName": "ann", "fullName": "Ann A.", "password": "a", "groups": ["writers"]}"#;
    assert_eq!((status("POST /users", ADMIN, ann), status("POST /users", ADMIN, ann)), (201, 409));
    assert_eq!(status("POST /users", ADMIN, &ann.replace("ann", "bob").replace("writers", "others")), 201);
    let current_user = send("GET /users/$current", "ann:a", "").1;
    assert!(
        current_user.contains("\"fullName\": \"Ann A.\"") && current_user.contains("writers"),
        "{current_user}"
    );
    assert_eq!(status("GET /users/bob", "ann:a", ""), 401, "a user cannot read another user's account");

    assert_eq!(status("PUT /users/ann", ADMIN, r#"{"FullName": "Ann B.", "Groups": ["writers"]}"#), 200);
    assert!(send("GET /users/ann", ADMIN, "").1.contains("Ann B."), "field names are case-insensitive");

    // Ordinary streams are open to all users unless their metadata restricts them.
    assert_eq!(
        (status("POST /streams/a", "ann:a", "1"), status("POST /streams/a", "bob:a", "2")),
        (201, 201)
    );
    let acl = r#"{"$acl": {"$w": "writers", "$d": []}, "odd": 1e999}"#;
    assert_eq!(status("POST /streams/a/metadata", "bob:a", acl), 201);
    let statuses = ["ann:a", "bob:a", ADMIN].map(|user| status("POST /streams/a", user, "3"));
    assert_eq!(statuses, [201, 401, 201]);
    assert_eq!((status("GET /streams/a", "bob:a", ""), status("DELETE /streams/a", "ann:a", "")), (200, 401));
    assert_eq!(status("GET /streams/$all", "ann:a", ""), 401);
    let settings = r#"{"$userStreamAcl": {"$r": "others"}, "$systemStreamAcl": {"$r": "writers"}}"#;
    assert_eq!(status("POST /streams/$settings", ADMIN, settings), 201);
    let read = ["GET /streams/a", "GET /streams/$all"]
        .map(|request| ["ann:a", "bob:a"].map(|user| status(request, user, "")));
    assert_eq!(read, [[401, 200], [200, 401]]);

    // Neither a link into a virtual stream nor a long poll that started earlier bypasses a stream's ACL.
    assert_eq!(status("POST /streams/$ce-order/metadata", ADMIN, r#"{"$acl": {"$r": "others"}}"#), 201);
    assert_eq!(status("POST /streams/order-1", ADMIN, r#""secret""#), 201);
    assert_eq!(status("POST /streams/links", "bob:a", "0@$ce-order"), 201);
    let linked = || send("GET /streams/links?embed=body", "bob:a", "").1.contains("secret");
    assert!(linked());
    std::thread::scope(|scope| {
        let long_poll = scope.spawn(|| status("GET /streams/order-1/1/forward/1", "bob:a", ""));
        assert!(linked());
        assert_eq!(status("POST /streams/order-1/metadata", ADMIN, r#"{"$acl": {"$r": []}}"#), 201);
        assert_eq!(status("POST /streams/order-1", ADMIN, "2"), 201);
        assert_eq!(long_poll.join().expect("the thread does not panic"), 401);
    });
    assert!(!linked());

    // Passwords can be changed and users disabled, but the last administrator cannot be deleted.
    let change = r#"{"currentPassword": "a", "newPassword": "b"}"#;
    assert_eq!(status("POST /users/ann/command/change-password", "ann:a", change), 200);
    assert_eq!((status("GET /users/ann", "ann:a", ""), status("GET /users/ann", "ann:b", "")), (401, 200));
    assert_eq!(status("POST /users/ann/command/disable", ADMIN, ""), 200);
    assert_eq!(status("GET /users/ann", "ann:b", ""), 401);
    assert_eq!(status("DELETE /users/admin", ADMIN, ""), 400);
    assert_eq!(status("DELETE /users/ann", ADMIN, ""), 204);
    // The same users apply to all APIs.
    let users = node.client().user_list().await;
    assert!(users.is_err(), "the etcd API also requires authentication");
    node.shutdown().await;
}

/// Requests the first event of the stream `large`, and reads only the status of the response.
fn start_reading(addr: SocketAddr) -> (String, TcpStream) {
    let mut connection = TcpStream::connect(addr).expect("the node accepts connections");
    let request = format!(
        "GET /streams/large/0 HTTP/1.1\r\nHost: {addr}\r\nAccept: application/octet-stream\r\n\
         ES-ResolveLinkTos: false\r\n\r\n"
    );
    connection.write_all(request.as_bytes()).expect("the request is sent");
    let mut status_line = [0; 12];
    connection.read_exact(&mut status_line).expect("the response starts");
    (String::from_utf8_lossy(&status_line[9..]).into_owned(), connection)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_readers_cannot_exceed_the_response_budget() {
    let settings = Settings {
        http_port: 0,
        peer_port: 0,
        event_bytes_max: 16 << 20,
        append_bytes_max: 17 << 20,
        ..Settings::in_memory()
    };
    let node = eventstore::start(&settings).await.expect("the node starts");
    node.ready().await.expect("the node becomes ready");
    let addr = node.client_addrs()[0];
    // The event is far larger than the kernel's socket buffers. It is a link, which is read as raw bytes.
    assert_eq!(send(addr, "POST /streams/large", "", &"@".repeat(15 << 20)).0, 201);
    assert_eq!(send(addr, "POST /streams/small", "", "1").0, 201);
    let mut stalled = Vec::new();
    loop {
        let (status, connection) = start_reading(addr);
        if status == "503" {
            break;
        }
        assert_eq!(status, "200");
        stalled.push(connection);
        assert!(stalled.len() < 30, "the node holds any number of responses");
    }
    assert_eq!(send(addr, "GET /streams/small/0", "", "").0, 200, "small reads continue");
    // The stalled readers neither read nor disconnect, so the node must close their connections.
    let deadline = Instant::now() + Duration::from_secs(120);
    while start_reading(addr).0 != "200" {
        assert!(Instant::now() < deadline, "large reads do not resume");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    drop(stalled);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn automatic_scavenge_waits_for_persistent_subscriptions() {
    let scavenge = ScavengeConfig { grace_period: Some(Duration::from_secs(1)), ..ScavengeConfig::default() };
    let settings = Settings { http_port: 0, peer_port: 0, scavenge, ..Settings::in_memory() };
    let node = eventstore::start(&settings).await.expect("the node starts");
    node.ready().await.expect("the node becomes ready");
    let send = |request: &str, body: &str| send(node.client_addrs()[0], request, "", body);
    let is_in_all = |text: &str| send("GET /streams/$all/head/backward/100?embed=body", "").1.contains(text);
    assert_eq!(send("POST /streams/unwatched-1", r#""alpha""#).0, 201);
    assert_eq!(send("POST /streams/watched-1", r#""omega""#).0, 201);
    assert_eq!(send("PUT /subscriptions/$ce-watched/group", r#"{"startFrom": 0}"#).0, 201);
    // A scavenge that removes the stream that is deleted last has also visited the other.
    assert_eq!(
        (send("DELETE /streams/watched-1", "").0, send("DELETE /streams/unwatched-1", "").0),
        (204, 204)
    );

    let has_succeeded = || send("GET /admin/scavenge/last", "").1.contains("Success");
    wait_until("a scavenge succeeds", has_succeeded).expect("one runs automatically");
    assert_eq!((is_in_all("alpha"), is_in_all("omega")), (false, true));
    let has_history = || send("GET /streams/$scavenges?embed=body", "").1.contains("$scavengeCompleted");
    wait_until("the history is written", has_history).expect("it is");

    assert_eq!(send("DELETE /subscriptions/$ce-watched/group", "").0, 200);
    wait_until("the event is removed", || !is_in_all("omega")).expect("nothing holds it back");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn virtual_streams_omit_invalid_json_and_subscriptions_deliver_unresolved_links() {
    let settings = Settings { http_port: 0, peer_port: 0, ..Settings::in_memory() };
    let node = eventstore::start(&settings).await.expect("the node starts");
    node.ready().await.expect("the node becomes ready");
    let send = |request: &str, body: &str| send(node.client_addrs()[0], request, "", body);
    for (stream, data) in [("meter-1", "{broken"), ("meter-1", "1"), ("meter-2", "2"), ("links", "7@missing")]
    {
        assert_eq!(send(&format!("POST /streams/{stream}"), data).0, 201);
    }
    for stream in ["$ce-meter", "$et-T", "$streams"] {
        let feed = send(&format!("GET /streams/{stream}"), "").1;
        assert!(feed.contains("0@meter-2") && !feed.contains("0@meter-1"), "{feed}");
        assert_eq!(feed.contains("1@meter-1"), stream != "$streams", "{feed}");
    }

    assert_eq!(send("PUT /subscriptions/links/group", r#"{"startFrom": 0, "resolveLinktos": true}"#).0, 201);
    let delivered = send("GET /subscriptions/links/group/1", "").1;
    assert!(delivered.contains("7@missing"), "{delivered}");
    node.shutdown().await;
}
