//! Request errors, with the status codes and messages that Colonies clients expect.

use quorate_models::jobs::{AccessDenied, JobsRejection};
use quorate_net::HttpStatus as _;
use quorate_net::listener::BodyError;
use quorate_replica::RequestError;

const SIZE_ADVICE: &str = "pass large data as files, or raise the server's limit (COLONIES_REQUEST_BYTES)";

/// An error response: an HTTP status, which is repeated in the body, and a human-readable message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ColoniesError {
    pub status: u16,
    pub message: String,
}

impl ColoniesError {
    pub fn new(status: u16, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(404, message)
    }
}

impl From<AccessDenied> for ColoniesError {
    fn from(denied: AccessDenied) -> Self {
        Self::new(403, denied.to_string())
    }
}

impl From<RequestError> for ColoniesError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::TooLarge { .. } => Self::new(413, format!("{error}; {SIZE_ADVICE}")),
            _ => Self::new(error.http_status().as_u16(), error.to_string()),
        }
    }
}

impl From<BodyError> for ColoniesError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLong { .. } => Self::new(413, format!("{error}; {SIZE_ADVICE}")),
            _ => Self::new(error.http_status().as_u16(), error.to_string()),
        }
    }
}

/// The reason why a proposed command did not succeed.
pub(super) enum ProposalError {
    Rejected(JobsRejection),
    /// The member could not process the proposal.
    Other(ColoniesError),
}

impl ProposalError {
    /// Converts this to the client's error. `specific` supplies the request-specific error for a rejection,
    /// if there is one.
    pub fn into_error_with(
        self,
        specific: impl FnOnce(&JobsRejection) -> Option<ColoniesError>,
    ) -> ColoniesError {
        match self {
            Self::Other(error) => error,
            Self::Rejected(JobsRejection::Denied(denied)) => denied.into(),
            Self::Rejected(rejection) => specific(&rejection).unwrap_or_else(|| default_error(&rejection)),
        }
    }
}

impl From<ProposalError> for ColoniesError {
    fn from(failure: ProposalError) -> Self {
        failure.into_error_with(|_| None)
    }
}

fn default_error(rejection: &JobsRejection) -> ColoniesError {
    let status = match rejection {
        JobsRejection::NoOwner | JobsRejection::ColonyRemovalPending => 503,
        JobsRejection::NotOwner | JobsRejection::NotAnExecutor | JobsRejection::AnotherOwner => 403,
        JobsRejection::NotFound(_)
        | JobsRejection::NoProcess
        | JobsRejection::NoGraph
        | JobsRejection::NoChannel => 404,
        JobsRejection::InUse(_) => 409,
        JobsRejection::ColonyFull(_)
        | JobsRejection::TooManyObjects { .. }
        | JobsRejection::MemoryFull { .. }
        | JobsRejection::TooManyNonces => 429,
        _ => 400,
    };
    ColoniesError::new(status, rejection.to_string())
}
