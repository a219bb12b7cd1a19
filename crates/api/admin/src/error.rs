//! Converts errors to the codes and responses of the admin API.

use http::{Response, StatusCode};
use quorate_admin_wire::{AdminError, ErrorBody, ErrorCode};
use quorate_net::listener::{Body, JSON, reply};
use quorate_net::passwords::HasherOverloaded;
use quorate_replica::{MembershipRejection, RequestError};
use serde::Serialize;

pub(crate) fn json_response(value: &impl Serialize) -> Response<Body> {
    reply(StatusCode::OK, JSON, serde_json::to_string(value).expect("a response is serializable") + "\n")
}

pub(crate) fn error_response(error: AdminError) -> Response<Body> {
    let status = StatusCode::from_u16(error.code.http_status()).expect("every code has a valid status");
    let mut response = json_response(&ErrorBody { error });
    *response.status_mut() = status;
    response
}

pub(crate) fn invalid(message: impl Into<String>) -> AdminError {
    ErrorCode::InvalidArgument.error(message)
}

pub(crate) fn hasher_overloaded(_: HasherOverloaded) -> AdminError {
    ErrorCode::Unavailable.error("too many passwords are being checked; retry later")
}

pub(crate) fn tables_locked() -> AdminError {
    ErrorCode::Unavailable.error("this member is stalled and cannot read its tables; use another member")
}

/// Converts the error of a proposal.
pub(crate) fn request_error(error: RequestError) -> AdminError {
    let code = match &error {
        RequestError::NoLeader => ErrorCode::NoQuorum,
        RequestError::NoSpace => ErrorCode::NoSpace,
        RequestError::ApplyPaused { .. } => ErrorCode::ApplyPaused,
        RequestError::TooLarge { .. } => ErrorCode::InvalidArgument,
        RequestError::Rejected { reason: MembershipRejection::NotFound } => ErrorCode::NotFound,
        RequestError::Rejected {
            reason:
                MembershipRejection::IdExists
                | MembershipRejection::NameExists
                | MembershipRejection::PeerUrlExists,
        } => ErrorCode::AlreadyExists,
        RequestError::Rejected { .. }
        | RequestError::RejectedByApply { .. }
        | RequestError::UnsupportedCommand => ErrorCode::Rejected,
        error if quorate_net::audit::is_outcome_unknown(error) => ErrorCode::OutcomeUnknown,
        _ => ErrorCode::Unavailable,
    };
    code.error(error.to_string())
}
