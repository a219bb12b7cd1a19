//! The tables of the keys model. `docs/formats/keys-tables.md` specifies the rows.

use quorate_store::TableId;

use super::Keys;
use crate::{Model, TableSpec};

/// The current version of each key.
pub const KEYS: TableId = TableId(0x10);
/// Every version that is still visible at some revision above the compacted one.
pub const HISTORY: TableId = TableId(0x11);
/// The keys deleted since the compacted revision.
pub const GRAVEYARD: TableId = TableId(0x12);
/// The current and the compacted revision.
pub const KEYS_META: TableId = TableId(0x13);
/// Leases by ID.
pub const LEASES: TableId = TableId(0x14);
/// A (lease ID, key) row for each key attached to a lease.
pub const LEASE_KEYS: TableId = TableId(0x15);
/// Alarms by member.
pub const ALARMS: TableId = TableId(0x16);
/// The progress of physical compaction, which is local to this member.
pub const KEYS_LOCAL: TableId = TableId(0x17);
/// A (revision, key) row for each key that is too long to be stored in its `HISTORY` row.
pub const HISTORY_KEYS: TableId = TableId(0x18);
/// Users, roles and the authentication switch.
pub const USERS: TableId = TableId(0x19);

/// Members compact at their own pace, so the tables that serve past revisions are not compared.
pub(super) const TABLES: &[TableSpec] = &[
    TableSpec::compared(KEYS, Keys::ID),
    TableSpec::compared(KEYS_META, Keys::ID),
    TableSpec::compared(LEASES, Keys::ID),
    TableSpec::compared(LEASE_KEYS, Keys::ID),
    TableSpec::compared(ALARMS, Keys::ID),
    TableSpec::compared(USERS, Keys::ID).filled_by(super::codec::kind::CHANGE_USERS),
    TableSpec::local(HISTORY, Keys::ID),
    TableSpec::local(GRAVEYARD, Keys::ID),
    TableSpec::local(KEYS_LOCAL, Keys::ID),
    TableSpec::local(HISTORY_KEYS, Keys::ID),
];
