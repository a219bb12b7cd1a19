//! WebSocket support (RFC 6455) for the APIs that need it. Incoming messages are reassembled before delivery.
//! Outgoing messages are sent as text frames.
//!
//! Invariant: the number of open sockets is limited, and so is the memory for incoming messages, both per
//! socket and in total.

mod incoming;

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use fastwebsockets::{
    Frame, OpCode, Payload, Role, WebSocketError, WebSocketRead, WebSocketWrite, after_handshake_split,
};
use http::header::{
    CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::Mutex;

use self::incoming::{MessageMemoryTracker, MeteredReader};
use super::{Body, MemoryBudget, TEXT, reply};
use crate::fairness::{self, FairPool, current_client};

/// The maximum number of open WebSockets. An upgraded connection does not count against the listener's
/// connection limit.
const SOCKETS_MAX: usize = 1024;
/// The memory budget for partially received messages, across all sockets.
const INCOMING_BYTES_MAX: usize = 64 << 20;
/// The close code for a normal shutdown.
const NORMAL_CLOSURE: u16 = 1000;
/// The GUID that RFC 6455 appends to the client's key.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Returns whether the headers request a WebSocket upgrade.
#[must_use]
pub fn is_upgrade_request(headers: &HeaderMap) -> bool {
    let has_token = |name, token: &str| {
        let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|value| value.trim().eq_ignore_ascii_case(token))
    };
    has_token(CONNECTION, "upgrade") && has_token(UPGRADE, "websocket")
}

/// Accepts an API's WebSockets, and limits their number and the memory for their incoming messages.
pub struct WebSocketAcceptor {
    permits: FairPool,
    incoming_budget: Arc<MemoryBudget>,
}

impl Default for WebSocketAcceptor {
    fn default() -> Self {
        Self {
            permits: FairPool::new(SOCKETS_MAX),
            incoming_budget: Arc::new(MemoryBudget::new(INCOMING_BYTES_MAX)),
        }
    }
}

impl WebSocketAcceptor {
    /// Accepts a WebSocket upgrade request and runs `serve` on the socket, which is closed when `serve`
    /// returns.
    ///
    /// `protocol` is the subprotocol chosen from those that the client offered. Reading stops if the client
    /// sends a message larger than `message_bytes_max`.
    pub fn accept<B, S>(
        &self,
        mut request: Request<B>,
        protocol: Option<HeaderValue>,
        message_bytes_max: usize,
        serve: impl FnOnce(WebSocketReceiver, WebSocketSender) -> S + Send + 'static,
    ) -> Response<Body>
    where
        B: Send + 'static,
        S: Future<Output = ()> + Send,
    {
        let headers = request.headers();
        let key = headers.get(SEC_WEBSOCKET_KEY).filter(|key| !key.is_empty());
        let version = headers.get(SEC_WEBSOCKET_VERSION).map(HeaderValue::as_bytes);
        let (Some(key), Some(b"13")) = (key, version) else {
            let message = "a WebSocket upgrade requires Sec-WebSocket-Key and Sec-WebSocket-Version: 13\n";
            let mut response = reply(StatusCode::BAD_REQUEST, TEXT, message);
            response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            return response;
        };
        let accept_value = accept_key(key.as_bytes());
        let Some(permit) = self.permits.try_acquire(current_client(), 1) else {
            return reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, "too many WebSockets are open\n");
        };
        let memory = MessageMemoryTracker::new(Arc::clone(&self.incoming_budget));
        let upgrade = hyper::upgrade::on(&mut request);
        fairness::spawn(async move {
            match upgrade.await {
                Ok(stream) => {
                    let (receiver, sender) = split_socket(stream, memory, message_bytes_max);
                    serve(receiver, sender).await;
                }
                Err(error) => tracing::debug!(%error, "WebSocket upgrade failed"),
            }
            drop(permit);
        });
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        if let Ok(accept_value) = HeaderValue::from_str(&accept_value) {
            headers.insert(SEC_WEBSOCKET_ACCEPT, accept_value);
        }
        if let Some(protocol) = protocol {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        response
    }
}

/// Computes the `Sec-WebSocket-Accept` value for the client's key.
fn accept_key(key: &[u8]) -> String {
    STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX.as_bytes()].concat()))
}

type Stream = TokioIo<Upgraded>;

fn split_socket(
    stream: Upgraded,
    memory: MessageMemoryTracker,
    message_bytes_max: usize,
) -> (WebSocketReceiver, WebSocketSender) {
    let (read, write) = tokio::io::split(TokioIo::new(stream));
    let read = MeteredReader::new(read, memory.clone());
    let (mut read, write) = after_handshake_split(read, write, Role::Server);
    read.set_max_message_size(message_bytes_max);
    // Pings are answered in `WebSocketReceiver::next`, which must see them to release their memory.
    read.set_auto_pong(false);
    let sender = WebSocketSender(Arc::new(Mutex::new(write)));
    (WebSocketReceiver { read, sender: sender.clone(), memory, message_bytes_max }, sender)
}

