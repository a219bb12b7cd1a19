//! Maps request errors to HTTP status codes, for APIs whose protocol defines no error codes of its own.

use http::StatusCode;
use quorate_replica::RequestError;

use crate::listener::BodyError;

/// An error that has a corresponding HTTP status code.
pub trait HttpStatus {
    /// Returns the status code with which to report this error.
    fn http_status(&self) -> StatusCode;
}

impl HttpStatus for RequestError {
    fn http_status(&self) -> StatusCode {
        match self {
            // The request may or may not have been applied.
            Self::LeaderChanged | Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::NoLeader
            | Self::JoiningOtherCluster
            | Self::Overloaded
            | Self::ChunkLost
            | Self::Replaying
            | Self::ApplyPaused { .. }
            | Self::Stopped { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Self::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::RejectedByApply { .. } => StatusCode::UNPROCESSABLE_ENTITY,
            Self::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
            Self::Rejected { .. } | Self::UnsupportedCommand => StatusCode::CONFLICT,
        }
    }
}

impl HttpStatus for BodyError {
    fn http_status(&self) -> StatusCode {
        match self {
            Self::Incomplete(_) => StatusCode::BAD_REQUEST,
            Self::TooLong { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::OverBudget { .. } => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}
