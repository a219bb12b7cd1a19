//! Tests of the balsa API over plain HTTP. One in-memory member serves both the balsa and the etcd v3 API.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_api_balsa::{BalsaApi, BalsaConsole, Config, ConsoleSink};
use quorate_api_etcd3::{self as etcd3, Etcd3Api};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_member::{RunningMember, start};
use quorate_net::listener::{Api, ApiSet, BodyBudget, ListenConfig, RunningListener, serve};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A console sink that records every line.
#[derive(Default)]
struct RecordingSink(Mutex<Vec<String>>);

impl ConsoleSink for RecordingSink {
    fn out(&self, line: &str) {
        self.0.lock().expect("the lock is not poisoned").push(line.to_owned());
    }

    fn log(&self, line: &str) {
        self.0.lock().expect("the lock is not poisoned").push(line.to_owned());
    }
}

struct Node {
    running: Option<RunningMember>,
    listener: Option<RunningListener>,
    apis: ApiSet,
    addr: SocketAddr,
    console_lines: Arc<RecordingSink>,
}

struct HttpResponse {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl HttpResponse {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }
}

async fn member() -> RunningMember {
    let config = quorate_member::Config {
        heartbeat_interval: Duration::from_millis(10),
        election_timeout: Duration::from_millis(100),
        ..quorate_member::Config::new("n1")
    };
    let running = start(config).expect("the in-memory member starts");
    running.handle().read_index().await.expect("the only member elects itself");
    running
}

impl Node {
    async fn start() -> Self {
        Self::with(|_| {}).await
    }

    async fn with(configure: impl FnOnce(&mut Config)) -> Self {
        let console_lines = Arc::new(RecordingSink::default());
        let console = Arc::new(BalsaConsole::new(console_lines.clone(), "127.0.0.1:9000".to_owned()));
        let mut config =
            Config { console, election_timeout: Duration::from_millis(100), ..Config::default() };
        configure(&mut config);
        let running = member().await;
        let apis: Vec<Arc<dyn Api>> = vec![
            Arc::new(BalsaApi::new(running.handle(), config)),
            Arc::new(Etcd3Api::new(running.handle(), etcd3::Config::default())),
        ];
        let apis = ApiSet::new(apis);
        let mut listen = ListenConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], 0))], &apis);
        listen.stop_timeout = Duration::from_millis(100);
        let listener = serve(listen).expect("a port is available");
        let addr = listener.addrs()[0];
        Self { running: Some(running), listener: Some(listener), apis, addr, console_lines }
    }

    /// Sends a request with HTTP/1.0, so that the response is never chunked.
    async fn send(&self, method: &str, path: &str, headers: &str, body: &[u8]) -> HttpResponse {
        let mut stream = TcpStream::connect(self.addr).await.expect("the port is open");
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.0\r\n{headers}Content-Length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.expect("the request header can be sent");
        // The server may reject the request and close the connection before a large body has been sent.
        let _ = stream.write_all(body).await;
        let mut response = Vec::new();
        let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response))
            .await
            .expect("the response arrives in time");
        read.expect("the response can be read");
        let header_end = response
            .windows(4)
            .position(|window| window == b"\r\n\r\n")
            .expect("the response has a header section");
        let head = String::from_utf8_lossy(&response[..header_end]).into_owned();
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|text| text.parse().ok())
            .expect("the response has a status code");
        HttpResponse { status, head, body: response[header_end + 4..].to_vec() }
    }

    async fn get(&self, path: &str) -> HttpResponse {
        self.send("GET", path, "", b"").await
    }

    async fn form(&self, path: &str, body: &str) -> HttpResponse {
        let content_type = "Content-Type: application/x-www-form-urlencoded; charset=utf-8\r\n";
        self.send("POST", path, content_type, body.as_bytes()).await
    }

    async fn expect(&self, path: &str, status: u16, text: &str) {
        let response = self.get(path).await;
        assert_eq!(response.status, status, "{path}: {}", response.text());
        assert!(response.text().contains(text), "{path}: {}", response.text());
    }

    fn console_lines(&self) -> Vec<String> {
        self.console_lines.0.lock().expect("the lock is not poisoned").clone()
    }

    async fn etcd(&self) -> KvClient<tonic::transport::Channel> {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", self.addr));
        let channel = endpoint.expect("the address is valid").connect().await.expect("the port is open");
        KvClient::new(channel)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(listener) = self.listener.take() {
            listener.stop();
        }
        if let Some(running) = self.running.take() {
            running.stop();
        }
    }
}

