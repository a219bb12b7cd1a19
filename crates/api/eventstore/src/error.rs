//! Request errors, with the messages and trailers that Event Store clients expect.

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
    "unknown method; this server implements streams, persistent subscriptions, projections, users, \
     operations and monitoring",
);
pub(super) const NO_PROJECTIONS: Status = Status::new(
    Code::Unimplemented,
    "this node was started without user-defined projections (--run-projections); the system projections \
     are always available",
);
/// Returned while there are no accounts against which to authenticate, among other cases.
pub(super) const NOT_READY: Status = Status::new(Code::Unavailable, "Server Is Not Ready");
pub(super) const TOO_BUSY: Status = Status::new(Code::Unavailable, "Server Is Too Busy");
pub(super) const UNAUTHENTICATED: Status = Status::new(Code::Unauthenticated, "Unauthenticated");
pub(super) const STOPPED: Status = Status::new(Code::Unavailable, "Server Is Not Ready");
/// Replaces the message of [`RequestError::NoSpace`], which recommends deletes. Deleting a stream is an append.
const NO_SPACE: &str = "no space is left on the disk, so appends and deletions of streams are rejected; add disk \
    space, or start a scavenge (POST /admin/scavenge) to free the space of events that are already deleted";

/// A gRPC status, with trailers that give details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EventStoreError {
    pub status: Status,
    trailers: Vec<(&'static str, String)>,
}

impl From<Status> for EventStoreError {
    fn from(status: Status) -> Self {
        Self { status, trailers: Vec::new() }
    }
}

impl From<RequestError> for EventStoreError {
    fn from(error: RequestError) -> Self {
        let (code, message): (Code, Cow<'static, str>) = match &error {
            RequestError::NoLeader
            | RequestError::JoiningOtherCluster
            | RequestError::Replaying
            | RequestError::Stopped { .. } => (Code::Unavailable, "Server Is Not Ready".into()),
            RequestError::Overloaded => (Code::Unavailable, "Server Is Too Busy".into()),
            // The outcome is unknown. Retrying is safe, because appends are idempotent.
            RequestError::TimedOut | RequestError::LeaderChanged | RequestError::ChunkLost => {
                (Code::Aborted, format!("Operation timed out: {error}").into())
            }
            RequestError::ApplyPaused { .. } => (Code::Unavailable, error.to_string().into()),
            RequestError::TooLarge { .. } | RequestError::RejectedByApply { .. } => {
                (Code::InvalidArgument, error.to_string().into())
            }
            RequestError::NoSpace => (Code::ResourceExhausted, NO_SPACE.into()),
            RequestError::Rejected { .. } | RequestError::UnsupportedCommand => {
                (Code::FailedPrecondition, error.to_string().into())
            }
        };
        Status { code, message }.into()
    }
}

impl From<BodyError> for EventStoreError {
    fn from(error: BodyError) -> Self {
        Status::with(Code::DataLoss, format!("cannot read an event: {error}")).into()
    }
}

impl EventStoreError {
    pub fn with_exception(exception: &'static str, code: Code, message: String) -> Self {
        Self {
            status: Status { code, message: message.into() },
            trailers: vec![("exception", exception.to_owned())],
        }
    }

    pub fn with_trailer(mut self, name: &'static str, value: impl ToString) -> Self {
        self.trailers.push((name, value.to_string()));
        self
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Status::with(Code::InvalidArgument, message.into()).into()
    }

    pub fn deleted(stream: &str) -> Self {
        let message = format!("Event stream '{stream}' is deleted.");
        Self::with_exception("stream-deleted", Code::FailedPrecondition, message)
            .with_trailer("stream-name", stream)
    }

    /// Returns a wrong-expected-version error. `expected` and `actual` are revisions, or the negative values
    /// for special states.
    pub fn wrong_expected_version(operation: &str, stream: &str, expected: i64, actual: i64) -> Self {
        let message = format!(
            "{operation} failed due to WrongExpectedVersion. Stream: {stream}, Expected version: {expected}, Actual version: {actual}"
        );
        Self::with_exception("wrong-expected-version", Code::FailedPrecondition, message)
            .with_trailer("stream-name", stream)
            .with_trailer("expected-version", expected)
            .with_trailer("actual-version", actual)
    }

    pub fn missing_metadata(name: &str) -> Self {
        let message = format!("Required Metadata Property '{name}' is missing");
        Self::with_exception("missing-required-metadata-property", Code::InvalidArgument, message)
            .with_trailer("required-metadata-properties", "type,content-type")
    }

    pub fn append_too_large(bytes_max: usize) -> Self {
        let message = format!("Maximum Append Size of {bytes_max} Exceeded.");
        Self::with_exception("maximum-append-size-exceeded", Code::InvalidArgument, message)
            .with_trailer("maximum-append-size", bytes_max)
    }

    /// Returns the error for too many events. It is not a size error, for which clients would replace the
    /// message with one that names the limit in bytes.
    pub fn too_many_events() -> Self {
        Self::invalid(format!(
            "an append may have at most {EVENTS_PER_APPEND_MAX} events; split them into several appends"
        ))
    }

    pub fn event_too_large(id: &str, bytes: usize, bytes_max: usize) -> Self {
        let message =
            format!("Event with Id: {id}, Size: {bytes} exceeds Maximum Append Event Size of {bytes_max}.");
        Self::with_exception("maximum-append-event-size-exceeded", Code::InvalidArgument, message)
            .with_trailer("maximum-append-event-size", bytes_max)
            .with_trailer("event-id", id)
            .with_trailer("proposed-append-event-size", bytes)
    }

    pub fn access_denied() -> Self {
        Self::with_exception("access-denied", Code::PermissionDenied, "Access Denied".to_owned())
    }

    /// Returns the error for a write to a stream that the server generates.
    pub fn reserved(stream: &str) -> Self {
        let message = format!("Access Denied: the stream '{stream}' is generated by the server");
        Self::with_exception("access-denied", Code::PermissionDenied, message)
    }

    /// Returns the exception name by which clients identify the error, if it has one.
    pub fn exception(&self) -> Option<&str> {
        self.trailer("exception")
    }

    /// Returns the value of a trailer.
    pub fn trailer(&self, key: &str) -> Option<&str> {
        self.trailers.iter().find(|(name, _)| *name == key).map(|(_, value)| value.as_str())
    }

    fn put_trailers(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.trailers {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
    }

    /// Returns the trailers that end a response that has already started.
    pub fn trailers(&self) -> HeaderMap {
        let mut trailers = grpc::trailers(&self.status);
        self.put_trailers(&mut trailers);
        trailers
    }

    /// Returns a response that consists only of this error.
    pub fn response(&self) -> Response<Body> {
        let mut response = grpc::response_status(&self.status);
        self.put_trailers(response.headers_mut());
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_error_recommends_a_scavenge_and_not_deletions() {
        let Status { code, message } = EventStoreError::from(RequestError::NoSpace).status;
        assert_eq!(code, Code::ResourceExhausted);
        assert!(message.contains("scavenge") && !message.contains("still work"), "{message}");
    }
}
