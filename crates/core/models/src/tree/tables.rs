//! The tables of the tree model, which are identical on all members. `docs/formats/tree-tables.md` specifies
//! the rows.

use quorate_store::TableId;

use super::Tree;
use crate::{Model, TableSpec};

/// Nodes by parent directory ID and name.
pub const TREE: TableId = TableId(0x20);
/// The name and parent of each directory, by its ID.
pub const TREE_DIRS: TableId = TableId(0x21);
/// Events by index.
pub const TREE_EVENTS: TableId = TableId(0x22);
/// The values that events refer to, by the index that created them.
pub const TREE_VALUES: TableId = TableId(0x23);
/// Nodes by expiry time.
pub const TREE_DEADLINES: TableId = TableId(0x24);
/// Detached directories whose contents have yet to be removed.
pub const TREE_ORPHANS: TableId = TableId(0x25);
/// The index, the history window and the counters.
pub const TREE_META: TableId = TableId(0x26);
/// Users, roles and the authentication switch.
pub const TREE_AUTH: TableId = TableId(0x27);

pub(super) const TABLES: &[TableSpec] = &[
    TableSpec::compared(TREE, Tree::ID),
    TableSpec::compared(TREE_DIRS, Tree::ID),
    TableSpec::compared(TREE_EVENTS, Tree::ID),
    TableSpec::compared(TREE_VALUES, Tree::ID),
    TableSpec::compared(TREE_DEADLINES, Tree::ID),
    TableSpec::compared(TREE_ORPHANS, Tree::ID),
    TableSpec::compared(TREE_META, Tree::ID),
    TableSpec::compared(TREE_AUTH, Tree::ID),
];
