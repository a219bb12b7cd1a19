//! Responds to new connections while all network threads are stalled, so that health checks learn the reason
//! and clients move to another member instead of waiting.

use std::time::Duration;

use quorate_member::Stall;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// How long the client may take to read the response and close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends an HTTP/1 response with status 503, whatever the request is.
pub(super) async fn respond_unavailable(mut stream: impl AsyncRead + AsyncWrite + Unpin, stall: &Stall) {
    let body = format!("{stall}\n");
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: \
         {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let exchange = async {
        // Some clients discard a response that arrives before they have sent their request.
        tokio::io::AsyncReadExt::read_u8(&mut stream).await?;
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await?;
        // Closing a socket with unread data would reset the connection and could discard the response.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, exchange).await;
}
