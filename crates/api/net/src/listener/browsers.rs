//! Keeps web pages away from the ports that their visitor's browser can reach. The listener applies these
//! checks to every port (see `docs/decisions/0050-fair-shares.md`).
//!
//! - DNS rebinding: a site points its own name at the port, and is then same-origin with it. Without TLS,
//!   browsers may therefore use only host names that a site cannot control. Other clients may use any name.
//! - Cross-site requests: a page may send a form, load an image or open a WebSocket anywhere. Browsers
//!   disclose this in headers that a page cannot forge.

use std::net::IpAddr;

use http::header::{ACCEPT_LANGUAGE, AsHeaderName, HOST, ORIGIN, REFERER, USER_AGENT};
use http::{HeaderMap, Request, Response, StatusCode, Version};

use super::web::{ALL, host};
use super::websocket::is_upgrade_request;
use super::{ApiHandler, Body, ListenPort, TEXT, reply};

const FETCH_SITE: &str = "sec-fetch-site";

/// What a page from another origin may do with an API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrossSiteAccess {
    Denied,
    /// It may send `GET`, `HEAD` and `OPTIONS`, which must change nothing, so that links to the API work.
    /// Without CORS headers, the page cannot read the response.
    SafeMethods,
    /// It may send any request and open WebSockets.
    Full,
}

/// Returns the response to a request that a web page must not make. `trusted_hosts` are the server's own
/// names, and `port` is `None` if the connection did not arrive through a client port.
pub(super) fn reject_web_page<B>(
    request: &Request<B>,
    handler: &dyn ApiHandler,
    port: Option<&ListenPort>,
    trusted_hosts: &[String],
) -> Option<Response<Body>> {
    let headers = request.headers();
    let access = || match port.and_then(|port| port.web.as_ref()?.origin(headers)) {
        Some(_) => CrossSiteAccess::Full,
        None => handler.cross_site_access(request.uri().path(), text(headers, ORIGIN)),
    };
    let has_tls = port.is_some_and(|port| port.tls.is_some());
    let is_misdirected = !has_tls
        && match port.and_then(|port| port.required_hosts.as_ref()) {
            Some(names) => !is_trusted_host(names, host(request)),
            None => {
                may_be_rebound(request)
                    && !trusted_hosts.iter().any(|name| name == ALL)
                    && !is_trusted_host(trusted_hosts, host(request))
                    // Rebinding gains nothing if the API is open to the page anyway.
                    && access() != CrossSiteAccess::Full
            }
        };
    if is_misdirected {
        let message = "to prevent DNS rebinding, this host name is not accepted without TLS; use an IP \
             address, localhost, a name that the server advertises, or a name in --host-whitelist\n";
        return Some(reply(StatusCode::MISDIRECTED_REQUEST, TEXT, message));
    }
    if !is_cross_site(headers) {
        return None;
    }
    let is_allowed = match access() {
        CrossSiteAccess::Denied => false,
        CrossSiteAccess::SafeMethods => request.method().is_safe() && !is_upgrade_request(headers),
        CrossSiteAccess::Full => true,
    };
    let message = "requests from web pages of other origins are not accepted; the etcd APIs allow the \
         origins in --cors\n";
    (!is_allowed).then(|| reply(StatusCode::FORBIDDEN, TEXT, message))
}

/// Returns a header's value. A value that is not ASCII counts as empty, so that it matches nothing.
fn text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Returns whether `host` is a name that a site cannot point at this port.
fn is_trusted_host(names: &[String], host: &str) -> bool {
    match host.parse::<IpAddr>() {
        // These addresses can reach the loopback interface, but browsers do not send `Sec-Fetch-Site` to
        // them.
        Ok(ip) => !ip.is_unspecified() && ip.to_canonical() == ip,
        Err(_) => {
            host.rsplit('.').next().is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
                || names.iter().any(|name| name.eq_ignore_ascii_case(host))
        }
    }
}

