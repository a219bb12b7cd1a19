//! What the headers of a request come to (RFC 9113, section 8).

use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version};

use super::hpack::Field;

/// Headers that speak of a connection; HTTP/2 has none.
const OF_CONNECTIONS: [HeaderName; 5] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    TRANSFER_ENCODING,
    UPGRADE,
];
/// What most requests have at least.
const HEADERS_EXPECTED: usize = 6;

/// Collects the headers of a request, or of its end.
#[derive(Default)]
pub(super) struct Head {
    method: Option<Method>,
    path: Option<PathAndQuery>,
    has_scheme: bool,
    authority: Option<HeaderValue>,
    headers: HeaderMap,
    bytes: usize,
    bytes_max: usize,
    wrong: bool,
}

/// Why there is no request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoRequest {
    Wrong,
    /// More headers than are taken.
    TooLarge,
}

impl Head {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { headers: HeaderMap::with_capacity(HEADERS_EXPECTED), bytes_max, ..Self::default() }
    }

    pub(super) fn take(&mut self, field: &Field, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.wrong || self.bytes > self.bytes_max {
            return;
        }
        // What has a colon comes once, and before all others.
        let first = self.headers.is_empty();
        let right = match field {
            Field::Method(method) => first && self.method.replace(method.clone()).is_none(),
            Field::Scheme => first && !std::mem::replace(&mut self.has_scheme, true),
            // Whatever it says: clients put URLs, paths of sockets and percent signs there.
            Field::Authority(authority) => first && self.authority.replace(authority.clone()).is_none(),
            Field::Path(path) => first && self.path.replace(path.clone()).is_none(),
            Field::Header(name, value) => {
                let right = !OF_CONNECTIONS.contains(name) && (*name != TE || value == "trailers");
                if right {
                    self.headers.append(name, value.clone());
                }
                right
            }
            Field::Wrong(_) => false,
        };
        self.wrong |= !right;
    }

    /// Whether these can be the headers behind a request's body.
    pub(super) fn is_trailers(&self) -> bool {
        let has_colon =
            self.method.is_some() || self.path.is_some() || self.has_scheme || self.authority.is_some();
        !self.wrong && !has_colon
    }

    /// The length that the body is said to have.
    pub(super) fn body_bytes(&self) -> Result<Option<u64>, NoRequest> {
        let mut said = self.headers.get_all(CONTENT_LENGTH).iter();
        let Some(first) = said.next() else { return Ok(None) };
        if said.any(|other| other != first) {
            return Err(NoRequest::Wrong);
        }
        let digits = first.to_str().ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
        digits.and_then(|digits| digits.parse().ok()).map(Some).ok_or(NoRequest::Wrong)
    }

    pub(super) fn request<B>(mut self, body: B) -> Result<Request<B>, NoRequest> {
        if self.wrong {
            return Err(NoRequest::Wrong);
        }
        if self.bytes > self.bytes_max {
            return Err(NoRequest::TooLarge);
        }
        let method = self.method.ok_or(NoRequest::Wrong)?;
        // CONNECT names a host alone; who asks for that hears that there is none to connect to.
        let path = match self.path {
            Some(path) if method != Method::CONNECT && self.has_scheme => path,
            None if method == Method::CONNECT => PathAndQuery::from_static("/"),
            _ => return Err(NoRequest::Wrong),
        };
        if let Some(authority) = self.authority {
            self.headers.entry(HOST).or_insert(authority);
        }
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = Uri::from(path);
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = self.headers;
        Ok(request)
    }
}
