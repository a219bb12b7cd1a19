//! Tests of the etcd v3 JSON gateway, which scripts and clients without gRPC use.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fastwebsockets::{FragmentCollector, Frame, OpCode, Payload, Role, WebSocket};
use quorate_raw_http::{HttpResponse, send};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::Cluster;

const TIMEOUT: Duration = Duration::from_secs(30);

fn base64(text: &str) -> String {
    STANDARD.encode(text)
}

async fn post_text(addr: SocketAddr, path: &str, body: &str) -> HttpResponse {
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    send(addr, &request).await
}

/// Posts a JSON request and returns the status and the JSON response.
async fn post(addr: SocketAddr, path: &str, body: &Value) -> (u16, Value) {
    let response = post_text(addr, path, &body.to_string()).await;
    let value = serde_json::from_str(&response.body).unwrap_or_else(|error| panic!("{error}: {response:?}"));
    (response.status, value)
}

/// Posts a request that must succeed, and returns the response without its header.
async fn post_ok(addr: SocketAddr, path: &str, body: Value) -> Value {
    let (status, mut response) = post(addr, path, &body).await;
    assert_eq!(status, 200, "{path} {body}: {response}");
    let header = response
        .as_object_mut()
        .expect("the response is an object")
        .remove("header")
        .expect("the response has a header");
    assert!(header["cluster_id"].as_str().is_some_and(|id| id.parse::<u64>().is_ok()), "{header}");
    response
}

#[tokio::test]
async fn keys_are_put_read_and_deleted() {
    let cluster = Cluster::start().await;
    let addr = cluster.addr;
    let (foo, bar) = (base64("foo"), base64("b\u{e4}r"));
    assert_eq!(post_ok(addr, "/v3/kv/put", json!({"key": foo, "value": bar})).await, json!({}));
    let stored =
        json!({"key": foo, "create_revision": "2", "mod_revision": "2", "version": "1", "value": bar});
    let expected = json!({"kvs": [stored], "count": "1"});
    for (path, request) in [
        ("/v3/kv/range", json!({"key": foo})),
        ("/v3beta/kv/range", json!({"key": foo, "serializable": true})),
        (
            "/v3/kv/range",
            json!({"key": foo, "rangeEnd": base64("fop"), "sortOrder": "DESCEND", "sort_target": "MOD"}),
        ),
        (
            "/v3/kv/range",
            json!({"key": foo, "limit": "1", "revision": 2, "what_nobody_knows": {"at": ["all"]}}),
        ),
    ] {
        assert_eq!(post_ok(addr, path, request).await, expected);
    }
    let all = json!({"key": "AA==", "range_end": "AA==", "keys_only": true});
    let without_value = json!({"key": foo, "create_revision": "2", "mod_revision": "2", "version": "1"});
    assert_eq!(post_ok(addr, "/v3/kv/range", all).await, json!({"kvs": [without_value], "count": "1"}));
    let deleted = post_ok(addr, "/v3/kv/deleterange", json!({"key": foo, "prev_kv": true})).await;
    assert_eq!(deleted, json!({"deleted": "1", "prev_kvs": [stored]}));
    assert_eq!(post_ok(addr, "/v3/kv/range", json!({"key": foo})).await, json!({}));
    assert_eq!(
        post_ok(addr, "/v3/kv/compaction", json!({"revision": "3", "physical": true})).await,
        json!({})
    );
}

#[tokio::test]
async fn transaction_compares_and_returns_a_response_per_operation() {
    let cluster = Cluster::start().await;
    let (addr, key) = (cluster.addr, base64("k"));
    let txn = json!({
        "compare": [{"key": key, "target": "CREATE", "createRevision": "0"}],
        "success": [{"requestPut": {"key": key, "value": base64("v")}}, {"request_range": {"key": key}}],
        "failure": [{"requestDeleteRange": {"key": key}}],
    });
    let first = post_ok(addr, "/v3/kv/txn", txn.clone()).await;
    assert_eq!(first["succeeded"], true);
    assert_eq!(first["responses"][0], json!({"response_put": {"header": {"revision": "2"}}}));
    assert_eq!(first["responses"][1]["response_range"]["kvs"][0]["value"], base64("v"));
    let second = post_ok(addr, "/v3/kv/txn", txn).await;
    assert_eq!(second["succeeded"], Value::Null, "fields with default values are omitted");
    assert_eq!(second["responses"][0]["response_delete_range"]["deleted"], "1");
}

