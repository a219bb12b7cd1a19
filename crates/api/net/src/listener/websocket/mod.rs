//! WebSockets (RFC 6455), for faces whose clients ask for one: messages come whole, and go as text.
//!
//! Invariant: sockets open at a time are bounded, and so is what their messages hold, each and all together.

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
use tokio::sync::{Mutex, Semaphore};

use self::incoming::{Counted, Held};
use super::{Body, Budget, TEXT, reply};

/// Sockets open at a time: they no longer count among the listener's connections.
const SOCKETS_MAX: usize = 1024;
/// What the messages hold that are not whole yet, all of them together.
const INCOMING_BYTES_MAX: usize = 64 << 20;
/// How a socket ends that nothing is wrong with.
const NORMAL_CLOSURE: u16 = 1000;
/// What RFC 6455 appends to a client's key.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Whether a request asks for a WebSocket.
#[must_use]
pub fn is_asked_for(headers: &HeaderMap) -> bool {
    let names = |name, wanted: &str| {
        let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|value| value.trim().eq_ignore_ascii_case(wanted))
    };
    names(CONNECTION, "upgrade") && names(UPGRADE, "websocket")
}

/// The room that a face has for WebSockets, and for what they send.
pub struct Sockets {
    places: Arc<Semaphore>,
    incoming: Arc<Budget>,
}

impl Default for Sockets {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(SOCKETS_MAX)),
            incoming: Arc::new(Budget::new(INCOMING_BYTES_MAX)),
        }
    }
}

impl Sockets {
    /// Says yes to a request that asks for a WebSocket, and lets `serve` serve it; the socket ends with that. `protocol` is
    /// the one that was chosen of those that the client names. A client that sends a message of more than
    /// `message_bytes_max` is not heard any more.
    pub fn accept<B, S>(
        &self,
        mut request: Request<B>,
        protocol: Option<HeaderValue>,
        message_bytes_max: usize,
        serve: impl FnOnce(FromClient, ToClient) -> S + Send + 'static,
    ) -> Response<Body>
    where
        B: Send + 'static,
        S: Future<Output = ()> + Send,
    {
        let headers = request.headers();
        let key = headers.get(SEC_WEBSOCKET_KEY).filter(|key| !key.is_empty());
        let version = headers.get(SEC_WEBSOCKET_VERSION).map(HeaderValue::as_bytes);
        let (Some(key), Some(b"13")) = (key, version) else {
            let refusal = "a WebSocket needs a key, and version 13\n";
            let mut response = reply(StatusCode::BAD_REQUEST, TEXT, refusal);
            response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            return response;
        };
        let accepted = accepted(key.as_bytes());
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            return reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, "too many WebSockets are open\n");
        };
        let held = Held::new(Arc::clone(&self.incoming));
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            match upgrade.await {
                Ok(stream) => {
                    let (from_client, to_client) = opened(stream, held, message_bytes_max);
                    serve(from_client, to_client).await;
                }
                Err(error) => tracing::debug!(%error, "a connection did not become a WebSocket"),
            }
            drop(place);
        });
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        if let Ok(accepted) = HeaderValue::from_str(&accepted) {
            headers.insert(SEC_WEBSOCKET_ACCEPT, accepted);
        }
        if let Some(protocol) = protocol {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        response
    }
}

/// What proves that the server has read the key.
fn accepted(key: &[u8]) -> String {
    STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX.as_bytes()].concat()))
}

type Stream = TokioIo<Upgraded>;

fn opened(stream: Upgraded, held: Held, message_bytes_max: usize) -> (FromClient, ToClient) {
    let (read, write) = tokio::io::split(TokioIo::new(stream));
    let read = Counted::new(read, held.clone());
    let (mut read, write) = after_handshake_split(read, write, Role::Server);
    read.set_max_message_size(message_bytes_max);
    let back = ToClient(Arc::new(Mutex::new(write)));
    (FromClient { read, back: back.clone(), held, message_bytes_max }, back)
}

/// What a client sends.
pub struct FromClient {
    read: WebSocketRead<Counted<ReadHalf<Stream>>>,
    /// Where that goes which the protocol asks for.
    back: ToClient,
    held: Held,
    message_bytes_max: usize,
}

impl FromClient {
    /// The next message, put together; `None`: there is none, or it is too long. Given up, the socket can't be read on.
    pub async fn next(&mut self) -> Option<Bytes> {
        let mut message = Vec::new();
        loop {
            let back = &self.back;
            let piece = self.read.read_frame(&mut |piece| back.send(piece)).await.ok()?;
            match piece.opcode {
                OpCode::Close => return None,
                OpCode::Ping | OpCode::Pong => continue,
                OpCode::Text | OpCode::Binary | OpCode::Continuation => {}
            }
            if message.len().saturating_add(piece.payload.len()) > self.message_bytes_max {
                return None;
            }
            message.extend_from_slice(&piece.payload);
            if piece.fin {
                self.held.passed_on();
                return Some(message.into());
            }
        }
    }
}

/// The client is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client of a WebSocket is gone")]
pub struct ClientGone;

/// The way back to a client. Clones lead to the same.
#[derive(Clone)]
pub struct ToClient(Arc<Mutex<WebSocketWrite<WriteHalf<Stream>>>>);

impl ToClient {
    /// Sends a message; waits until the connection has taken it.
    pub async fn text(&self, text: &[u8]) -> Result<(), ClientGone> {
        self.send(Frame::text(Payload::Borrowed(text))).await.map_err(|_| ClientGone)
    }

    /// Tells the client that this is the end, and that nothing is wrong.
    pub async fn close(&self) {
        // Who is gone need not be told.
        let _ = self.send(Frame::close(NORMAL_CLOSURE, b"")).await;
    }

    async fn send(&self, piece: Frame<'_>) -> Result<(), WebSocketError> {
        let mut to = self.0.lock().await;
        to.write_frame(piece).await?;
        to.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_accepted_as_the_standard_says() {
        assert_eq!(accepted(b"dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn only_an_upgrade_is_one() {
        let headers = |connection, upgrade| {
            let values = [(CONNECTION, connection), (UPGRADE, upgrade)];
            let values = values.map(|(name, value)| (name, HeaderValue::from_static(value)));
            values.into_iter().collect::<HeaderMap>()
        };
        assert!(is_asked_for(&headers("keep-alive, Upgrade", "WebSocket")));
        assert!(!is_asked_for(&headers("Upgrade", "h2c")) && !is_asked_for(&headers("close", "websocket")));
    }
}
