//! What holds for all requests but gRPC's, whichever face answers them: which pages of the web may call, and by which names
//! a port without TLS may be called.
//!
//! A page that a browser has loaded from elsewhere can call a member that only the browser's machine reaches, if the name of
//! its own host is made to lead there (DNS rebinding, CVE-2018-5702). The names that are allowed keep it out; with TLS the
//! certificate does.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE,
    HOST, ORIGIN,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use quorate_member::LogRateLimiter;

use super::{Body, TEXT, reply};

const METHODS: HeaderValue = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
const HEADERS: HeaderValue = HeaderValue::from_static("accept, content-type, authorization");
const ALL: &str = "*";

/// The allowed origins and host names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebRules {
    /// Origins of the pages that may call; none, or `*` among them: all.
    pub origins: Vec<String>,
    /// Names and addresses by which ports without TLS may be called; none, or `*` among them: all.
    pub hosts: Vec<String>,
}

/// Whether a request is a gRPC call.
#[must_use]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let Some(kind) = headers.get(CONTENT_TYPE) else { return false };
    let rest = kind.as_bytes().strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

impl WebRules {
    /// The answer to a request that no face needs to see.
    pub(super) fn answer<B>(
        &self,
        request: &Request<B>,
        has_tls: bool,
        seldom: &LogRateLimiter,
    ) -> Option<Response<Body>> {
        if !has_tls && !allows(&self.hosts, host(request)) {
            let host = host(request);
            if let Some(untold) = seldom.permit("host-whitelist") {
                tracing::warn!(
                    host,
                    untold,
                    "refused a request that calls this member by a name that host-whitelist does not have"
                );
            }
            return Some(reply(StatusCode::MISDIRECTED_REQUEST, TEXT, misdirected(host)));
        }
        // Browsers ask so before they let a page call, and load balancers to see whether anybody is there.
        (request.method() == Method::OPTIONS).then(|| Response::new(Body::empty()))
    }

    /// What a browser has to be told of who may call; `None`: not this one.
    pub(super) fn origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        if allows(&self.origins, ALL) {
            return Some(HeaderValue::from_static(ALL));
        }
        let origin = request.get(ORIGIN)?;
        allows(&self.origins, origin.to_str().ok()?).then(|| origin.clone())
    }
}

/// Adds what [`WebRules::origin`] says to an answer, where its face did not do so.
pub(super) fn tell(origin: HeaderValue, answer: &mut HeaderMap) {
    if !answer.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
        answer.insert(ACCESS_CONTROL_ALLOW_METHODS, METHODS);
        answer.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        answer.insert(ACCESS_CONTROL_ALLOW_HEADERS, HEADERS);
    }
}

/// etcd's words, which its users look for.
fn misdirected(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\nTo fix this, choose one of the following \
         options:\n- Enable TLS, then any HTTPS request will be allowed.\n- Add the hostname you want to use to the whitelist \
         in settings.\n  - e.g. etcd --host-whitelist {host:?}\n\nThis requirement has been added to help prevent \"DNS \
         Rebinding\" attacks (CVE-2018-5702).\n\n"
    )
}

fn allows(allowed: &[String], name: &str) -> bool {
    allowed.is_empty() || allowed.iter().any(|allowed| allowed == ALL || allowed == name)
}

/// The host that a request is addressed to, without its port.
pub fn host<B>(request: &Request<B>) -> &str {
    let named = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let named = named.or_else(|| request.uri().authority().map(http::uri::Authority::as_str)).unwrap_or("");
    let bare = match named.rsplit_once(':') {
        // The last colon of an IPv6 address is none before a port.
        Some((host, _)) if !host.contains(':') || host.ends_with(']') => host,
        _ => named,
    };
    bare.strip_prefix('[').and_then(|bare| bare.strip_suffix(']')).unwrap_or(bare)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(method: &str, host: &'static str) -> Request<()> {
        Request::builder().method(method).uri("/health").header(HOST, host).body(()).expect("a request")
    }

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_port_without_tls_is_called_by_its_names_alone() {
        let rules = WebRules { hosts: texts(&["localhost", "::1"]), ..WebRules::default() };
        for known in ["localhost", "localhost:2379", "[::1]:2379", "::1"] {
            assert!(rules.answer(&asked("GET", known), false, &LogRateLimiter::default()).is_none(), "{known}");
        }
        let refusal =
            rules.answer(&asked("OPTIONS", "evil.example:2379"), false, &LogRateLimiter::default()).expect("refused");
        assert_eq!(refusal.status(), 421);
        assert!(misdirected("evil.example").contains("--host-whitelist \"evil.example\"\n"));
        assert!(
            rules.answer(&asked("GET", "evil.example"), true, &LogRateLimiter::default()).is_none(),
            "its certificate says who it is"
        );
        assert!(WebRules::default().answer(&asked("GET", "any"), false, &LogRateLimiter::default()).is_none());
    }

    #[test]
    fn options_are_answered_whatever_is_asked_for() {
        let answer =
            WebRules::default().answer(&asked("OPTIONS", "h"), false, &LogRateLimiter::default()).expect("an answer");
        assert_eq!(answer.status(), 200);
    }

    #[test]
    fn only_origins_that_may_call_are_told_so() {
        let origin = |origins: &[&str], from: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            if let Some(from) = from {
                headers.insert(ORIGIN, HeaderValue::from_static(from));
            }
            let rules = WebRules { origins: texts(origins), ..WebRules::default() };
            rules.origin(&headers).map(|origin| origin.to_str().expect("text").to_owned())
        };
        assert_eq!(origin(&[], None).as_deref(), Some("*"));
        assert_eq!(origin(&["http://a", "*"], Some("http://b")).as_deref(), Some("*"));
        assert_eq!(origin(&["http://a"], Some("http://a")).as_deref(), Some("http://a"));
        assert_eq!(origin(&["http://a"], Some("http://b")), None);
        assert_eq!(origin(&["http://a"], None), None);
    }
}
