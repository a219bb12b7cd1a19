//! The messages about the cluster and its members. IDs are hexadecimal, as etcd prints them.

use serde::{Deserialize, Serialize};

/// The command with which a member was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// `quorate start`.
    Start,
    Etcd2,
    Balsa,
    Colonies,
    EventStore,
    /// `quorate server`, `quorate dev` or an embedding program.
    #[default]
    #[serde(other)]
    Server,
}

impl Mode {
    /// Returns whether a new member asks to join when it starts, so that nothing has to add it first.
    #[must_use]
    pub fn members_join_by_themselves(self) -> bool {
        matches!(self, Self::Etcd2 | Self::Balsa | Self::EventStore)
    }
}

/// One member's view of its cluster, which it gives with or without a quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterStatus {
    pub cluster_id: String,
    /// The member that responded.
    pub member_id: String,
    pub mode: Mode,
    /// Whether a majority of the voters has just confirmed the leader. If not, the rest may be out of date.
    pub has_quorum: bool,
    pub leader_id: Option<String>,
    pub term: u64,
    /// Whether the etcd v3 and Event Store APIs require authentication.
    pub is_auth_enabled: bool,
    /// The members, sorted by name.
    pub members: Vec<MemberStatus>,
    pub alarms: Vec<Alarm>,
}

impl ClusterStatus {
    /// Returns the member with this name or ID.
    #[must_use]
    pub fn member(&self, name_or_id: &str) -> Option<&MemberStatus> {
        let named = self.members.iter().find(|member| member.name == name_or_id);
        named.or_else(|| self.members.iter().find(|member| member.id == name_or_id))
    }
}

/// An entry of the member list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    pub id: String,
    /// Empty for a member that was added through an etcd API and has not started.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
    pub is_leader: bool,
    pub state: MemberState,
    /// The member's own report, if it responded.
    pub report: Option<MemberReport>,
}

impl MemberStatus {
    /// Returns the name, or the ID if there is none.
    #[must_use]
    pub fn label(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }
}

/// The state of a member, as seen by the one that responded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    Up,
    /// It was added, and has never served clients.
    NotStarted,
    #[default]
    #[serde(other)]
    Unreachable,
}

/// What a member reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberReport {
    pub version: String,
    /// What keeps the member from serving normally.
    pub problem: Option<String>,
    pub commit_index: u64,
    pub applied_index: u64,
    /// The live data, which counts against the quota.
    pub data_bytes: u64,
    pub free_disk_bytes: Option<u64>,
}

/// An active alarm.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarm {
    pub member_id: String,
    /// The name, such as `NOSPACE`.
    pub kind: String,
    pub description: String,
}

/// The body of a request to add or replace a member. Addresses that are left out are those of the replaced
/// member, or else those of the responding member with `host` in place of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NewMember {
    pub name: String,
    pub host: Option<String>,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// The port of a Colonies server's own API, which is not among its client URLs.
    pub colonies_port: Option<u16>,
    pub is_learner: bool,
}

/// The result of a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MembershipChange {
    pub removed: Option<MemberStatus>,
    /// The member that was added or promoted. It is absent where members join by themselves.
    pub member: Option<MemberStatus>,
    /// The shell command that starts the new member.
    pub start_command: Option<String>,
    /// What else the operator has to do or know.
    pub notes: Vec<String>,
}

/// One line of a member's audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditRecord {
    /// The time in UTC, in the format of RFC 3339 with microseconds. Times sort as strings.
    pub time: String,
    /// The name of the member that received the request.
    pub member: String,
    /// The authenticated user or Colonies identity.
    pub user: Option<String>,
    /// The common name of the client's certificate.
    pub certificate: Option<String>,
    /// The client's address.
    pub address: String,
    pub api: String,
    /// What was done, such as `member.remove`.
    pub action: String,
    /// What it was done to.
    pub object: String,
    /// `done`, or `unknown` if the request ended before its result was known.
    pub outcome: String,
}

/// The response to `GET /quorate/v1/audit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditPage {
    /// The most recent matching records, oldest first.
    pub records: Vec<AuditRecord>,
}
