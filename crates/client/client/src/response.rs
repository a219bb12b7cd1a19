//! The response types of the client, and their conversion from the generated protobuf messages.
//!
//! Invariant: no generated type appears in the public API.

use bytes::Bytes;
use quorate_etcd3_wire::{etcdserverpb as pb, mvccpb};

/// Converts from a protobuf message. Unlike `From`, this trait is not part of the public API.
pub(crate) trait FromWire<W> {
    fn from_wire(wire: W) -> Self;
}

impl<W, T: FromWire<W>> FromWire<Option<W>> for Option<T> {
    fn from_wire(wire: Option<W>) -> Self {
        wire.map(T::from_wire)
    }
}

impl<W, T: FromWire<W>> FromWire<Vec<W>> for Vec<T> {
    fn from_wire(wire: Vec<W>) -> Self {
        wire.into_iter().map(T::from_wire).collect()
    }
}

/// Metadata that accompanies a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ResponseHeader {
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The ID of the member that responded.
    pub member_id: u64,
    /// The store's revision when the request was processed. For a write, this is the revision of the write.
    pub revision: i64,
    /// The Raft term of the member that responded.
    pub raft_term: u64,
}

impl FromWire<pb::ResponseHeader> for ResponseHeader {
    fn from_wire(wire: pb::ResponseHeader) -> Self {
        Self {
            cluster_id: wire.cluster_id,
            member_id: wire.member_id,
            revision: wire.revision,
            raft_term: wire.raft_term,
        }
    }
}

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision that last modified the key.
    pub mod_revision: i64,
    /// The number of writes since the key was created, starting at 1.
    pub version: i64,
    /// The value.
    pub value: Bytes,
    /// The ID of the lease that the key is attached to, or 0 for none.
    pub lease: i64,
}

impl FromWire<mvccpb::KeyValue> for KeyValue {
    fn from_wire(wire: mvccpb::KeyValue) -> Self {
        Self {
            key: wire.key,
            create_revision: wire.create_revision,
            mod_revision: wire.mod_revision,
            version: wire.version,
            value: wire.value,
            lease: wire.lease,
        }
    }
}

/// The response to a range read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RangeResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The matching keys, in the requested order.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit left out further matching keys.
    pub more: bool,
    /// The number of keys in the range, regardless of the limit and the revision filters.
    pub count: i64,
}

impl FromWire<pb::RangeResponse> for RangeResponse {
    fn from_wire(wire: pb::RangeResponse) -> Self {
        Self {
            header: FromWire::from_wire(wire.header),
            kvs: FromWire::from_wire(wire.kvs),
            more: wire.more,
            count: wire.count,
        }
    }
}

/// The response to a put.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PutResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The previous state of the key, if it existed and was requested.
    pub prev_kv: Option<KeyValue>,
}

impl FromWire<pb::PutResponse> for PutResponse {
    fn from_wire(wire: pb::PutResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), prev_kv: FromWire::from_wire(wire.prev_kv) }
    }
}

/// The response to a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DeleteRangeResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The number of deleted keys.
    pub deleted: i64,
    /// The deleted keys and their values, if they were requested.
    pub prev_kvs: Vec<KeyValue>,
}

impl FromWire<pb::DeleteRangeResponse> for DeleteRangeResponse {
    fn from_wire(wire: pb::DeleteRangeResponse) -> Self {
        Self {
            header: FromWire::from_wire(wire.header),
            deleted: wire.deleted,
            prev_kvs: FromWire::from_wire(wire.prev_kvs),
        }
    }
}

/// The response to a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CompactionResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
}

impl FromWire<pb::CompactionResponse> for CompactionResponse {
    fn from_wire(wire: pb::CompactionResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header) }
    }
}

/// A newly granted lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseGrantResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The lease ID.
    pub id: i64,
    /// The granted TTL in seconds, which may be longer than requested.
    pub ttl: i64,
    /// A legacy field of etcd's protocol. Failures are reported as an [`Error`](crate::Error) instead.
    pub error: String,
}

impl FromWire<pb::LeaseGrantResponse> for LeaseGrantResponse {
    fn from_wire(wire: pb::LeaseGrantResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), id: wire.id, ttl: wire.ttl, error: wire.error }
    }
}

