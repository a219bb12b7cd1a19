//! The etcd 3 buckets and entries that matter for copying its data.
//!
//! - `key`: one `KeyValue` per change, keyed by revision.
//! - `lease`: one `Lease` per lease, keyed by ID (i64, big-endian).
//! - `meta`: the applied log index and the compaction revision.
//! - `auth`: whether authentication is enabled.
//! - `authUsers` and `authRoles`: `authpb` messages, keyed by name.
//! - `members`: the cluster membership.
//!
//! The remaining buckets hold alarms and version information.

use prost::Message;

/// All bucket names, sorted. etcd expects each of them to exist.
pub const BUCKETS: [&str; 10] =
    ["alarm", AUTH, ROLES, USERS, "cluster", KEYS, LEASES, MEMBERS, "members_removed", META];
pub const KEYS: &str = "key";
pub const LEASES: &str = "lease";
/// The bucket of members: JSON values keyed by hexadecimal member ID.
pub const MEMBERS: &str = "members";
pub const META: &str = "meta";
pub const AUTH: &str = "auth";
pub const ROLES: &str = "authRoles";
pub const USERS: &str = "authUsers";

/// Keys in [`AUTH`]. The enabled flag is one byte, 1 or 0. The auth revision counts changes to users and
/// roles (u64, big-endian).
pub const AUTH_ENABLED: &[u8] = b"authEnabled";
pub const AUTH_REVISION: &[u8] = b"authRevision";

/// Keys in [`META`]. The log index and the term are big-endian u64 values.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub const TERM: &[u8] = b"term";
/// The key of the storage schema version, stored as text. It exists since etcd 3.6.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// Keys whose values are revisions encoded as [`RevisionKey`]s. etcd finishes a scheduled compaction at
/// startup.
pub const COMPACT_SCHEDULED: &[u8] = b"scheduledCompactRev";
pub const COMPACT_FINISHED: &[u8] = b"finishedCompactRev";

/// The maximum length of an encoded [`RevisionKey`].
pub const REVISION_KEY_BYTES: usize = 18;
const TOMBSTONE: u8 = b't';

/// A key in the [`KEYS`] bucket: the main revision and the sub-revision, both big-endian, separated by `_`.
/// The key of a deletion ends with `t`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionKey {
    pub main: u64,
    pub sub: u64,
    pub is_delete: bool,
}

impl RevisionKey {
    /// Decodes a revision key, or returns `None` if `key` is malformed.
    #[must_use]
    pub fn decode(key: &[u8]) -> Option<Self> {
        let (head, rest) = key.split_first_chunk::<17>()?;
        let is_delete = match rest {
            [] => false,
            [TOMBSTONE] => true,
            _ => return None,
        };
        let main = u64::from_be_bytes(head[..8].try_into().ok()?);
        let sub = u64::from_be_bytes(head[9..].try_into().ok()?);
        (head[8] == b'_').then_some(Self { main, sub, is_delete })
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.main.to_be_bytes());
        out.push(b'_');
        out.extend_from_slice(&self.sub.to_be_bytes());
        if self.is_delete {
            out.push(TOMBSTONE);
        }
    }

    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(REVISION_KEY_BYTES);
        self.encode(&mut out);
        out
    }
}

/// A value in the [`LEASES`] bucket.
#[derive(Clone, PartialEq, Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted TTL in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}