#[tokio::test]
async fn set_value_is_readable_with_every_method_and_by_etcd_clients() {
    let node = Node::start().await;
    let set = node.get("/set?key=greeting&value=hello%20there").await;
    assert_eq!(set.status, 200, "{}", set.text());
    let json = set.json();
    assert_eq!(json["key"], "greeting");
    assert!(json["index"].as_u64() > Some(1) && json["term"] == 2, "{json}");
    assert_eq!(node.console_lines().first().map(String::as_str), Some("Set handler called"));
    for method in ["GET", "POST", "PUT", "DELETE", "PATCH"] {
        let response = node.send(method, "/get?key=greeting", "", b"").await;
        assert_eq!((response.status, response.text().as_str()), (200, "hello there"), "{method}");
    }
    for level in ["local", "leader", "linearizable"] {
        node.expect(&format!("/get?key=greeting&level={level}"), 200, "hello there").await;
    }
    let range = pb::RangeRequest { key: "balsa/greeting".into(), ..Default::default() };
    let range_response =
        node.etcd().await.range(range).await.expect("the range request succeeds").into_inner();
    assert_eq!(range_response.kvs[0].value, "hello there");
    let put = pb::PutRequest { key: "balsa/other".into(), value: "from etcd".into(), ..Default::default() };
    node.etcd().await.put(put).await.expect("the put succeeds");
    node.expect("/get?key=other", 200, "from etcd").await;
    node.expect("/get?key=none", 404, "not found").await;
    let removed = node.get("/remove?key=greeting").await.json();
    assert_eq!((removed["removed"].as_u64(), removed["key"].as_str()), (Some(1), Some("greeting")));
    node.expect("/get?key=greeting", 404, "not found").await;
    assert_eq!(node.get("/remove?key=greeting").await.json()["removed"], 0);
}

#[tokio::test]
async fn forms_carry_arbitrary_bytes_and_override_the_query() {
    let node = Node::start().await;
    let set = node.form("/set?key=query&value=query", "key=a%2Fb%3D+%00&value=%ff%0a").await;
    assert_eq!(set.status, 200, "{}", set.text());
    let response = node.get("/get?key=a%2Fb%3D%20%00").await;
    assert_eq!((response.status, response.body), (200, b"\xff\n".to_vec()));
    node.expect("/get?key=query", 404, "").await;
    let parts =
        node.send("POST", "/set", "Content-Type: multipart/form-data; boundary=x\r\n", b"--x--").await;
    assert_eq!(parts.status, 415, "{}", parts.text());
}

#[tokio::test]
async fn keys_are_listed_by_prefix_in_pages() {
    let node = Node::start().await;
    for key in ["a/1", "a/2", "a/3", "b/1"] {
        node.expect(&format!("/set?key={key}&value=v"), 200, "").await;
    }
    // This key is outside the balsa API's prefix.
    let put = pb::PutRequest { key: "elsewhere".into(), ..Default::default() };
    node.etcd().await.put(put).await.expect("the put succeeds");
    let all = node.get("/keys").await.json();
    assert_eq!(all, serde_json::json!({ "keys": ["a/1", "a/2", "a/3", "b/1"], "more": false }));
    let page = node.get("/keys?prefix=a/&limit=2").await.json();
    assert_eq!(page, serde_json::json!({ "keys": ["a/1", "a/2"], "more": true }));
    let rest = node.get("/keys?prefix=a/&limit=2&after=a/2").await.json();
    assert_eq!(rest, serde_json::json!({ "keys": ["a/3"], "more": false }));
    assert_eq!(node.get("/status").await.json()["keys"], 4);
}

#[tokio::test]
async fn key_with_ttl_expires() {
    let node = Node::start().await;
    let set = node.get("/set?key=short&value=v&ttl=1").await;
    assert_eq!((set.status, &set.json()["ttl"]), (200, &1.into()), "{}", set.text());
    node.expect("/get?key=short", 200, "v").await;
    let expired = async {
        while node.get("/get?key=short").await.status != 404 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, expired).await.expect("the key expires");
    node.expect("/set?key=k&value=v&ttl=0", 400, "ttl").await;
    node.expect("/set?key=k&value=v&ttl=soon", 400, "ttl").await;
}

