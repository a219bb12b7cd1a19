//! The subset of the etcd 2 and 3 protobuf messages that is needed to rebuild the tree. Strings are decoded
//! as bytes, because Go does not validate UTF-8.

use prost::Message;

/// The content of a WAL frame.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Record {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(uint32, tag = "2")]
    pub crc: u32,
    #[prost(bytes = "vec", optional, tag = "3")]
    pub data: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HardState {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub vote: u64,
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// A Raft log entry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    /// The entry type: 0 is a command; 1 and 2 are membership changes.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "vec", optional, tag = "4")]
    pub data: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfChange {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The change type: 0 adds a voter, 1 removes a member, 2 updates a member, 3 adds a learner.
    #[prost(int32, tag = "2")]
    pub kind: i32,
    #[prost(uint64, tag = "3")]
    pub node: u64,
    #[prost(bytes = "vec", optional, tag = "4")]
    pub context: Option<Vec<u8>>,
}

/// A v2 API request.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub method: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub path: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub value: Vec<u8>,
    #[prost(bool, tag = "5")]
    pub dir: bool,
    #[prost(bytes = "vec", tag = "6")]
    pub previous_value: Vec<u8>,
    #[prost(uint64, tag = "7")]
    pub previous_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub previous_exist: Option<bool>,
    /// The expiration time in nanoseconds since the Unix epoch, or 0 for none.
    #[prost(int64, tag = "9")]
    pub expiration: i64,
    #[prost(bool, tag = "12")]
    pub recursive: bool,
    /// For a SYNC request, the time up to which nodes expire.
    #[prost(int64, tag = "15")]
    pub time: i64,
    #[prost(bool, optional, tag = "17")]
    pub refresh: Option<bool>,
}

/// The envelope in which etcd 3.x stores its requests.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct InternalRequest {
    #[prost(message, optional, tag = "2")]
    pub v2: Option<Request>,
    #[prost(bytes = "vec", optional, tag = "4")]
    pub put: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "6")]
    pub txn: Option<Vec<u8>>,
    #[prost(message, optional, tag = "1300")]
    pub cluster_version: Option<ClusterVersionSet>,
    #[prost(message, optional, tag = "1301")]
    pub member_attributes: Option<MemberAttributesSet>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClusterVersionSet {
    #[prost(string, tag = "1")]
    pub version: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberAttributesSet {
    #[prost(uint64, tag = "1")]
    pub member: u64,
}

/// A snapshot file.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub crc: u32,
    #[prost(bytes = "vec", optional, tag = "2")]
    pub data: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Snapshot {
    /// The store as JSON.
    #[prost(bytes = "vec", optional, tag = "1")]
    pub data: Option<Vec<u8>>,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotMetadata {
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
}
