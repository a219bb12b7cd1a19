//! The CORS headers of the etcd v2 API.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ORIGIN,
};
use http::{HeaderMap, HeaderValue};

use super::Dialect;

const METHODS: &str = "POST, GET, OPTIONS, PUT, DELETE";

/// Returns the CORS headers for the response to a request, or `None` if its origin is not in `origins`.
pub(super) fn headers(dialect: Dialect, origins: &[String], request: &HeaderMap) -> Option<HeaderMap> {
    let is_allowed = |origin: &[u8]| origins.iter().any(|allowed| allowed.as_bytes() == origin);
    let origin = if is_allowed(b"*") {
        HeaderValue::from_static("*")
    } else {
        request.get(ORIGIN).filter(|origin| is_allowed(origin.as_bytes()))?.clone()
    };
    let allowed_headers = match dialect {
        Dialect::V04 => "accept, content-type",
        Dialect::V2 => "accept, content-type, authorization",
    };
    let mut headers = HeaderMap::new();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(allowed_headers));
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed_origin(cors: &[&str], origin: Option<&'static str>) -> Option<String> {
        let origins: Vec<String> = cors.iter().map(ToString::to_string).collect();
        let mut request = HeaderMap::new();
        if let Some(origin) = origin {
            request.insert(ORIGIN, HeaderValue::from_static(origin));
        }
        let headers = headers(Dialect::V04, &origins, &request)?;
        assert_eq!(headers[ACCESS_CONTROL_ALLOW_METHODS], METHODS);
        Some(headers[ACCESS_CONTROL_ALLOW_ORIGIN].to_str().expect("the header is text").to_owned())
    }

    #[test]
    fn only_allowed_origins_get_cors_headers() {
        assert_eq!(allowed_origin(&[], Some("http://a")), None);
        assert_eq!(allowed_origin(&["*"], None).as_deref(), Some("*"));
        assert_eq!(allowed_origin(&["http://a", "http://b"], Some("http://b")).as_deref(), Some("http://b"));
        assert_eq!(allowed_origin(&["http://a"], Some("http://c")), None);
        assert_eq!(allowed_origin(&["http://a"], None), None);
    }
}
