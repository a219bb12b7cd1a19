//! Validates a request's header fields and builds the request (RFC 9113, section 8).

use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version};

use super::hpack::HeaderField;

/// The connection-specific headers, which HTTP/2 forbids.
const CONNECTION_HEADERS: [HeaderName; 5] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    TRANSFER_ENCODING,
    UPGRADE,
];
/// The initial capacity of the header map. Most requests have at least this many headers.
const HEADERS_EXPECTED: usize = 6;

/// Collects the header fields of a request or of its trailers.
#[derive(Default)]
pub(super) struct RequestHeadBuilder {
    method: Option<Method>,
    path: Option<PathAndQuery>,
    has_scheme: bool,
    authority: Option<HeaderValue>,
    headers: HeaderMap,
    bytes: usize,
    bytes_max: usize,
    is_malformed: bool,
}

/// The reason why header fields do not form a valid request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestHeadError {
    Malformed,
    /// The headers exceed the size limit.
    TooLarge,
}

impl RequestHeadBuilder {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { headers: HeaderMap::with_capacity(HEADERS_EXPECTED), bytes_max, ..Self::default() }
    }

    pub(super) fn add_field(&mut self, field: &HeaderField, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.is_malformed || self.bytes > self.bytes_max {
            return;
        }
        // Each pseudo-header may appear once, and only before the regular headers.
        let before_headers = self.headers.is_empty();
        let is_valid = match field {
            HeaderField::Method(method) => before_headers && self.method.replace(method.clone()).is_none(),
            HeaderField::Scheme => before_headers && !std::mem::replace(&mut self.has_scheme, true),
            // Accept any authority, because clients put URLs, socket paths and percent signs there.
            HeaderField::Authority(authority) => {
                before_headers && self.authority.replace(authority.clone()).is_none()
            }
            HeaderField::Path(path) => before_headers && self.path.replace(path.clone()).is_none(),
            HeaderField::Header(name, value) => {
                let is_valid = !CONNECTION_HEADERS.contains(name) && (*name != TE || value == "trailers");
                if is_valid {
                    self.headers.append(name, value.clone());
                }
                is_valid
            }
            HeaderField::Invalid(_) => false,
        };
        self.is_malformed |= !is_valid;
    }

    /// Returns whether these fields are valid as request trailers.
    pub(super) fn is_trailers(&self) -> bool {
        let has_pseudo_header =
            self.method.is_some() || self.path.is_some() || self.has_scheme || self.authority.is_some();
        !self.is_malformed && !has_pseudo_header
    }

    /// Returns the declared `Content-Length`, if there is one.
    pub(super) fn content_length(&self) -> Result<Option<u64>, RequestHeadError> {
        let mut values = self.headers.get_all(CONTENT_LENGTH).iter();
        let Some(first) = values.next() else { return Ok(None) };
        if values.any(|other| other != first) {
            return Err(RequestHeadError::Malformed);
        }
        let digits = first.to_str().ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
        digits.and_then(|digits| digits.parse().ok()).map(Some).ok_or(RequestHeadError::Malformed)
    }

    pub(super) fn build<B>(mut self, body: B) -> Result<Request<B>, RequestHeadError> {
        if self.is_malformed {
            return Err(RequestHeadError::Malformed);
        }
        if self.bytes > self.bytes_max {
            return Err(RequestHeadError::TooLarge);
        }
        let method = self.method.ok_or(RequestHeadError::Malformed)?;
        // `CONNECT` has no path. Accept it here so that the router can reject it with an explanation.
        let path = match self.path {
            Some(path) if method != Method::CONNECT && self.has_scheme => path,
            None if method == Method::CONNECT => PathAndQuery::from_static("/"),
            _ => return Err(RequestHeadError::Malformed),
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
