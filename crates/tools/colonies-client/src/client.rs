//! A Colonies client that sends signed requests, and fails over to the next server if one is unreachable.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, header};
use quorate::client::ClientTls;
use quorate_colonies_wire::PrivateKey;
use quorate_http::{read_body, send};
use serde_json::{Value, json};
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the probe that checks whether a server responds, when other servers are available.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAddress {
    pub host: String,
    pub port: u16,
}

/// A client for one or more Colonies servers.
#[derive(Clone, Debug)]
pub struct ColoniesClient {
    /// The servers, in the order in which they are tried.
    pub servers: Vec<ServerAddress>,
    /// The TLS settings, or `None` for plain HTTP.
    pub tls: Option<ClientTls>,
    /// The index of the server to try first. It advances past servers that did not respond.
    first_server_index: Arc<AtomicUsize>,
}

impl ColoniesClient {
    pub fn new(servers: Vec<ServerAddress>, tls: Option<ClientTls>) -> Self {
        Self { servers, tls, first_server_index: Arc::default() }
    }

    /// Sends a request of type `kind` with the fields of `message`, and returns the response payload.
    pub async fn call(&self, kind: &str, key: Option<&PrivateKey>, message: Value) -> anyhow::Result<Value> {
        let (first_server_index, mut servers) =
            (self.first_server_index.load(Ordering::Relaxed), Vec::from_iter(&self.servers));
        servers.rotate_left(first_server_index);
        let (last, others) = servers.split_last().context("no server is configured")?;
        for (tried, server) in (1..).zip(others) {
            // Probe first: a frozen server still accepts connections, and a request that was sent to it
            // cannot safely be resent to another.
            let empty_message = json!({});
            let probe =
                tokio::time::timeout(PROBE_TIMEOUT, self.call_at(server, "versionmsg", None, &empty_message));
            if matches!(probe.await, Ok(Ok(_))) {
                return self.call_at(server, kind, key, &message).await;
            }
            self.first_server_index.store((first_server_index + tried) % servers.len(), Ordering::Relaxed);
        }
        match self.call_at(last, kind, key, &message).await {
            Err(error) if others.is_empty() && error.is::<UnreachableError>() => bail!(
                "{error}. For failover, list several servers in --host or COLONIES_SERVER_HOST, such as \
                 A:50080,B:50081"
            ),
            result => result,
        }
    }

    /// Like `call`, but sends the request to `server` only.
    pub async fn call_at(
        &self,
        server: &ServerAddress,
        kind: &str,
        key: Option<&PrivateKey>,
        message: &Value,
    ) -> anyhow::Result<Value> {
        let mut message = message.clone();
        message["msgtype"] = kind.into();
        message["nonce"] = format!("{:032x}", quorate_tls::random()).into();
        message["issuedat"] = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().into();
        let payload = STANDARD.encode(message.to_string());
        let signature = key.map(|key| key.sign(&payload)).unwrap_or_default();
        let envelope = json!({ "payloadtype": kind, "payload": payload, "signature": signature });
        let (status, response) = self.post(server, envelope.to_string()).await?;
        let unreadable = || {
            format!(
                "{}:{} responded with status {status} and a body that is not valid JSON",
                server.host, server.port
            )
        };
        let response: Value = serde_json::from_slice(&response).with_context(unreadable)?;
        let payload =
            STANDARD.decode(response["payload"].as_str().unwrap_or_default()).with_context(unreadable)?;
        let payload: Value = serde_json::from_slice(&payload).with_context(unreadable)?;
        if status == 200 && response["error"] != true {
            return Ok(payload);
        }
        bail!(ColoniesServerError {
            status,
            message: payload["message"].as_str().unwrap_or("the server gave no reason").to_owned()
        })
    }

    async fn post(&self, server: &ServerAddress, body: String) -> anyhow::Result<(u16, Bytes)> {
        let http_request = Request::builder()
            .method(Method::POST)
            .uri("/api")
            .header(header::HOST, format!("{}:{}", server.host, server.port))
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body)))?;
        let response = request(server, self.tls.as_ref(), http_request).await?;
        let status = response.status().as_u16();
        let response_body = read_body(response.into_body(), RESPONSE_BYTES_MAX).await;
        let response_body = response_body.map_err(|error| anyhow!("cannot read the response: {error}"))?;
        Ok((status, response_body))
    }
}

/// Sends one request on a new connection.
pub async fn request(
    server: &ServerAddress,
    tls: Option<&ClientTls>,
    http_request: Request<Full<Bytes>>,
) -> anyhow::Result<Response<Incoming>> {
    let unreachable = |reason: String| {
        anyhow!(UnreachableError { server: format!("{}:{}", server.host, server.port), reason })
    };
    let connecting = TcpStream::connect((server.host.as_str(), server.port));
    let stream = match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(unreachable(error.to_string())),
        Err(_) => return Err(unreachable(format!("no connection within {CONNECT_TIMEOUT:?}"))),
    };
    stream.set_nodelay(true)?;
    let response = match tls {
        None => send(stream, http_request).await,
        Some(tls) => {
            let stream =
                tls.secure(&server.host, stream).await.map_err(|error| unreachable(error.to_string()))?;
            send(stream, http_request).await
        }
    };
    response.context("the connection was lost")
}

/// An error response from a server.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ColoniesServerError {
    pub status: u16,
    pub message: String,
}

/// A connection failure. The request was not sent.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot reach the server {server}: {reason}")]
struct UnreachableError {
    server: String,
    reason: String,
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server that sends `response` to every client, and returns its address and connection counter.
    async fn server(response: &'static str) -> (ServerAddress, Arc<AtomicUsize>) {
        let (listener, count) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<AtomicUsize>::default());
        let (port, counted) = (listener.local_addr().unwrap().port(), Arc::clone(&count));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                counted.fetch_add(1, Ordering::Relaxed);
                while stream.read_u8().await.unwrap() != b'}' {}
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        (ServerAddress { host: "127.0.0.1".to_owned(), port }, count)
    }

    #[tokio::test]
    async fn unresponsive_server_is_probed_only_once() {
        let ((unresponsive, connections), (good, _)) =
            (server("").await, server("HTTP/1.0 200 OK\r\n\r\n{\"payload\":\"e30=\"}").await);
        let client = ColoniesClient::new(vec![unresponsive, good], None);
        for _ in 0..3 {
            assert_eq!(client.call("getcoloniesmsg", None, json!({})).await.unwrap(), json!({}));
        }
        assert_eq!(connections.load(Ordering::Relaxed), 1);
    }
}
