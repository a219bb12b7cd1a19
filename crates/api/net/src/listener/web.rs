//! etcd's options for non-gRPC requests: which origins CORS allows, and which host names a port without TLS
//! accepts. They are applied together with the checks in `browsers`, which need no configuration.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE,
    HOST, ORIGIN,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use quorate_member::LogRateLimiter;

use super::{Body, TEXT, reply};

const METHODS: HeaderValue = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
const HEADERS: HeaderValue = HeaderValue::from_static("accept, content-type, authorization");
pub(super) const ALL: &str = "*";

/// The allowed CORS origins and host names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebRules {
    /// The origins whose pages may call the port. `*` allows all, and an empty list allows none.
    pub origins: Vec<String>,
    /// The host names and addresses accepted on ports without TLS. `*` allows all. With an empty list,
    /// browsers may use IP addresses, `localhost` and the advertised names, and other clients may use any
    /// name.
    pub hosts: Vec<String>,
}

/// Returns whether a request is a gRPC call.
#[must_use]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let Some(content_type) = headers.get(CONTENT_TYPE) else { return false };
    let rest = content_type.as_bytes().strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

impl WebRules {
    /// Returns the response to a request that need not reach an API: a disallowed host or an `OPTIONS`
    /// request.
    pub(super) fn intercept<B>(
        &self,
        request: &Request<B>,
        has_tls: bool,
        log_limiter: &LogRateLimiter,
    ) -> Option<Response<Body>> {
        if !has_tls && !self.hosts.is_empty() && !allows(&self.hosts, host(request)) {
            let host = host(request);
            if let Some(suppressed) = log_limiter.permit("host-whitelist") {
                tracing::warn!(
                    host,
                    suppressed,
                    "rejected a request whose host name is not in host-whitelist"
                );
            }
            return Some(reply(StatusCode::MISDIRECTED_REQUEST, TEXT, misdirected_message(host)));
        }
        // Browsers send `OPTIONS` as a CORS preflight, and load balancers as a health check.
        (request.method() == Method::OPTIONS).then(|| Response::new(Body::empty()))
    }

    /// Returns the `Access-Control-Allow-Origin` value for a request, or `None` if its origin is not allowed.
    pub(super) fn origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        if allows(&self.origins, ALL) {
            return Some(HeaderValue::from_static(ALL));
        }
        let origin = request.get(ORIGIN)?;
        allows(&self.origins, origin.to_str().ok()?).then(|| origin.clone())
    }
}

/// Adds the CORS headers for the result of [`WebRules::origin`], unless the API has set its own.
pub(super) fn add_cors_headers(origin: HeaderValue, headers: &mut HeaderMap) {
    if !headers.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, METHODS);
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HEADERS);
    }
}

/// Returns etcd's message for a disallowed host, which its users search for.
fn misdirected_message(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\nTo fix this, choose one of the following \
         options:\n- Enable TLS, then any HTTPS request will be allowed.\n- Add the hostname you want to use to the whitelist \
         in settings.\n  - e.g. etcd --host-whitelist {host:?}\n\nThis requirement has been added to help prevent \"DNS \
         Rebinding\" attacks (CVE-2018-5702).\n\n"
    )
}

fn allows(allowed: &[String], name: &str) -> bool {
    allowed.iter().any(|allowed| allowed == ALL || allowed == name)
}

/// Returns the host that a request is addressed to, without the port.
pub(super) fn host<B>(request: &Request<B>) -> &str {
    let authority = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority =
        authority.or_else(|| request.uri().authority().map(http::uri::Authority::as_str)).unwrap_or("");
    let bare = match authority.rsplit_once(':') {
        // The last colon of a bare IPv6 address does not introduce a port.
        Some((host, _)) if !host.contains(':') || host.ends_with(']') => host,
        _ => authority,
    };
    bare.strip_prefix('[').and_then(|bare| bare.strip_suffix(']')).unwrap_or(bare)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str, host: &'static str) -> Request<()> {
        Request::builder()
            .method(method)
            .uri("/health")
            .header(HOST, host)
            .body(())
            .expect("the request is valid")
    }

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn port_without_tls_accepts_only_allowed_hosts() {
        let rules = WebRules { hosts: texts(&["localhost", "::1"]), ..WebRules::default() };
        for allowed_host in ["localhost", "localhost:2379", "[::1]:2379", "::1"] {
            assert!(
                rules.intercept(&request("GET", allowed_host), false, &LogRateLimiter::default()).is_none(),
                "{allowed_host}"
            );
        }
        let rejection = rules
            .intercept(&request("OPTIONS", "evil.example:2379"), false, &LogRateLimiter::default())
            .expect("the host is rejected");
        assert_eq!(rejection.status(), 421);
        assert!(misdirected_message("evil.example").contains("--host-whitelist \"evil.example\"\n"));
        assert!(
            rules.intercept(&request("GET", "evil.example"), true, &LogRateLimiter::default()).is_none(),
            "with TLS, the certificate restricts the host name"
        );
        assert!(
            WebRules::default()
                .intercept(&request("GET", "any"), false, &LogRateLimiter::default())
                .is_none()
        );
    }

    #[test]
    fn options_request_succeeds_for_any_path() {
        let response = WebRules::default()
            .intercept(&request("OPTIONS", "h"), false, &LogRateLimiter::default())
            .expect("OPTIONS gets a response");
        assert_eq!(response.status(), 200);
    }

    #[test]
    fn only_allowed_origins_get_cors_headers() {
        let origin = |origins: &[&str], from: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            if let Some(from) = from {
                headers.insert(ORIGIN, HeaderValue::from_static(from));
            }
            let rules = WebRules { origins: texts(origins), ..WebRules::default() };
            rules.origin(&headers).map(|origin| origin.to_str().expect("the header is ASCII").to_owned())
        };
        assert_eq!(origin(&[], Some("http://b")), None);
        assert_eq!(origin(&["*"], None).as_deref(), Some("*"));
        assert_eq!(origin(&["http://a", "*"], Some("http://b")).as_deref(), Some("*"));
        assert_eq!(origin(&["http://a"], Some("http://a")).as_deref(), Some("http://a"));
        assert_eq!(origin(&["http://a"], Some("http://b")), None);
        assert_eq!(origin(&["http://a"], None), None);
    }
}
