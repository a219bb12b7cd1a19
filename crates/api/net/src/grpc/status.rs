//! gRPC status codes, and the trailers that carry them.

use std::borrow::Cow;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

use crate::listener::BodyError;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The ASCII characters that are percent-encoded in a status message. Non-ASCII bytes always are.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// The trailer of a successful call.
pub(super) static OK_TRAILER: (HeaderName, HeaderValue) = (GRPC_STATUS, HeaderValue::from_static("0"));

macro_rules! codes {
    ($($code:ident = $number:literal $name:literal,)*) => {
        /// A gRPC status code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Code {
            $($code = $number,)*
        }

        impl Code {
            fn from_number(number: usize) -> Option<Self> {
                match number {
                    $($number => Some(Self::$code),)*
                    _ => None,
                }
            }

            /// Returns the name that Go servers use for the code in metrics and logs.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name,)*
                }
            }
        }
    };
}

codes! {
    Ok = 0 "OK",
    Canceled = 1 "Canceled",
    Unknown = 2 "Unknown",
    InvalidArgument = 3 "InvalidArgument",
    DeadlineExceeded = 4 "DeadlineExceeded",
    NotFound = 5 "NotFound",
    AlreadyExists = 6 "AlreadyExists",
    PermissionDenied = 7 "PermissionDenied",
    ResourceExhausted = 8 "ResourceExhausted",
    FailedPrecondition = 9 "FailedPrecondition",
    Aborted = 10 "Aborted",
    OutOfRange = 11 "OutOfRange",
    Unimplemented = 12 "Unimplemented",
    Internal = 13 "Internal",
    Unavailable = 14 "Unavailable",
    DataLoss = 15 "DataLoss",
    Unauthenticated = 16 "Unauthenticated",
}

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

impl Status {
    #[must_use]
    pub const fn new(code: Code, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message) }
    }

    #[must_use]
    pub fn with(code: Code, message: String) -> Self {
        Self { code, message: Cow::Owned(message) }
    }
}

impl From<BodyError> for Status {
    fn from(error: BodyError) -> Self {
        let code = match error {
            BodyError::Incomplete(_) => Code::Canceled,
            BodyError::TooLong { .. } | BodyError::OverBudget { .. } => Code::ResourceExhausted,
        };
        Self::with(code, format!("grpc: {error}"))
    }
}

/// Returns a call's result, if these headers or trailers contain its status.
#[must_use]
pub fn status_of(headers: &HeaderMap) -> Option<Result<(), Status>> {
    let code = headers.get(GRPC_STATUS)?.to_str().ok()?.parse().ok().and_then(Code::from_number);
    let text = headers.get(GRPC_MESSAGE).map(HeaderValue::as_bytes).unwrap_or_default();
    let text = percent_decode(text).decode_utf8_lossy().into_owned();
    Some(match code {
        Some(Code::Ok) => Ok(()),
        code => Err(Status::with(code.unwrap_or(Code::Unknown), text)),
    })
}

/// Returns the trailers of a successful call.
#[must_use]
pub fn trailers_ok() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, OK_TRAILER.1.clone());
    trailers
}

/// Returns the trailers of a failed call.
#[must_use]
pub fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    put_status(&mut trailers, status);
    trailers
}

pub(super) fn put_status(headers: &mut HeaderMap, status: &Status) {
    headers.insert(GRPC_STATUS, HeaderValue::from(status.code as u16));
    if !status.message.is_empty()
        && let Ok(text) = HeaderValue::from_str(&utf8_percent_encode(&status.message, ESCAPED).to_string())
    {
        headers.insert(GRPC_MESSAGE, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_percent_encoded() {
        let status = Status::with(Code::NotFound, "100 % für\nall".to_owned());
        let trailers = trailers(&status);
        assert_eq!(trailers[GRPC_STATUS], "5");
        assert_eq!(trailers[GRPC_MESSAGE], "100 %25 f%C3%BCr%0Aall");
        assert_eq!(status_of(&trailers), Some(Err(status)));
        assert_eq!(status_of(&trailers_ok()), Some(Ok(())));
        assert_eq!(status_of(&HeaderMap::new()), None);
    }
}
