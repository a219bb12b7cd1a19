//! HTTP/1 requests on a stream that the caller has opened. The caller also sets the `Host` header and
//! enforces timeouts.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// A persistent connection that carries one request at a time.
///
/// The stream is closed once this value and the body of the last response have been dropped.
pub struct HttpConnection {
    sender: SendRequest<Full<Bytes>>,
}

impl HttpConnection {
    /// Takes over `stream`, and spawns the task that drives it on the current tokio runtime.
    pub async fn new<S>(stream: S) -> hyper::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        // A connection error is also reported through the request.
        tokio::spawn(async move { drop(connection.with_upgrades().await) });
        Ok(Self { sender })
    }

    /// Waits until the previous response has been read, sends `request`, and returns when the response
    /// headers have arrived.
    pub async fn send(&mut self, request: Request<Full<Bytes>>) -> hyper::Result<Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request).await
    }
}

/// Sends a single request on `stream`, and returns when the response headers have arrived.
pub async fn send<S>(stream: S, request: Request<Full<Bytes>>) -> hyper::Result<Response<Incoming>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    HttpConnection::new(stream).await?.sender.send_request(request).await
}

/// A response body was incomplete or exceeded the size limit.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct BodyError(Box<dyn std::error::Error + Send + Sync>);

/// Reads a whole response body of at most `bytes_max` bytes.
pub async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes, BodyError> {
    Ok(Limited::new(body, bytes_max).collect().await.map_err(BodyError)?.to_bytes())
}
