//! Generators for the tree model.

use bytes::Bytes;
use quorate_ids::{TreeIndex, WallTime};
use quorate_models::tree::{
    self, AUTH_LIST_MAX, AUTH_PASSWORD_BYTES_MAX, AUTH_PATTERN_BYTES_MAX, AuthChange, Authorization, Command,
    Conditions, DEPTH_MAX, EXPIRED_PER_COMMAND_MAX, HISTORY_EVENTS_MAX, IMPORTED_PER_COMMAND_MAX,
    ImportedNode, NameStyle, NodeWrite, PATH_BYTES_MAX, Path, Role, TreeResult, User,
};
use quorate_store::Tables;

use super::keys::auth_name;
use crate::draw::Draw;
use crate::machine::TERM;

generators! {
    "tree", quorate_models::Command::Tree, Command;
    Set, 10, Command::Set(_) => |draw| Some(Command::Set(write(draw)?));
    Create, 3, Command::Create(_) => |draw| Some(Command::Create(NodeWrite { refresh: false, ..write(draw)? }));
    CreateInOrder, 3, Command::CreateInOrder { .. } => |draw| {
        let write = NodeWrite { path: path(draw, "")?, refresh: false, ..write(draw)? };
        Some(Command::CreateInOrder { write, style: draw.one_of([NameStyle::Plain, NameStyle::Padded]) })
    };
    Update, 3, Command::Update(_) => |draw| Some(Command::Update(NodeWrite { dir: false, ..write(draw)? }));
    CompareAndSwap, 4, Command::CompareAndSwap { .. } => |draw| {
        let write = NodeWrite { dir: false, ..write(draw)? };
        Some(Command::CompareAndSwap { write, conditions: conditions(draw) })
    };
    Delete, 2, Command::Delete { .. } => |draw| {
        let file = draw.one_of(["", "f"]);
        Some(Command::Delete { path: path(draw, file)?, dir: draw.flag(), recursive: draw.flag() })
    };
    CompareAndDelete, 4, Command::CompareAndDelete { .. } => |draw| {
        Some(Command::CompareAndDelete { path: path(draw, "f")?, conditions: conditions(draw) })
    };
    Expire, 1, Command::Expire { .. } => |draw| {
        Some(Command::Expire { term: TERM, nodes_max: draw.number_u32().clamp(1, EXPIRED_PER_COMMAND_MAX) })
    };
    SetInitialIndex, 0, Command::SetInitialIndex { .. } => |draw| {
        Some(Command::SetInitialIndex { index: TreeIndex(draw.number(1 << 62).max(1)) })
    };
    SetHistoryWindow, 1, Command::SetHistoryWindow { .. } => |draw| {
        Some(Command::SetHistoryWindow { events: draw.number(HISTORY_EVENTS_MAX).max(1) })
    };
    Import, 0, Command::Import { .. } => |draw| {
        Some(Command::Import { nodes: draw.list(IMPORTED_PER_COMMAND_MAX, imported_node) })
    };
    EndImport, 0, Command::EndImport { .. } => |draw| {
        Some(Command::EndImport { index: TreeIndex(first_imported_index(draw) + draw.number(1 << 62)) })
    };
    Authorized, 1, Command::Authorized { .. } => |draw| {
        let user = draw.maybe(auth_name);
        let authorization = Authorization { revision: tree::auth_state(draw.tables).revision, user };
        Some(Command::Authorized { authorization, command: Box::new(Command::Set(write(draw)?)) })
    };
    PutUser, 1, Command::ChangeAuth { change: AuthChange::PutUser(_), .. } => |draw| {
        let roles = draw.maybe(|draw| draw.list(AUTH_LIST_MAX, |draw, _| auth_name(draw)));
        let user = User { name: auth_name(draw), password: draw.text(AUTH_PASSWORD_BYTES_MAX), roles };
        change_auth(draw, AuthChange::PutUser(user))
    };
    RemoveUser, 1, Command::ChangeAuth { change: AuthChange::RemoveUser(_), .. } => |draw| {
        let name = draw.pick(tree::user_names(draw.tables))?;
        change_auth(draw, AuthChange::RemoveUser(name))
    };
    PutRole, 1, Command::ChangeAuth { change: AuthChange::PutRole(_), .. } => |draw| {
        let role = role(draw);
        change_auth(draw, AuthChange::PutRole(role))
    };
    RemoveRole, 1, Command::ChangeAuth { change: AuthChange::RemoveRole(_), .. } => |draw| {
        let name = draw.pick(tree::role_names(draw.tables))?;
        change_auth(draw, AuthChange::RemoveRole(name))
    };
    EnableAuth, 1, Command::ChangeAuth { change: AuthChange::Enable { .. }, .. } => |draw| {
        let role = draw.maybe(role);
        change_auth(draw, AuthChange::Enable { role })
    };
    DisableAuth, 1, Command::ChangeAuth { change: AuthChange::Disable, .. } => |draw| {
        change_auth(draw, AuthChange::Disable)
    };
}

