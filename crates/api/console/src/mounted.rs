//! The console under `/ui/` on a port that it shares with an API, where KurrentDB has its own.

use std::sync::Arc;

use http::header::{HeaderValue, LOCATION};
use http::{Request, StatusCode};
use quorate_net::listener::{
    Api, ApiHandler, CrossSiteAccess, RequestBody, ResponseFuture, ShutdownSignal, TEXT, not_found, reply,
};

const PREFIX: &str = "/ui";
/// The paths that lead to the console, including those of older Event Store versions. Each has a relative
/// location, so that it also works behind a proxy that adds a prefix.
const REDIRECTS: [(&str, &str); 5] =
    [("/", "ui/"), ("/ui", "ui/"), ("/web", "ui/"), ("/web/", "../ui/"), ("/web/index.html", "../ui/")];

/// Serves a console under `/ui/`.
pub(crate) struct MountedConsole(pub Arc<dyn Api>);

impl Api for MountedConsole {
    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(MountedHandler(self.0.thread_handler(stopping)))
    }
}

struct MountedHandler(Arc<dyn ApiHandler>);

/// Returns the part of a path, with or without a query, that the console sees.
fn inner_path(path: &str) -> Option<&str> {
    path.strip_prefix(PREFIX).filter(|rest| rest.starts_with('/'))
}

fn redirect_of(path: &str) -> Option<&'static str> {
    REDIRECTS.iter().find(|(from, _)| *from == path).map(|(_, to)| *to)
}

impl ApiHandler for MountedHandler {
    fn handles_path(&self, path: &str) -> bool {
        inner_path(path).is_some() || redirect_of(path).is_some()
    }

    fn cross_site_access(&self, path: &str, origin: Option<&str>) -> CrossSiteAccess {
        self.0.cross_site_access(inner_path(path).unwrap_or("/"), origin)
    }

    fn call(&self, mut request: Request<RequestBody>) -> ResponseFuture {
        if let Some(location) = redirect_of(request.uri().path()) {
            let mut response = reply(StatusCode::FOUND, TEXT, "The console is at /ui/\n");
            response.headers_mut().insert(LOCATION, HeaderValue::from_static(location));
            return Box::pin(std::future::ready(response));
        }
        let inner = request.uri().path_and_query().and_then(|all| inner_path(all.as_str())?.parse().ok());
        let Some(uri) = inner else { return Box::pin(std::future::ready(not_found())) };
        *request.uri_mut() = uri;
        self.0.call(request)
    }
}

/// Returns the paths under which the console would forward requests to the `hidden` pages of an API.
pub(crate) fn forwarded_paths(hidden: &[String]) -> Vec<String> {
    hidden.iter().map(|page| format!("{PREFIX}/api/eventstore{page}")).collect()
}
