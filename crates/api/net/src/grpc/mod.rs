//! gRPC framing for the APIs that use it: each message has a five-byte prefix, and a call ends with a status.
//!
//! Invariants:
//!
//! - Memory use grows with the bytes received, never with a length that a client claims.
//! - An incomplete or malformed message is rejected with a status.

mod messages;
mod metadata;
mod status;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};

pub use self::messages::{
    FIELDS_MAX, MessageReader, MessageShape, NestedField, PREFIX_BYTES, decode, decode_nested, framed,
    put_prefix,
};
pub use self::metadata::{check_encoding, timeout};
pub use self::status::{Code, Status, status_of, trailers, trailers_ok};
pub use crate::listener::is_grpc;
use crate::listener::{Body, TEXT, reply};

const GRPC_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Returns a gRPC response with `body`, which must end with the status in its trailers.
#[must_use]
pub fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_TYPE);
    response
}

/// Returns a successful response with one framed message.
#[must_use]
pub fn unary_response(framed: Bytes) -> Response<Body> {
    response(Body::Full { data: Some(framed), trailer: Some(&status::OK_TRAILER) })
}

/// Returns a response that has only a status.
#[must_use]
pub fn response_status(status: &Status) -> Response<Body> {
    let mut response = response(Body::empty());
    status::put_status(response.headers_mut(), status);
    response
}

/// Returns the response to a non-gRPC request on a gRPC path.
#[must_use]
pub fn response_not_grpc() -> Response<Body> {
    reply(StatusCode::UNSUPPORTED_MEDIA_TYPE, TEXT, "this path requires gRPC\n")
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    #[test]
    fn only_grpc_content_types_are_recognized() {
        let with = |content_type: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
            is_grpc(&headers)
        };
        assert!(with("application/grpc") && with("application/grpc+proto") && with("application/grpc; a=b"));
        assert!(!with("application/json") && !with("application/grpc-web") && !is_grpc(&HeaderMap::new()));
    }
}
