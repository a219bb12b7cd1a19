//! The keys of etcd 3: from a snapshot, or from the data folder of a stopped one.
//!
//! Changes come one by one, in the order of their revisions: a large database is never in memory. A folder's database lags
//! behind its log where that etcd was killed; then it is refused, for nothing that was acknowledged may be left out.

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

use crate::error::{Error, Fault};
use crate::etcd2::{in_use, wal};

pub use members::{Member, Owner, has_log, last_revision};

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub revision: u64,
    /// Its number within the revision.
    pub sub: u32,
    pub key: Bytes,
    /// `None`: the key was deleted.
    pub put: Option<Version>,
}

/// What a change made of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub create: u64,
    pub version: u64,
    /// 0: none. It may have ended since.
    pub lease: i64,
    pub value: Bytes,
}

/// Who may do what.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    /// Clients are asked who they are.
    pub enabled: bool,
    pub users: Vec<authpb::User>,
    pub roles: Vec<authpb::Role>,
}

/// What an etcd 3 had.
#[derive(Debug)]
pub struct Keys {
    file: PathBuf,
    database: Database<FileSource>,
    changes: TreeCursor,
    /// Ids and TTLs in seconds.
    pub leases: Vec<(i64, i64)>,
    /// What was superseded at or before this revision may be missing.
    pub compacted: u64,
    pub access: Access,
    /// Of the cluster that it was of, in the order of their names.
    pub members: Vec<Member>,
    /// Whose folder it is; `None` for a snapshot.
    pub owner: Option<Owner>,
    /// What a person should know of what is not among them, a sentence each.
    pub notes: Vec<String>,
}