#[tokio::test]
async fn leases_locks_members_and_status() {
    let cluster = Cluster::start().await;
    let addr = cluster.addr;
    let granted = post_ok(addr, "/v3/lease/grant", json!({"TTL": 100, "ID": "77"})).await;
    assert_eq!(granted, json!({"ID": "77", "TTL": "100"}));
    let (status, keep_alive) = post(addr, "/v3/lease/keepalive", &json!({"ID": "77"})).await;
    assert_eq!(
        (status, &keep_alive["result"]["TTL"]),
        (200, &json!("100")),
        "the stream has one result line: {keep_alive}"
    );
    let remaining = post_ok(addr, "/v3/kv/lease/timetolive", json!({"ID": 77, "keys": true})).await;
    assert_eq!((&remaining["ID"], &remaining["grantedTTL"]), (&json!("77"), &json!("100")));
    let locked = post_ok(addr, "/v3/lock/lock", json!({"name": base64("l"), "lease": "77"})).await;
    assert_eq!(locked["key"], base64("l/4d"));
    assert_eq!(post_ok(addr, "/v3/lock/unlock", json!({"key": locked["key"]})).await, json!({}));
    assert_eq!(post_ok(addr, "/v3/lease/leases", json!({})).await, json!({"leases": [{"ID": "77"}]}));
    assert_eq!(post_ok(addr, "/v3/lease/revoke", json!({"ID": "77"})).await, json!({}));
    let members = post_ok(addr, "/v3/cluster/member/list", json!({})).await;
    assert_eq!(members["members"][0]["name"], "a");
    // As in etcd, the request body may be omitted.
    let status = post_text(addr, "/v3/maintenance/status", "").await;
    assert_eq!(status.header("Content-Type"), Some("application/json"));
    let status: Value = serde_json::from_str(&status.body).expect("the body is JSON");
    assert_eq!(status["version"], "3.7.1");
    assert!(status["dbSize"].is_string(), "{status}");
}

