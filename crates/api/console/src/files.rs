//! The static files in `page/`, which are served unchanged, without a build step.

use http::{Response, StatusCode};
use quorate_net::listener::{Body, TEXT, not_found, reply};

macro_rules! files {
    ($($name:literal)*) => { &[$((concat!("/", $name), include_str!(concat!("page/", $name)))),*] };
}

static FILES: &[(&str, &str)] = files! {
    "index.html" "icon.svg" "style.css"
    "main.js" "api.js" "bytes.js" "format.js" "hooks.js" "views.js" "dialog.js"
    "cluster.js" "keys.js" "spaces.js" "leases.js" "users.js" "streams.js" "groups.js" "projections.js"
    "colonies.js" "processes.js" "workflows.js" "signing.js"
    "vendor/LICENSES.txt" "vendor/preact.js" "vendor/hooks.js" "vendor/htm.js" "vendor/uplot.js" "vendor/uplot.css"
    "vendor/dagre.js" "vendor/secp256k1.js" "vendor/sha3.js" "vendor/utils.js"
};

pub(super) fn serve_file(path: &str) -> Response<Body> {
    let path = if path == "/" { "/index.html" } else { path };
    let Some((_, text)) = FILES.iter().find(|(name, _)| *name == path) else { return not_found() };
    let content_type = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => TEXT,
    };
    reply(StatusCode::OK, content_type, *text)
}