#[tokio::test]
async fn invalid_requests_are_rejected_with_a_reason() {
    let node = Node::start().await;
    for (path, status, text) in [
        ("/set", 400, r#"the parameter \"key\" is missing"#),
        ("/set?key=&value=v", 400, "is missing"),
        ("/set?key=k&vale=v", 400, "the parameters are: key, value, ttl, forward"),
        ("/set?key=%zz&value=v", 400, "hexadecimal"),
        ("/set?key=k&value=v&forward=perhaps", 400, "neither true nor false"),
        ("/get?key=k&level=fresh", 400, "not one of local, leader, linearizable"),
        ("/get?key=k&max_stale=soon", 400, "is not a duration"),
        ("/get?key=k&max_stale=-1s", 400, "is not a duration"),
        ("/get?key=k&max_stale=5s&level=linearizable", 400, "max_stale requires level=local"),
        ("/keys?limit=0", 400, "not a number between 1"),
        ("/log?from=x", 400, "not a number"),
        ("/join?nodeId=n2&raftPort=90o1", 400, "raftPort: "),
        ("/join?nodeId=n2&raftPort=70000", 400, "a number between 1 and 65535"),
        ("/join?nodeId=n2", 400, "raftPort"),
        ("/join?raftPort=9001", 400, "nodeId"),
        ("/join?nodeId=a%0ab&raftPort=9001", 400, "nodeId"),
        ("/join?nodeId=n2&raftAddr=nowhere", 400, "host:port"),
        ("/remove", 400, "nodeId"),
        ("/remove?nodeId=n9", 404, "is not a member of this cluster"),
        ("/leave", 409, "the last voter"),
        ("/transfer?to=n9", 404, "is not a member of this cluster"),
        ("/snapshot?op=burn", 400, "not one of take, download, restore"),
        ("/snapshot?op=restore", 400, "the request has no body"),
        ("/members?verbose=1", 400, "takes no parameters"),
        ("/no/such/path", 404, ""),
    ] {
        node.expect(path, status, text).await;
    }
    let port = free_port().await;
    let unreachable = node.get(&format!("/join?nodeId=n2&raftPort={port}")).await;
    assert_eq!(unreachable.status, 502, "{}", unreachable.text());
    let console_lines = node.console_lines();
    assert!(console_lines.iter().any(|line| line == "Join handler called"), "{console_lines:?}");
    assert!(console_lines.iter().any(|line| line.ends_with(" node is n2")), "{console_lines:?}");
    node.expect("/set?key=alive&value=1", 200, "").await;
}

async fn free_port() -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is available");
    listener.local_addr().expect("the listener has an address").port()
}

#[tokio::test]
async fn oversized_requests_are_rejected_without_effect() {
    let node = Node::with(|config| config.request_bytes_max = 100_000).await;
    let value = "v".repeat(150_000);
    let large = node.form("/set", &format!("key=k&value={value}")).await;
    assert_eq!(large.status, 413, "{}", large.text());
    let key = "k".repeat(70_000);
    let long = node.form("/set", &format!("key={key}&value=v")).await;
    assert_eq!(long.status, 413, "{}", long.text());
    let huge = node.form("/set", &format!("key=k&value={}", "v".repeat(400_000))).await;
    assert_eq!(huge.status, 413, "{}", huge.text());
    node.expect("/get?key=k", 404, "").await;
    node.expect("/set?key=k&value=fits", 200, "").await;
}

#[tokio::test]
async fn token_is_required_except_for_health_checks() {
    let node = Node::with(|config| config.token = Some("secret".to_owned())).await;
    for path in ["/set?key=k&value=v", "/get?key=k&token=wrong", "/status", "/snapshot?op=download"] {
        let rejected = node.get(path).await;
        assert_eq!(rejected.status, 401, "{path}: {}", rejected.text());
        assert!(rejected.head.to_ascii_lowercase().contains("www-authenticate: bearer"), "{}", rejected.head);
    }
    node.expect("/healthz", 200, "ok").await;
    node.expect("/readyz", 200, "ok").await;
    node.expect("/set?key=k&value=v&token=secret", 200, "").await;
    let authorized = node.send("GET", "/get?key=k", "Authorization: Bearer secret\r\n", b"").await;
    assert_eq!((authorized.status, authorized.text().as_str()), (200, "v"));
    assert_eq!(node.form("/set", "key=f&value=v&token=secret").await.status, 200);
    assert_eq!(node.form("/set", "key=g&value=v").await.status, 401);
    assert_eq!(node.form("/set", "key=g&value=v&token=secret2").await.status, 401);
    node.expect("/get?key=g&token=secret", 404, "").await;
}

