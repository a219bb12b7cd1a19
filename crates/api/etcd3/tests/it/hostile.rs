//! Tests with malformed input. The offending connection gets an error or is closed, and the member keeps
//! running.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Cluster;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends `bytes` and reads until the server closes the connection.
async fn exchange(addr: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).await.expect("the port is open");
    stream.write_all(bytes).await.expect("the bytes can be sent");
    let mut response = Vec::new();
    // A connection reset counts as a close.
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response))
        .await
        .expect("the connection is closed in time");
    response
}

async fn assert_alive(cluster: &Cluster) {
    let mut client = KvClient::new(cluster.channel().await);
    client.put(pb::PutRequest { key: "alive".into(), ..Default::default() }).await.expect("the put succeeds");
}

#[tokio::test]
async fn garbage_and_tls_are_closed() {
    let cluster = Cluster::start().await;
    for garbage in [&b"\0\xff\xfe\x01"[..], b"\x16\x03\x01\x02\0\x01", b"hello there\r\n", &[b'A'; 4096]] {
        assert_eq!(exchange(cluster.addr, garbage).await, b"");
    }
    assert_alive(&cluster).await;
}

#[tokio::test]
async fn broken_http2_connection_does_not_affect_others() {
    let cluster = Cluster::start().await;
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    for frames in
        [&b"\xff\xff\xff\0\0\0\0\0\0"[..], b"\0\0\x04\x01\x05\0\0\0\x01abcd", b"\0\0\0\x07\0\0\0\0\x09"]
    {
        exchange(cluster.addr, &[&preface[..], frames].concat()).await;
    }
    assert_alive(&cluster).await;
}

#[tokio::test]
async fn silent_connection_is_closed_after_handshake_timeout() {
    let cluster = Cluster::start_with(|_, listen| listen.handshake_timeout = Duration::from_millis(50)).await;
    for beginning in [&b""[..], b"PRI * HT", b"GE"] {
        assert_eq!(exchange(cluster.addr, beginning).await, b"");
    }
    assert_alive(&cluster).await;
}

#[tokio::test]
async fn connections_over_the_limit_are_closed() {
    let cluster = Cluster::start_with(|_, listen| listen.connections_max = 1).await;
    let open_channel = cluster.channel().await;
    assert_eq!(exchange(cluster.addr, b"GET /health HTTP/1.1\r\nhost: a\r\n\r\n").await, b"");
    KvClient::new(open_channel)
        .range(pb::RangeRequest { key: "a".into(), ..Default::default() })
        .await
        .expect("the first connection is still served");
}

/// Linux routes all of 127.0.0.0/8 to the loopback interface.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn address_that_takes_all_connections_does_not_lock_out_another() {
    let cluster = Cluster::start_with(|_, listen| {
        listen.connections_max = 40;
        listen.handshake_timeout = Duration::from_secs(600);
    })
    .await;
    let connect = async || {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket is available");
        socket.bind(([127, 0, 0, 2], 0).into()).expect("the address is local");
        socket.connect(cluster.addr).await.expect("the port is open")
    };
    let mut flood = Vec::new();
    for _ in 0..40 {
        flood.push(connect().await);
    }
    let closed = tokio::time::timeout(TIMEOUT, connect().await.read(&mut [0])).await;
    assert_eq!(closed.expect("the connection over the limit is closed").unwrap_or(0), 0);
    assert_alive(&cluster).await;
}

#[tokio::test]
async fn http_and_grpc_share_a_port() {
    let cluster = Cluster::start().await;
    for (request, status, part) in [
        ("GET /health", "200", r#""health":"true""#),
        ("GET /version", "200", r#""etcdserver":"3.7.1""#),
        ("GET /readyz?verbose", "200", "[+]linearizable_read ok"),
        ("GET /livez/serializable_read", "200", "ok"),
        ("GET /livez/nonsense", "404", "404 page not found"),
        ("GET /metrics", "200", "etcd_server_has_leader 1"),
        ("POST /health", "405", "Method Not Allowed"),
        ("GET /", "404", "404 page not found"),
        ("GET /v3/kv/range", "501", "Method Not Allowed"),
        ("POST /etcdserverpb.KV/Put", "415", "requires gRPC"),
    ] {
        let text = format!("{request} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        let response =
            String::from_utf8(exchange(cluster.addr, text.as_bytes()).await).expect("the response is UTF-8");
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{request}: {response}");
        assert!(response.contains(part), "{request}: {response}");
    }
}

#[tokio::test]
async fn oversized_request_is_rejected() {
    let cluster = Cluster::start().await;
    let mut client = KvClient::new(cluster.channel().await);
    let value =
        |len: usize| pb::PutRequest { key: "k".into(), value: vec![0; len].into(), ..Default::default() };
    let error = client.put(value(1_600_000)).await.expect_err("the request exceeds the command size limit");
    assert_eq!(error.message(), "etcdserver: request is too large");
    let error = client.put(value(3_000_000)).await.expect_err("the request exceeds the message size limit");
    assert_eq!(error.code(), tonic::Code::ResourceExhausted);
    client.put(value(1_000_000)).await.expect("a value within the limits is accepted");
}
