//! The tables of the tree model, all of them equal on all members. `docs/formats/tree-tables.md` specifies the rows.

use quorate_store::TableId;

use super::Tree;
use crate::{Model, Table};

/// Nodes by their directory's number and their name.
pub const TREE: TableId = TableId(0x20);
/// Each directory's own name and the directory that it is in, by its number.
pub const TREE_DIRS: TableId = TableId(0x21);
/// Events by index.
pub const TREE_EVENTS: TableId = TableId(0x22);
/// Values that events show, by the index that made them.
pub const TREE_VALUES: TableId = TableId(0x23);
/// Nodes by the time at which they expire.
pub const TREE_DEADLINES: TableId = TableId(0x24);
/// Directories cut off the tree whose content is still to go. Empty between commands.
pub const TREE_ORPHANS: TableId = TableId(0x25);
/// Index, history window, counters.
pub const TREE_META: TableId = TableId(0x26);
/// Users, roles, and whether clients are asked who they are.
pub const TREE_AUTH: TableId = TableId(0x27);

pub(super) const TABLES: &[Table] = &[
    Table::compared(TREE, Tree::ID),
    Table::compared(TREE_DIRS, Tree::ID),
    Table::compared(TREE_EVENTS, Tree::ID),
    Table::compared(TREE_VALUES, Tree::ID),
    Table::compared(TREE_DEADLINES, Tree::ID),
    Table::compared(TREE_ORPHANS, Tree::ID),
    Table::compared(TREE_META, Tree::ID),
    Table::compared(TREE_AUTH, Tree::ID),
];
