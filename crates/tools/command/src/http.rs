//! One request of HTTP/1, on a connection that the caller opened.

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Returns once the head of the answer is there.
pub async fn send<S>(stream: S, asked: Request<Full<Bytes>>) -> anyhow::Result<Response<Incoming>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
    // Its error is the request's as well.
    tokio::spawn(async move { drop(connection.await) });
    sender.send_request(asked).await.context("the connection was lost")
}
