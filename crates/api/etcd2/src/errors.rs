//! The numbered errors of the v2 protocol, and their wire format in each dialect.
//!
//! Clients of etcd 0.4 and 2.x distinguish failures by these codes, messages and HTTP statuses. The message
//! of a code must never change.

use std::borrow::Cow;

use http::header::{HeaderName, HeaderValue};
use http::{Response, StatusCode};
use quorate_net::listener::{Body, JSON, TEXT, reply};
use quorate_replica::RequestError;

use super::{Dialect, json};

/// A v2 error code and its fixed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorCode(u16, &'static str);

pub const KEY_NOT_FOUND: ErrorCode = ErrorCode(100, "Key not found");
pub const COMPARE_FAILED: ErrorCode = ErrorCode(101, "Compare failed");
pub const NOT_A_FILE: ErrorCode = ErrorCode(102, "Not a file");
pub const NOT_A_DIRECTORY: ErrorCode = ErrorCode(104, "Not a directory");
pub const KEY_EXISTS: ErrorCode = ErrorCode(105, "Key already exists");
pub const ROOT_READ_ONLY: ErrorCode = ErrorCode(107, "Root is read only");
pub const DIRECTORY_NOT_EMPTY: ErrorCode = ErrorCode(108, "Directory not empty");
pub const UNAUTHORISED: ErrorCode = ErrorCode(110, "The request requires user authentication");
pub const VALUE_REQUIRED: ErrorCode = ErrorCode(200, "Value is Required in POST form");
pub const PREV_VALUE_REQUIRED: ErrorCode = ErrorCode(201, "PrevValue is Required in POST form");
pub const TTL_NOT_A_NUMBER: ErrorCode = ErrorCode(202, "The given TTL in POST form is not a number");
pub const INDEX_NOT_A_NUMBER: ErrorCode = ErrorCode(203, "The given index in POST form is not a number");
pub const VALUE_OR_TTL_REQUIRED: ErrorCode = ErrorCode(204, "Value or TTL is required in POST form");
pub const TIMEOUT_NOT_A_NUMBER: ErrorCode = ErrorCode(205, "The given timeout in POST form is not a number");
pub const NAME_REQUIRED: ErrorCode = ErrorCode(206, "Name is required in POST form");
pub const INDEX_OR_VALUE_REQUIRED: ErrorCode = ErrorCode(207, "Index or value is required");
pub const INDEX_AND_VALUE: ErrorCode = ErrorCode(208, "Index and value cannot both be specified");
pub const INVALID_FIELD: ErrorCode = ErrorCode(209, "Invalid field");
pub const INVALID_FORM: ErrorCode = ErrorCode(210, "Invalid POST form");
pub const REFRESH_WITH_VALUE: ErrorCode = ErrorCode(211, "Value provided on refresh");
pub const REFRESH_WITHOUT_TTL: ErrorCode = ErrorCode(212, "A TTL must be provided on refresh");
pub const RAFT_INTERNAL: ErrorCode = ErrorCode(300, "Raft Internal Error");
pub const DURING_ELECTION: ErrorCode = ErrorCode(301, "During Leader Election");
pub const EVENT_INDEX_CLEARED: ErrorCode =
    ErrorCode(401, "The event in requested index is outdated and cleared");
pub const PROMOTION_FAILED: ErrorCode = ErrorCode(405, "Standby promotion error");

/// An error as it is returned to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub code: ErrorCode,
    pub cause: Cow<'static, str>,
    /// The tree's index at the time of the error, or 0 if the request was rejected before the tree was read.
    pub index: u64,
    /// An HTTP status that overrides the code's default.
    status: Option<StatusCode>,
}

impl Error {
    pub fn new(code: ErrorCode, cause: impl Into<Cow<'static, str>>) -> Self {
        Self { code, cause: cause.into(), index: 0, status: None }
    }

    #[must_use]
    pub fn at_index(mut self, index: u64) -> Self {
        self.index = index;
        self
    }