#[tokio::test]
async fn log_endpoint_lists_committed_entries() {
    let node = Node::start().await;
    node.expect("/set?key=k&value=v", 200, "").await;
    node.expect("/remove?key=k", 200, "").await;
    let log = node.get("/log?from=2").await.json();
    let entries = log["entries"].as_array().expect("the response has a list of entries");
    let descriptions: Vec<&str> = entries.iter().filter_map(|entry| entry["what"].as_str()).collect();
    assert_eq!(descriptions, ["a leader begins term 2", "SET k = v", "DELETE k"], "{log}");
    assert_eq!(entries[0]["kind"], "noop");
    assert_eq!(log["committed"], log["last"]);
    let last = node.get(&format!("/log?from={}&limit=1", log["last"])).await.json();
    assert_eq!(last["entries"].as_array().map(Vec::len), Some(1));
    assert_eq!(last["entries"][0]["what"], "DELETE k");
}

#[tokio::test]
async fn a_snapshot_is_taken_downloaded_and_restored_elsewhere() {
    let node = Node::start().await;
    for number in 0..300 {
        node.expect(&format!("/set?key=key{number:03}&value=value{number}"), 200, "").await;
    }
    node.expect("/set?key=%ff&value=%00%01", 200, "").await;
    node.expect("/set?key=leased&value=v&ttl=1000", 200, "").await;
    let snapshot = node.get("/snapshot").await;
    assert_eq!(snapshot.status, 200, "{}", snapshot.text());
    assert!(
        node.get("/status").await.json()["last_snapshot_index"].as_u64() >= snapshot.json()["index"].as_u64()
    );
    let download = node.get("/snapshot?op=download").await;
    assert_eq!(download.status, 200);
    assert!(download.text().contains(r#""with_ttl":1"#), "{}", download.text());

    let other = Node::start().await;
    let restored = other.send("POST", "/snapshot?op=restore", "", &download.body).await;
    assert_eq!(restored.status, 200, "{}", restored.text());
    assert_eq!(restored.json()["keys"], 301);
    other.expect("/get?key=key299", 200, "value299").await;
    assert_eq!(other.get("/get?key=%ff").await.body, b"\0\x01");
    let again = other.send("POST", "/snapshot?op=restore", "", &download.body).await;
    assert_eq!(again.status, 409, "{}", again.text());
    other.expect("/set?key=extra&value=1", 200, "").await;
    let truncated = &download.body[..download.body.len() - 10];
    let rejected = other.send("POST", "/snapshot?op=restore&replace=true", "", truncated).await;
    assert_eq!(rejected.status, 400, "{}", rejected.text());
    other.expect("/get?key=extra", 200, "1").await;
    let replaced = other.send("POST", "/snapshot?op=restore&replace=true", "", &download.body).await;
    assert_eq!(replaced.status, 200, "{}", replaced.text());
    other.expect("/get?key=extra", 404, "").await;
    other.expect("/get?key=key000", 200, "value0").await;
}

#[tokio::test]
async fn node_reports_its_status_and_cluster() {
    let node = Node::start().await;
    let status = node.get("/status").await.json();
    assert_eq!((&status["state"], &status["node_id"]), (&"Leader".into(), &"n1".into()), "{status}");
    assert_eq!(status["num_peers"], 0);
    let configuration = status["latest_configuration"].as_str().unwrap_or_default();
    assert!(configuration.starts_with("[{Suffrage:Voter ID:n1 Address:127.0.0.1:"), "{configuration}");
    let members = node.get("/members").await.json();
    assert_eq!((members[0]["node_id"].as_str(), &members[0]["leader"]), (Some("n1"), &true.into()));
    assert_eq!(node.get("/leader").await.json()["node_id"], "n1");
    assert_eq!(node.get("/transfer?to=n1").await.status, 200);
    // The leader accepts the write regardless of the `forward` parameter.
    node.expect("/set?key=k&value=v&forward=false", 200, "").await;
}

#[tokio::test]
async fn apis_can_be_replaced_while_listening() {
    let node = Node::start().await;
    node.expect("/set?key=k&value=first", 200, "").await;
    let second = member().await;
    node.apis.replace(vec![Arc::new(BalsaApi::new(second.handle(), Config::default()))]);
    node.expect("/get?key=k", 404, "\\\" not found").await;
    node.expect("/set?key=k&value=second", 200, "").await;
    node.expect("/get?key=k", 200, "second").await;
    node.expect("/version", 404, "404 page not found").await;
    node.apis.replace(Vec::new());
    node.expect("/get?key=k", 404, "404 page not found").await;
    second.stop();
}

#[tokio::test]
async fn staged_restore_keys_are_hidden() {
    let node = Node::with(|config| config.prefix.clear()).await;
    node.expect("/set?key=k&value=v", 200, "").await;
    let mut etcd = node.etcd().await;
    let staged = pb::PutRequest {
        key: b"\0restore/0000000000000007/k2"[..].into(),
        value: b"v"[..].into(),
        ..pb::PutRequest::default()
    };
    etcd.put(staged).await.expect("the put succeeds");
    let listed = node.get("/keys").await.json();
    assert_eq!((&listed["keys"], &listed["more"]), (&serde_json::json!(["k"]), &false.into()));
    assert_eq!(node.get("/keys?prefix=%00").await.json()["keys"], serde_json::json!([]));
    for request in ["/get?", "/set?value=v&", "/remove?"] {
        let path = format!("{request}key=%00restore/0000000000000007/k2");
        node.expect(&path, 400, "begins with the prefix reserved for restores").await;
    }
    let download = node.get("/snapshot?op=download").await.text();
    assert!(download.contains(r#""key":"k""#) && !download.contains("k2"), "{download}");
    assert!(download.contains(r#""keys":1"#), "{download}");
}

#[tokio::test]
async fn body_over_memory_budget_is_rejected_and_accepted_on_retry() {
    let budget = BodyBudget::new(1000).with_timeout(Duration::from_millis(50));
    let node = Node::with(|config| config.bodies = budget.clone()).await;
    let head = "POST /set HTTP/1.1\r\nHost: n1\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: ";
    let mut slow = TcpStream::connect(node.addr).await.expect("the port is open");
    slow.write_all(format!("{head}900\r\n\r\nkey=slow&value={}", "v".repeat(880)).as_bytes())
        .await
        .expect("the partial request can be sent");
    let form = format!("key=k&value={}", "v".repeat(500));
    let content_type = "Content-Type: application/x-www-form-urlencoded\r\n";
    quorate_raw_http::poll_until("the slow request has reserved its memory", async || {
        budget.bytes_left() < 200
    })
    .await;
    let rejected = node.send("POST", "/set", content_type, form.as_bytes()).await;
    assert_eq!(rejected.status, 503, "{}", rejected.text());
    assert!(
        rejected.json()["error"]
            .as_str()
            .expect("the response has an error message")
            .contains("nothing was changed, try again")
    );
    assert!(rejected.head.to_ascii_lowercase().contains("retry-after: 1"), "{}", rejected.head);
    slow.write_all(b"vvvvv").await.expect("the rest of the body can be sent");
    let mut response = [0; 12];
    slow.read_exact(&mut response).await.expect("the response can be read");
    assert_eq!(&response, b"HTTP/1.1 200");
    quorate_raw_http::poll_until("the entire budget is released", async || budget.bytes_left() == 1000).await;
    assert_eq!(node.send("POST", "/set", content_type, form.as_bytes()).await.status, 200);
}

#[tokio::test]
async fn image_on_another_site_cannot_set_a_key() {
    let node = Node::start().await;
    for (site, status) in [("cross-site", 403), ("none", 200)] {
        let headers = format!("Host: localhost\r\nSec-Fetch-Site: {site}\r\n");
        assert_eq!(node.send("GET", "/set?key=k&value=v", &headers, b"").await.status, status, "{site}");
    }
}
