//! WebSockets at the gateway: each message of a client is a request of one call, each answer a message.
//!
//! Browsers can't set headers on a WebSocket, so a token comes as its protocol: `Bearer, TOKEN`; or in the cookie `token`.

use std::sync::Arc;

use ::http::header::{AUTHORIZATION, COOKIE, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use ::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use quorate_net::listener::websocket::{FromClient, ToClient};
use quorate_net::listener::{Body, RequestBody};
use tokio::sync::mpsc;

use super::super::Thread;
use super::json;

const BEARER: &str = "Bearer";

/// Says yes to a WebSocket, and serves it.
pub(super) fn accept(thread: Arc<Thread>, request: Request<RequestBody>) -> Response<Body> {
    let headers = request.headers();
    let protocol =
        headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let shows_token = protocol.starts_with(BEARER);
    let (sender, messages) = mpsc::channel(1);
    let mut call = Request::new(RequestBody::Handed(messages));
    *call.method_mut() = ::http::Method::POST;
    *call.uri_mut() = request.uri().clone();
    if let Some(token) = token(protocol, headers) {
        call.headers_mut().insert(AUTHORIZATION, token);
    }
    let protocol = shows_token.then(|| HeaderValue::from_static(BEARER));
    let bytes_max = json::bytes_max(thread.shared.config.message_bytes_max());
    let serving = Arc::clone(&thread);
    thread.shared.gateway.sockets.accept(request, protocol, bytes_max, |from_client, to_client| {
        serve(serving, call, sender, from_client, to_client)
    })
}

/// The token that a client shows, as the header that it could not set.
fn token(protocol: &str, headers: &HeaderMap) -> Option<HeaderValue> {
    let cookies = headers.get_all(COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    let in_cookie = cookies
        .flat_map(|cookies| cookies.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix("token="));
    let token = in_cookie.or_else(|| Some(protocol.split_once("Bearer,")?.1.trim()))?;
    HeaderValue::from_str(&format!("{BEARER} {token}")).ok()
}

/// Ends with the call, or when the client is gone. The client's messages go to `requests`.
async fn serve(
    thread: Arc<Thread>,
    call: Request<RequestBody>,
    requests: mpsc::Sender<Bytes>,
    mut from_client: FromClient,
    to_client: ToClient,
) {
    let reading = async {
        while let Some(message) = from_client.next().await {
            if requests.send(message).await.is_err() {
                // The call takes no more; its answer is to come.
                std::future::pending::<()>().await;
            }
        }
    };
    let answering = async {
        let response = super::respond(thread, call, true).await;
        let mut body = response.unwrap_or_else(|status| super::refusal(&status)).into_body();
        while let Some(Ok(frame)) = body.frame().await {
            let Ok(data) = frame.into_data() else { continue };
            let text = data.trim_ascii_end();
            if !text.is_empty() && to_client.text(text).await.is_err() {
                return;
            }
        }
        to_client.close().await;
    };
    tokio::select! {
        () = reading => {}
        () = answering => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_come_as_protocols_or_cookies() {
        let none = HeaderMap::new();
        assert_eq!(token("Bearer, abc.1", &none).expect("a token"), "Bearer abc.1");
        assert_eq!(token("Bearer,abc", &none).expect("a token"), "Bearer abc");
        assert_eq!(token("chat", &none), None);
        let cookies: HeaderMap = [(COOKIE, HeaderValue::from_static("a=b; token=xyz"))].into_iter().collect();
        assert_eq!(token("", &cookies).expect("a token"), "Bearer xyz");
    }
}