pub(super) fn kind_of(command: &Command) -> super::Kind {
    kind_by_pattern(command)
}

pub(super) fn is_rejection(result: &TreeResult) -> bool {
    matches!(result, TreeResult::Rejected { .. } | TreeResult::StaleAuth { .. })
}

pub(super) fn authorized(command: Command, tables: &Tables) -> Command {
    let state = tree::auth_state(tables);
    if !state.enabled || !command.is_change() {
        return command;
    }
    let authorization = Authorization { revision: state.revision, user: None };
    Command::Authorized { authorization, command: Box::new(command) }
}

/// Returns the path of a directory, or of the file `file` in it.
fn path(draw: &mut Draw<'_>, file: &str) -> Option<Path> {
    let directory = match draw.is_extreme() {
        true if draw.flag() => "/d".repeat(DEPTH_MAX - draw.below(3)),
        true => "d".repeat(PATH_BYTES_MAX - 1 - draw.below(24)),
        false => draw.one_of(["", "/a", "/a", "/a/b", "/a/_hidden", "/c", "/a/f"]).to_owned(),
    };
    Path::clean(format!("{directory}/{file}").as_bytes()).ok()
}

/// Returns one of a few values, so that conditions on them often hold.
fn value(draw: &mut Draw<'_>) -> Bytes {
    if draw.flag() { Bytes::from_static(b"v") } else { draw.value() }
}

fn write(draw: &mut Draw<'_>) -> Option<NodeWrite> {
    let (dir, refresh) = (draw.one_in(6), draw.one_in(8));
    Some(NodeWrite {
        path: path(draw, if dir { "" } else { "f" })?,
        value: if dir || refresh { Bytes::new() } else { value(draw) },
        dir,
        ttl_seconds: (refresh || draw.one_in(3)).then(|| draw.number(u64::MAX)),
        refresh,
    })
}

fn conditions(draw: &mut Draw<'_>) -> Conditions {
    let index = draw.one_in(4).then(|| draw.one_of([tree::current_index(draw.tables), TreeIndex(u64::MAX)]));
    Conditions { value: (index.is_none() || draw.flag()).then(|| value(draw)), index }
}

/// Returns an index that is above those of the imports at earlier log indexes.
fn first_imported_index(draw: &Draw<'_>) -> u64 {
    draw.index.0 * IMPORTED_PER_COMMAND_MAX as u64
}

/// Returns a new directory for index 0, and a node inside it for any other.
fn imported_node(draw: &mut Draw<'_>, index: usize) -> ImportedNode {
    let name = if index == 0 { String::new() } else { index.to_string() };
    let modified = first_imported_index(draw) + index as u64;
    ImportedNode {
        path: Path::clean(format!("/import{}/{name}", draw.index.0).as_bytes()).expect("the path is valid"),
        value: (index > 0 && !draw.one_in(4)).then(|| value(draw)),
        created: TreeIndex(draw.number(modified)),
        modified: TreeIndex(modified),
        expiration: draw.maybe(|draw| WallTime(draw.number(u64::MAX))),
    }
}

fn role(draw: &mut Draw<'_>) -> Role {
    let patterns =
        |draw: &mut Draw<'_>| draw.list(AUTH_LIST_MAX, |draw, _| draw.text(AUTH_PATTERN_BYTES_MAX));
    Role { name: auth_name(draw), read: draw.maybe(patterns), write: draw.maybe(patterns) }
}

fn change_auth(draw: &Draw<'_>, change: AuthChange) -> Option<Command> {
    Some(Command::ChangeAuth { auth_revision: tree::auth_state(draw.tables).revision, change })
}