    #[must_use]
    pub fn with_status(mut self, status: StatusCode) -> Self {
        self.status = Some(status);
        self
    }

    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.status.unwrap_or(match self.code.0 {
            100 => StatusCode::NOT_FOUND,
            101 | 105 => StatusCode::PRECONDITION_FAILED,
            102 | 108 => StatusCode::FORBIDDEN,
            110 => StatusCode::UNAUTHORIZED,
            300..=399 => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        })
    }

    /// Returns the JSON body, without a trailing newline.
    #[must_use]
    pub fn body(&self) -> String {
        let mut out = format!("{{\"errorCode\":{},\"message\":", self.code.0);
        json::write_string(&mut out, self.code.1.as_bytes());
        if !self.cause.is_empty() {
            out.push_str(",\"cause\":");
            json::write_string(&mut out, self.cause.as_bytes());
        }
        out.push_str(&format!(",\"index\":{}}}", self.index));
        out
    }

    #[must_use]
    pub fn response(&self, dialect: Dialect) -> Response<Body> {
        let content_type = match dialect {
            Dialect::V04 => TEXT,
            Dialect::V2 => JSON,
        };
        let mut response = reply(self.status(), content_type, self.body() + "\n");
        response.headers_mut().insert(HeaderName::from_static("x-etcd-index"), HeaderValue::from(self.index));
        response
    }
}

/// Converts the error of a request that the member did not complete. The cause says whether the outcome is
/// known.
impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        let cause = error.to_string();
        match error {
            RequestError::TooLarge { .. } => {
                Self::new(INVALID_FORM, cause).with_status(StatusCode::PAYLOAD_TOO_LARGE)
            }
            // Clients retry a 5xx response on the other members.
            RequestError::RejectedByApply { .. } => {
                Self::new(INVALID_FORM, cause).with_status(StatusCode::UNPROCESSABLE_ENTITY)
            }
            _ => Self::new(RAFT_INTERNAL, cause),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_serialized_in_protocol_field_order() {
        let missing = Error::new(KEY_NOT_FOUND, "/none").at_index(3);
        assert_eq!(
            missing.body(),
            r#"{"errorCode":100,"message":"Key not found","cause":"/none","index":3}"#
        );
        assert_eq!(missing.status(), StatusCode::NOT_FOUND);
        let election = Error::new(DURING_ELECTION, "").at_index(9);
        assert_eq!(
            election.body(),
            r#"{"errorCode":301,"message":"During Leader Election","index":9}"#,
            "an empty cause is omitted"
        );
        assert_eq!(election.status(), StatusCode::INTERNAL_SERVER_ERROR);
        let quoted = Error::new(TTL_NOT_A_NUMBER, "invalid value for \"ttl\"");
        assert_eq!(
            quoted.body(),
            r#"{"errorCode":202,"message":"The given TTL in POST form is not a number","cause":"invalid value for \"ttl\"","index":0}"#
        );
        assert_eq!(quoted.status(), StatusCode::BAD_REQUEST);
    }

    #[test]
    fn http_statuses_match_the_protocol() {
        for (code, number, status) in [
            (KEY_NOT_FOUND, 100, 404),
            (COMPARE_FAILED, 101, 412),
            (NOT_A_FILE, 102, 403),
            (NOT_A_DIRECTORY, 104, 400),
            (KEY_EXISTS, 105, 412),
            (ROOT_READ_ONLY, 107, 400),
            (DIRECTORY_NOT_EMPTY, 108, 403),
            (UNAUTHORISED, 110, 401),
            (INVALID_FIELD, 209, 400),
            (RAFT_INTERNAL, 300, 500),
            (DURING_ELECTION, 301, 500),
            (EVENT_INDEX_CLEARED, 401, 400),
            (PROMOTION_FAILED, 405, 400),
        ] {
            assert_eq!((code.0, Error::new(code, "").status().as_u16()), (number, status));
            assert!(!code.1.is_empty());
        }
    }

    #[test]
    fn dialects_differ_only_in_content_type() {
        let error = Error::new(NOT_A_FILE, "/d").at_index(7);
        for (dialect, content_type) in
            [(Dialect::V04, "text/plain; charset=utf-8"), (Dialect::V2, "application/json")]
        {
            let response = error.response(dialect);
            assert_eq!(response.status(), StatusCode::FORBIDDEN);
            assert_eq!(response.headers()[http::header::CONTENT_TYPE], content_type);
            assert_eq!(response.headers()["x-etcd-index"], "7");
        }
    }

    #[test]
    fn oversized_request_gets_status_413() {
        let error = Error::from(RequestError::TooLarge { bytes: 9, bytes_max: 8 });
        assert_eq!(error.status(), StatusCode::PAYLOAD_TOO_LARGE);
        assert_eq!(error.cause, "request of 9 bytes exceeds the limit of 8 bytes");
        assert_eq!(Error::from(RequestError::TimedOut).code, RAFT_INTERNAL);
    }
}
