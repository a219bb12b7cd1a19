//! HTTP on the peer port, where some protocols expect it alongside the peer protocol.
//!
//! Invariant: the first four bytes determine the protocol. In an HTTP/1 request they are capital letters or a
//! space. In a frame they are the length, and any such value exceeds the maximum frame size.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_tls::MaybeTlsStream;
use tokio::io::AsyncReadExt as _;

use super::transport::LinkError;
use crate::socket::{RemoteAddress, Socket};

const SNIFF_BYTES: usize = 4;
/// The response that tells a plaintext client to use TLS.
pub const TLS_REQUIRED_RESPONSE: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
                             Connection: close\r\nContent-Length: 32\r\n\r\n\
                             this port has TLS: use https://\n";

/// An HTTP/1 connection to the peer port.
pub struct HttpConnection {
    pub stream: MaybeTlsStream<Socket>,
    /// The bytes that were already read from the stream.
    pub buffered: Bytes,
    pub from: RemoteAddress,
}

/// A future that serves a connection until it ends.
type ServeFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The handler for HTTP connections. It runs on the peer thread, so it must not block.
#[derive(Clone)]
pub struct PeerHttp(pub Arc<dyn Fn(HttpConnection) -> ServeFuture + Send + Sync>);

impl fmt::Debug for PeerHttp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("PeerHttp")
    }
}

/// Returns true if the bytes are the start of an HTTP/1 request rather than of a frame.
pub fn starts_http_request(bytes: &[u8]) -> bool {
    let prefix = bytes.get(..SNIFF_BYTES);
    prefix.is_some_and(|bytes| {
        bytes[0].is_ascii_uppercase() && bytes.iter().all(|byte| byte.is_ascii_uppercase() || *byte == b' ')
    })
}

/// Reads enough bytes to determine whether the connection uses HTTP/1. The bytes stay in `buffer`.
pub async fn detect_http(
    stream: &mut MaybeTlsStream<Socket>,
    buffer: &mut BytesMut,
) -> Result<bool, LinkError> {
    while buffer.len() < SNIFF_BYTES {
        if stream.read_buf(buffer).await? == 0 {
            return Err(LinkError::Closed);
        }
    }
    Ok(starts_http_request(buffer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::frame::FRAME_BYTES_MAX;

    #[test]
    fn http_requests_are_distinguished_from_frames() {
        for request in
            ["GET /version HTTP/1.1", "PUT /", "POST /join", "DELETE /remove/a", "HEAD /", "OPTIONS *"]
        {
            assert!(starts_http_request(request.as_bytes()), "{request}");
        }
        assert!(!starts_http_request(b"GE"), "too few bytes to decide");
        assert!(!starts_http_request(b" GET"));
        let longest = u32::try_from(FRAME_BYTES_MAX).expect("the maximum frame size fits in u32");
        assert!(!starts_http_request(&longest.to_le_bytes()));
        // The smallest length that looks like HTTP exceeds the maximum frame size.
        assert!(u32::from_le_bytes(*b"A   ") > longest);
    }
}
