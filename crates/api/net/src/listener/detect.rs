//! Identifies a connection's protocol from its first bytes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const TLS_HANDSHAKE: u8 = 0x16;
const METHOD_BYTES_MAX: usize = 16;

/// The protocol that a connection's first bytes indicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DetectedProtocol {
    Http2,
    Http1,
    Tls,
    Unknown,
}

/// Identifies the protocol. Returns `None` if more bytes are needed.
pub(super) fn detect_protocol(bytes: &[u8]) -> Option<DetectedProtocol> {
    let first = *bytes.first()?;
    if first == TLS_HANDSHAKE {
        return Some(DetectedProtocol::Tls);
    }
    let common = bytes.len().min(HTTP2_PREFACE.len());
    if bytes[..common] == HTTP2_PREFACE[..common] {
        return (bytes.len() >= HTTP2_PREFACE.len()).then_some(DetectedProtocol::Http2);
    }
    for (index, byte) in bytes.iter().enumerate() {
        match byte {
            b' ' if index > 0 => return Some(DetectedProtocol::Http1),
            b'A'..=b'Z' if index < METHOD_BYTES_MAX => {}
            _ => return Some(DetectedProtocol::Unknown),
        }
    }
    None
}

/// Reads until the protocol is identified, and returns it with the bytes that were read.
pub(super) async fn read_protocol<S: AsyncRead + Unpin>(
    stream: &mut S,
) -> io::Result<(DetectedProtocol, Vec<u8>)> {
    let mut bytes = Vec::with_capacity(256);
    loop {
        let mut chunk = [0; 256];
        let len = stream.read(&mut chunk).await?;
        bytes.extend_from_slice(&chunk[..len]);
        if let Some(protocol) = detect_protocol(&bytes) {
            return Ok((protocol, bytes));
        }
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// A stream that first replays bytes that were already read from it.
pub(super) struct PrefixedStream<S> {
    prefix: Vec<u8>,
    stream: S,
}

impl<S> PrefixedStream<S> {
    pub(super) fn new(prefix: Vec<u8>, stream: S) -> Self {
        Self { prefix, stream }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefixedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.prefix.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let len = self.prefix.len().min(buffer.remaining());
        buffer.put_slice(&self.prefix[..len]);
        self.prefix = self.prefix.split_off(len);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefixedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocols_are_identified_by_their_first_bytes() {
        assert_eq!(detect_protocol(HTTP2_PREFACE), Some(DetectedProtocol::Http2));
        assert_eq!(detect_protocol(b"GET /health HTTP/1.1\r\n"), Some(DetectedProtocol::Http1));
        assert_eq!(detect_protocol(b"PUT "), Some(DetectedProtocol::Http1));
        assert_eq!(detect_protocol(&[TLS_HANDSHAKE, 3, 1]), Some(DetectedProtocol::Tls));
        assert_eq!(detect_protocol(b"\x00\x01garbage"), Some(DetectedProtocol::Unknown));
        assert_eq!(detect_protocol(b"get / HTTP/1.1"), Some(DetectedProtocol::Unknown));
        assert_eq!(detect_protocol(b" GET"), Some(DetectedProtocol::Unknown));
        assert_eq!(
            detect_protocol(&[b'A'; 17]),
            Some(DetectedProtocol::Unknown),
            "the method name is too long"
        );
    }

    #[test]
    fn ambiguous_prefix_needs_more_bytes() {
        for len in 0..HTTP2_PREFACE.len() {
            assert_eq!(detect_protocol(&HTTP2_PREFACE[..len]), None, "{len} bytes of the preface");
        }
        assert_eq!(detect_protocol(b"GE"), None);
    }
}