/// The receiving half of a WebSocket.
pub struct WebSocketReceiver {
    read: WebSocketRead<MeteredReader<ReadHalf<Stream>>>,
    /// Sends the control frames that the protocol requires in reply.
    sender: WebSocketSender,
    memory: MessageMemoryTracker,
    message_bytes_max: usize,
}

impl WebSocketReceiver {
    /// Returns the next complete message, or `None` if the socket is closed or the message is too long.
    ///
    /// This method is not cancel-safe: if the future is dropped, the socket cannot be read any further.
    pub async fn next(&mut self) -> Option<Bytes> {
        let mut message = Vec::new();
        loop {
            let sender = &self.sender;
            let frame = self.read.read_frame(&mut |frame| sender.send(frame)).await.ok()?;
            match frame.opcode {
                OpCode::Close => return None,
                OpCode::Ping | OpCode::Pong => {
                    self.memory.release_control_frame(frame.payload.len());
                    if frame.opcode == OpCode::Ping {
                        sender.send(Frame::pong(frame.payload)).await.ok()?;
                    }
                    continue;
                }
                OpCode::Text | OpCode::Binary | OpCode::Continuation => {}
            }
            if message.len().saturating_add(frame.payload.len()) > self.message_bytes_max {
                return None;
            }
            message.extend_from_slice(&frame.payload);
            if frame.fin {
                self.memory.release();
                return Some(message.into());
            }
        }
    }
}

/// The error for sending to a client that has disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the WebSocket client has disconnected")]
pub struct ClientDisconnected;

/// The sending half of a WebSocket. Clones write to the same socket.
#[derive(Clone)]
pub struct WebSocketSender(Arc<Mutex<WebSocketWrite<WriteHalf<Stream>>>>);

impl WebSocketSender {
    /// Sends a text message and waits until it has been written to the connection.
    pub async fn send_text(&self, text: &[u8]) -> Result<(), ClientDisconnected> {
        self.send(Frame::text(Payload::Borrowed(text))).await.map_err(|_| ClientDisconnected)
    }

    /// Sends a close frame that indicates a normal shutdown.
    pub async fn close(&self) {
        // A client that has already disconnected needs no close frame.
        let _ = self.send(Frame::close(NORMAL_CLOSURE, b"")).await;
    }

    async fn send(&self, frame: Frame<'_>) -> Result<(), WebSocketError> {
        let mut writer = self.0.lock().await;
        writer.write_frame(frame).await?;
        writer.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_key_matches_rfc_example() {
        assert_eq!(accept_key(b"dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn only_websocket_upgrades_are_recognized() {
        let headers = |connection, upgrade| {
            let values = [(CONNECTION, connection), (UPGRADE, upgrade)];
            let values = values.map(|(name, value)| (name, HeaderValue::from_static(value)));
            values.into_iter().collect::<HeaderMap>()
        };
        assert!(is_upgrade_request(&headers("keep-alive, Upgrade", "WebSocket")));
        assert!(
            !is_upgrade_request(&headers("Upgrade", "h2c"))
                && !is_upgrade_request(&headers("close", "websocket"))
        );
    }

    #[tokio::test]
    async fn pings_are_answered_and_do_not_use_up_the_memory_budget() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        const PINGS: usize = 4000;
        // Without a budget, anything beyond the allowance for small messages closes the socket.
        let incoming_budget = Arc::new(MemoryBudget::new(0));
        let acceptor = WebSocketAcceptor { incoming_budget, ..WebSocketAcceptor::default() };
        let service = hyper::service::service_fn(move |request| {
            let response = acceptor.accept(request, None, 1 << 20, async |mut from, to| {
                if let Some(message) = from.next().await {
                    let _ = to.send_text(&message).await;
                }
            });
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let builder = hyper::server::conn::http1::Builder::new();
        tokio::spawn(builder.serve_connection(TokioIo::new(server), service).with_upgrades());
        let upgrade = "GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a2V5\r\n\r\n";
        client.write_all(upgrade.as_bytes()).await.expect("the connection is open");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.expect("the upgrade is accepted"));
        }
        let masked_frame = |first: u8| [&[first, 0x80 | 100, 0, 0, 0, 0][..], &[b'x'; 100]].concat();
        for (sent, expected) in std::iter::repeat_n((0x89, 0x8a), PINGS).chain([(0x81, 0x81)]) {
            client.write_all(&masked_frame(sent)).await.expect("the socket is open");
            let mut frame = [0; 102];
            client.read_exact(&mut frame).await.expect("the frame is answered");
            assert_eq!(frame[0], expected);
        }
    }
}
