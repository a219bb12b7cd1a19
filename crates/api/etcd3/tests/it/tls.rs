//! Tests of a TLS client port, which serves gRPC and HTTP/1 over TLS and nothing in plaintext.

use std::path::Path;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::{PutRequest, RangeRequest};
use quorate_net::listener::ALPN;
use quorate_tls::{PortKind, TlsAcceptor, TlsConnector, TlsSettings};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a cluster with a self-signed certificate generated in `dir`. Returns it with client settings that
/// trust the certificate.
async fn start(dir: &Path) -> (Cluster, TlsSettings) {
    let settings = TlsSettings { auto_tls: true, ..TlsSettings::default() };
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let identity = settings
        .identity(PortKind::Client, Some(dir), &hosts)
        .expect("the certificate can be generated")
        .expect("an identity is configured");
    let acceptor =
        TlsAcceptor::new(PortKind::Client, &settings, &identity, &ALPN).expect("the TLS settings are valid");
    let cluster = Cluster::start_with(|_, listen| {
        listen.ports[0].tls = Some(Arc::new(acceptor));
    })
    .await;
    let client_settings =
        TlsSettings { trusted_ca_file: Some(dir.join("cert.pem")), ..TlsSettings::default() };
    (cluster, client_settings)
}

fn connector(settings: &TlsSettings, alpn: &[&[u8]]) -> Arc<TlsConnector> {
    Arc::new(TlsConnector::new(PortKind::Client, settings, None, alpn).expect("the TLS settings are valid"))
}

#[tokio::test]
async fn grpc_and_http1_share_a_port_with_tls() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (cluster, client_settings) = start(dir.path()).await;
    let addr = cluster.addr;

    let tls = connector(&client_settings, &[b"h2"]);
    let dial = tower::service_fn(move |_| {
        let tls = Arc::clone(&tls);
        async move {
            let stream = tls.connect("localhost", TcpStream::connect(addr).await?, TIMEOUT).await;
            let stream = stream.map_err(std::io::Error::other)?;
            assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
            Ok::<_, std::io::Error>(TokioIo::new(stream))
        }
    });
    let endpoint = Endpoint::from_static("http://localhost");
    let mut kv =
        KvClient::new(endpoint.connect_with_connector(dial).await.expect("the client connects over TLS"));
    // The value is longer than one TLS record.
    let value = vec![7; 100_000];
    let put = PutRequest { key: "k".into(), value: value.clone().into(), ..PutRequest::default() };
    kv.put(put).await.expect("the put succeeds");
    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let kvs = kv.range(range).await.expect("the range request succeeds").into_inner().kvs;
    assert_eq!(kvs[0].value, value);

    // Test with and without ALPN negotiation.
    for (alpn, negotiated) in [(&[&b"http/1.1"[..]][..], Some(&b"http/1.1"[..])), (&[], None)] {
        let tls = connector(&client_settings, alpn);
        let stream = TcpStream::connect(addr).await.expect("the port is open");
        let mut stream = tls.connect("127.0.0.1", stream, TIMEOUT).await.expect("the handshake succeeds");
        assert_eq!(stream.get_ref().1.alpn_protocol(), negotiated);
        stream
            .write_all(b"GET /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            .await
            .expect("the request can be sent");
        stream.flush().await.expect("the request can be sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("the response can be read");
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}

#[tokio::test]
async fn plaintext_on_tls_port_gets_only_an_error() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (cluster, _) = start(dir.path()).await;
    for (sent, expected) in [
        (&b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n"[..], "HTTP/1.1 400 Bad Request"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", ""),
        (b"\x16\x03\x01nonsense that looks like TLS at first", "\u{15}"),
    ] {
        let mut stream = TcpStream::connect(cluster.addr).await.expect("the port is open");
        stream.write_all(sent).await.expect("the request can be sent");
        let mut response = Vec::new();
        let ended = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await;
        ended.expect("the connection is closed").ok();
        let response = String::from_utf8_lossy(&response);
        assert!(response.starts_with(expected), "{response}");
        assert!(!response.contains("200"), "{response}");
    }
}

#[tokio::test]
async fn tls_on_a_plain_port_is_closed() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let cluster = Cluster::start().await;
    let settings = TlsSettings { auto_tls: true, ..TlsSettings::default() };
    settings
        .identity(PortKind::Client, Some(dir.path()), &["localhost".to_owned()])
        .expect("the certificate can be generated");
    let client_settings =
        TlsSettings { trusted_ca_file: Some(dir.path().join("cert.pem")), ..TlsSettings::default() };
    let stream = TcpStream::connect(cluster.addr).await.expect("the port is open");
    let error = connector(&client_settings, &[])
        .connect("localhost", stream, TIMEOUT)
        .await
        .expect_err("the handshake fails on a plaintext port");
    assert!(error.to_string().contains("it may not be using TLS"), "{error}");
}
