//! `POST /admin/skip-entry?index=N` has the cluster skip the log entry at which apply is paused. See "Apply is
//! paused" in `docs/troubleshooting.md`.
//!
//! [`BackupApi`](crate::backup::BackupApi) serves the endpoint, to the same users that may take a backup.

use ::http::{Response, StatusCode, Uri};
use quorate_member::MemberHandle;
use quorate_net::listener::{Body, TEXT, reply};
use quorate_replica::{LogIndex, RequestError};

/// The path of the endpoint.
pub const PATH: &str = "/admin/skip-entry";

/// Responds to an authorized request.
pub(crate) async fn respond(handle: &MemberHandle, uri: &Uri) -> Result<Response<Body>, RequestError> {
    let Some(index) = uri.query().and_then(|query| query.strip_prefix("index=")?.parse().ok()) else {
        return Ok(reply(
            StatusCode::BAD_REQUEST,
            TEXT,
            "the query must be index=N, where N is a log index\n",
        ));
    };
    tracing::warn!(index, "an operator requested to skip a log entry");
    match handle.skip_entry(LogIndex(index)).await {
        Ok(()) => Ok(reply(StatusCode::OK, TEXT, format!("skipped log entry {index}\n"))),
        Err(error @ RequestError::Rejected { .. }) => {
            Ok(reply(StatusCode::CONFLICT, TEXT, format!("{error}\n")))
        }
        Err(error) => Err(error),
    }
}
