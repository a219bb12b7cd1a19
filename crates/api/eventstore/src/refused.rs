//! Why a call fails, in the words and trailers that clients look for.

use std::borrow::Cow;

use http::header::{HeaderName, HeaderValue};
use http::{HeaderMap, Response};
use quorate_models::streams::EVENTS_PER_APPEND_MAX;
use quorate_net::grpc::{self, Code, Status};
use quorate_net::listener::Body;
use quorate_replica::RequestError;
use quorate_store::BodyError;

pub(super) const UNIMPLEMENTED: Status = Status::new(
    Code::Unimplemented,
    "this server has no such method: it has those of streams, subscription groups, projections, users, operations and monitoring",
);
pub(super) const NO_PROJECTIONS: Status = Status::new(
    Code::Unimplemented,
    "this node was started without projections (--run-projections); the lists that system projections make ($ce-, $et-, $streams, ...) are always there",
);
/// Without the accounts there is nobody to judge by.
pub(super) const NOT_READY: Status = Status::new(Code::Unavailable, "Server Is Not Ready");
pub(super) const TOO_BUSY: Status = Status::new(Code::Unavailable, "Server Is Too Busy");
pub(super) const UNAUTHENTICATED: Status = Status::new(Code::Unauthenticated, "Unauthenticated");
pub(super) const STOPPED: Status = Status::new(Code::Unavailable, "Server Is Not Ready");

/// A status, and trailers that say more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refused {
    pub status: Status,
    trailers: Vec<(&'static str, String)>,
}

impl From<Status> for Refused {
    fn from(status: Status) -> Self {
        Self { status, trailers: Vec::new() }
    }
}

impl From<RequestError> for Refused {
    fn from(error: RequestError) -> Self {
        let (code, message): (Code, Cow<'static, str>) = match &error {
            RequestError::NoLeader
            | RequestError::JoiningOtherCluster
            | RequestError::Replaying
            | RequestError::Stopped { .. } => (Code::Unavailable, "Server Is Not Ready".into()),
            RequestError::Overloaded => (Code::Unavailable, "Server Is Too Busy".into()),
            // It can't be told whether it happened; sent again, it happens once.
            RequestError::TimedOut | RequestError::LeaderChanged | RequestError::ChunkLost => {
                (Code::Aborted, format!("Operation timed out: {error}").into())
            }
            RequestError::TooLarge { .. } => (Code::InvalidArgument, error.to_string().into()),
            RequestError::NoSpace => (Code::ResourceExhausted, error.to_string().into()),
            RequestError::Rejected { .. } | RequestError::UnsupportedCommand => {
                (Code::FailedPrecondition, error.to_string().into())
            }
        };
        Status { code, message }.into()
    }
}

impl From<BodyError> for Refused {
    fn from(error: BodyError) -> Self {
        Status::with(Code::DataLoss, format!("an event can't be read: {error}")).into()
    }
}

impl Refused {
    pub fn told(exception: &'static str, code: Code, message: String) -> Self {
        Self {
            status: Status { code, message: message.into() },
            trailers: vec![("exception", exception.to_owned())],
        }
    }

    pub fn and(mut self, name: &'static str, value: impl ToString) -> Self {
        self.trailers.push((name, value.to_string()));
        self
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Status::with(Code::InvalidArgument, message.into()).into()
    }

    pub fn deleted(stream: &str) -> Self {
        let message = format!("Event stream '{stream}' is deleted.");
        Self::told("stream-deleted", Code::FailedPrecondition, message).and("stream-name", stream)
    }

    /// `expected` and `actual` are revisions, or what stands for none.
    pub fn unexpected(what: &str, stream: &str, expected: i64, actual: i64) -> Self {
        let message = format!(
            "{what} failed due to WrongExpectedVersion. Stream: {stream}, Expected version: {expected}, Actual version: {actual}"
        );
        Self::told("wrong-expected-version", Code::FailedPrecondition, message)
            .and("stream-name", stream)
            .and("expected-version", expected)
            .and("actual-version", actual)
    }

    pub fn lacks_metadata(name: &str) -> Self {
        let message = format!("Required Metadata Property '{name}' is missing");
        Self::told("missing-required-metadata-property", Code::InvalidArgument, message)
            .and("required-metadata-properties", "type,content-type")
    }

    pub fn append_too_large(bytes_max: usize) -> Self {
        let message = format!("Maximum Append Size of {bytes_max} Exceeded.");
        Self::told("maximum-append-size-exceeded", Code::InvalidArgument, message)
            .and("maximum-append-size", bytes_max)
    }

    /// Told as too many bytes are: clients know what to do about that.
    pub fn too_many_events(bytes_max: usize) -> Self {
        let mut refused = Self::append_too_large(bytes_max);
        let message =
            format!("Maximum Append Size of {EVENTS_PER_APPEND_MAX} events Exceeded: send them in several.");
        refused.status.message = message.into();
        refused
    }

    pub fn event_too_large(id: &str, bytes: usize, bytes_max: usize) -> Self {
        let message =
            format!("Event with Id: {id}, Size: {bytes} exceeds Maximum Append Event Size of {bytes_max}.");
        Self::told("maximum-append-event-size-exceeded", Code::InvalidArgument, message)
            .and("maximum-append-event-size", bytes_max)
            .and("event-id", id)
            .and("proposed-append-event-size", bytes)
    }

    pub fn access_denied() -> Self {
        Self::told("access-denied", Code::PermissionDenied, "Access Denied".to_owned())
    }

    /// A name that the server keeps for itself.
    pub fn reserved(stream: &str) -> Self {
        let message = format!("Access Denied: the server makes the stream '{stream}' itself");
        Self::told("access-denied", Code::PermissionDenied, message)
    }

    /// The name that clients know the error by, if it has one.
    pub fn exception(&self) -> Option<&str> {
        self.text("exception")
    }

    /// What a trailer says.
    pub fn text(&self, trailer: &str) -> Option<&str> {
        self.trailers.iter().find(|(name, _)| *name == trailer).map(|(_, value)| value.as_str())
    }

    fn put_trailers(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.trailers {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
    }

    /// The end of an answer that has begun.
    pub fn trailers(&self) -> HeaderMap {
        let mut trailers = grpc::trailers(&self.status);
        self.put_trailers(&mut trailers);
        trailers
    }

    /// An answer of nothing else.
    pub fn response(&self) -> Response<Body> {
        let mut response = grpc::response_status(&self.status);
        self.put_trailers(response.headers_mut());
        response
    }
}
