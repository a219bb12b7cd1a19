//! The JSON messages and error codes of the admin API (see `docs/admin-api.md`).
//!
//! Invariant: within `/quorate/v1/`, fields and error codes are only ever added. Readers ignore unknown fields.

#![forbid(unsafe_code)]

mod accounts;
mod cluster;
mod erasure;
mod error;

use serde::{Deserialize, Serialize};

pub use accounts::{
    AuthSetting, KeyAccess, KeyPermission, NewUser, RoleInfo, RoleUpdate, UserInfo, UserUpdate,
};
pub use cluster::{
    Alarm, AuditPage, AuditRecord, ClusterStatus, MemberReport, MemberState, MemberStatus, MembershipChange,
    Mode, NewMember,
};
pub use erasure::{ErasureState, ErasureStatus, MemberErasureStatus};
pub use error::{AdminError, ErrorBody, ErrorCode};

/// The prefix of all paths of the admin API.
pub const PREFIX: &str = "/quorate/v1/";
/// The scheme of an `Authorization` header that is signed with the key of a Colonies server's owner. The
/// challenge and the signature follow, separated by spaces.
pub const SIGNATURE_SCHEME: &str = "Colonies-Signature";

/// The response to `GET /quorate/v1/about`, which needs no authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    /// The version of Quorate.
    pub version: String,
    /// The value that a request to this member must sign. It is valid for one request.
    pub challenge: String,
    #[serde(default)]
    pub mode: Mode,
    /// The APIs that the member serves on TCP ports. Those of the port that responded come first.
    #[serde(default)]
    pub apis: Vec<ServedApi>,
}

/// An API and the port on which a member listens for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedApi {
    /// `etcd3`, `eventstore`, `etcd2`, `balsa` or `colonies`.
    pub name: String,
    pub port: u16,
    pub has_tls: bool,
    /// Whether the port that responded serves it. Clients may know that port by another number.
    pub is_this_port: bool,
}

/// Returns the text that the key of a Colonies server's owner signs. `target` is the path and the query.
///
/// The text is not valid base64, so its signature cannot pass as that of a Colonies message.
#[must_use]
pub fn signed_text(challenge: &str, method: &str, target: &str, body: &[u8]) -> String {
    format!("quorate-admin\n{challenge}\n{method}\n{target}\n{}", String::from_utf8_lossy(body))
}
