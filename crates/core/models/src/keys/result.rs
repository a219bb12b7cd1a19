//! The results of commands and reads in the keys model.

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_store::BodyLocation;

use super::deferred::DeferredResult;
use crate::AuthRevision;

/// A value, or the location from which to read it. The bodies in a result are read after `apply`.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Inline(Bytes),
    /// The location of a record that contains the key and value. [`super::split_key_and_value`] extracts
    /// them.
    Stored(BodyLocation),
    /// The value was not requested (`keys_only`).
    Absent,
}

impl Value {
    /// Returns the bytes (empty if the value is absent), or the location if they must be loaded.
    pub fn inline_or_location(&self) -> Result<Bytes, BodyLocation> {
        match self {
            Self::Inline(bytes) => Ok(bytes.clone()),
            Self::Absent => Ok(Bytes::new()),
            Self::Stored(location) => Err(*location),
        }
    }
}

/// The metadata of a version of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyMeta {
    pub create_revision: Revision,
    pub mod_revision: Revision,
    pub version: u64,
    pub lease: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct KeyValue {
    pub key: Bytes,
    pub meta: KeyMeta,
    pub value: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

/// One change to a key. For a delete, `kv` contains only the key and the revision of the deletion.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyEvent {
    pub kind: EventKind,
    pub kv: KeyValue,
    /// The previous version, if there was one and it is not compacted.
    pub previous: Option<KeyValue>,
}

impl KeyEvent {
    /// Returns the approximate size of the event once its value and its previous value are loaded.
    #[must_use]
    pub fn loaded_bytes(&self) -> usize {
        let version_bytes = |kv: &KeyValue| match &kv.value {
            Value::Inline(value) => kv.key.len() + value.len(),
            Value::Stored(location) => location.len as usize,
            Value::Absent => kv.key.len(),
        };
        version_bytes(&self.kv) + self.previous.as_ref().map_or(0, version_bytes)
    }
}

/// The result of a command of the keys model.
#[derive(Clone, Debug, PartialEq)]
pub enum KeysResult {
    Put(PutResult),
    DeleteRange(DeleteResult),
    Txn(TxnResult),
    /// A delete or transaction whose result contains keys. They must be read to obtain the result itself.
    Deferred(Box<DeferredResult>),
    Move {
        revision: Revision,
        moved: u64,
        replaced: u64,
    },
    Compact {
        revision: Revision,
    },
    LeaseGrant {
        revision: Revision,
        id: i64,
        ttl_seconds: i64,
    },
    LeaseRevoke {
        revision: Revision,
    },
    LeaseExpire {
        revision: Revision,
        expired: Vec<i64>,
    },
    Alarm {
        revision: Revision,
    },
    /// Nothing was changed, because the command was not authorized at the current auth revision.
    StaleAuth {
        revision: Revision,
        current: AuthRevision,
    },
    UsersChanged {
        revision: Revision,
        current: AuthRevision,
    },
    Import {
        revision: Revision,
    },
    Rejected {
        revision: Revision,
        error: KeysError,
    },
}

/// The result of a put. `revision` is the store's revision after the command, as reported in the response
/// header.
#[derive(Clone, Debug, PartialEq)]
pub struct PutResult {
    pub revision: Revision,
    pub previous: Option<KeyValue>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct DeleteResult {
    pub revision: Revision,
    pub deleted: u64,
    pub previous: Vec<KeyValue>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct RangeResult {
    /// The store's current revision at the time of the read, which may differ from the revision that was
    /// read.
    pub revision: Revision,
    pub kvs: Vec<KeyValue>,
    pub more: bool,
    pub count: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct TxnResult {
    pub revision: Revision,
    pub succeeded: bool,
    pub responses: Vec<OpResult>,
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum OpResult {
    Range(RangeResult),
    Put(PutResult),
    DeleteRange(DeleteResult),
    Txn(TxnResult),
}

/// The reason why a command or read was rejected. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    #[error("revision {requested} has been compacted; the oldest readable revision is {oldest}")]
    Compacted { requested: Revision, oldest: Revision },
    #[error("revision {requested} is in the future; the current revision is {current}")]
    FutureRevision { requested: Revision, current: Revision },
    #[error("lease {id:x} does not exist")]
    LeaseNotFound { id: i64 },
    #[error("lease {id:x} already exists")]
    LeaseExists { id: i64 },
    #[error("the key must exist for ignore_value or ignore_lease")]
    KeyNotFound,
    #[error("the key is {len} bytes long; the limit is {max}")]
    KeyTooLong { len: usize, max: usize },
    #[error("the key and value are {len} bytes long together; the limit is {max}")]
    ValueTooLong { len: usize, max: usize },
    #[error("unknown alarm type {alarm}; expected 1 (NOSPACE) or 2 (CORRUPT)")]
    UnknownAlarm { alarm: u8 },
    #[error("{max} alarms are already active; clear some with 'alarm disarm'")]
    TooManyAlarms { max: u64 },
    #[error("the transaction contains more than {max} nested transactions")]
    TooManyNested { max: usize },
    #[error("the transaction exceeds the limit of {max} {unit}; split it or narrow its ranges")]
    TxnOverLimit { max: u64, unit: &'static str },
    #[error("cannot move keys to a prefix that is longer than the source prefix or starts with it")]
    MoveIntoItself,
    #[error("cannot move keys: expected {expected} under the source prefix but there are {actual}")]
    MoveIncomplete { actual: u64, expected: u64 },
    #[error("cannot move keys: {count} keys already exist under the destination prefix")]
    MoveOntoKeys { count: u64 },
    #[error("an import from another store is in progress; other writes are rejected until it completes")]
    Importing,
    #[error(
        "history can be imported only into a store that has never changed; this store is at revision \
         {revision}"
    )]
    ImportIntoUsedStore { revision: Revision },
    #[error(
        "cannot import change {revision}.{sub}: it is out of order or has invalid revision or version \
         numbers"
    )]
    ImportOrder { revision: Revision, sub: u32 },
    #[error("the limit of {max} users or roles has been reached")]
    TooManyUsers { max: u64 },
    #[error("cannot read a stored value that the command needs: {reason}")]
    Unreadable { reason: String },
}
