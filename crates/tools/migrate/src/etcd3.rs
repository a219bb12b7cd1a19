//! Reads etcd 3 keys from a snapshot, or from the data directory of a stopped member.
//!
//! Changes are streamed in revision order, so a large database is never held in memory. If etcd was killed,
//! its database may lag behind its log. Such a directory is rejected, because no acknowledged write may be
//! omitted.

mod members;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::{Message, Oneof};
use quorate_bolt::etcd::{
    AUTH, AUTH_ENABLED, COMPACT_FINISHED, COMPACT_SCHEDULED, CONSISTENT_INDEX, KEYS, LEASES, Lease, META,
    ROLES, RevisionKey, USERS,
};
use quorate_bolt::read::{Database, FileSource, TreeCursor};
use quorate_bolt::snapshot;
use quorate_etcd3_wire::authpb;
use quorate_etcd3_wire::etcdserverpb::{CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest};
use quorate_etcd3_wire::mvccpb::KeyValue;

use crate::error::{Corruption, Error};
use crate::etcd2::{in_use, wal};

pub use members::{Etcd3Member, WalOwner, has_log, last_revision};

/// One change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    pub revision: u64,
    /// The sub-revision, which orders the changes within a revision.
    pub sub: u32,
    pub key: Bytes,
    /// The new state of the key, or `None` if it was deleted.
    pub put: Option<KeyVersion>,
}

/// The state of a key after a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    pub create_revision: u64,
    pub version: u64,
    /// The lease ID, or 0 for none. The lease may have ended since.
    pub lease: i64,
    pub value: Bytes,
}

/// The users, roles and authentication state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AuthState {
    /// Whether authentication is enabled.
    pub enabled: bool,
    pub users: Vec<authpb::User>,
    pub roles: Vec<authpb::Role>,
}

/// An open etcd 3 database, with a cursor over its changes.
#[derive(Debug)]
pub struct Etcd3Data {
    file: PathBuf,
    database: Database<FileSource>,
    changes: TreeCursor,
    /// The leases, as pairs of ID and TTL in seconds.
    pub leases: Vec<(i64, i64)>,
    /// The compaction revision. Versions superseded at or before it may be missing.
    pub compacted: u64,
    pub auth: AuthState,
    /// The members of the source cluster, sorted by name.
    pub members: Vec<Etcd3Member>,
    /// The member that owns the data directory, or `None` for a snapshot.
    pub owner: Option<WalOwner>,
    /// Whether the log contains only the initial members, as after `etcdutl snapshot restore`. The cluster has
    /// then written nothing to this directory.
    pub is_unstarted: bool,
    /// Warnings for the user about skipped data, one sentence each.
    pub notes: Vec<String>,
}

