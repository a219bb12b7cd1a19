//! Protects ports without TLS against DNS rebinding, in which a site points its own name at the port.
//!
//! Programs may reach a node under any name that their network has for it, so only browsers are restricted to
//! names that an attacker cannot control.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{ACCEPT_LANGUAGE, ORIGIN};
use http::{Request, StatusCode};

use super::{
    Api, ApiHandler, ApiKind, FromConsole, RequestBody, ResponseFuture, ShutdownSignal, TEXT, host, reply,
};

/// Wraps an API so that browsers can reach it only by IP address, as `localhost`, or by one of `names`.
pub struct HostGuard<F: ?Sized = dyn Api> {
    pub inner: Arc<F>,
    pub names: Vec<String>,
}

/// Returns whether `host` is a name that an attacker cannot point at this port.
pub fn is_trusted_host(names: &[String], host: &str) -> bool {
    let mut names = names.iter().map(String::as_str).chain(["localhost"]);
    host.parse::<IpAddr>().is_ok() || names.any(|name| name.eq_ignore_ascii_case(host))
}

/// Returns whether a request appears to come from a browser.
///
/// Without TLS, browsers use HTTP/1. They send `Origin` with every method except `GET` and `HEAD`, and always
/// send `Accept-Language`. Node's `fetch` also sends `Accept-Language`, but adds `Sec-Fetch-Mode`, which
/// browsers do not send to such a site and do not let pages set.
fn is_from_browser(request: &Request<RequestBody>) -> bool {
    let headers = request.headers();
    matches!(request.body(), RequestBody::Http1(_))
        && (headers.contains_key(ORIGIN)
            || (headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode")))
}

impl Api for HostGuard {
    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(HostGuard { inner: self.inner.thread_handler(stopping), names: self.names.clone() })
    }

    fn kind(&self) -> Option<ApiKind> {
        self.inner.kind()
    }
}

impl ApiHandler for HostGuard<dyn ApiHandler> {
    fn handles_path(&self, path: &str) -> bool {
        self.inner.handles_path(path)
    }

    fn trace_name(&self) -> Option<&'static str> {
        self.inner.trace_name()
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        if !is_from_browser(&request)
            || is_trusted_host(&self.names, host(&request))
            || request.extensions().get::<FromConsole>().is_some()
        {
            return self.inner.call(request);
        }
        let message = "to prevent DNS rebinding, browsers may not use this host name; use the node's IP address, \
             or add the name to --host-whitelist\n";
        Box::pin(std::future::ready(reply(StatusCode::MISDIRECTED_REQUEST, TEXT, message)))
    }
}
