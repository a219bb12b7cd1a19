//! The keys model: the flat, ordered, multi-version key space of etcd v3.
//!
//! Each command that changes keys creates one revision, and its changes are numbered within that revision.
//!
//! Modules:
//!
//! - `command` and `result`: the commands and their results.
//! - `apply`: how commands change the tables.
//! - `query`, `range_reader` and `history`: reads.
//! - `deferred`: the parts of results that are read after `apply`.
//! - `compact`: the removal of old versions.
//! - `watch`: change notifications.

mod apply;
mod codec;
mod command;
mod compact;
mod compare;
mod copy;
mod deferred;
mod hash;
mod history;
mod import;
mod lease_clock;
mod lease_tracker;
mod leases;
mod model;
mod moves;
mod ops;
mod query;
mod range_reader;
mod read_txn;
mod result;
mod rows;
mod sliced_read;
pub mod tables;
mod txn;
mod users;
pub mod watch;

pub use apply::Keys;
pub use codec::{DecodeError, TXN_DEPTH_MAX, decode, encode, encode_authorized};
pub use command::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, IMPORTED_PER_COMMAND_MAX, Import,
    ImportedChange, ImportedLease, ImportedPut, MovePrefix, Op, Put, RangeEnd, RangeQuery, SortOrder,
    SortTarget, Txn,
};
pub use compact::physically_compacted_revision;
pub use compare::COMPARED_VALUES_MAX;
pub use copy::{CopiedChange, CopyScan, KeysCopy};
pub use deferred::{DeferredReader, DeferredResult};
pub use hash::{KeysHash, hash_kv};
pub use history::{HistoryResume, history_slice, load_previous};
pub use lease_clock::LeaseClock;
pub use lease_tracker::{LeaseQuery, LeaseStatus, LeaseTracker};
pub use leases::{ALARMS_MAX, LEASE_BYTES, Lease, alarms, data_bytes, first_lease_key, lease_keys, leases};
pub use query::{
    RANGE_SLICE_KEYS, RangeResume, ScanProgress, load_value, newest_version, range_slice, resolve_revision,
    unreadable_error, value_in,
};
pub use range_reader::{RangeReader, range};
pub use read_txn::ReadTxn;
pub use result::{
    DeleteResult, EventKind, KeyEvent, KeyMeta, KeyValue, KeysError, KeysResult, OpResult, PutResult,
    RangeResult, TxnResult, Value,
};
pub(crate) use rows::bump_revision;
pub use rows::{
    BodyShapeError, REVISION_FIRST, USER_KEY_BYTES_MAX, compacted_revision, current_revision,
    split_key_and_value,
};
pub use sliced_read::{ReadStep, SlicedRead, read_blocking};
pub use txn::NESTED_TXNS_MAX;
