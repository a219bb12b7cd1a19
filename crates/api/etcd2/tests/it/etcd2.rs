//! Tests of the behavior that v2 API clients rely on, in both the etcd 0.4 and the etcd 2.x dialect.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_api_etcd2::{Config, Dialect, Etcd2Api};
use quorate_member::{RunningMember, start};
use quorate_net::listener::{ApiSet, BodyBudget, ListenConfig, RunningListener, serve};
use quorate_raw_http::{HttpResponse, TIMEOUT, parse_response, poll_until, request, send_form};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// A member and its client listener.
pub(crate) struct TestMember {
    running: Option<RunningMember>,
    listener: Option<RunningListener>,
    pub(crate) addr: SocketAddr,
}

fn start_listener(running: &RunningMember, api_config: Config, port: u16) -> RunningListener {
    let apis = ApiSet::of(Etcd2Api::new(running.handle(), api_config));
    let mut listen = ListenConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], port))], &apis);
    listen.stop_timeout = Duration::from_millis(100);
    listen.net_threads = 1;
    serve(listen).expect("a port is available")
}

impl TestMember {
    fn start(member: quorate_member::Config, api_config: Config, port: u16) -> Self {
        let running = start(member).expect("the in-memory member starts");
        let listener = start_listener(&running, api_config, port);
        let addr = listener.addrs()[0];
        Self { running: Some(running), listener: Some(listener), addr }
    }

    async fn start_single(api_config: Config) -> Self {
        let member = quorate_member::Config {
            heartbeat_interval: Duration::from_millis(10),
            election_timeout: Duration::from_millis(100),
            ..quorate_member::Config::new("machine1")
        };
        let machine = Self::start(member, api_config, 0);
        machine.running().handle().read_index().await.expect("the only member elects itself");
        machine
    }

    pub(crate) async fn with_dialect(dialect: Dialect) -> Self {
        Self::start_single(Config::new(dialect, "machine1")).await
    }

    pub(crate) fn running(&self) -> &RunningMember {
        self.running.as_ref().expect("the member is running")
    }

    async fn request(&self, method: &str, path: &str, form: &str) -> HttpResponse {
        send_form(self.addr, method, path, form).await
    }

    /// Sends a request and returns the status and the body without its trailing newline.
    pub(crate) async fn status_and_body(&self, method: &str, path: &str, form: &str) -> (u16, String) {
        let response = self.request(method, path, form).await;
        (response.status, response.body.trim_end().to_owned())
    }

    async fn store_stat(&self, name: &str) -> u64 {
        let (_, stats) = self.status_and_body("GET", "/v2/stats/store", "").await;
        let stats: serde_json::Value = serde_json::from_str(&stats).expect("the body is JSON");
        stats[name].as_u64().expect("the counter is a number")
    }

    async fn wait_for_watchers(&self, count: u64) {
        poll_until(&format!("{count} watchers"), async || self.store_stat("watchers").await == count).await;
    }

    /// Starts an additional listener for the same member.
    pub(crate) fn add_listener(&self, api_config: Config) -> RunningListener {
        start_listener(self.running(), api_config, 0)
    }

    fn stop(&mut self) {
        if let Some(listener) = self.listener.take() {
            listener.stop();
        }
        if let Some(running) = self.running.take() {
            running.stop();
        }
    }
}

impl Drop for TestMember {
    fn drop(&mut self) {
        self.stop();
    }
}

