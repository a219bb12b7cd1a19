//! What etcd 3 keeps in which bucket, as far as a copy of its data goes.
//!
//! `key`: each change by its revision, with a `KeyValue`; `lease`: leases by id (i64, big-endian), with a `Lease`; `meta`:
//! how far the log was applied and the keys are compacted; `auth`: whether clients are asked who they are; `authUsers` and
//! `authRoles`: messages of `authpb` by name. `members`: who they are. The rest is about alarms and versions.

use prost::Message;

/// All buckets, in order. etcd expects each to be there.
pub const BUCKETS: [&str; 10] =
    ["alarm", AUTH, ROLES, USERS, "cluster", KEYS, LEASES, MEMBERS, "members_removed", META];
pub const KEYS: &str = "key";
pub const LEASES: &str = "lease";
/// Members as JSON by their ids, in hexadecimal digits.
pub const MEMBERS: &str = "members";
pub const META: &str = "meta";
pub const AUTH: &str = "auth";
pub const ROLES: &str = "authRoles";
pub const USERS: &str = "authUsers";

/// Entries of [`AUTH`]: one byte, 1 or 0; and how often users and roles changed, u64, big-endian.
pub const AUTH_ENABLED: &[u8] = b"authEnabled";
pub const AUTH_REVISION: &[u8] = b"authRevision";

/// Entries of [`META`]. Log index and term are u64, big-endian.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub const TERM: &[u8] = b"term";
/// Since 3.6: the version whose form the database has, as text.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// The values of these are revisions as [`RevisionKey`]s are written. A compaction that was scheduled is finished at a start.
pub const COMPACT_SCHEDULED: &[u8] = b"scheduledCompactRev";
pub const COMPACT_FINISHED: &[u8] = b"finishedCompactRev";

/// Of the longest key.
pub const REVISION_KEY_BYTES: usize = 18;
const TOMBSTONE: u8 = b't';

/// A key of the bucket [`KEYS`]: a revision and the change's number within it, big-endian, with `_` between them. A delete's
/// has a `t` at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionKey {
    pub main: u64,
    pub sub: u64,
    pub is_delete: bool,
}

impl RevisionKey {
    /// `None`: the bytes are no such key.
    #[must_use]
    pub fn read(key: &[u8]) -> Option<Self> {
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

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.main.to_be_bytes());
        out.push(b'_');
        out.extend_from_slice(&self.sub.to_be_bytes());
        if self.is_delete {
            out.push(TOMBSTONE);
        }
    }

    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(REVISION_KEY_BYTES);
        self.write(&mut out);
        out
    }
}

/// A value of the bucket [`LEASES`].
#[derive(Clone, PartialEq, Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// In seconds, as it was granted.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}
