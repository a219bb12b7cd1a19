//! WebSocket support for the gateway. A socket carries one call: each client message is a request, and each
//! response is a message.
//!
//! Browsers cannot set headers on a WebSocket, so the token is passed as the subprotocol `Bearer, TOKEN` or
//! in the cookie `token`.

use std::sync::Arc;

use ::http::header::{AUTHORIZATION, COOKIE, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use ::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use quorate_net::listener::websocket::{WebSocketReceiver, WebSocketSender};
use quorate_net::listener::{Body, RequestBody};
use tokio::sync::mpsc;

use super::super::Etcd3Thread;
use super::json;

const BEARER: &str = "Bearer";

/// Accepts a WebSocket upgrade and serves the socket.
pub(super) fn accept(thread: Arc<Etcd3Thread>, request: Request<RequestBody>) -> Response<Body> {
    let headers = request.headers();
    let protocol =
        headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let has_token = protocol.starts_with(BEARER);
    let (sender, messages) = mpsc::channel(1);
    let mut call = Request::new(RequestBody::InProcess(messages));
    *call.method_mut() = ::http::Method::POST;
    *call.uri_mut() = request.uri().clone();
    if let Some(token) = token(protocol, headers) {
        call.headers_mut().insert(AUTHORIZATION, token);
    }
    let protocol = has_token.then(|| HeaderValue::from_static(BEARER));
    let bytes_max = json::bytes_max(thread.shared.config.message_bytes_max());
    let serving = Arc::clone(&thread);
    thread.shared.gateway.sockets.accept(request, protocol, bytes_max, |from_client, to_client| {
        serve(serving, call, sender, from_client, to_client)
    })
}

/// Extracts the client's token and returns it as an `Authorization` header value.
fn token(protocol: &str, headers: &HeaderMap) -> Option<HeaderValue> {
    let cookies = headers.get_all(COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    let in_cookie = cookies
        .flat_map(|cookies| cookies.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix("token="));
    let token = in_cookie.or_else(|| Some(protocol.split_once("Bearer,")?.1.trim()))?;
    HeaderValue::from_str(&format!("{BEARER} {token}")).ok()
}

/// Serves the socket until the call ends or the client disconnects. The client's messages are sent to
/// `requests`.
async fn serve(
    thread: Arc<Etcd3Thread>,
    call: Request<RequestBody>,
    requests: mpsc::Sender<Bytes>,
    mut from_client: WebSocketReceiver,
    to_client: WebSocketSender,
) {
    let reading = async {
        while let Some(message) = from_client.next().await {
            if requests.send(message).await.is_err() {
                // The call accepts no more requests. Keep waiting for its response.
                std::future::pending::<()>().await;
            }
        }
    };
    let responding = async {
        let response = super::respond(thread, call, true).await;
        let mut body = response.unwrap_or_else(|status| super::error_response(&status)).into_body();
        while let Some(Ok(frame)) = body.frame().await {
            let Ok(data) = frame.into_data() else { continue };
            let text = data.trim_ascii_end();
            if !text.is_empty() && to_client.send_text(text).await.is_err() {
                return;
            }
        }
        to_client.close().await;
    };
    tokio::select! {
        () = reading => {}
        () = responding => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_read_from_the_subprotocol_or_a_cookie() {
        let none = HeaderMap::new();
        assert_eq!(token("Bearer, abc.1", &none).expect("the protocol has a token"), "Bearer abc.1");
        assert_eq!(token("Bearer,abc", &none).expect("the protocol has a token"), "Bearer abc");
        assert_eq!(token("chat", &none), None);
        let cookies: HeaderMap = [(COOKIE, HeaderValue::from_static("a=b; token=xyz"))].into_iter().collect();
        assert_eq!(token("", &cookies).expect("the cookie has a token"), "Bearer xyz");
    }
}
