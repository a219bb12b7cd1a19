//! Keeps out pages that had the name of their own site lead to a port without TLS (DNS rebinding).
//!
//! Programs call a node by any name that their network has for it, so browsers alone are held to names that no stranger can have.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{ACCEPT_LANGUAGE, ORIGIN};
use http::{Request, StatusCode};

use super::{Answering, Api, Face, FromConsole, RequestBody, Stopping, TEXT, ThreadFace, host, reply};

/// A face that browsers reach by addresses, as `localhost`, and by `names` alone.
pub struct ByOwnNames<F: ?Sized = dyn Face> {
    pub face: Arc<F>,
    pub names: Vec<String>,
}

/// Whether no stranger decides where `host` leads.
pub fn is_own(names: &[String], host: &str) -> bool {
    let mut names = names.iter().map(String::as_str).chain(["localhost"]);
    host.parse::<IpAddr>().is_ok() || names.any(|name| name.eq_ignore_ascii_case(host))
}

/// Without TLS browsers speak HTTP/1. They name an origin with all but `GET` and `HEAD`, and a language always. Node's `fetch`
/// names a language too, but also its mode, which browsers tell no such site and let no page tell.
fn is_of_browser(request: &Request<RequestBody>) -> bool {
    let headers = request.headers();
    matches!(request.body(), RequestBody::Http1(_))
        && (headers.contains_key(ORIGIN)
            || (headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode")))
}

impl Face for ByOwnNames {
    fn on_thread(&self, stopping: &Stopping) -> Arc<dyn ThreadFace> {
        Arc::new(ByOwnNames { face: self.face.on_thread(stopping), names: self.names.clone() })
    }

    fn api(&self) -> Option<Api> {
        self.face.api()
    }
}

impl ThreadFace for ByOwnNames<dyn ThreadFace> {
    fn takes(&self, path: &str) -> bool {
        self.face.takes(path)
    }

    fn traced_as(&self) -> Option<&'static str> {
        self.face.traced_as()
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        if !is_of_browser(&request)
            || is_own(&self.names, host(&request))
            || request.extensions().get::<FromConsole>().is_some()
        {
            return self.face.call(request);
        }
        let why = "against DNS rebinding, browsers may not call this node by that name: use its address, or add the name to --host-whitelist\n";
        Box::pin(std::future::ready(reply(StatusCode::MISDIRECTED_REQUEST, TEXT, why)))
    }
}
