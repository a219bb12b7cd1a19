//! Users, roles and the authentication switch for the tree's clients.
//!
//! The model stores the records and the auth revision, which every change to them increments. It does not
//! authorize commands. The member that proposes a command checks the records, and the command includes the
//! auth revision at which it did so.
//!
//! Invariants:
//!
//! - A command with any auth revision but the current one changes nothing, so no command takes effect under
//!   records that its proposer did not see.
//! - The records cannot be reached through any path in the tree.

use quorate_codec::{ByteReader, put_varints};
use quorate_store::Tables;

use crate::auth_records::{
    self, count_after_insert, decode_text, record_key, remove_with_prefix, suffixes_with_prefix,
};
pub use crate::auth_records::{
    AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AUTH_PASSWORD_BYTES_MAX, AUTH_RECORDS_MAX, AuthRevision,
    Authorization,
};
use crate::encoding::bit;
use crate::tree::tables::TREE_AUTH;

/// The maximum length of a key pattern in a role's permissions.
pub const AUTH_PATTERN_BYTES_MAX: usize = 32 * 1024;
/// A user. `roles` is `None` if no roles were ever specified, which clients can distinguish from an empty
/// list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// The password hash, which identifies its own algorithm.
    pub password: String,
    pub roles: Option<Vec<String>>,
}

/// A role, with the key patterns that it may read and write. A list is `None` if it was never specified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    pub read: Option<Vec<String>>,
    pub write: Option<Vec<String>>,
}

/// A change to the users, the roles or the authentication switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthChange {
    /// Creates a user, or replaces the user with the same name.
    PutUser(User),
    RemoveUser(String),
    PutRole(Role),
    RemoveRole(String),
    /// Enables authentication, and creates `role` if it is given and does not exist.
    Enable {
        role: Option<Role>,
    },
    Disable,
}

/// The overall authentication state, which a member checks first when it authorizes a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthState {
    pub revision: AuthRevision,
    pub enabled: bool,
    pub users: u64,
    pub roles: u64,
}

const STATE: &[u8] = b"s";
const USER: u8 = b'u';
const USER_ROLE: u8 = b'm';
const ROLE: u8 = b'r';
const ROLE_PATTERN: u8 = b'p';

const READ: u8 = 0;
const WRITE: u8 = 1;
const HAS_ROLES: u8 = 1;
const HAS_READ: u8 = 1;
const HAS_WRITE: u8 = 2;

/// Returns the items of a list. Each is stored in a key that starts with its index.
fn list(tables: &Tables, prefix: &[u8]) -> Vec<String> {
    suffixes_with_prefix(tables, TREE_AUTH, prefix).iter().map(|rest| decode_text(&rest[4..])).collect()
}

fn put_list(tables: &mut Tables, prefix: &[u8], items: &[String]) {
    for (index, item) in items.iter().enumerate() {
        let index = u32::try_from(index).expect("list lengths are checked when commands are decoded");
        let key = [prefix, &index.to_be_bytes(), item.as_bytes()].concat();
        tables.put(TREE_AUTH, &key, &[], None);
    }
}

/// Returns the current authentication state.
#[must_use]
pub fn auth_state(tables: &Tables) -> AuthState {
    let Some(entry) = tables.get(TREE_AUTH, STATE) else { return AuthState::default() };
    let mut reader = ByteReader::new(entry.row);
    let mut next = || reader.varint().expect("a TREE_AUTH row is well formed");
    AuthState { revision: AuthRevision(next()), enabled: next() != 0, users: next(), roles: next() }
}

/// Returns the names of all users, sorted.
#[must_use]
pub fn user_names(tables: &Tables) -> Vec<String> {
    auth_records::names(tables, TREE_AUTH, USER)
}

/// Returns the names of all roles, sorted.
#[must_use]
pub fn role_names(tables: &Tables) -> Vec<String> {
    auth_records::names(tables, TREE_AUTH, ROLE)
}