#[tokio::test]
async fn watch_streams_one_result_per_line() {
    let cluster = Cluster::start().await;
    let addr = cluster.addr;
    let body = json!({"create_request": {"key": base64("w"), "range_end": base64("x")}}).to_string();
    let mut stream = TcpStream::connect(addr).await.expect("the port is open");
    let head =
        format!("POST /v3/watch HTTP/1.1\r\nHost: test\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(head.as_bytes()).await.expect("the request can be sent");
    let mut lines = BufReader::new(stream).lines();
    let mut next = async || {
        let line = async {
            loop {
                let line =
                    lines.next_line().await.expect("the stream can be read").expect("the stream continues");
                if line.starts_with('{') {
                    return serde_json::from_str::<Value>(&line).expect("the line is JSON");
                }
            }
        };
        tokio::time::timeout(TIMEOUT, line).await.expect("a line arrives in time")
    };
    assert_eq!(next().await["result"]["created"], true);
    for number in 1..=3 {
        post_ok(addr, "/v3/kv/put", json!({"key": base64("w1"), "value": base64(&number.to_string())})).await;
        let event = &next().await["result"]["events"][0];
        assert_eq!(event["kv"]["value"], base64(&number.to_string()));
        assert_eq!(event["type"], Value::Null, "PUT is the default event type");
    }
    post_ok(addr, "/v3/kv/deleterange", json!({"key": base64("w1")})).await;
    assert_eq!(next().await["result"]["events"][0]["type"], "DELETE");
}

#[tokio::test]
async fn watch_ignores_a_leading_empty_message() {
    let cluster = Cluster::start().await;
    let create = json!({"create_request": {"key": base64("w"), "start_revision": "1"}});
    post_ok(cluster.addr, "/v3/kv/put", json!({"key": base64("w"), "value": base64("1")})).await;
    let body = format!("{{}}\n{create}\n");
    let mut stream = TcpStream::connect(cluster.addr).await.expect("the port is open");
    let head =
        format!("POST /v3/watch HTTP/1.1\r\nHost: test\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(head.as_bytes()).await.expect("the request can be sent");
    let mut lines = BufReader::new(stream).lines();
    let event = async {
        loop {
            let line =
                lines.next_line().await.expect("the stream can be read").expect("the stream continues");
            if line.contains("events") {
                return line;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, event).await.expect("an event arrives in time");
}

#[tokio::test]
async fn request_and_response_size_limits_are_enforced() {
    let cluster = Cluster::start_with(|config, _| config.response_bytes_max = 8 << 20).await;
    let addr = cluster.addr;
    let value = STANDARD.encode(vec![7; 1 << 20]);
    post_ok(addr, "/v3/kv/put", json!({"key": base64("k1"), "value": value})).await;
    assert_eq!(post_ok(addr, "/v3/kv/range", json!({"key": base64("k1")})).await["kvs"][0]["value"], value);
    post_ok(addr, "/v3/kv/put", json!({"key": base64("k2"), "value": value})).await;
    let both = json!({"key": base64("k"), "range_end": base64("l")});
    let (status, error) = post(addr, "/v3/kv/range", &both).await;
    assert_eq!((status, &error["code"]), (429, &json!(8)), "{error}");
    let (status, error) = post(
        addr,
        "/v3/kv/put",
        &json!({"key": base64("k3"), "value": STANDARD.encode(vec![7; 1600 * 1024])}),
    )
    .await;
    assert_eq!((status, &error["message"]), (400, &json!("etcdserver: request is too large")));
}

#[tokio::test]
async fn errors_carry_grpc_and_http_status_codes() {
    let cluster = Cluster::start().await;
    let addr = cluster.addr;
    let post_failing = async |path: &str, body: &str| {
        let response = post_text(addr, path, body).await;
        let error: Value = serde_json::from_str(&response.body).expect("the body is JSON");
        assert_eq!(error["error"], error["message"], "`error` repeats `message`, as in older etcd versions");
        (
            response.status,
            error["code"].as_u64().expect("the error has a code"),
            error["message"].as_str().expect("the error has a message").to_owned(),
        )
    };
    let message = |text: &str| text.to_owned();
    assert_eq!(post_failing("/v3/kv/put", "{}").await, (400, 3, message("etcdserver: key is not provided")));
    assert_eq!(
        post_failing("/v3/lease/revoke", r#"{"ID":5}"#).await,
        (404, 5, message("etcdserver: requested lease not found"))
    );
    let future = format!(r#"{{"key":"{}","revision":99}}"#, base64("k"));
    let text = message("etcdserver: mvcc: required revision is a future revision");
    assert_eq!(post_failing("/v3/kv/range", &future).await, (400, 11, text));
    assert_eq!(post_failing("/v3/kv/nothing", "{}").await, (404, 5, message("Not Found")));
    let text = message("etcdserver: root user does not exist");
    assert_eq!(post_failing("/v3/auth/enable", "{}").await, (400, 9, text));
    let text = message("etcdserver: wrong downgrade target version format");
    assert_eq!(post_failing("/v3/maintenance/downgrade", "{}").await, (400, 3, text));
    for malformed in
        ["{", "[]", "nonsense", r#"{"key":5}"#, r#"{"key":"not base64!"}"#, r#"{"limit":"x"}"#, "\u{0}"]
    {
        let (status, code, text) = post_failing("/v3/kv/range", malformed).await;
        assert_eq!((status, code), (400, 3), "{malformed}: {text}");
    }
    for malformed in ["{", "[]", "nonsense"] {
        assert_eq!(post_failing("/v3/watch", malformed).await.0, 400, "{malformed}");
    }
    let get = send(addr, "GET /v3/kv/range HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n").await;
    assert_eq!(get.status, 501);
}

#[tokio::test]
async fn disabled_gateway_returns_not_found() {
    let cluster = Cluster::start_with(|config, _| config.json_gateway = false).await;
    assert_eq!(post_text(cluster.addr, "/v3/kv/range", "{}").await.status, 404);
}

type Socket = FragmentCollector<TcpStream>;

/// Opens a WebSocket to a gateway path.
async fn socket(addr: SocketAddr, path: &str) -> Socket {
    let mut stream = TcpStream::connect(addr).await.expect("the port is open");
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: Bearer, none\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.expect("the request can be sent");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("the response can be read"));
    }
    let head = String::from_utf8(head).expect("the response head is UTF-8").to_lowercase();
    assert!(
        head.starts_with("http/1.1 101 ") && head.contains("sec-websocket-protocol: bearer\r\n"),
        "{head}"
    );
    FragmentCollector::new(WebSocket::after_handshake(stream, Role::Client))
}

async fn send_json(socket: &mut Socket, message: Value) {
    let text = message.to_string().into_bytes();
    socket.write_frame(Frame::text(Payload::Owned(text))).await.expect("the message can be sent");
}

/// Returns the next message, or `None` if the member closes the socket.
async fn receive_json(socket: &mut Socket) -> Option<Value> {
    let frame = tokio::time::timeout(TIMEOUT, socket.read_frame())
        .await
        .expect("a frame arrives in time")
        .expect("the socket is open");
    (frame.opcode == OpCode::Text)
        .then(|| serde_json::from_slice(&frame.payload).expect("the message is JSON"))
}

#[tokio::test]
async fn a_websocket_carries_a_call() {
    let cluster = Cluster::start().await;
    let mut watch = socket(cluster.addr, "/v3/watch").await;
    for key in ["a", "b"] {
        send_json(&mut watch, json!({"create_request": {"key": base64(key)}})).await;
        assert_eq!(
            receive_json(&mut watch).await.expect("the watcher is created")["result"]["created"],
            true
        );
    }
    // A unary call runs without waiting for the client to close the socket, and then closes it.
    let mut put = socket(cluster.addr, "/v3/kv/put").await;
    send_json(&mut put, json!({"key": base64("b"), "value": base64("v")})).await;
    assert_eq!(receive_json(&mut put).await.expect("a response arrives")["header"]["revision"], "2");
    assert_eq!(receive_json(&mut put).await, None);
    assert_eq!(
        receive_json(&mut watch).await.expect("an event arrives")["result"]["events"][0]["kv"]["key"],
        base64("b")
    );
}

#[tokio::test]
async fn request_is_authenticated_and_measured_before_it_is_parsed() {
    let cluster = Cluster::start_with(|config, _| config.access.bcrypt_cost = 4).await;
    let addr = cluster.addr;
    let empty_operations = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(100_000));
    let response = post_text(addr, "/v3/kv/txn", &empty_operations).await;
    assert!(response.status == 400 && response.body.contains("JSON values"), "{response:?}");

    post_ok(addr, "/v3/auth/user/add", json!({"name": "root", "password": "r"})).await;
    post_ok(addr, "/v3/auth/user/grant", json!({"user": "root", "role": "root"})).await;
    post_ok(addr, "/v3/auth/enable", json!({})).await;
    for body in [&empty_operations, "not JSON"] {
        let response = post_text(addr, "/v3/kv/txn", body).await;
        assert!(response.status == 400 && response.body.contains("user name is empty"), "{response:?}");
    }
    let login = json!({"name": "root", "password": "r".repeat(70_000)});
    let (status, response) = post(addr, "/v3/auth/authenticate", &login).await;
    assert_eq!(status, 429, "{response}");
}

#[tokio::test]
async fn web_pages_cannot_call_the_gateway_by_default() {
    let cluster = Cluster::start().await;
    let body = r#"{"name":"root","password":"r"}"#;
    for (headers, status) in [
        ("Host: 127.0.0.1\r\nOrigin: http://evil.example", 403),
        ("Host: evil.example\r\nOrigin: http://evil.example", 421),
        ("Host: any.example", 200),
    ] {
        let request = format!(
            "POST /v3/auth/user/add HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        // The last request would fail if an earlier one had added the user.
        let response = send(cluster.addr, &request).await;
        assert_eq!(response.status, status, "{headers}: {response:?}");
    }
}
