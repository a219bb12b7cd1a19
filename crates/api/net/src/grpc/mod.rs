//! gRPC, for faces whose clients speak it: messages behind five bytes each, a status at the end.
//!
//! Invariants: memory grows with the bytes that arrived, never with a length that a client claims; what is not a whole
//! message is refused with a status.

mod messages;
mod metadata;
mod status;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};

pub use self::messages::{Messages, PREFIX_BYTES, decode, framed, put_prefix};
pub use self::metadata::{check_encoding, timeout};
pub use self::status::{Code, Status, status_of, trailers, trailers_ok};
pub use crate::listener::is_grpc;
use crate::listener::{Body, TEXT, reply};

const GRPC_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// An answer with this body, whose status is in its trailers.
#[must_use]
pub fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_TYPE);
    response
}

/// An answer of one framed message.
#[must_use]
pub fn response_whole(framed: Bytes) -> Response<Body> {
    response(Body::Whole { data: Some(framed), trailer: Some(&status::WENT_WELL) })
}

/// An answer that has nothing but a status.
#[must_use]
pub fn response_status(status: &Status) -> Response<Body> {
    let mut response = response(Body::empty());
    status::put_status(response.headers_mut(), status);
    response
}

/// What a request that is not gRPC gets on a gRPC path.
#[must_use]
pub fn response_not_grpc() -> Response<Body> {
    reply(StatusCode::UNSUPPORTED_MEDIA_TYPE, TEXT, "this path speaks gRPC\n")
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    #[test]
    fn only_grpc_is_taken_for_grpc() {
        let with = |kind: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
            is_grpc(&headers)
        };
        assert!(with("application/grpc") && with("application/grpc+proto") && with("application/grpc; a=b"));
        assert!(!with("application/json") && !with("application/grpc-web") && !is_grpc(&HeaderMap::new()));
    }
}
