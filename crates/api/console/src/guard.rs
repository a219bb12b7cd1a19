//! What keeps other sites, and what is stored, from acting in the name of who has the console open.
//!
//! - A site can make its own name lead to this port (DNS rebinding): without TLS, only names that it can't have are answered.
//! - A site can make a browser send requests, with its user's certificate (CSRF): calls need a header that no page can send to another
//!   site without that one's leave, which is never given.
//! - What is stored may be HTML: answers of faces are bytes of no type, and the pages run no script but their own files.

use http::header::{CONTENT_TYPE, HeaderValue, UPGRADE};
use http::{HeaderMap, Request, Response, StatusCode};
use quorate_net::listener::{Body, RequestBody, TEXT, host, is_grpc, is_own, reply};

use super::Hosts;

const OWN_PAGE: &str = "quorate-console";
/// Watches of etcd's tree go on from it.
const TREE_INDEX: &str = "x-etcd-index";

const ALWAYS: [(&str, &str); 6] = [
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

impl Hosts {
    fn have(&self, host: &str) -> bool {
        let Self::Named(names) = self else { return true };
        is_own(names, host)
    }
}

/// The answer to a request that goes no further. `is_call`: it asks for more than a file.
pub(super) fn refusal(
    request: &Request<RequestBody>,
    hosts: &Hosts,
    is_call: bool,
) -> Option<Response<Body>> {
    let headers = request.headers();
    let is_foreign = headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin");
    let (status, why) = if !hosts.have(host(request)) {
        let why =
            "without TLS the console is called by its address, as localhost, or by the name in --console\n";
        (StatusCode::MISDIRECTED_REQUEST, why)
    } else if is_call && (is_foreign || !headers.contains_key(OWN_PAGE)) {
        (StatusCode::FORBIDDEN, "this is for the console's own pages: programs have the ports for clients\n")
    } else if is_call && (is_grpc(headers) || headers.contains_key(UPGRADE)) {
        // gRPC refuses with status 200, which must not pass for a yes.
        (StatusCode::BAD_REQUEST, "the console speaks neither gRPC nor WebSocket\n")
    } else {
        return None;
    };
    Some(reply(status, TEXT, why))
}

/// A face's answer without what it would tell a browser: its type, who may read it, where to go, to ask for a password.
pub(super) fn as_data(mut response: Response<Body>) -> Response<Body> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    if let Some(index) = response.headers().get(TREE_INDEX) {
        headers.insert(TREE_INDEX, index.clone());
    }
    *response.headers_mut() = headers;
    response
}

pub(super) fn secured(mut response: Response<Body>) -> Response<Body> {
    for (name, value) in ALWAYS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
