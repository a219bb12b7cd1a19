//! Why a call was refused, in the words and by the numbers that clients know.

use quorate_models::jobs::{Denied, Refusal};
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

impl From<Denied> for Refused {
    fn from(denied: Denied) -> Self {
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
    Refused(Refusal),
    /// Said by the member, or on the way.
    Other(Refused),
}

impl Failure {
    /// As clients are told; `say` has the words of the call, where it has some of its own.
    pub fn say(self, say: impl FnOnce(&Refusal) -> Option<Refused>) -> Refused {
        match self {
            Self::Other(refused) => refused,
            Self::Refused(Refusal::Denied(denied)) => denied.into(),
            Self::Refused(refusal) => say(&refusal).unwrap_or_else(|| usual(&refusal)),
        }
    }
}

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        failure.say(|_| None)
    }
}

fn usual(refusal: &Refusal) -> Refused {
    let status = match refusal {
        Refusal::NoOwner => 503,
        Refusal::NotYours | Refusal::NotAnExecutor | Refusal::AnotherOwner => 403,
        Refusal::Missing(_) | Refusal::NoProcess | Refusal::NoGraph | Refusal::NoChannel => 404,
        Refusal::InUse(_) => 409,
        Refusal::Full(_) => 429,
        _ => 400,
    };
    Refused::new(status, refusal.to_string())
}
