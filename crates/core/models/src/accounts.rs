//! Users and roles, and whether clients are asked who they are: one set for the clients of all models that ask.
//!
//! They lie in a table of the keys, and their changes are commands of the keys, which had them first. The records and the auth
//! revision, which each change of them moves by one, are kept here; who carries a command to the log judges it by them. Once more
//! it is judged in the log, by [`Asked::refuses`], before any model is called. Invariants: a command that names another revision
//! than the current one changes nothing; while clients are asked, one on nobody's behalf changes nothing either, unless it is
//! the leader's own. So a member that is behind lets nobody in.
//!
//! The tree's clients are asked by records of their own, as the protocol has it (`tree::auth`).

use bytes::Bytes;
use quorate_codec::{ByteReader, put_varints};
use quorate_store::Tables;

use crate::AuthRevision;
use crate::keys::tables::USERS;
use crate::mutants::planted;
use crate::records::{self, counted, record_key, remove_below, rows_below, text};

/// By which accounts a command was allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Warrant {
    /// By those of this revision.
    At(AuthRevision),
    /// None is named, as nobody was asked.
    Missing,
    /// It needs none: it is the leader's own, or its clients prove in another way who they are.
    Needless,
}

/// A permission's key and its end have at most so many bytes each.
pub const PERMISSION_KEY_BYTES_MAX: usize = 31 * 1024;
/// A full name has so many bytes at most.
pub const FULL_NAME_BYTES_MAX: usize = 1024;
/// What members sign tokens with has so many bytes at most.
pub const SECRET_BYTES_MAX: usize = 64;

/// A user. `roles` are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// What is kept of the password: a hash that names its own algorithm. `None`: nobody gets in by a password.
    pub password: Option<String>,
    pub roles: Vec<String>,
    /// For people.
    pub full_name: String,
    /// Nobody gets in as this user, whatever he shows.
    pub is_disabled: bool,
}

impl User {
    /// Returns true if the user needs a row for its full name and disabled flag.
    fn has_details(&self) -> bool {
        self.is_disabled || !self.full_name.is_empty()
    }
}

/// What a permission allows.
/// The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read = 0,
    Write = 1,
    ReadWrite = 2,
}

impl Access {
    #[must_use]
    pub fn reads(self) -> bool {
        self != Self::Write
    }

    #[must_use]
    pub fn writes(self) -> bool {
        self != Self::Read
    }

    pub(crate) fn of_code(code: u8) -> Option<Self> {
        [Self::Read, Self::Write, Self::ReadWrite].into_iter().find(|access| *access as u8 == code)
    }
}

/// Access to a range of keys. `end` is as etcd's clients say it: empty is the key alone, a zero byte all from the key on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub access: Access,
    pub key: Bytes,
    pub end: Bytes,
}

impl Permission {
    /// False where no key can be in the range: its ends are one, or swapped, or it has no begin.
    #[must_use]
    pub fn covers_keys(&self) -> bool {
        !self.key.is_empty() && (matches!(&self.end[..], b"" | b"\0") || self.key < self.end)
    }
}

/// A role. `permissions` are sorted by key, then end, and differ in these.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    pub permissions: Vec<Permission>,
}

/// A change of the records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UsersChange {
    /// Makes a user, or replaces the one of this name.
    PutUser(User),
    RemoveUser(String),
    PutRole(Role),
    /// Takes it from all users, too.
    RemoveRole(String),
    /// From now on clients are asked who they are. Members sign with `secret` what clients show instead of passwords.
    Enable {
        secret: Bytes,
    },
    Disable,
}

/// The records as wholes.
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
        // As etcd counts: an empty store is at its first revision.
        Self { revision: AuthRevision(1), enabled: false, users: 0, roles: 0, secret: Bytes::new() }
    }
}

const STATE: &[u8] = b"s";
const USER: u8 = b'u';
const USER_ROLE: u8 = b'm';
/// Only of users that have some.
const USER_DETAILS: u8 = b'd';
const ROLE: u8 = b'r';
const PERMISSION: u8 = b'p';

const NO_PASSWORD: u8 = 0;
const HAS_PASSWORD: u8 = 1;

/// Whether clients are asked who they are, and at which revision that is so.
#[must_use]
pub fn users_state(tables: &Tables) -> UsersState {
    let Some(entry) = tables.get(USERS, STATE) else { return UsersState::default() };
    let mut reader = ByteReader::new(entry.row);
    let mut next = || reader.varint().expect("a row of USERS parses");
    let (revision, enabled, users, roles) = (AuthRevision(next()), next() != 0, next(), next());
    UsersState { revision, enabled, users, roles, secret: Bytes::copy_from_slice(reader.rest()) }
}

