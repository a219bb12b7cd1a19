//! Signed calls to a server, or to the next one where it can't be reached.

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
/// For a server to say that it is there, where another one could be asked.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Where a server is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

/// What is needed to call.
#[derive(Clone, Debug)]
pub struct Client {
    /// Tried one after the other.
    pub servers: Vec<Address>,
    /// `None`: without TLS.
    pub tls: Option<ClientTls>,
    /// The server to begin with: those that did not answer come last.
    first: Arc<AtomicUsize>,
}

impl Client {
    pub fn new(servers: Vec<Address>, tls: Option<ClientTls>) -> Self {
        Self { servers, tls, first: Arc::default() }
    }

    /// Calls, and returns what the answer says. Each field of `message` is one of the call's.
    pub async fn call(&self, kind: &str, key: Option<&PrivateKey>, message: Value) -> anyhow::Result<Value> {
        let (first, mut servers) = (self.first.load(Ordering::Relaxed), Vec::from_iter(&self.servers));
        servers.rotate_left(first);
        let (last, others) = servers.split_last().context("no server is named")?;
        for (tried, server) in (1..).zip(others) {
            // One that is frozen takes connections; and a call that was sent to it can't be sent to another.
            let asked = json!({});
            let answers =
                tokio::time::timeout(PROBE_TIMEOUT, self.call_at(server, "versionmsg", None, &asked));
            if matches!(answers.await, Ok(Ok(_))) {
                return self.call_at(server, kind, key, &message).await;
            }
            self.first.store((first + tried) % servers.len(), Ordering::Relaxed);
        }
        match self.call_at(last, kind, key, &message).await {
            Err(error) if others.is_empty() && error.is::<Unreachable>() => bail!(
                "{error}. With several servers in --host or COLONIES_SERVER_HOST, as A:50080,B:50081, the next one is asked"
            ),
            outcome => outcome,
        }
    }

    /// The same of one server.
    pub async fn call_at(
        &self,
        server: &Address,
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
        let (status, answer) = self.post(server, envelope.to_string()).await?;
        let unreadable =
            || format!("{}:{} answered with status {status} and no JSON", server.host, server.port);
        let answer: Value = serde_json::from_slice(&answer).with_context(unreadable)?;
        let payload =
            STANDARD.decode(answer["payload"].as_str().unwrap_or_default()).with_context(unreadable)?;
        let payload: Value = serde_json::from_slice(&payload).with_context(unreadable)?;
        if status == 200 && answer["error"] != true {
            return Ok(payload);
        }
        bail!(Refused {
            status,
            message: payload["message"].as_str().unwrap_or("the server gives no reason").to_owned()
        })
    }

    async fn post(&self, server: &Address, body: String) -> anyhow::Result<(u16, Bytes)> {
        let asked = Request::builder()
            .method(Method::POST)
            .uri("/api")
            .header(header::HOST, format!("{}:{}", server.host, server.port))
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body)))?;
        let response = request(server, self.tls.as_ref(), asked).await?;
        let status = response.status().as_u16();
        let answer = read_body(response.into_body(), ANSWER_BYTES_MAX).await;
        let answer = answer.map_err(|error| anyhow!("the answer broke off: {error}"))?;
        Ok((status, answer))
    }
}

/// Sends one request, on a connection of its own.
pub async fn request(
    server: &Address,
    tls: Option<&ClientTls>,
    asked: Request<Full<Bytes>>,
) -> anyhow::Result<Response<Incoming>> {
    let unreachable =
        |why: String| anyhow!(Unreachable { server: format!("{}:{}", server.host, server.port), why });
    let connecting = TcpStream::connect((server.host.as_str(), server.port));
    let stream = match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(unreachable(error.to_string())),
        Err(_) => return Err(unreachable(format!("no connection within {CONNECT_TIMEOUT:?}"))),
    };
    stream.set_nodelay(true)?;
    let response = match tls {
        None => send(stream, asked).await,
        Some(tls) => {
            let stream =
                tls.secure(&server.host, stream).await.map_err(|error| unreachable(error.to_string()))?;
            send(stream, asked).await
        }
    };
    response.context("the connection was lost")
}

/// What a server said in place of an answer.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Refused {
    pub status: u16,
    pub message: String,
}

/// Nothing was sent.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the server {server} can't be reached: {why}")]
struct Unreachable {
    server: String,
    why: String,
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// A server that says `answer` to everybody, and the count of its connections.
    async fn server(answer: &'static str) -> (Address, Arc<AtomicUsize>) {
        let (listener, count) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<AtomicUsize>::default());
        let (port, counted) = (listener.local_addr().unwrap().port(), Arc::clone(&count));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                counted.fetch_add(1, Ordering::Relaxed);
                while stream.read_u8().await.unwrap() != b'}' {}
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        (Address { host: "127.0.0.1".to_owned(), port }, count)
    }

    #[tokio::test]
    async fn a_server_that_did_not_answer_is_not_waited_for_at_each_call() {
        let ((mute, asked), (good, _)) =
            (server("").await, server("HTTP/1.0 200 OK\r\n\r\n{\"payload\":\"e30=\"}").await);
        let client = Client::new(vec![mute, good], None);
        for _ in 0..3 {
            assert_eq!(client.call("getcoloniesmsg", None, json!({})).await.unwrap(), json!({}));
        }
        assert_eq!(asked.load(Ordering::Relaxed), 1);
    }
}