/// The response to a lease renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseKeepAliveResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The lease ID.
    pub id: i64,
    /// The new TTL in seconds.
    pub ttl: i64,
}

impl FromWire<pb::LeaseKeepAliveResponse> for LeaseKeepAliveResponse {
    fn from_wire(wire: pb::LeaseKeepAliveResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), id: wire.id, ttl: wire.ttl }
    }
}

/// The response to a lease revocation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseRevokeResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
}

impl FromWire<pb::LeaseRevokeResponse> for LeaseRevokeResponse {
    fn from_wire(wire: pb::LeaseRevokeResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header) }
    }
}

/// The remaining lifetime of a lease, with the response header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseTimeToLiveResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The lease ID.
    pub id: i64,
    /// The remaining TTL in seconds, or -1 if the lease does not exist.
    pub ttl: i64,
    /// The TTL in seconds with which the lease was granted.
    pub granted_ttl: i64,
    /// The keys attached to the lease, if they were requested.
    pub keys: Vec<Bytes>,
}

impl FromWire<pb::LeaseTimeToLiveResponse> for LeaseTimeToLiveResponse {
    fn from_wire(wire: pb::LeaseTimeToLiveResponse) -> Self {
        Self {
            header: FromWire::from_wire(wire.header),
            id: wire.id,
            ttl: wire.ttl,
            granted_ttl: wire.granted_ttl,
            keys: wire.keys,
        }
    }
}

/// One lease in a list of leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseStatus {
    /// The lease ID.
    pub id: i64,
}

impl FromWire<pb::LeaseStatus> for LeaseStatus {
    fn from_wire(wire: pb::LeaseStatus) -> Self {
        Self { id: wire.id }
    }
}

/// A list of all leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseLeasesResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The leases.
    pub leases: Vec<LeaseStatus>,
}

impl FromWire<pb::LeaseLeasesResponse> for LeaseLeasesResponse {
    fn from_wire(wire: pb::LeaseLeasesResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), leases: FromWire::from_wire(wire.leases) }
    }
}

/// A member of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// The member ID.
    pub id: u64,
    /// The member's name. It may be empty until the member has started.
    pub name: String,
    /// The URLs at which the other members reach this member.
    pub peer_urls: Vec<String>,
    /// The URLs that the member advertises to clients. The list may be empty until the member has started.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which replicates the log but does not vote.
    pub is_learner: bool,
}

impl FromWire<pb::Member> for Member {
    fn from_wire(wire: pb::Member) -> Self {
        Self {
            id: wire.id,
            name: wire.name,
            peer_urls: wire.peer_ur_ls,
            client_urls: wire.client_ur_ls,
            is_learner: wire.is_learner,
        }
    }
}

/// The response to adding a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberAddResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The added member.
    pub member: Option<Member>,
    /// All members after the change.
    pub members: Vec<Member>,
}

impl FromWire<pb::MemberAddResponse> for MemberAddResponse {
    fn from_wire(wire: pb::MemberAddResponse) -> Self {
        Self {
            header: FromWire::from_wire(wire.header),
            member: FromWire::from_wire(wire.member),
            members: FromWire::from_wire(wire.members),
        }
    }
}

/// A list of the members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberListResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The members, including learners.
    pub members: Vec<Member>,
}

impl FromWire<pb::MemberListResponse> for MemberListResponse {
    fn from_wire(wire: pb::MemberListResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), members: FromWire::from_wire(wire.members) }
    }
}

/// An alarm and the member that it applies to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AlarmMember {
    /// The member ID.
    pub member_id: u64,
    /// The type of the alarm, as numbered in etcd's protocol: 1 is [`NoSpace`](crate::Alarm::NoSpace), and 2
    /// is [`Corrupt`](crate::Alarm::Corrupt).
    pub alarm: i32,
}

impl FromWire<pb::AlarmMember> for AlarmMember {
    fn from_wire(wire: pb::AlarmMember) -> Self {
        Self { member_id: wire.member_id, alarm: wire.alarm }
    }
}

/// A list of alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AlarmResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The alarms that are active, or that the request disarmed.
    pub alarms: Vec<AlarmMember>,
}

