//! Why a call was refused, in the words and by the numbers that clients know.

use quorate_models::jobs::{AccessDenied, JobsRejection};
use quorate_net::HttpStatus as _;
use quorate_replica::RequestError;

/// An HTTP status, which stands in the answer's body, too, and a message for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refused {
    pub status: u16,
    pub message: String,
}

impl Refused {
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

impl From<AccessDenied> for Refused {
    fn from(denied: AccessDenied) -> Self {
        Self::new(403, denied.to_string())
    }
}

impl From<RequestError> for Refused {
    fn from(error: RequestError) -> Self {
        Self::new(error.http_status().as_u16(), error.to_string())
    }
}

/// What became of a command that changed nothing.
pub(super) enum Failure {
    Refused(JobsRejection),
    /// Said by the member, or on the way.
    Other(Refused),
}

impl Failure {
    /// As clients are told; `say` has the words of the call, where it has some of its own.
    pub fn say(self, say: impl FnOnce(&JobsRejection) -> Option<Refused>) -> Refused {
        match self {
            Self::Other(refused) => refused,
            Self::Refused(JobsRejection::Denied(denied)) => denied.into(),
            Self::Refused(refusal) => say(&refusal).unwrap_or_else(|| usual(&refusal)),
        }
    }
}

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        failure.say(|_| None)
    }
}

fn usual(refusal: &JobsRejection) -> Refused {
    let status = match refusal {
        JobsRejection::NoOwner => 503,
        JobsRejection::NotOwner | JobsRejection::NotAnExecutor | JobsRejection::AnotherOwner => 403,
        JobsRejection::NotFound(_) | JobsRejection::NoProcess | JobsRejection::NoGraph | JobsRejection::NoChannel => 404,
        JobsRejection::InUse(_) => 409,
        JobsRejection::ColonyFull(_) => 429,
        _ => 400,
    };
    Refused::new(status, refusal.to_string())
}
