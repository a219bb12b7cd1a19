//! Users, roles and the authentication switch, shared by the clients of all models that authenticate.
//!
//! The records are stored in a table of the `keys` model and are changed by its commands. Every change
//! increments the auth revision. The member that proposes a command authorizes it against these records. The
//! apply stage then checks the auth revision with [`AuthCheck::rejects`] before it calls any model.
//!
//! Invariants:
//!
//! - A command that was authorized at any auth revision but the current one changes nothing.
//! - While authentication is enabled, an unauthenticated command changes nothing unless the leader itself
//!   issued it.
//!
//! A lagging member therefore cannot grant access based on stale records.
//!
//! Clients of the `tree` model authenticate against separate records, as their protocol requires
//! (`tree::auth`).

use bytes::Bytes;
use quorate_codec::{ByteReader, put_varints};
use quorate_store::Tables;

use crate::AuthRevision;
use crate::auth_records::{
    self, count_after_insert, decode_text, record_key, remove_with_prefix, rows_with_prefix,
};
use crate::keys::tables::USERS;
use crate::mutants::planted;

/// The auth revision at which a command was authorized, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorizedAt {
    /// The command was authorized against the users and roles of this revision.
    Revision(AuthRevision),
    /// The command names no revision, because its client was not authenticated.
    Unauthenticated,
    /// The command needs no authorization: the leader issued it, or its clients authenticate in another way.
    NotRequired,
}

/// The maximum length of a permission's key, and of its range end.
pub const PERMISSION_KEY_BYTES_MAX: usize = 31 * 1024;
/// The maximum length of a user's full name, which shares a row with one byte of flags.
pub const FULL_NAME_BYTES_MAX: usize = quorate_store::ROW_BYTES_MAX - 1;
/// The maximum length of the secret with which members sign tokens.
pub const SECRET_BYTES_MAX: usize = 64;

/// A user account. `roles` is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// The password hash, which identifies its own algorithm. `None` disables password authentication for
    /// this user.
    pub password: Option<String>,
    pub roles: Vec<String>,
    /// The display name.
    pub full_name: String,
    /// A disabled user cannot authenticate with any credentials.
    pub is_disabled: bool,
}

impl User {
    /// Returns true if the user needs a row for its full name and disabled flag.
    fn has_details(&self) -> bool {
        self.is_disabled || !self.full_name.is_empty()
    }
}

/// The access that a permission grants. The discriminants are part of the on-disk format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read = 0,
    Write = 1,
    ReadWrite = 2,
}

impl Access {
    #[must_use]
    pub fn allows_read(self) -> bool {
        self != Self::Write
    }

    #[must_use]
    pub fn allows_write(self) -> bool {
        self != Self::Read
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        [Self::Read, Self::Write, Self::ReadWrite].into_iter().find(|access| *access as u8 == code)
    }
}

/// Access to a range of keys. `end` follows etcd's convention: empty means only `key`, and a single zero byte
/// means all keys from `key` onward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub access: Access,
    pub key: Bytes,
    pub end: Bytes,
}

impl Permission {
    /// Returns whether the range can contain a key. It cannot if `key` is empty, or if an explicit `end` is
    /// not greater than `key`.
    #[must_use]
    pub fn covers_keys(&self) -> bool {
        !self.key.is_empty() && (matches!(&self.end[..], b"" | b"\0") || self.key < self.end)
    }
}

/// A role. `permissions` is sorted by key and then by range end, and contains no range twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    pub permissions: Vec<Permission>,
}

/// A change to the users, the roles or the authentication switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UsersChange {
    /// Creates a user, or replaces the user with the same name.
    PutUser(User),
    RemoveUser(String),
    PutRole(Role),
    /// Removes the role and revokes it from all users.
    RemoveRole(String),
    /// Enables authentication. Members use `secret` to sign the tokens that clients present in place of
    /// passwords.
    Enable {
        secret: Bytes,
    },
    Disable,
}

/// The overall authentication state: the revision, the switch, the record counts and the token secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsersState {
    pub revision: AuthRevision,
    pub enabled: bool,
    pub users: u64,
    pub roles: u64,
    pub secret: Bytes,
}

impl Default for UsersState {
    fn default() -> Self {
        // As in etcd, an empty store has auth revision 1.
        Self { revision: AuthRevision(1), enabled: false, users: 0, roles: 0, secret: Bytes::new() }
    }
}

const STATE: &[u8] = b"s";
const USER: u8 = b'u';
const USER_ROLE: u8 = b'm';
/// The key prefix of a row that exists only for users with details (see `has_details`).
const USER_DETAILS: u8 = b'd';
const ROLE: u8 = b'r';
const PERMISSION: u8 = b'p';

const NO_PASSWORD: u8 = 0;
const HAS_PASSWORD: u8 = 1;

/// Returns the current authentication state.
#[must_use]
pub fn users_state(tables: &Tables) -> UsersState {
    let Some(entry) = tables.get(USERS, STATE) else { return UsersState::default() };
    let mut reader = ByteReader::new(entry.row);
    let mut next = || reader.varint().expect("a USERS row is well formed");
    let (revision, enabled, users, roles) = (AuthRevision(next()), next() != 0, next(), next());
    UsersState { revision, enabled, users, roles, secret: Bytes::copy_from_slice(reader.rest()) }
}

/// Returns the names of all users, sorted.
#[must_use]
pub fn user_names(tables: &Tables) -> Vec<String> {
    auth_records::names(tables, USERS, USER)
}

/// Returns the names of all roles, sorted.
#[must_use]
pub fn role_names(tables: &Tables) -> Vec<String> {
    auth_records::names(tables, USERS, ROLE)
}

