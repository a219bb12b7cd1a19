//! The tables of the keys model. `docs/formats/keys-tables.md` specifies the rows.

use quorate_store::TableId;

use super::Keys;
use crate::{Model, Table};

/// A key's current version.
pub const KEYS: TableId = TableId(0x10);
/// Every version that a reader at some revision above the compacted one can still see.
pub const HISTORY: TableId = TableId(0x11);
/// Keys deleted since the compacted revision.
pub const GRAVEYARD: TableId = TableId(0x12);
/// Current and compacted revision.
pub const KEYS_META: TableId = TableId(0x13);
/// Leases by id.
pub const LEASES: TableId = TableId(0x14);
/// (lease id, key) for each attached key.
pub const LEASE_KEYS: TableId = TableId(0x15);
/// Alarms by member.
pub const ALARMS: TableId = TableId(0x16);
/// How far this member has forgotten compacted versions: its own pace.
pub const KEYS_LOCAL: TableId = TableId(0x17);
/// (revision, key) for keys too long to stand in their HISTORY rows.
pub const HISTORY_KEYS: TableId = TableId(0x18);
/// Users, roles, and whether clients are asked who they are.
pub const USERS: TableId = TableId(0x19);

/// Members compact at their own pace, so what serves past revisions is not compared.
pub(super) const TABLES: &[Table] = &[
    Table::compared(KEYS, Keys::ID),
    Table::compared(KEYS_META, Keys::ID),
    Table::compared(LEASES, Keys::ID),
    Table::compared(LEASE_KEYS, Keys::ID),
    Table::compared(ALARMS, Keys::ID),
    Table::compared(USERS, Keys::ID).filled_by(super::codec::kind::CHANGE_USERS),
    Table::own(HISTORY, Keys::ID),
    Table::own(GRAVEYARD, Keys::ID),
    Table::own(KEYS_LOCAL, Keys::ID),
    Table::own(HISTORY_KEYS, Keys::ID),
];