/// The part of a log entry that shows whether it modifies the database. A v2 API request matches none of the
/// variants.
#[derive(Clone, PartialEq, Message)]
struct RaftRequest {
    #[prost(
        oneof = "Mutation",
        tags = "4, 5, 6, 7, 8, 9, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204"
    )]
    mutation: Option<Mutation>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Mutation {
    #[prost(bytes = "bytes", tag = "4")]
    Put(Bytes),
    #[prost(bytes = "bytes", tag = "5")]
    DeleteRange(Bytes),
    #[prost(bytes = "bytes", tag = "6")]
    Txn(Bytes),
    #[prost(message, tag = "7")]
    Compaction(CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(LeaseRevokeRequest),
    #[prost(bytes = "bytes", tag = "1000")]
    AuthEnable(Bytes),
    #[prost(bytes = "bytes", tag = "1011")]
    AuthDisable(Bytes),
    #[prost(bytes = "bytes", tag = "1100")]
    UserAdd(Bytes),
    #[prost(bytes = "bytes", tag = "1101")]
    UserDelete(Bytes),
    #[prost(bytes = "bytes", tag = "1103")]
    UserChangePassword(Bytes),
    #[prost(bytes = "bytes", tag = "1104")]
    UserGrantRole(Bytes),
    #[prost(bytes = "bytes", tag = "1105")]
    UserRevokeRole(Bytes),
    #[prost(bytes = "bytes", tag = "1200")]
    RoleAdd(Bytes),
    #[prost(bytes = "bytes", tag = "1201")]
    RoleDelete(Bytes),
    #[prost(bytes = "bytes", tag = "1203")]
    RoleGrantPermission(Bytes),
    #[prost(bytes = "bytes", tag = "1204")]
    RoleRevokePermission(Bytes),
}

/// The entry type of a command, as opposed to a membership change.
const ENTRY_NORMAL: i32 = 0;

/// Opens a file written by `etcdctl snapshot save`. If `verify_checksum` is false, its checksum may be
/// missing or wrong.
pub fn snapshot(file: &Path, verify_checksum: bool) -> Result<Etcd3Data, Error> {
    let database = snapshot::open(file, verify_checksum).map_err(Error::database(file))?;
    Etcd3Data::new(file, database)
}

/// Returns the path of the database within a data directory.
fn database_path(dir: &Path) -> PathBuf {
    let member = dir.join("member");
    let member = if member.is_dir() { member } else { dir.to_owned() };
    member.join("snap").join("db")
}

/// Opens the data directory of a stopped etcd 3. `wal` is the WAL directory, if etcd used a separate one.
pub fn open_data_dir(dir: &Path, wal: Option<&Path>) -> Result<Etcd3Data, Error> {
    let file = database_path(dir);
    if !file.is_file() {
        return Err(Error::NoKeys { dir: dir.to_owned() });
    }
    let member_dir = file.parent().and_then(Path::parent).unwrap_or(dir);
    let default_wal = member_dir.join("wal");
    let wal_dir = wal.unwrap_or(&default_wal);
    in_use::ensure_not_in_use(wal_dir)?;
    let database = snapshot::open(&file, false).map_err(Error::database(&file))?;
    let mut keys = Etcd3Data::new(&file, database)?;
    let applied = keys.meta_u64(CONSISTENT_INDEX)?;
    let log = wal::read(wal_dir, applied, &mut keys.notes)?;
    keys.owner = log.owner;
    // A restore by etcdctl 3.4 leaves the members of the old cluster in the database. etcd ignores them, and
    // takes its members from the log and the v2 store.
    if let Some(initial_members) = members::unstarted_members(&log) {
        (keys.members, keys.is_unstarted) = (initial_members, true);
    } else if keys.members.len() > 1
        && let Some(current) = crate::etcd2::member_ids(member_dir, wal_dir)
    {
        keys.members.retain(|member| current.contains(&member.id));
    }
    let is_missing = |request: RaftRequest| request.mutation.is_some_and(|change| !keys.reflects(&change));
    let missing = log.entries.iter().filter(|entry| {
        entry.index > applied
            && entry.kind == ENTRY_NORMAL
            && RaftRequest::decode(&entry.data[..]).is_ok_and(is_missing)
    });
    match missing.count() {
        0 => Ok(keys),
        missing => Err(Error::DatabaseBehindLog { file, missing }),
    }
}

/// Decodes all values of a small bucket, or returns none if the bucket does not exist. `what` names a value
/// in error messages.
fn decode_bucket_values<T, E: ToString>(
    database: &Database<FileSource>,
    file: &Path,
    bucket: &str,
    what: &'static str,
    decode: impl Fn(Bytes) -> Result<T, E>,
) -> Result<Vec<T>, Error> {
    let (mut all, to_error) = (Vec::new(), Error::database(file));
    let Some(bucket) = database.bucket(bucket.as_bytes()).map_err(&to_error)? else { return Ok(all) };
    let mut cursor = TreeCursor::new(bucket);
    while let Some(entry) = cursor.next(database).map_err(&to_error)? {
        all.push(decode(entry.value).map_err(|error| Corruption::malformed(what, error).at(file, 0))?);
    }
    Ok(all)
}

/// Returns a cursor at the first change.
fn changes(database: &Database<FileSource>, file: &Path) -> Result<TreeCursor, Error> {
    let changes = database.bucket(KEYS.as_bytes()).map_err(Error::database(file))?;
    changes.map(TreeCursor::new).ok_or_else(|| Error::NoBucket { file: file.to_owned() })
}

impl Etcd3Data {
    fn new(file: &Path, database: Database<FileSource>) -> Result<Self, Error> {
        let changes = changes(&database, file)?;
        let leases = decode_bucket_values(&database, file, LEASES, "a lease", Lease::decode)?;
        let leases = leases.into_iter().map(|lease| (lease.id, lease.ttl)).collect();
        let auth = AuthState {
            enabled: false,
            users: decode_bucket_values(&database, file, USERS, "a user", Message::decode)?,
            roles: decode_bucket_values(&database, file, ROLES, "a role", Message::decode)?,
        };
        let mut keys = Self {
            file: file.to_owned(),
            changes,
            leases,
            compacted: 0,
            auth,
            members: members::members(&database, file)?,
            owner: None,
            is_unstarted: false,
            notes: Vec::new(),
            database,
        };
        keys.auth.enabled = keys.bucket_value(AUTH, AUTH_ENABLED)?.is_some_and(|value| value[..] == [1]);
        for name in [COMPACT_SCHEDULED, COMPACT_FINISHED] {
            let revision = keys.bucket_value(META, name)?.and_then(|value| RevisionKey::decode(&value));
            keys.compacted = keys.compacted.max(revision.map_or(0, |revision| revision.main));
        }
        Ok(keys)
    }

    /// Returns whether the database already reflects `change`. etcd 3.4 persists these changes without
    /// advancing its consistent index.
    fn reflects(&self, change: &Mutation) -> bool {
        let has_lease = |lease_id| self.leases.iter().any(|(id, _)| *id == lease_id);
        match change {
            Mutation::Compaction(CompactionRequest { revision, .. }) => *revision <= self.compacted as i64,
            Mutation::LeaseGrant(LeaseGrantRequest { id, .. }) => has_lease(*id),
            Mutation::LeaseRevoke(LeaseRevokeRequest { id }) => !has_lease(*id),
            Mutation::AuthEnable(_) => self.auth.enabled,
            _ => false,
        }
    }

    fn bucket_value(&self, bucket: &str, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let to_error = Error::database(&self.file);
        let Some(bucket) = self.database.bucket(bucket.as_bytes()).map_err(&to_error)? else {
            return Ok(None);
        };
        let mut cursor = TreeCursor::new(bucket);
        while let Some(entry) = cursor.next(&self.database).map_err(&to_error)? {
            if entry.key == name {
                return Ok(Some(entry.value));
            }
        }
        Ok(None)
    }

    /// Returns an integer from the [`META`] bucket, or 0 if it is absent.
    fn meta_u64(&self, name: &'static [u8]) -> Result<u64, Error> {
        let value = self.bucket_value(META, name)?;
        Ok(value.and_then(|value| Some(u64::from_be_bytes(*value.first_chunk()?))).unwrap_or(0))
    }

    /// Moves the cursor back to the first change.
    pub fn rewind(&mut self) -> Result<(), Error> {
        self.changes = changes(&self.database, &self.file)?;
        Ok(())
    }

    /// Returns the next change, or `None` after the last one.
    pub fn next_change(&mut self) -> Result<Option<KeyChange>, Error> {
        let entry = loop {
            match self.changes.next(&self.database).map_err(Error::database(&self.file))? {
                None => return Ok(None),
                // `--bump-revision` leaves an empty record at the new revision, which it marks as compacted.
                Some(entry) if entry.value.is_empty() => {}
                Some(entry) => break entry,
            }
        };
        let malformed = |what, reason: String| Corruption::malformed(what, reason).at(&self.file, 0);
        let revision_key = RevisionKey::decode(&entry.key).ok_or_else(|| {
            malformed("a revision", format!("{:02x?}", &entry.key[..entry.key.len().min(18)]))
        })?;
        let number =
            |what, number: i64| u64::try_from(number).map_err(|error| malformed(what, error.to_string()));
        let sub =
            u32::try_from(revision_key.sub).map_err(|error| malformed("a revision", error.to_string()))?;
        let kv = KeyValue::decode(entry.value).map_err(|error| malformed("a key", error.to_string()))?;
        let put = if revision_key.is_delete {
            None
        } else {
            let (create, version) =
                (number("a revision", kv.create_revision)?, number("a version", kv.version)?);
            Some(KeyVersion { create_revision: create, version, lease: kv.lease, value: kv.value })
        };
        Ok(Some(KeyChange { revision: revision_key.main, sub, key: kv.key, put }))
    }
}
