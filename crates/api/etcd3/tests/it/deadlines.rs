//! Tests of gRPC calls whose client-supplied deadline expires before they complete.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderValue, Request};
use http_body::{Body, Frame};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use super::Cluster;

/// A request body that never ends, so that the deadline expires first no matter how fast the host is.
struct EndlessBody;

impl Body for EndlessBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Pending
    }
}

/// Sends a call with a deadline of one millisecond and returns the gRPC status code and message. Uses hyper
/// directly, because tonic's client would give up before the response arrives.
async fn call_with_expired_deadline(cluster: &Cluster, method: &str) -> (String, String) {
    let stream = TcpStream::connect(cluster.addr).await.expect("the port is open");
    let connected = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = connected.expect("the HTTP/2 handshake succeeds");
    tokio::spawn(connection);
    let request = Request::post(format!("http://{}/etcdserverpb.{method}", cluster.addr))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", "1m")
        .body(EndlessBody)
        .expect("the request is valid");
    let response = sender.send_request(request).await.expect("the server responds");
    let text = |name: &str| {
        let value: Option<&HeaderValue> = response.headers().get(name);
        value.expect("the response is trailers-only").to_str().expect("the header is text").to_owned()
    };
    (text("grpc-status"), text("grpc-message"))
}

/// etcd's Go client retries on another member if it receives `DEADLINE_EXCEEDED` before its own deadline has
/// expired.
#[tokio::test]
async fn expired_write_returns_unavailable_so_clients_do_not_repeat_it() {
    let cluster = Cluster::start().await;
    let unavailable = ("14".to_owned(), "etcdserver: request timed out".to_owned());
    for method in [
        "KV/Put",
        "KV/DeleteRange",
        "KV/Txn",
        "KV/Compact",
        "Lease/LeaseGrant",
        "Lease/LeaseRevoke",
        "Cluster/MemberAdd",
    ] {
        assert_eq!(call_with_expired_deadline(&cluster, method).await, unavailable, "{method}");
    }
    let deadline_exceeded = ("4".to_owned(), "context deadline exceeded".to_owned());
    for method in ["KV/Range", "Lease/LeaseTimeToLive", "Maintenance/Status"] {
        assert_eq!(call_with_expired_deadline(&cluster, method).await, deadline_exceeded, "{method}");
    }
}