/// The names of all users, sorted.
#[must_use]
pub fn user_names(tables: &Tables) -> Vec<String> {
    records::names(tables, USERS, USER)
}

/// The names of all roles, sorted.
#[must_use]
pub fn role_names(tables: &Tables) -> Vec<String> {
    records::names(tables, USERS, ROLE)
}

/// The user of this name.
#[must_use]
pub fn user(tables: &Tables, name: &str) -> Option<User> {
    let entry = records::record(tables, USERS, USER, name)?;
    let (kind, password) = entry.row.split_first().expect("a row of USERS has flags");
    let password = (*kind == HAS_PASSWORD).then(|| text(password));
    let roles = records::below(tables, USERS, &record_key(USER_ROLE, name));
    let details = records::record(tables, USERS, USER_DETAILS, name);
    let (is_disabled, full_name) = match details.as_ref().and_then(|details| details.row.split_first()) {
        Some((flags, full_name)) => (*flags != 0, text(full_name)),
        None => (false, String::new()),
    };
    let roles = roles.iter().map(|role| text(role)).collect();
    Some(User { name: name.to_owned(), password, roles, full_name, is_disabled })
}

/// The role of this name.
#[must_use]
pub fn role(tables: &Tables, name: &str) -> Option<Role> {
    records::record(tables, USERS, ROLE, name)?;
    let mut permissions: Vec<Permission> = rows_below(tables, USERS, &record_key(PERMISSION, name))
        .into_iter()
        .map(|(rest, row)| {
            let (len, range) = rest.split_first_chunk().expect("a permission's row has a length");
            let (key, end) = range.split_at(u32::from_be_bytes(*len) as usize);
            let access = row.first().and_then(|code| Access::of_code(*code)).expect("a row of USERS parses");
            Permission { access, key: Bytes::copy_from_slice(key), end: Bytes::copy_from_slice(end) }
        })
        .collect();
    permissions.sort_by(|a, b| (&a.key, &a.end).cmp(&(&b.key, &b.end)));
    Some(Role { name: name.to_owned(), permissions })
}

fn permission_key(role: &str, permission: &Permission) -> Vec<u8> {
    let len = u32::try_from(permission.key.len()).expect("keys are bounded where commands are decoded");
    [&record_key(PERMISSION, role), &len.to_be_bytes()[..], &permission.key, &permission.end].concat()
}

/// Carries a change out; the revision after it. `None`: there are as many records as may be, nothing was changed.
pub(crate) fn change(tables: &mut Tables, change: &UsersChange) -> Option<UsersState> {
    let mut state = users_state(tables);
    match change {
        UsersChange::PutUser(user) => {
            let key = record_key(USER, &user.name);
            state.users = counted(tables, USERS, &key, state.users)?;
            let mut row = vec![if user.password.is_some() { HAS_PASSWORD } else { NO_PASSWORD }];
            row.extend_from_slice(user.password.as_deref().unwrap_or_default().as_bytes());
            tables.put(USERS, &key, &row, None);
            let roles = record_key(USER_ROLE, &user.name);
            remove_below(tables, USERS, &roles);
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
            remove_below(tables, USERS, &record_key(USER_ROLE, name));
            tables.remove(USERS, &record_key(USER_DETAILS, name));
            state.users -= u64::from(tables.remove(USERS, &record_key(USER, name)));
        }
        UsersChange::PutRole(role) => {
            let key = record_key(ROLE, &role.name);
            state.roles = counted(tables, USERS, &key, state.roles)?;
            tables.put(USERS, &key, &[], None);
            remove_below(tables, USERS, &record_key(PERMISSION, &role.name));
            for permission in &role.permissions {
                let key = permission_key(&role.name, permission);
                tables.put(USERS, &key, &[permission.access as u8], None);
            }
        }
        UsersChange::RemoveRole(name) => {
            remove_below(tables, USERS, &record_key(PERMISSION, name));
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

/// What each command is held against: the state without its secret.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    pub revision: AuthRevision,
    pub enabled: bool,
}

impl Asked {
    #[must_use]
    pub fn of(state: &UsersState) -> Self {
        Self { revision: state.revision, enabled: state.enabled }
    }

    /// Whether a command must change nothing: other accounts than the current ones allowed it, or none.
    #[must_use]
    pub fn refuses(&self, warrant: Warrant) -> bool {
        let is_refused = match warrant {
            Warrant::At(revision) => revision != self.revision,
            Warrant::Missing => self.enabled,
            Warrant::Needless => false,
        };
        is_refused && !planted!(SkipUsersRevision)
    }
}
