//! What became of a request, in HTTP: for faces whose protocol has no other words for it.

use http::StatusCode;
use quorate_replica::RequestError;

use crate::listener::BodyFault;

/// Why something was not answered, as HTTP tells it.
pub trait HttpStatus {
    fn http_status(&self) -> StatusCode;
}

impl HttpStatus for RequestError {
    fn http_status(&self) -> StatusCode {
        match self {
            // It can't be told whether it happened.
            Self::LeaderChanged | Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::NoLeader
            | Self::JoiningOtherCluster
            | Self::Overloaded
            | Self::ChunkLost
            | Self::Replaying
            | Self::Stopped { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Self::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
            Self::Rejected { .. } | Self::UnsupportedCommand => StatusCode::CONFLICT,
        }
    }
}

impl HttpStatus for BodyFault {
    fn http_status(&self) -> StatusCode {
        match self {
            Self::Broken(_) => StatusCode::BAD_REQUEST,
            Self::TooLong { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NoRoom { .. } => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}
