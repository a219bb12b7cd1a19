//! The parameters of a request, from its query string and its form body.
//!
//! Invariants:
//!
//! - The first value of a name wins. Body parameters come first, so they override the query string.
//! - No part of a malformed form is used.

use bytes::Bytes;
use http::{Method, request};
use quorate_net::HttpStatus as _;
use quorate_net::forms::{BadEscape, PAIRS_MAX, media_type, pairs, unescape};
use quorate_net::listener::{self, BodyError, BodyReservation};

use super::errors::{Error, INVALID_FORM, RAFT_INTERNAL};

/// The parameters of a request, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Form {
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Form {
    /// Appends percent-encoded `name=value` pairs that are separated by `&`.
    pub fn read(&mut self, text: &[u8]) -> Result<(), Error> {
        for (name, value) in pairs(text) {
            if self.pairs.len() == PAIRS_MAX {
                return Err(Error::new(INVALID_FORM, format!("more than {PAIRS_MAX} parameters")));
            }
            self.pairs.push((unescape(name, true)?, unescape(value, true)?));
        }
        Ok(())
    }

    /// Returns the first value of a parameter, or `None` if it is absent.
    #[must_use]
    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        let pair = self.pairs.iter().find(|(candidate, _)| candidate == name.as_bytes());
        pair.map(|(_, value)| &value[..])
    }

    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.bytes(name).is_some()
    }

    /// Returns the first value as text, or an empty string if it is absent. Invalid UTF-8 is replaced, so it
    /// never parses as a number or a boolean.
    #[must_use]
    pub fn text(&self, name: &str) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(self.bytes(name).unwrap_or_default())
    }
}

impl From<BadEscape> for Error {
    fn from(BadEscape(escape): BadEscape) -> Self {
        Self::new(INVALID_FORM, format!("invalid URL escape \"%{escape}\""))
    }
}

/// Reads the parameters of a request. As in all servers of this protocol, the body is used only with `PUT`
/// and `POST`. A body that is not a form is rejected instead of being ignored.
pub async fn read_form<B>(
    head: &request::Parts,
    body: B,
    bytes_max: usize,
    reservation: &BodyReservation,
) -> Result<Form, Error>
where
    B: http_body::Body + Send,
    B::Data: Send,
    B::Error: std::fmt::Display,
{
    let mut form = Form::default();
    if head.method == Method::PUT || head.method == Method::POST {
        let body = read_body(body, bytes_max, reservation).await?;
        if !body.is_empty() {
            let content_type = media_type(&head.headers);
            if content_type != "application/x-www-form-urlencoded" {
                let cause = format!(
                    "the body has the content type \"{content_type}\"; send application/x-www-form-urlencoded"
                );
                return Err(Error::new(INVALID_FORM, cause));
            }
            form.read(&body)?;
        }
    }
    form.read(head.uri.query().unwrap_or("").as_bytes())?;
    Ok(form)
}

/// Reads the complete body, and fails if it exceeds `bytes_max` bytes.
pub async fn read_body<B>(body: B, bytes_max: usize, reservation: &BodyReservation) -> Result<Bytes, Error>
where
    B: http_body::Body + Send,
    B::Data: Send,
    B::Error: std::fmt::Display,
{
    listener::read_full_body(body, bytes_max, reservation).await.map_err(|error| {
        let code = if matches!(error, BodyError::OverBudget { .. }) { RAFT_INTERNAL } else { INVALID_FORM };
        Error::new(code, error.to_string()).with_status(error.http_status())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(text: &str) -> Form {
        let mut form = Form::default();
        form.read(text.as_bytes()).expect("the form is valid");
        form
    }

    #[test]
    fn values_are_unescaped_and_the_first_wins() {
        let form = form("value=a+b%26c%3D&dir&value=z&n%61me=x=y&&empty=");
        assert_eq!(form.bytes("value"), Some(&b"a b&c="[..]));
        assert_eq!(form.bytes("dir"), Some(&b""[..]));
        assert_eq!(form.text("name"), "x=y");
        assert!(form.has("empty") && !form.has(""));
        assert_eq!(form.bytes("other"), None);
    }

    #[test]
    fn error_quotes_the_invalid_escape() {
        for (text, escape) in [("value=%zz", "%zz"), ("a=1&value=%4", "%4"), ("%", "%")] {
            let error = Form::default().read(text.as_bytes()).expect_err(text);
            assert_eq!(error.cause, format!("invalid URL escape \"{escape}\""));
            assert_eq!(error.code, INVALID_FORM);
        }
    }

    fn head(method: Method, uri: &str, content_type: Option<&str>) -> request::Parts {
        let mut builder = http::Request::builder().method(method).uri(uri);
        if let Some(content_type) = content_type {
            builder = builder.header(http::header::CONTENT_TYPE, content_type);
        }
        builder.body(()).expect("the request is valid").into_parts().0
    }

    async fn read(head: &request::Parts, body: &'static str) -> Result<Form, Error> {
        let reservation = listener::BodyBudget::default().reservation();
        read_form(head, http_body_util::Full::new(Bytes::from_static(body.as_bytes())), 64, &reservation)
            .await
    }

    const FORM: Option<&str> = Some("application/x-www-form-urlencoded; charset=utf-8");

    #[tokio::test]
    async fn body_overrides_the_query_and_is_used_only_with_put_and_post() {
        let put = read(&head(Method::PUT, "/v2/keys/a?value=q&ttl=5", FORM), "value=b")
            .await
            .expect("the form is valid");
        assert_eq!((put.text("value"), put.text("ttl")), ("b".into(), "5".into()));
        let delete = read(&head(Method::DELETE, "/v2/keys/a?dir=true", FORM), "dir=no")
            .await
            .expect("the form is valid");
        assert_eq!(delete.text("dir"), "true");
    }

    #[tokio::test]
    async fn non_form_or_oversized_body_is_rejected() {
        let json = head(Method::PUT, "/", Some("application/json"));
        assert_eq!(read(&json, "{}").await.expect_err("the body is not a form").code, INVALID_FORM);
        assert!(read(&json, "").await.is_ok(), "an empty body is accepted with any content type");
        let bare = head(Method::POST, "/", None);
        assert!(
            read(&bare, "value=1")
                .await
                .expect_err("the body is not a form")
                .cause
                .contains("content type \"\"")
        );
        const LONG: &str = "value=0123456789012345678901234567890123456789012345678901234567890123456789";
        let long = read(&head(Method::PUT, "/", FORM), LONG).await.expect_err("the body is too long");
        assert_eq!(long.status(), http::StatusCode::PAYLOAD_TOO_LARGE);
    }

    #[test]
    fn number_of_parameters_is_limited() {
        let read = |count| Form::default().read("a&".repeat(count).as_bytes()).is_ok();
        assert!(read(PAIRS_MAX) && !read(PAIRS_MAX + 1));
    }
}