/// Returns the user with this name.
#[must_use]
pub fn user(tables: &Tables, name: &str) -> Option<User> {
    let entry = auth_records::record(tables, TREE_AUTH, USER, name)?;
    let (flags, password) = entry.row.split_first().expect("a TREE_AUTH row starts with a flags byte");
    let has_roles = flags & HAS_ROLES != 0;
    let password = decode_text(password);
    let roles = has_roles.then(|| list(tables, &record_key(USER_ROLE, name)));
    Some(User { name: name.to_owned(), password, roles })
}

/// Returns the role with this name.
#[must_use]
pub fn role(tables: &Tables, name: &str) -> Option<Role> {
    let entry = auth_records::record(tables, TREE_AUTH, ROLE, name)?;
    let flags = *entry.row.first().expect("a TREE_AUTH row starts with a flags byte");
    let patterns = |kind, flag| {
        (flags & flag != 0).then(|| {
            let mut prefix = record_key(ROLE_PATTERN, name);
            prefix.push(kind);
            list(tables, &prefix)
        })
    };
    Some(Role { name: name.to_owned(), read: patterns(READ, HAS_READ), write: patterns(WRITE, HAS_WRITE) })
}

/// Applies a change and returns the new state. Returns `None` and changes nothing if the change would exceed
/// the record limit.
pub(super) fn apply(tables: &mut Tables, change: &AuthChange) -> Option<AuthState> {
    let mut state = auth_state(tables);
    match change {
        AuthChange::PutUser(user) => put_user(tables, &mut state, user)?,
        AuthChange::RemoveUser(name) => {
            state.users -= remove(tables, USER, USER_ROLE, name);
        }
        AuthChange::PutRole(role) => put_role(tables, &mut state, role)?,
        AuthChange::RemoveRole(name) => {
            state.roles -= remove(tables, ROLE, ROLE_PATTERN, name);
        }
        AuthChange::Enable { role } => {
            let missing =
                role.as_ref().filter(|role| tables.get(TREE_AUTH, &record_key(ROLE, &role.name)).is_none());
            if let Some(role) = missing {
                put_role(tables, &mut state, role)?;
            }
            state.enabled = true;
        }
        AuthChange::Disable => state.enabled = false,
    }
    state.revision.0 += 1;
    let mut row = Vec::new();
    put_varints(&mut row, [state.revision.0, u64::from(state.enabled), state.users, state.roles]);
    tables.put(TREE_AUTH, STATE, &row, None);
    Some(state)
}

/// Removes a record and its lists. Returns the number of records removed, 0 or 1.
fn remove(tables: &mut Tables, kind: u8, lists: u8, name: &str) -> u64 {
    remove_with_prefix(tables, TREE_AUTH, &record_key(lists, name));
    u64::from(tables.remove(TREE_AUTH, &record_key(kind, name)))
}

fn put_user(tables: &mut Tables, state: &mut AuthState, user: &User) -> Option<()> {
    let key = record_key(USER, &user.name);
    state.users = count_after_insert(tables, TREE_AUTH, &key, state.users)?;
    let mut row = vec![bit(user.roles.is_some(), HAS_ROLES)];
    row.extend_from_slice(user.password.as_bytes());
    tables.put(TREE_AUTH, &key, &row, None);
    let lists = record_key(USER_ROLE, &user.name);
    remove_with_prefix(tables, TREE_AUTH, &lists);
    put_list(tables, &lists, user.roles.as_deref().unwrap_or_default());
    Some(())
}

fn put_role(tables: &mut Tables, state: &mut AuthState, role: &Role) -> Option<()> {
    let key = record_key(ROLE, &role.name);
    state.roles = count_after_insert(tables, TREE_AUTH, &key, state.roles)?;
    let flags = bit(role.read.is_some(), HAS_READ) | bit(role.write.is_some(), HAS_WRITE);
    tables.put(TREE_AUTH, &key, &[flags], None);
    let mut lists = record_key(ROLE_PATTERN, &role.name);
    remove_with_prefix(tables, TREE_AUTH, &lists);
    for (kind, items) in [(READ, &role.read), (WRITE, &role.write)] {
        lists.push(kind);
        put_list(tables, &lists, items.as_deref().unwrap_or_default());
        lists.pop();
    }
    Some(())
}