/// Returns the user with this name.
#[must_use]
pub fn user(tables: &Tables, name: &str) -> Option<User> {
    let entry = auth_records::record(tables, USERS, USER, name)?;
    let (kind, password) = entry.row.split_first().expect("a USERS row starts with a flags byte");
    let password = (*kind == HAS_PASSWORD).then(|| decode_text(password));
    let roles = auth_records::suffixes_with_prefix(tables, USERS, &record_key(USER_ROLE, name));
    let details = auth_records::record(tables, USERS, USER_DETAILS, name);
    let (is_disabled, full_name) = match details.as_ref().and_then(|details| details.row.split_first()) {
        Some((flags, full_name)) => (*flags != 0, decode_text(full_name)),
        None => (false, String::new()),
    };
    let roles = roles.iter().map(|role| decode_text(role)).collect();
    Some(User { name: name.to_owned(), password, roles, full_name, is_disabled })
}

/// Returns the role with this name.
#[must_use]
pub fn role(tables: &Tables, name: &str) -> Option<Role> {
    auth_records::record(tables, USERS, ROLE, name)?;
    let mut permissions: Vec<Permission> = rows_with_prefix(tables, USERS, &record_key(PERMISSION, name))
        .into_iter()
        .map(|(rest, row)| {
            let (len, range) =
                rest.split_first_chunk().expect("a permission's row key starts with the key length");
            let (key, end) = range.split_at(u32::from_be_bytes(*len) as usize);
            let access =
                row.first().and_then(|code| Access::from_code(*code)).expect("a USERS row is well formed");
            Permission { access, key: Bytes::copy_from_slice(key), end: Bytes::copy_from_slice(end) }
        })
        .collect();
    permissions.sort_by(|a, b| (&a.key, &a.end).cmp(&(&b.key, &b.end)));
    Some(Role { name: name.to_owned(), permissions })
}

fn permission_key(role: &str, permission: &Permission) -> Vec<u8> {
    let len = u32::try_from(permission.key.len()).expect("key lengths are checked when commands are decoded");
    [&record_key(PERMISSION, role), &len.to_be_bytes()[..], &permission.key, &permission.end].concat()
}

/// Applies a change and returns the new state. Returns `None` and changes nothing if the change would exceed
/// the record limit.
pub(crate) fn apply_users_change(tables: &mut Tables, change: &UsersChange) -> Option<UsersState> {
    let mut state = users_state(tables);
    match change {
        UsersChange::PutUser(user) => {
            let key = record_key(USER, &user.name);
            state.users = count_after_insert(tables, USERS, &key, state.users)?;
            let mut row = vec![if user.password.is_some() { HAS_PASSWORD } else { NO_PASSWORD }];
            row.extend_from_slice(user.password.as_deref().unwrap_or_default().as_bytes());
            tables.put(USERS, &key, &row, None);
            let roles = record_key(USER_ROLE, &user.name);
            remove_with_prefix(tables, USERS, &roles);
            for role in &user.roles {
                tables.put(USERS, &[&roles, role.as_bytes()].concat(), &[], None);
            }
            let details = record_key(USER_DETAILS, &user.name);
            if user.has_details() {
                let row = [&[u8::from(user.is_disabled)], user.full_name.as_bytes()].concat();
                tables.put(USERS, &details, &row, None);
            } else {
                tables.remove(USERS, &details);
            }
        }
        UsersChange::RemoveUser(name) => {
            remove_with_prefix(tables, USERS, &record_key(USER_ROLE, name));
            tables.remove(USERS, &record_key(USER_DETAILS, name));
            state.users -= u64::from(tables.remove(USERS, &record_key(USER, name)));
        }
        UsersChange::PutRole(role) => {
            let key = record_key(ROLE, &role.name);
            state.roles = count_after_insert(tables, USERS, &key, state.roles)?;
            tables.put(USERS, &key, &[], None);
            remove_with_prefix(tables, USERS, &record_key(PERMISSION, &role.name));
            for permission in &role.permissions {
                let key = permission_key(&role.name, permission);
                tables.put(USERS, &key, &[permission.access as u8], None);
            }
        }
        UsersChange::RemoveRole(name) => {
            remove_with_prefix(tables, USERS, &record_key(PERMISSION, name));
            state.roles -= u64::from(tables.remove(USERS, &record_key(ROLE, name)));
            for user in user_names(tables) {
                tables.remove(USERS, &[&record_key(USER_ROLE, &user), name.as_bytes()].concat());
            }
        }
        UsersChange::Enable { secret } => {
            state.enabled = true;
            state.secret = secret.clone();
        }
        UsersChange::Disable => {
            state.enabled = false;
            state.secret = Bytes::new();
        }
    }
    state.revision.0 += 1;
    let mut row = Vec::new();
    put_varints(&mut row, [state.revision.0, u64::from(state.enabled), state.users, state.roles]);
    row.extend_from_slice(&state.secret);
    tables.put(USERS, STATE, &row, None);
    Some(state)
}

/// The part of the authentication state against which every command is checked.
#[derive(Clone, Copy, Debug)]
pub struct AuthCheck {
    pub revision: AuthRevision,
    pub enabled: bool,
}

impl AuthCheck {
    #[must_use]
    pub fn from_state(state: &UsersState) -> Self {
        Self { revision: state.revision, enabled: state.enabled }
    }

    /// Returns whether a command must be rejected, because it was authorized at another auth revision or
    /// lacks required authentication.
    #[must_use]
    pub fn rejects(&self, authorized_at: AuthorizedAt) -> bool {
        let is_rejected = match authorized_at {
            AuthorizedAt::Revision(revision) => revision != self.revision,
            AuthorizedAt::Unauthenticated => self.enabled,
            AuthorizedAt::NotRequired => false,
        };
        is_rejected && !planted!(SkipUsersRevision)
    }
}
