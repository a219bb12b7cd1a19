//! Prevents other sites and stored data from acting on behalf of the console's user.
//!
//! - DNS rebinding and CSRF: the listener rejects both. In addition, API calls require a custom header, which
//!   a cross-origin page can send only with CORS permission, and the console never grants it.
//! - Stored XSS: stored data may be HTML. API responses are served as untyped bytes, and the pages run only
//!   their own script files.

use http::header::{CONTENT_TYPE, HeaderValue, UPGRADE};
use http::{HeaderMap, Request, Response, StatusCode};
use quorate_net::listener::{Body, RequestBody, TEXT, is_grpc, reply};

const CONSOLE_HEADER: &str = "quorate-console";
/// The header with the index from which watches on the etcd v2 tree resume.
const TREE_INDEX_HEADER: &str = "x-etcd-index";

const SECURITY_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// Returns the error response if the request must be rejected. `is_api_call` is set unless the request is for
/// a static file.
pub(super) fn check_request(request: &Request<RequestBody>, is_api_call: bool) -> Option<Response<Body>> {
    let headers = request.headers();
    let (status, message) = if is_api_call && !headers.contains_key(CONSOLE_HEADER) {
        (
            StatusCode::FORBIDDEN,
            "this endpoint is only for the console's pages; programs must use the client ports\n",
        )
    } else if is_api_call && (is_grpc(headers) || headers.contains_key(UPGRADE)) {
        // gRPC reports errors with HTTP status 200, which must not be mistaken for success.
        (StatusCode::BAD_REQUEST, "the console does not support gRPC or WebSocket\n")
    } else {
        return None;
    };
    Some(reply(status, TEXT, message))
}

/// Strips from an API response the headers that a browser would act on: content type, CORS, redirects and
/// password prompts.
pub(super) fn into_opaque_response(mut response: Response<Body>) -> Response<Body> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    if let Some(index) = response.headers().get(TREE_INDEX_HEADER) {
        headers.insert(TREE_INDEX_HEADER, index.clone());
    }
    *response.headers_mut() = headers;
    response
}

pub(super) fn with_security_headers(mut response: Response<Body>) -> Response<Body> {
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
