//! The keys model: a flat, ordered key space with multi-version history, as etcd v3's clients know it.
//!
//! Each changing command makes one new revision; its changes are numbered within it. See `command` for what can be
//! asked, `reply` for what comes back, `apply` for how commands change the tables, `query` and `history` for reads,
//! `compact` for how old versions go, `watch` for who is told of changes.

mod apply;
mod codec;
mod command;
mod compact;
mod copy;
mod hash;
mod history;
mod import;
mod lease_clock;
mod lease_keeper;
mod leases;
mod model;
mod moves;
mod ops;
mod query;
mod read_txn;
mod reply;
mod rows;
pub mod tables;
mod txn;
mod users;
pub mod watch;

pub use apply::Keys;
pub use codec::{DecodeError, TXN_DEPTH_MAX, decode, encode, encode_for};
pub use command::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, IMPORTED_PER_COMMAND_MAX, Import,
    ImportedChange, ImportedLease, ImportedPut, Move, Op, Put, RangeEnd, RangeQuery, SortOrder, SortTarget,
    Txn,
};
pub use compact::forgotten_revision;
pub use copy::{CopiedChange, Copy, CopyScan};
pub use hash::{KeysHash, hash_kv};
pub use history::{HistoryResume, history_slice, load_previous};
pub use lease_clock::LeaseClock;
pub use lease_keeper::{LeaseAnswer, LeaseKeeper, LeaseQuestion};
pub use leases::{LEASE_BYTES, Lease, alarms, data_bytes, lease_keys, leases};
pub use query::{
    Progress, RANGE_SLICE_KEYS, RangeResume, finish_range, load_value, newest_version, range, range_slice,
    resolve_revision, unreadable, value_in,
};
pub use read_txn::{ReadStep, ReadTxn};
pub use reply::{
    DeleteReply, Event, EventKind, KeyMeta, KeyValue, KeysError, OpReply, PutReply, RangeReply, Reply,
    TxnReply, Value,
};
pub use rows::{
    BodyShapeError, REVISION_FIRST, USER_KEY_BYTES_MAX, compacted_revision, current_revision, value_of_body,
};
pub use txn::NESTED_TXNS_MAX;
