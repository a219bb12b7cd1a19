//! A single peer connection: opening it, with TLS if its URL requires that, and reading and writing complete
//! frames.

use std::mem::discriminant;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quorate_replica::frame::{FRAME_HEADER_BYTES, Frame, FrameError};
use quorate_replica::peering::handshake::HandshakeRejection;
use quorate_tls::{HandshakeError, MaybeTlsStream, TlsConnector};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::unauthenticated::FIRST_FRAME_BYTES_MAX;
use crate::runtime::urls::{self, PeerAddress};
use crate::socket::Socket;

pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum buffer space for one read. `READ_BYTES_MAX` is the maximum.
const READ_BYTES_MIN: usize = 64 * 1024;
const READ_BYTES_MAX: usize = 1024 * 1024;
/// The capacity above which an empty read buffer is released.
const RETAINED_BUFFER_BYTES_MAX: usize = 256 * 1024;

/// An error on a peer connection.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("rejected by the peer: {0}")]
    RejectedByPeer(String),
    #[error("rejected: {0}")]
    Rejected(String),
    #[error("rejected: {0}")]
    Handshake(#[from] HandshakeRejection),
    #[error("closed to make room for newer connections: too many connections have not completed a handshake")]
    Evicted,
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("the peer closed the connection")]
    Closed,
    #[error("invalid peer URL {0}: expected http://HOST:PORT, https://HOST:PORT or unix://PATH")]
    Url(String),
    #[error(transparent)]
    Tls(#[from] HandshakeError),
    #[error(
        "{0} uses TLS, but this member has no CA to verify it with; set peer-trusted-ca-file or \
         peer-auto-tls"
    )]
    NoCa(String),
}

impl LinkError {
    /// Returns the key by which log lines are rate-limited. It is the same for all errors with the same
    /// cause.
    pub(super) fn rate_limit_key(&self) -> String {
        match self {
            Self::Handshake(rejection) => format!("handshake {:?}", discriminant(rejection)),
            Self::Tls(error) => error.to_string(),
            Self::Io(error) => error.kind().to_string(),
            other => format!("{:?}", discriminant(other)),
        }
    }
}

/// Opens a connection to the first of `urls` that accepts it, with TLS if that URL requires it.
pub(super) async fn connect(
    urls: &[String],
    tls: Option<&TlsConnector>,
) -> Result<MaybeTlsStream<Socket>, LinkError> {
    let mut last_error = LinkError::Url("(none)".to_owned());
    for url in urls {
        match connect_to(url, tls).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn connect_to(url: &str, tls: Option<&TlsConnector>) -> Result<MaybeTlsStream<Socket>, LinkError> {
    let address = PeerAddress::parse(url).ok_or_else(|| LinkError::Url(url.to_owned()))?;
    let opened = tokio::time::timeout(CONNECT_TIMEOUT, open(&address)).await;
    let stream = opened.map_err(|_| LinkError::Timeout(CONNECT_TIMEOUT))??;
    if !urls::is_tls(url) {
        return Ok(MaybeTlsStream::Plain(stream));
    }
    let tls = tls.ok_or_else(|| LinkError::NoCa(url.to_owned()))?;
    Ok(tls.connect(address.host(), stream, HANDSHAKE_TIMEOUT).await?.into())
}

async fn open(address: &PeerAddress) -> std::io::Result<Socket> {
    match address {
        PeerAddress::Tcp(address) => {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Socket::Tcp(stream))
        }
        PeerAddress::Unix(path) => UnixStream::connect(path).await.map(Socket::Unix),
    }
}

/// Converts an I/O error into a readable message if it is the peer's rejection of this member's certificate,
/// which may arrive with the first read.
pub(super) fn explain_tls_error(tls: Option<&TlsConnector>, error: LinkError) -> LinkError {
    let LinkError::Io(io) = &error else { return error };
    tls.and_then(|tls| tls.explain(io)).map_or(error, |text| LinkError::Tls(HandshakeError::Failed(text)))
}

/// Reads one frame. Any bytes beyond it remain in `buffer`.
///
/// The frame may live for a long time, because log entries and watch events are slices of it. It is therefore
/// copied into an allocation of its own size and never shares the larger read buffer.
pub(super) async fn read_frame(
    stream: &mut MaybeTlsStream<Socket>,
    buffer: &mut BytesMut,
) -> Result<Bytes, LinkError> {
    loop {
        let frame_len = Frame::len_of(buffer)?;
        if let Some(len) = frame_len.filter(|len| buffer.len() >= *len) {
            let frame = Bytes::copy_from_slice(&buffer[..len]);
            buffer.advance(len);
            if buffer.is_empty() && buffer.capacity() > RETAINED_BUFFER_BYTES_MAX {
                *buffer = BytesMut::new();
            }
            return Ok(frame);
        }
        let missing = frame_len.map_or(0, |len| len - buffer.len());
        buffer.reserve(missing.clamp(READ_BYTES_MIN, READ_BYTES_MAX));
        check_read(stream.read_buf(buffer).await)?;
    }
}

fn check_read(read: std::io::Result<usize>) -> Result<(), LinkError> {
    match read {
        Ok(0) => Err(LinkError::Closed),
        Ok(_) => Ok(()),
        // A TLS peer that was killed sends no close notification.
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Err(LinkError::Closed),
        Err(error) => Err(error.into()),
    }
}

/// Reads from an unauthenticated peer until `buffer` holds `len` bytes. The buffer grows with the bytes that
/// arrive, not with the length that the peer announces.
async fn read_at_least(
    stream: &mut MaybeTlsStream<Socket>,
    buffer: &mut BytesMut,
    len: usize,
) -> Result<(), LinkError> {
    const CHUNK_BYTES: usize = 1024;
    while buffer.len() < len {
        buffer.reserve(CHUNK_BYTES);
        check_read((&mut *stream).take(CHUNK_BYTES as u64).read_buf(buffer).await)?;
    }
    Ok(())
}

/// Reads the first frame of a connection.
pub(super) async fn read_first_frame(
    stream: &mut MaybeTlsStream<Socket>,
    buffer: &mut BytesMut,
) -> Result<Bytes, LinkError> {
    read_at_least(stream, buffer, FRAME_HEADER_BYTES).await?;
    let len = Frame::len_of(buffer)?.unwrap_or_default();
    if len > FIRST_FRAME_BYTES_MAX {
        return Err(FrameError::FirstFrameTooLong(len).into());
    }
    read_at_least(stream, buffer, len).await?;
    let frame = Bytes::copy_from_slice(&buffer[..len]);
    buffer.advance(len);
    Ok(frame)
}

pub(super) async fn write(stream: &mut MaybeTlsStream<Socket>, bytes: &[u8]) -> Result<(), LinkError> {
    stream.write_all(bytes).await?;
    Ok(stream.flush().await?)
}

pub(super) async fn with_handshake_timeout<T>(
    work: impl Future<Output = Result<T, LinkError>>,
) -> Result<T, LinkError> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, work).await.unwrap_or(Err(LinkError::Timeout(HANDSHAKE_TIMEOUT)))
}
