//! One connection to a peer: opening it, with TLS where its URL says so, and whole frames on it.

use std::mem::discriminant;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quorate_replica::frame::{FRAME_HEADER_BYTES, Frame, FrameError};
use quorate_replica::roster::gate::Shut;
use quorate_tls::{Connector, HandshakeError, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::unproven::FIRST_FRAME_BYTES_MAX;
use crate::shell::urls::{self, Address};
use crate::socket::Socket;

pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// What one read takes from a connection, at least and at most.
const READ_BYTES: usize = 64 * 1024;
const READ_BYTES_MAX: usize = 1024 * 1024;
/// A larger read buffer is given back once it is empty.
const READ_BYTES_KEPT_MAX: usize = 256 * 1024;

/// What went wrong on a connection.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("refused by the peer: {0}")]
    Refused(String),
    #[error("refused: {0}")]
    Refusing(String),
    #[error("refused: {0}")]
    Shut(#[from] Shut),
    #[error("closed for newer ones: too many connections have not shown whose they are")]
    Displaced,
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("the peer closed the connection")]
    Closed,
    #[error("{0} is no address of a peer: http://HOST:PORT, https://HOST:PORT or unix://PATH is expected")]
    Url(String),
    #[error(transparent)]
    Tls(#[from] HandshakeError),
    #[error(
        "{0} has TLS, and this member has nothing to check it with: set peer-trusted-ca-file or peer-auto-tls"
    )]
    NoCa(String),
}

impl LinkError {
    /// What the log is kept short by: the same for all who bring about the same.
    pub(super) fn cause(&self) -> String {
        match self {
            Self::Shut(shut) => format!("shut {:?}", discriminant(shut)),
            Self::Tls(error) => error.to_string(),
            Self::Io(error) => error.kind().to_string(),
            other => format!("{:?}", discriminant(other)),
        }
    }
}

/// Opens a connection to the first of `urls` that answers, with TLS where the URL says so.
pub(super) async fn connect(urls: &[String], tls: Option<&Connector>) -> Result<Stream<Socket>, LinkError> {
    let mut last = LinkError::Url("(none)".to_owned());
    for url in urls {
        match connect_to(url, tls).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn connect_to(url: &str, tls: Option<&Connector>) -> Result<Stream<Socket>, LinkError> {
    let address = Address::of(url).ok_or_else(|| LinkError::Url(url.to_owned()))?;
    let opened = tokio::time::timeout(CONNECT_TIMEOUT, open(&address)).await;
    let stream = opened.map_err(|_| LinkError::Timeout(CONNECT_TIMEOUT))??;
    if !urls::is_tls(url) {
        return Ok(Stream::Plain(stream));
    }
    let tls = tls.ok_or_else(|| LinkError::NoCa(url.to_owned()))?;
    Ok(tls.connect(address.host(), stream, HANDSHAKE_TIMEOUT).await?.into())
}

async fn open(address: &Address) -> std::io::Result<Socket> {
    match address {
        Address::Tcp(address) => {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Socket::Tcp(stream))
        }
        Address::Unix(path) => UnixStream::connect(path).await.map(Socket::Unix),
    }
}

/// A peer's refusal of our certificate, which may come with the first read, in words.
pub(super) fn explained(tls: Option<&Connector>, error: LinkError) -> LinkError {
    let LinkError::Io(io) = &error else { return error };
    tls.and_then(|tls| tls.explain(io)).map_or(error, |text| LinkError::Tls(HandshakeError::Failed(text)))
}

/// Reads one frame; `buffer` keeps what came beyond it.
///
/// What is read may live for long: log entries and watch events are slices of it. So a frame gets memory of its own
/// size, and never a share of a larger read buffer.
pub(super) async fn read_frame(
    stream: &mut Stream<Socket>,
    buffer: &mut BytesMut,
) -> Result<Bytes, LinkError> {
    loop {
        let wanted = Frame::len_of(buffer)?;
        if let Some(len) = wanted.filter(|len| buffer.len() >= *len) {
            let frame = Bytes::copy_from_slice(&buffer[..len]);
            buffer.advance(len);
            if buffer.is_empty() && buffer.capacity() > READ_BYTES_KEPT_MAX {
                *buffer = BytesMut::new();
            }
            return Ok(frame);
        }
        let missing = wanted.map_or(0, |len| len - buffer.len());
        buffer.reserve(missing.clamp(READ_BYTES, READ_BYTES_MAX));
        brought_some(stream.read_buf(buffer).await)?;
    }
}

fn brought_some(read: std::io::Result<usize>) -> Result<(), LinkError> {
    match read {
        Ok(0) => Err(LinkError::Closed),
        Ok(_) => Ok(()),
        // A TLS peer that was killed does not say that it ends.
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Err(LinkError::Closed),
        Err(error) => Err(error.into()),
    }
}

/// Reads until `len` bytes are in `buffer`, from somebody who has not shown who it is: it gets memory for what it sent, and
/// not for what it says that it will send.
async fn read_so_far(
    stream: &mut Stream<Socket>,
    buffer: &mut BytesMut,
    len: usize,
) -> Result<(), LinkError> {
    const PIECE_BYTES: usize = 1024;
    while buffer.len() < len {
        buffer.reserve(PIECE_BYTES);
        brought_some((&mut *stream).take(PIECE_BYTES as u64).read_buf(buffer).await)?;
    }
    Ok(())
}

/// Reads the first frame of a connection.
pub(super) async fn read_first(
    stream: &mut Stream<Socket>,
    buffer: &mut BytesMut,
) -> Result<Bytes, LinkError> {
    read_so_far(stream, buffer, FRAME_HEADER_BYTES).await?;
    let len = Frame::len_of(buffer)?.unwrap_or_default();
    if len > FIRST_FRAME_BYTES_MAX {
        return Err(FrameError::LongFirst(len).into());
    }
    read_so_far(stream, buffer, len).await?;
    let frame = Bytes::copy_from_slice(&buffer[..len]);
    buffer.advance(len);
    Ok(frame)
}

pub(super) async fn write(stream: &mut Stream<Socket>, bytes: &[u8]) -> Result<(), LinkError> {
    stream.write_all(bytes).await?;
    Ok(stream.flush().await?)
}

pub(super) async fn in_time<T>(work: impl Future<Output = Result<T, LinkError>>) -> Result<T, LinkError> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, work).await.unwrap_or(Err(LinkError::Timeout(HANDSHAKE_TIMEOUT)))
}