#[tokio::test]
async fn key_operations_match_etcd_0_4() {
    let machine = TestMember::with_dialect(Dialect::V04).await;
    for (method, path, form, status, body) in [
        (
            "PUT",
            "/v2/keys/foo",
            "value=bar",
            201,
            r#"{"action":"set","node":{"key":"/foo","value":"bar","modifiedIndex":1,"createdIndex":1}}"#,
        ),
        (
            "GET",
            "/v2/keys/foo",
            "",
            200,
            r#"{"action":"get","node":{"key":"/foo","value":"bar","modifiedIndex":1,"createdIndex":1}}"#,
        ),
        (
            "PUT",
            "/v2/keys/foo",
            "value=2&prevValue=x",
            412,
            r#"{"errorCode":101,"message":"Compare failed","cause":"[x != bar]","index":1}"#,
        ),
        (
            "PUT",
            "/v2/keys/foo",
            "value=2&prevIndex=1",
            200,
            r#"{"action":"compareAndSwap","node":{"key":"/foo","value":"2","modifiedIndex":2,"createdIndex":1},"prevNode":{"key":"/foo","value":"bar","modifiedIndex":1,"createdIndex":1}}"#,
        ),
        (
            "POST",
            "/v2/keys/q",
            "value=a",
            201,
            r#"{"action":"create","node":{"key":"/q/3","value":"a","modifiedIndex":3,"createdIndex":3}}"#,
        ),
        (
            "GET",
            "/v2/keys/",
            "",
            200,
            r#"{"action":"get","node":{"key":"/","dir":true,"nodes":[{"key":"/foo","value":"2","modifiedIndex":2,"createdIndex":1},{"key":"/q","dir":true,"modifiedIndex":3,"createdIndex":3}]}}"#,
        ),
        (
            "GET",
            "/v2/keys/?recursive=true&quorum=true",
            "",
            200,
            r#"{"action":"get","node":{"key":"/","dir":true,"nodes":[{"key":"/foo","value":"2","modifiedIndex":2,"createdIndex":1},{"key":"/q","dir":true,"nodes":[{"key":"/q/3","value":"a","modifiedIndex":3,"createdIndex":3}],"modifiedIndex":3,"createdIndex":3}]}}"#,
        ),
        (
            "DELETE",
            "/v2/keys/q",
            "",
            403,
            r#"{"errorCode":102,"message":"Not a file","cause":"/q","index":3}"#,
        ),
        (
            "DELETE",
            "/v2/keys/q?recursive=true",
            "",
            200,
            r#"{"action":"delete","node":{"key":"/q","dir":true,"modifiedIndex":4,"createdIndex":3},"prevNode":{"key":"/q","dir":true,"modifiedIndex":3,"createdIndex":3}}"#,
        ),
        (
            "GET",
            "/v2/keys/q",
            "",
            404,
            r#"{"errorCode":100,"message":"Key not found","cause":"/q","index":4}"#,
        ),
        ("GET", "/v1/keys/foo", "", 200, r#"{"action":"get","key":"/foo","value":"2","index":4}"#),
        (
            "POST",
            "/v1/keys/foo",
            "value=3&prevValue=2",
            200,
            r#"{"action":"testAndSet","key":"/foo","prevValue":"2","value":"3","index":5}"#,
        ),
        ("GET", "/version", "", 200, "etcd 0.3.0+git"),
        ("GET", "/v2/leader", "", 200, ""),
        ("PATCH", "/v2/keys/foo", "", 404, "404 page not found"),
    ] {
        if path == "/v2/leader" {
            let (status, url) = machine.status_and_body(method, path, form).await;
            assert!(status == 200 && url.starts_with("http://127.0.0.1:"), "{url}");
            continue;
        }
        let actual = machine.status_and_body(method, path, form).await;
        assert_eq!(actual, (status, body.to_owned()), "{method} {path} {form}");
    }
    let response = machine.request("GET", "/v2/keys/foo", "").await;
    assert_eq!(response.header("X-Etcd-Index"), Some("5"), "{}", response.head);
    assert!(response.header("X-Raft-Index").is_some() && response.header("X-Raft-Term").is_some());
    assert!(response.header("X-Leader-Peer-Url").is_some_and(|url| url.starts_with("http://")));
    assert_eq!(response.header("Content-Type"), Some("application/json"));
    let head = machine.request("HEAD", "/v2/keys/foo", "").await;
    assert_eq!((head.status, head.body.as_str()), (200, ""));
}

#[tokio::test]
async fn key_operations_match_etcd_2() {
    let machine = TestMember::with_dialect(Dialect::V2).await;
    for (method, path, form, status, body) in [
        (
            "PUT",
            "/v2/keys/foo",
            "value=bar",
            201,
            r#"{"action":"set","node":{"key":"/foo","value":"bar","modifiedIndex":1,"createdIndex":1}}"#,
        ),
        (
            "POST",
            "/v2/keys/q",
            "value=a",
            201,
            r#"{"action":"create","node":{"key":"/q/00000000000000000002","value":"a","modifiedIndex":2,"createdIndex":2}}"#,
        ),
        (
            "GET",
            "/v2/keys?sorted=1",
            "",
            200,
            r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/foo","value":"bar","modifiedIndex":1,"createdIndex":1},{"key":"/q","dir":true,"modifiedIndex":2,"createdIndex":2}]}}"#,
        ),
        ("PUT", "/v2/keys/foo", "value=2&noValueOnSuccess=true", 200, r#"{"action":"set"}"#),
        (
            "PUT",
            "/v2/keys/foo",
            "recursive=maybe",
            400,
            r#"{"errorCode":209,"message":"Invalid field","cause":"invalid value for \"recursive\"","index":0}"#,
        ),
        (
            "PUT",
            "/v2/keys/foo",
            "refresh=true",
            400,
            r#"{"errorCode":212,"message":"A TTL must be provided on refresh","cause":"No TTL value set","index":0}"#,
        ),
        (
            "PUT",
            "/v2/keys/none",
            "refresh=true&ttl=5",
            404,
            r#"{"errorCode":100,"message":"Key not found","cause":"/none","index":3}"#,
        ),
        ("GET", "/v2/auth/enable", "", 200, r#"{"enabled":false}"#),
        ("GET", "/v2/members/none", "", 404, r#"{"message":"Not found"}"#),
        ("DELETE", "/v2/members/12", "", 404, r#"{"message":"No such member: 12"}"#),
        (
            "POST",
            "/v2/members",
            "x=1",
            415,
            r#"{"message":"Bad Content-Type application/x-www-form-urlencoded, accept application/json"}"#,
        ),
        ("PATCH", "/v2/keys/foo", "", 405, "Method Not Allowed"),
        ("DELETE", "/v2/keys/?prevValue=1", "", 403, r#"{"errorCode":102,"message":"Not a file","index":3}"#),
        (
            "DELETE",
            "/v2/keys/?dir=true",
            "",
            400,
            r#"{"errorCode":107,"message":"Root is read only","cause":"/","index":3}"#,
        ),
        ("DELETE", "/v2/members", "", 405, "Method Not Allowed"),
        ("GET", "/v2/leader", "", 404, "404 page not found"),
    ] {
        let actual = machine.status_and_body(method, path, form).await;
        assert_eq!(actual, (status, body.to_owned()), "{method} {path} {form}");
    }
    let response = machine.request("PUT", "/v2/keys/foo", "value=3").await;
    assert!(response.body.ends_with("}\n"), "{:?}", response.body);
    assert_eq!(response.header("X-Etcd-Index"), Some("4"));
    let cluster = machine.running().handle().identity().cluster.to_string();
    assert_eq!(response.header("X-Etcd-Cluster-Id"), Some(cluster.as_str()));
    let refreshed = machine.request("PUT", "/v2/keys/foo", "refresh=true&ttl=100&prevExist=true").await;
    assert!(refreshed.body.contains(r#""value":"3","expiration":""#), "{}", refreshed.body);
    assert!(refreshed.body.contains(r#""ttl":100,"#), "{}", refreshed.body);
}

#[tokio::test]
async fn malformed_and_oversized_requests_return_etcd_errors() {
    let machine = TestMember::with_dialect(Dialect::V04).await;
    let deep = format!("/v2/keys{}", "/d".repeat(1025));
    let long = format!("/v2/keys/{}", "k".repeat(33 * 1024));
    let huge = format!("value={}", "v".repeat(1600 * 1024));
    let larger = format!("value={}", "v".repeat(8 << 20));
    for (method, path, form, status, code) in [
        ("PUT", "/v2/keys/a", "value=1&ttl=5s", 400, 202),
        ("PUT", "/v2/keys/a", "value=1&ttl=99999999999999999999", 400, 202),
        ("PUT", "/v2/keys/a", "value=1&ttl=9223372036854775807", 400, 202),
        ("PUT", "/v2/keys/a", "value=1&prevIndex=-1", 400, 203),
        ("GET", "/v2/keys/a?wait=true&waitIndex=1e3", "", 400, 203),
        ("PUT", "/v2/keys/a", "value=%zz", 400, 210),
        ("GET", "/v2/keys/%zz", "", 400, 210),
        ("PUT", &deep, "value=1", 400, 209),
        ("GET", &long, "", 400, 209),
        ("PUT", "/v2/keys/a", &huge, 413, 210),
        ("PUT", "/v2/keys/a", &larger, 413, 210),
        ("PUT", "/v2/keys/", "value=1", 400, 107),
    ] {
        let (actual_status, body) = machine.status_and_body(method, path, form).await;
        let request_summary = (&path[..path.len().min(60)], &form[..form.len().min(60)]);
        assert_eq!(actual_status, status, "{method} {request_summary:?}: {body}");
        let body: serde_json::Value = serde_json::from_str(&body).expect("the body is JSON");
        assert_eq!(body["errorCode"], code, "{request_summary:?}: {body}");
        assert!(!body["cause"].as_str().expect("the error has a cause").is_empty(), "{request_summary:?}");
    }
    let response = machine.request("GET", "/v2/keys/a", "").await;
    assert_eq!(response.header("X-Etcd-Index"), Some("0"), "nothing was changed");
}

#[tokio::test]
async fn watch_sees_past_future_and_descendant_events() {
    let machine = TestMember::with_dialect(Dialect::V04).await;
    for value in ["1", "2", "3"] {
        machine.request("PUT", "/v2/keys/w/a", &format!("value={value}")).await;
    }
    let past = machine.status_and_body("GET", "/v2/keys/w/a?wait=true&waitIndex=2", "").await;
    assert!(past.1.contains(r#""value":"2""#), "{past:?}");
    let first = machine.status_and_body("GET", "/v2/keys/?wait=true&recursive=true&waitIndex=1", "").await;
    assert!(first.1.contains(r#""key":"/w/a","value":"1""#), "{first:?}");

    let spawn_watch = |path: &str| {
        let (addr, path) = (machine.addr, path.to_owned());
        tokio::spawn(async move { send_form(addr, "GET", &path, "").await })
    };
    let next = spawn_watch("/v2/keys/w?wait=true&recursive=true");
    let exact = spawn_watch("/v2/keys/w/b?wait=true");
    let future = spawn_watch("/v2/keys/w?wait=true&recursive=true&waitIndex=6");
    let parent = spawn_watch("/v2/keys/w/deep/er?wait=true");
    machine.wait_for_watchers(4).await;
    machine.request("PUT", "/v2/keys/w/_hidden", "value=x").await;
    machine.request("PUT", "/v2/keys/w/a", "value=5").await;
    let next = next.await.expect("the watch completes");
    assert!(
        next.body.contains(r#""value":"5","modifiedIndex":5"#),
        "hidden keys do not trigger the watch: {}",
        next.body
    );
    assert_eq!(next.header("X-Etcd-Index"), Some("3"), "the header has the index at which the watch started");
    machine.wait_for_watchers(3).await;
    machine.request("PUT", "/v2/keys/w/b", "value=6").await;
    assert!(exact.await.expect("the watch completes").body.contains(r#""key":"/w/b","value":"6""#));
    assert!(future.await.expect("the watch completes").body.contains(r#""modifiedIndex":6"#));
    machine.request("DELETE", "/v2/keys/w?recursive=true", "").await;
    let parent = parent.await.expect("the watch completes");
    assert!(
        parent.body.starts_with(r#"{"action":"delete","node":{"key":"/w","dir":true"#),
        "{}",
        parent.body
    );
    machine.wait_for_watchers(0).await;
}

#[tokio::test]
async fn watch_of_cleared_history_reports_oldest_index() {
    let config = Config { history_events: Some(3), ..Config::new(Dialect::V2, "machine1") };
    let machine = TestMember::start_single(config).await;
    let window = || quorate_models::tree::history_window(&machine.running().handle().store().read());
    poll_until("the history window is set", async || window() == 3).await;
    for value in 0..10 {
        machine.request("PUT", "/v2/keys/a", &format!("value={value}")).await;
    }
    let cleared = machine.status_and_body("GET", "/v2/keys/a?wait=true&waitIndex=2", "").await;
    assert_eq!(
        cleared,
        (400, r#"{"errorCode":401,"message":"The event in requested index is outdated and cleared","cause":"the requested history has been cleared [8/2]","index":10}"#.to_owned())
    );
    let retained = machine.status_and_body("GET", "/v2/keys/a?wait=true&waitIndex=8", "").await;
    assert!(retained.1.contains(r#""modifiedIndex":8"#), "{retained:?}");
}

/// Reads from a chunked stream until `count` events have arrived, and returns their modified indexes.
async fn events(stream: &mut TcpStream, count: usize) -> Vec<u64> {
    let mut text = String::new();
    let mut buffer = [0; 4096];
    let reading = async {
        loop {
            let indexes: Vec<u64> = text
                .split(r#""node":"#)
                .skip(1)
                .filter_map(|node| node.split(r#""modifiedIndex":"#).nth(1)?.split(',').next()?.parse().ok())
                .collect();
            if indexes.len() >= count {
                return indexes;
            }
            let read = stream.read(&mut buffer).await.expect("the stream can be read");
            assert!(read > 0, "the stream ended: {text}");
            text.push_str(std::str::from_utf8(&buffer[..read]).expect("the stream is UTF-8"));
        }
    };
    tokio::time::timeout(TIMEOUT, reading).await.expect("the events arrive in time")
}

#[tokio::test]
async fn streaming_watch_replays_history_and_ends_on_disconnect() {
    for dialect in [Dialect::V04, Dialect::V2] {
        let machine = TestMember::with_dialect(dialect).await;
        for value in 0..5 {
            machine.request("PUT", "/v2/keys/s/a", &format!("value={value}")).await;
        }
        let mut stream = TcpStream::connect(machine.addr).await.expect("the port is open");
        let path = "/v2/keys/s?wait=true&stream=true&recursive=true&waitIndex=3";
        stream.write_all(request("GET", path, "").as_bytes()).await.expect("the request can be sent");
        assert_eq!(events(&mut stream, 3).await, [3, 4, 5]);
        for value in 0..20 {
            machine.request("PUT", "/v2/keys/s/b", &format!("value={value}")).await;
        }
        assert_eq!(events(&mut stream, 20).await, (6..=25).collect::<Vec<u64>>());
        machine.wait_for_watchers(1).await;
        drop(stream);
        machine.wait_for_watchers(0).await;
    }
}

#[tokio::test]
async fn watches_of_disconnected_clients_are_removed() {
    const WATCHES: u64 = 300;
    const WATCHES_AT_A_TIME: u64 = 30;
    for dialect in [Dialect::V04, Dialect::V2] {
        let machine = TestMember::with_dialect(dialect).await;
        let mut streams = Vec::new();
        for number in 0..WATCHES {
            let mut stream = TcpStream::connect(machine.addr).await.expect("the port is open");
            let path = format!("/v2/keys/h/{number}?wait=true");
            stream.write_all(request("GET", &path, "").as_bytes()).await.expect("the request can be sent");
            streams.push(stream);
            // Connect in batches, because a burst could overflow the listen backlog on a busy host.
            if number % WATCHES_AT_A_TIME == 0 {
                machine.wait_for_watchers(number + 1).await;
            }
        }
        machine.wait_for_watchers(WATCHES).await;
        // Half of the clients shut down their sending side, as clients do just before they disconnect.
        for stream in streams.iter_mut().step_by(2) {
            stream.shutdown().await.expect("the connection can be half-closed");
        }
        machine.wait_for_watchers(WATCHES / 2).await;
        drop(streams);
        machine.wait_for_watchers(0).await;
    }
}

#[tokio::test]
async fn lock_passes_to_next_waiter() {
    let machine = TestMember::with_dialect(Dialect::V04).await;
    let lock = "/mod/v2/lock/l";
    assert_eq!(machine.status_and_body("GET", lock, "").await.0, 404);
    let (status, first) = machine.status_and_body("POST", lock, "ttl=100&value=one").await;
    assert_eq!(status, 200);
    assert_eq!(machine.status_and_body("GET", lock, "").await, (200, "one".to_owned()));
    assert_eq!(machine.status_and_body("GET", &format!("{lock}?field=index"), "").await, (200, first));
    let rejected = machine.status_and_body("POST", lock, "ttl=100&value=other&timeout=0").await;
    assert_eq!(rejected, (500, "failed to acquire lock".to_owned()));

    let addr = machine.addr;
    let second =
        tokio::spawn(async move { send_form(addr, "POST", "/mod/v2/lock/l", "ttl=1&value=two").await });
    let claims = async || {
        machine.status_and_body("GET", "/v2/keys/_etcd/mod/lock/l", "").await.1.matches("value").count()
    };
    poll_until("two claims", async || claims().await == 2).await;
    // A third client waits and then disconnects. Its claim must be removed.
    let mut third = TcpStream::connect(addr).await.expect("the port is open");
    third
        .write_all(request("POST", lock, "ttl=100&value=three").as_bytes())
        .await
        .expect("the request can be sent");
    poll_until("three claims", async || claims().await == 3).await;
    drop(third);
    poll_until("two claims again", async || claims().await == 2).await;
    // The second client waits for longer than its TTL, so the server must renew its claim.
    let renewed = machine.store_stat("updateSuccess").await;
    poll_until("two renewals", async || machine.store_stat("updateSuccess").await >= renewed + 2).await;
    assert!(!second.is_finished());
    assert_eq!(machine.status_and_body("DELETE", &format!("{lock}?value=one"), "").await.0, 200);
    assert_eq!(second.await.expect("the lock request completes").status, 200);
    // Once the second client holds the lock, nothing renews its claim.
    poll_until("the lock is free", async || {
        machine.status_and_body("GET", lock, "").await == (200, String::new())
    })
    .await;
    assert_eq!(machine.status_and_body("DELETE", &format!("{lock}?value=two"), "").await.0, 404);

    let leader = "/mod/v2/leader/l";
    assert_eq!(machine.status_and_body("PUT", leader, "ttl=100").await.0, 400);
    assert_eq!(machine.status_and_body("PUT", leader, "name=n1&ttl=100").await.0, 200);
    assert_eq!(machine.status_and_body("GET", leader, "").await, (200, "n1".to_owned()));
    assert_eq!(machine.status_and_body("PUT", leader, "name=n2&ttl=100&timeout=0").await.0, 500);
    assert_eq!(machine.status_and_body("DELETE", &format!("{leader}?name=n1"), "").await.0, 200);
}

#[tokio::test]
async fn cors_allows_only_configured_origins() {
    let config =
        Config { cors_origins: vec!["http://a".to_owned()], ..Config::new(Dialect::V04, "machine1") };
    let machine = TestMember::start_single(config).await;
    for (origin, allowed_origin) in [("http://a", Some("http://a")), ("http://b", None)] {
        let mut stream = TcpStream::connect(machine.addr).await.expect("the port is open");
        let request = "OPTIONS /v2/keys/a HTTP/1.1\r\nHost: [::1]\r\nConnection: close\r\nOrigin: ";
        stream
            .write_all(format!("{request}{origin}\r\n\r\n").as_bytes())
            .await
            .expect("the request can be sent");
        let mut text = String::new();
        stream.read_to_string(&mut text).await.expect("the response can be read");
        let response = parse_response(&text);
        assert_eq!((response.status, response.header("Access-Control-Allow-Origin")), (200, allowed_origin));
    }
}

/// Starts three members that either all forward writes to the leader or all redirect clients to it.
async fn start_three(forward: bool) -> Vec<TestMember> {
    start_three_with(|name| Config { forward, ..Config::new(Dialect::V04, name) }).await
}

pub(crate) async fn start_three_with(api_config: impl Fn(String) -> Config) -> Vec<TestMember> {
    // Bind all ports at the same time, so that they are distinct.
    let listeners: Vec<_> =
        (0..6).map(|_| std::net::TcpListener::bind("127.0.0.1:0").expect("a port is available")).collect();
    let ports: Vec<u16> = listeners
        .iter()
        .map(|listener| listener.local_addr().expect("the listener has an address").port())
        .collect();
    drop(listeners);
    let name = |number: usize| format!("machine{}", number + 1);
    let peer_url = |number: usize| format!("http://127.0.0.1:{}", ports[number]);
    let machines: Vec<TestMember> = (0..3)
        .map(|number| {
            let member = quorate_member::Config {
                heartbeat_interval: Duration::from_millis(50),
                election_timeout: Duration::from_millis(500),
                listen_peer: vec![SocketAddr::from(([127, 0, 0, 1], ports[number])).into()],
                advertise_peer_urls: vec![peer_url(number)],
                advertise_client_urls: vec![format!("http://127.0.0.1:{}", ports[3 + number])],
                initial_cluster: (0..3).map(|number| (name(number), peer_url(number))).collect(),
                ..quorate_member::Config::new(name(number))
            };
            TestMember::start(member, api_config(name(number)), ports[3 + number])
        })
        .collect();
    for (number, machine) in machines.iter().enumerate() {
        let url = [format!("http://{}", machine.addr)];
        let running = machine.running();
        poll_until("published", async || running.handle().publish(&name(number), &url).await.is_ok()).await;
    }
    for machine in &machines {
        poll_until("every member knows all client URLs", async || {
            machine.running().handle().read_index().await.is_ok()
        })
        .await;
    }
    machines
}

/// Returns the indexes in `machines` of the leader and of a follower.
pub(crate) async fn find_leader_and_follower(machines: &[TestMember]) -> (usize, usize) {
    let status = |machine: &TestMember| machine.running().handle().status();
    let leader = || {
        let leader = machines.iter().position(|machine| status(machine).is_leader)?;
        let id = machines[leader].running().handle().identity().member;
        machines.iter().all(|machine| status(machine).leader == Some(id)).then_some(leader)
    };
    poll_until("all members agree on the leader", async || leader().is_some()).await;
    let leader = leader().expect("a leader was elected");
    (leader, (leader + 1) % machines.len())
}

#[tokio::test]
async fn followers_redirect_to_leader_and_writes_fail_without_one() {
    let mut machines = start_three(false).await;
    let (leader, follower) = find_leader_and_follower(&machines).await;
    let leader_url = format!("http://{}", machines[leader].addr);
    for (method, path, form) in [
        ("PUT", "/v2/keys/a?ttl=100", "value=1"),
        ("DELETE", "/v2/keys/a", ""),
        ("GET", "/v2/keys/a?consistent=true", ""),
        ("POST", "/v1/keys/a", "value=1"),
        ("GET", "/v2/stats/leader", ""),
    ] {
        let response = machines[follower].request(method, path, form).await;
        assert_eq!(response.status, 307, "{method} {path}: {response:?}");
        assert_eq!(response.header("Location"), Some(format!("{leader_url}{path}").as_str()));
        assert_eq!(response.body, "");
    }
    assert_eq!(machines[leader].request("PUT", "/v2/keys/a", "value=1").await.status, 201);
    // The follower serves a linearizable read itself.
    let read = machines[follower].status_and_body("GET", "/v2/keys/a?quorum=true", "").await;
    assert!(read.1.contains(r#""value":"1""#), "{read:?}");
    let (_, all) = machines[follower].status_and_body("GET", "/v2/machines", "").await;
    assert!(all.starts_with(&leader_url) && all.split(", ").count() == 3, "{all}");
    let self_stats = machines[follower].status_and_body("GET", "/v2/stats/self", "").await.1;
    assert!(self_stats.contains(r#""state":"follower""#), "{self_stats}");

    let others: Vec<usize> = (0..3).filter(|number| *number != follower).collect();
    for number in others {
        machines[number].stop();
    }
    let last = &machines[follower];
    // A vote that is still in flight from the member that stopped last may make this member the leader.
    assert!(last.running().handle().read_index().await.is_err());
    poll_until("the member has no leader", async || last.running().handle().status().leader.is_none()).await;
    let leader = last.status_and_body("GET", "/v2/leader", "").await;
    assert_eq!(leader, (500, r#"{"errorCode":301,"message":"During Leader Election","index":1}"#.to_owned()));
    let write = last.status_and_body("PUT", "/v2/keys/a", "value=2").await;
    assert_eq!(write, (500, r#"{"errorCode":300,"message":"Raft Internal Error","index":1}"#.to_owned()));
    let read = last.status_and_body("GET", "/v2/keys/a", "").await;
    assert!(read.0 == 200 && read.1.contains(r#""value":"1""#), "local reads still succeed: {read:?}");
}

#[tokio::test]
async fn forwarding_follower_responds_without_redirect() {
    let machines = start_three(true).await;
    let (_, follower) = find_leader_and_follower(&machines).await;
    let written = machines[follower].status_and_body("PUT", "/v2/keys/a", "value=1").await;
    assert_eq!(written.0, 201, "{written:?}");
    let read = machines[follower].status_and_body("GET", "/v2/keys/a?consistent=true", "").await;
    assert!(read.0 == 200 && read.1.contains(r#""value":"1""#), "{read:?}");
}

#[tokio::test]
async fn v2_tree_starts_at_nonzero_index_for_list_then_watch() {
    let config = Config { initial_index: 3, ..Config::new(Dialect::V2, "machine1") };
    let machine = TestMember::start_single(config).await;
    let index =
        async || machine.request("GET", "/v2/keys/", "").await.header("X-Etcd-Index").map(ToOwned::to_owned);
    poll_until("the tree is initialized without a write", async || index().await.as_deref() == Some("3"))
        .await;
    let first = machine.status_and_body("PUT", "/v2/keys/foo", "value=bar").await;
    let expected =
        r#"{"action":"set","node":{"key":"/foo","value":"bar","modifiedIndex":4,"createdIndex":4}}"#;
    assert_eq!(first, (201, expected.to_owned()));
    let event = machine.status_and_body("GET", "/v2/keys/?recursive=true&wait=true&waitIndex=4", "").await;
    assert_eq!(event, (200, expected.to_owned()));
    // A second API instance on the same tree does not change the index.
    let other = machine.add_listener(Config { initial_index: 90, ..Config::new(Dialect::V2, "machine1") });
    let second = send_form(other.addrs()[0], "PUT", "/v2/keys/foo", "value=baz").await;
    assert!(second.body.contains("\"modifiedIndex\":5"), "{}", second.body);
    tokio::task::spawn_blocking(|| other.stop()).await.expect("the listener stops");
}

#[tokio::test]
async fn removed_member_is_gone_and_unknown_member_is_not_found() {
    let machines = start_three_with(|name| Config::new(Dialect::V2, name)).await;
    let (leader, follower) = find_leader_and_follower(&machines).await;
    let id = machines[follower].running().handle().identity().member;
    let path = format!("/v2/members/{id}");
    poll_until("the member is removed", async || {
        machines[leader].status_and_body("DELETE", &path, "").await.0 == 410
    })
    .await;
    let gone = machines[leader].status_and_body("DELETE", &path, "").await;
    assert_eq!(gone, (410, format!("{{\"message\":\"Member permanently removed: {id}\"}}")));
    let unknown = machines[leader].status_and_body("DELETE", "/v2/members/123", "").await;
    assert_eq!(unknown, (404, r#"{"message":"No such member: 123"}"#.to_owned()));
}

#[tokio::test]
async fn body_over_memory_budget_is_rejected_and_accepted_on_retry() {
    for dialect in [Dialect::V04, Dialect::V2] {
        let budget = BodyBudget::new(1000).with_timeout(Duration::from_millis(50));
        let bodies = budget.clone();
        let machine = TestMember::start_single(Config { bodies, ..Config::new(dialect, "machine1") }).await;
        let slow = request("PUT", "/v2/keys/slow", &format!("value={}", "v".repeat(880)));
        let (first, last) = slow.split_at(slow.len() - 5);
        let mut stream = TcpStream::connect(machine.addr).await.expect("the port is open");
        stream.write_all(first.as_bytes()).await.expect("the request can be sent");
        let form = format!("value={}", "v".repeat(500));
        poll_until("the slow request has reserved its memory", async || budget.bytes_left() < 200).await;
        let rejected = machine.request("PUT", "/v2/keys/a", &form).await;
        assert_eq!(rejected.status, 503, "{}", rejected.body);
        assert!(rejected.body.contains("\"errorCode\":300"), "{}", rejected.body);
        assert!(rejected.body.contains("nothing was changed, try again shortly"), "{}", rejected.body);
        assert_eq!(
            machine.request("GET", "/v2/keys/", "").await.status,
            200,
            "requests without a body are still served"
        );
        stream.write_all(last.as_bytes()).await.expect("the request can be sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("the response can be read");
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
        poll_until("the entire budget is released", async || budget.bytes_left() == 1000).await;
        assert_eq!(machine.status_and_body("PUT", "/v2/keys/a", &form).await.0, 201);
    }
}

#[tokio::test]
async fn directories_count_against_the_quota_and_deletes_free_it() {
    let config = Config { quota_bytes: 20_000, ..Config::new(Dialect::V2, "machine1") };
    let machine = TestMember::start_single(config).await;
    let status = async |method, path: &str, form| machine.status_and_body(method, path, form).await.0;
    assert_eq!(status("PUT", "/v2/keys/session", "value=v&ttl=600").await, 201);
    assert_eq!(status("PUT", &format!("/v2/keys{}", "/d".repeat(200)), "dir=true").await, 201);
    let (rejected, body) = machine.status_and_body("PUT", "/v2/keys/new", "dir=true").await;
    assert!(rejected == 507 && body.contains("database space exceeded"), "{rejected} {body}");
    assert_eq!(status("PUT", "/v2/keys/session", "refresh=true&ttl=1&prevExist=true").await, 200);
    poll_until("the key expires", async || status("GET", "/v2/keys/session", "").await == 404).await;
    assert_eq!(status("DELETE", "/v2/keys/d?recursive=true", "").await, 200);
    assert_eq!(status("PUT", "/v2/keys/new", "dir=true").await, 201);
}

#[tokio::test]
async fn unread_listings_do_not_block_other_clients() {
    const HEADERS_FRAME: u8 = 1;
    const LISTINGS: u8 = 12;
    let member = TestMember::with_dialect(Dialect::V2).await;
    let form = format!("value={}", "v".repeat(20_000));
    for key in ["/v2/keys/d/a", "/v2/keys/d/b"] {
        assert_eq!(member.status_and_body("PUT", key, &form).await.0, 201);
    }
    // An HTTP/2 client with a flow control window of zero receives headers, but never a body.
    let mut requests = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0".to_vec();
    let block = b"\x82\x86\x04\x0a/v2/keys/d\x01\x09localhost";
    for number in 0..LISTINGS {
        requests.extend([0, 0, block.len() as u8, HEADERS_FRAME, 5, 0, 0, 0, 2 * number + 1]);
        requests.extend(block);
    }
    let mut stalled = TcpStream::connect(member.addr).await.expect("the port is open");
    stalled.write_all(&requests).await.expect("the requests can be sent");
    let responses = async {
        let mut started = 0;
        while started < LISTINGS {
            let mut header = [0; 9];
            stalled.read_exact(&mut header).await.expect("a frame arrives");
            let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
            stalled.read_exact(&mut payload).await.expect("the frame is complete");
            started += u8::from(header[3] == HEADERS_FRAME);
        }
    };
    tokio::time::timeout(TIMEOUT, responses).await.expect("all responses start");
    assert_eq!(member.status_and_body("GET", "/v2/keys/d", "").await.0, 200);
}