impl FromWire<pb::AlarmResponse> for AlarmResponse {
    fn from_wire(wire: pb::AlarmResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), alarms: FromWire::from_wire(wire.alarms) }
    }
}

/// The state of an etcd cluster downgrade. Quorate members always report that none is enabled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DowngradeInfo {
    /// Whether a downgrade is enabled.
    pub enabled: bool,
    /// The version to downgrade to, or an empty string.
    pub target_version: String,
}

impl FromWire<pb::DowngradeInfo> for DowngradeInfo {
    fn from_wire(wire: pb::DowngradeInfo) -> Self {
        Self { enabled: wire.enabled, target_version: wire.target_version }
    }
}

/// The hash of one member's keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HashKvResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The hash of the key history up to `hash_revision`.
    pub hash: u32,
    /// The revision at which the member's history was last compacted.
    pub compact_revision: i64,
    /// The revision up to which the hash was computed.
    pub hash_revision: i64,
}

impl FromWire<pb::HashKvResponse> for HashKvResponse {
    fn from_wire(wire: pb::HashKvResponse) -> Self {
        Self {
            header: FromWire::from_wire(wire.header),
            hash: wire.hash,
            compact_revision: wire.compact_revision,
            hash_revision: wire.hash_revision,
        }
    }
}

/// The status of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StatusResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The etcd version that the member reports.
    pub version: String,
    /// The size of the member's store in bytes.
    pub db_size: i64,
    /// The member ID of the leader, or 0 if the member knows of none.
    pub leader: u64,
    /// The member's commit index.
    pub raft_index: u64,
    /// The member's Raft term.
    pub raft_term: u64,
    /// The index of the last log entry that the member has applied.
    pub raft_applied_index: u64,
    /// Descriptions of current problems, such as active alarms.
    pub errors: Vec<String>,
    /// The bytes of the store that are in use. On Quorate members, this equals `db_size`.
    pub db_size_in_use: i64,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// The etcd storage version that the member reports.
    pub storage_version: String,
    /// The store's quota in bytes.
    pub db_size_quota: i64,
    /// The state of a cluster downgrade, if the member reports it.
    pub downgrade_info: Option<DowngradeInfo>,
}

impl FromWire<pb::StatusResponse> for StatusResponse {
    fn from_wire(wire: pb::StatusResponse) -> Self {
        Self {
            header: FromWire::from_wire(wire.header),
            version: wire.version,
            db_size: wire.db_size,
            leader: wire.leader,
            raft_index: wire.raft_index,
            raft_term: wire.raft_term,
            raft_applied_index: wire.raft_applied_index,
            errors: wire.errors,
            db_size_in_use: wire.db_size_in_use,
            is_learner: wire.is_learner,
            storage_version: wire.storage_version,
            db_size_quota: wire.db_size_quota,
            downgrade_info: FromWire::from_wire(wire.downgrade_info),
        }
    }
}

/// The state of authentication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AuthStatusResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision, which counts changes to users and roles.
    pub auth_revision: u64,
}

impl FromWire<pb::AuthStatusResponse> for AuthStatusResponse {
    fn from_wire(wire: pb::AuthStatusResponse) -> Self {
        Self {
            header: FromWire::from_wire(wire.header),
            enabled: wire.enabled,
            auth_revision: wire.auth_revision,
        }
    }
}

/// The roles of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AuthUserGetResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The names of the roles granted to the user.
    pub roles: Vec<String>,
}

impl FromWire<pb::AuthUserGetResponse> for AuthUserGetResponse {
    fn from_wire(wire: pb::AuthUserGetResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), roles: wire.roles }
    }
}

/// A list of all users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AuthUserListResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The user names.
    pub users: Vec<String>,
}

impl FromWire<pb::AuthUserListResponse> for AuthUserListResponse {
    fn from_wire(wire: pb::AuthUserListResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), users: wire.users }
    }
}

/// A list of all roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AuthRoleListResponse {
    /// The response header.
    pub header: Option<ResponseHeader>,
    /// The role names.
    pub roles: Vec<String>,
}

impl FromWire<pb::AuthRoleListResponse> for AuthRoleListResponse {
    fn from_wire(wire: pb::AuthRoleListResponse) -> Self {
        Self { header: FromWire::from_wire(wire.header), roles: wire.roles }
    }
}