/// An entry of the log, as far as it tells whether it changed what the database has. A request of the v2 API is none of these.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(
        oneof = "Changing",
        tags = "4, 5, 6, 7, 8, 9, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204"
    )]
    changing: Option<Changing>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Changing {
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

/// Of an entry: a command, not a change of the members.
const ENTRY_NORMAL: i32 = 0;

/// Opens what `etcdctl snapshot save` wrote. With `check` false its checksum may be missing or wrong.
pub fn snapshot(file: &Path, check: bool) -> Result<Keys, Error> {
    let database = snapshot::open(file, check).map_err(Error::database(file))?;
    Keys::new(file, database)
}

/// Where the keys of a data folder are.
fn database_of(folder: &Path) -> PathBuf {
    let member = folder.join("member");
    let member = if member.is_dir() { member } else { folder.to_owned() };
    member.join("snap").join("db")
}

/// Opens the data folder of a stopped etcd 3. `wal` is where its log is, if it was kept elsewhere.
pub fn folder(folder: &Path, wal: Option<&Path>) -> Result<Keys, Error> {
    let file = database_of(folder);
    if !file.is_file() {
        return Err(Error::NoKeys { folder: folder.to_owned() });
    }
    let own = file.parent().and_then(Path::parent).unwrap_or(folder).join("wal");
    let wal_folder = wal.unwrap_or(&own);
    in_use::check(wal_folder)?;
    let database = snapshot::open(&file, false).map_err(Error::database(&file))?;
    let mut keys = Keys::new(&file, database)?;
    let applied = keys.number(CONSISTENT_INDEX)?;
    let log = wal::read(wal_folder, applied, &mut keys.notes)?;
    keys.owner = log.owner;
    let is_missing = |request: Request| request.changing.is_some_and(|change| !keys.show(&change));
    let missing = log.entries.iter().filter(|entry| {
        entry.index > applied
            && entry.kind == ENTRY_NORMAL
            && Request::decode(&entry.data[..]).is_ok_and(is_missing)
    });
    match missing.count() {
        0 => Ok(keys),
        missing => Err(Error::Behind { file, missing }),
    }
}

/// All values of a small bucket, each decoded as `what`; none where there is no such bucket.
fn values<T, E: ToString>(
    database: &Database<FileSource>,
    file: &Path,
    bucket: &str,
    what: &'static str,
    decode: impl Fn(Bytes) -> Result<T, E>,
) -> Result<Vec<T>, Error> {
    let (mut all, damaged) = (Vec::new(), Error::database(file));
    let Some(bucket) = database.bucket(bucket.as_bytes()).map_err(&damaged)? else { return Ok(all) };
    let mut walk = TreeCursor::new(bucket);
    while let Some(entry) = walk.next(database).map_err(&damaged)? {
        all.push(decode(entry.value).map_err(|error| Fault::malformed(what, error).at(file, 0))?);
    }
    Ok(all)
}

/// From the first change on.
fn changes(database: &Database<FileSource>, file: &Path) -> Result<TreeCursor, Error> {
    let changes = database.bucket(KEYS.as_bytes()).map_err(Error::database(file))?;
    changes.map(TreeCursor::new).ok_or_else(|| Error::NoBucket { file: file.to_owned() })
}

impl Keys {
    fn new(file: &Path, database: Database<FileSource>) -> Result<Self, Error> {
        let changes = changes(&database, file)?;
        let leases = values(&database, file, LEASES, "a lease", Lease::decode)?;
        let leases = leases.into_iter().map(|lease| (lease.id, lease.ttl)).collect();
        let access = Access {
            enabled: false,
            users: values(&database, file, USERS, "a user", Message::decode)?,
            roles: values(&database, file, ROLES, "a role", Message::decode)?,
        };
        let mut keys = Self {
            file: file.to_owned(),
            changes,
            leases,
            compacted: 0,
            access,
            members: members::members(&database, file)?,
            owner: None,
            notes: Vec::new(),
            database,
        };
        keys.access.enabled = keys.entry(AUTH, AUTH_ENABLED)?.is_some_and(|value| value[..] == [1]);
        for name in [COMPACT_SCHEDULED, COMPACT_FINISHED] {
            let revision = keys.entry(META, name)?.and_then(|value| RevisionKey::read(&value));
            keys.compacted = keys.compacted.max(revision.map_or(0, |revision| revision.main));
        }
        Ok(keys)
    }

    /// Whether they show by themselves that a change was made. etcd 3.4 keeps these without the index of their entries.
    fn show(&self, change: &Changing) -> bool {
        let has_lease = |wanted| self.leases.iter().any(|(id, _)| *id == wanted);
        match change {
            Changing::Compaction(CompactionRequest { revision, .. }) => *revision <= self.compacted as i64,
            Changing::LeaseGrant(LeaseGrantRequest { id, .. }) => has_lease(*id),
            Changing::LeaseRevoke(LeaseRevokeRequest { id }) => !has_lease(*id),
            Changing::AuthEnable(_) => self.access.enabled,
            _ => false,
        }
    }

    fn entry(&self, bucket: &str, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let damaged = Error::database(&self.file);
        let Some(bucket) = self.database.bucket(bucket.as_bytes()).map_err(&damaged)? else {
            return Ok(None);
        };
        let mut walk = TreeCursor::new(bucket);
        while let Some(entry) = walk.next(&self.database).map_err(&damaged)? {
            if entry.key == name {
                return Ok(Some(entry.value));
            }
        }
        Ok(None)
    }

    /// A number of the bucket [`META`]; 0 where it is not there.
    fn number(&self, name: &'static [u8]) -> Result<u64, Error> {
        let value = self.entry(META, name)?;
        Ok(value.and_then(|value| Some(u64::from_be_bytes(*value.first_chunk()?))).unwrap_or(0))
    }

    /// Begins with the first change again.
    pub fn rewind(&mut self) -> Result<(), Error> {
        self.changes = changes(&self.database, &self.file)?;
        Ok(())
    }

    /// The next change. `None`: that was the last.
    pub fn next_change(&mut self) -> Result<Option<Change>, Error> {
        let entry = self.changes.next(&self.database).map_err(Error::database(&self.file))?;
        let Some(entry) = entry else { return Ok(None) };
        let malformed = |what, why: String| Fault::malformed(what, why).at(&self.file, 0);
        let place = RevisionKey::read(&entry.key).ok_or_else(|| {
            malformed("a revision", format!("{:02x?}", &entry.key[..entry.key.len().min(18)]))
        })?;
        let number =
            |what, number: i64| u64::try_from(number).map_err(|error| malformed(what, error.to_string()));
        let sub = u32::try_from(place.sub).map_err(|error| malformed("a revision", error.to_string()))?;
        let kv = KeyValue::decode(entry.value).map_err(|error| malformed("a key", error.to_string()))?;
        let put = if place.is_delete {
            None
        } else {
            let (create, version) =
                (number("a revision", kv.create_revision)?, number("a version", kv.version)?);
            Some(Version { create, version, lease: kv.lease, value: kv.value })
        };
        Ok(Some(Change { revision: place.main, sub, key: kv.key, put }))
    }
}