/// Returns whether a request appears to come from a browser that did not use TLS.
fn may_be_rebound<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    if request.version() == Version::HTTP_2 {
        return false;
    }
    if is_upgrade_request(headers) {
        // WebSocket libraries also send `Origin`. A page cannot change the headers of a handshake.
        return headers.contains_key(ACCEPT_LANGUAGE)
            || text(headers, USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"));
    }
    if headers.contains_key(FETCH_SITE) {
        // Browsers send this to a name only over TLS, which a proxy may have terminated.
        return !["forwarded", "x-forwarded-proto"].into_iter().any(|name| headers.contains_key(name));
    }
    // Browsers send `Origin` with every method except `GET` and `HEAD`, and always send `Accept-Language`.
    // Node's `fetch` also sends the latter, but adds `Sec-Fetch-Mode`, which a page cannot set.
    headers.contains_key(ORIGIN)
        || (headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode"))
}

/// Returns whether a page from another origin caused the request.
fn is_cross_site(headers: &HeaderMap) -> bool {
    if let Some(site) = text(headers, FETCH_SITE) {
        // `none` means that the user entered the address.
        return !matches!(site, "same-origin" | "none");
    }
    let referer = || text(headers, REFERER).filter(|_| headers.contains_key(ACCEPT_LANGUAGE));
    let Some(page) = text(headers, ORIGIN).or_else(referer) else { return false };
    let Some(authority) = page.split_once("://").and_then(|(_, rest)| rest.split('/').next()) else {
        return true;
    };
    // A proxy may have replaced the host. A page from another origin cannot set either header.
    let hosts = [text(headers, HOST), text(headers, "x-forwarded-host")];
    !hosts.into_iter().flatten().any(|host| host.eq_ignore_ascii_case(authority))
}

#[cfg(test)]
mod tests {
    use super::super::{RequestBody, ResponseFuture};
    use super::*;

    const UPGRADE: &str = "connection: upgrade; upgrade: websocket";

    struct TestApi(CrossSiteAccess);

    impl ApiHandler for TestApi {
        fn handles_path(&self, _: &str) -> bool {
            true
        }

        fn call(&self, _: Request<RequestBody>) -> ResponseFuture {
            unreachable!("the checks do not call the API")
        }

        fn cross_site_access(&self, _: &str, _: Option<&str>) -> CrossSiteAccess {
            self.0
        }
    }

    /// Returns the status for a request whose headers are separated by semicolons.
    fn status(access: CrossSiteAccess, method: &str, headers: &str) -> u16 {
        let headers = headers.split("; ").filter_map(|header| header.split_once(": "));
        let request = headers
            .fold(Request::builder().method(method), |request, (name, value)| request.header(name, value));
        let request = request.body(()).expect("the request is valid");
        reject_web_page(&request, &TestApi(access), None, &["node1".to_owned()])
            .map_or(200, |response| response.status().as_u16())
    }

    #[test]
    fn only_browsers_are_restricted_to_trusted_hosts() {
        for (headers, expected) in [
            ("host: evil:1; origin: http://evil:1", 421),
            ("host: localhost.evil; accept-language: en", 421),
            ("host: evil; accept-language: en; x-forwarded-proto: https", 421),
            ("host: 0.0.0.0:1; accept-language: en", 421),
            ("host: [::ffff:7f00:1]:1; accept-language: en", 421),
            (&format!("host: evil; origin: http://evil; user-agent: Mozilla/5.0; {UPGRADE}"), 421),
            (&format!("host: service:1; origin: http://service:1; {UPGRADE}"), 200),
            ("host: service", 200),
            ("host: service; accept-language: *; sec-fetch-mode: cors", 200),
            ("host: proxy; sec-fetch-site: same-origin; x-forwarded-proto: https", 200),
            ("host: Node1:1; accept-language: en", 200),
            ("host: a.localhost:1; sec-fetch-site: none", 200),
            ("host: [::1]:1; accept-language: en", 200),
        ] {
            assert_eq!(status(CrossSiteAccess::Denied, "GET", headers), expected, "{headers}");
        }
    }

    #[test]
    fn cross_site_requests_get_only_the_access_that_the_api_grants() {
        for headers in [
            "origin: http://evil",
            "origin: null",
            "origin: http://localhost:2",
            "sec-fetch-site: cross-site",
            "sec-fetch-site: same-site",
            "referer: http://evil/localhost:1; accept-language: en",
        ] {
            let headers = format!("host: localhost:1; {headers}");
            let statuses = |access| {
                let socket = status(access, "GET", &format!("{headers}; {UPGRADE}"));
                [status(access, "GET", &headers), status(access, "POST", &headers), socket]
            };
            assert_eq!(statuses(CrossSiteAccess::Denied), [403; 3], "{headers}");
            assert_eq!(statuses(CrossSiteAccess::SafeMethods), [200, 403, 403], "{headers}");
            assert_eq!(statuses(CrossSiteAccess::Full), [200; 3], "{headers}");
        }
        for headers in [
            "origin: http://localhost:1",
            "origin: https://proxy; sec-fetch-site: same-origin",
            "origin: http://proxy; x-forwarded-host: proxy",
            "referer: http://localhost:1/page; accept-language: en",
        ] {
            let headers = format!("host: localhost:1; {headers}");
            assert_eq!(status(CrossSiteAccess::Denied, "POST", &headers), 200, "{headers}");
        }
    }
}
