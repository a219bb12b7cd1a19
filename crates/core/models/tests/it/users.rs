//! Tests of etcd v3's users and roles, and of authorized commands.

use bytes::Bytes;
use quorate_ids::{Revision, Term};
use quorate_models::accounts::{self, Access, Permission, Role, User, UsersChange, UsersState, users_state};
use quorate_models::keys::{Command, DecodeError, Keys, KeysResult, Put, decode, encode};
use quorate_models::{AuthRevision, Authorization, table_hashes};

use crate::machine::KeysMachine;

fn change(auth_revision: u64, change: UsersChange) -> Command {
    Command::ChangeUsers { auth_revision: AuthRevision(auth_revision), change }
}

fn user(name: &str, roles: &[&str]) -> User {
    let roles = roles.iter().map(|&role| role.to_owned()).collect();
    User { name: name.to_owned(), password: Some("$2b$10$x".to_owned()), roles, ..User::default() }
}

fn put(value: &'static str) -> Command {
    Command::Put(Put {
        key: "k".into(),
        value: value.into(),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn authorized(auth_revision: u64, command: Command) -> Command {
    let authorization = Authorization { revision: AuthRevision(auth_revision), user: Some("u".to_owned()) };
    Command::Authorized { authorization, command: Box::new(command) }
}

fn enable() -> UsersChange {
    UsersChange::Enable { secret: Bytes::from_static(b"secret") }
}

#[test]
fn stale_or_unauthenticated_command_is_rejected() {
    let mut machine = KeysMachine::new();
    assert!(matches!(machine.apply(&put("1")), KeysResult::Put(_)), "authentication is disabled");
    let created = machine.apply(&change(1, UsersChange::PutUser(user("u", &["r"]))));
    assert_eq!(created, KeysResult::UsersChanged { revision: Revision(2), current: AuthRevision(2) });
    assert!(matches!(machine.apply(&put("2")), KeysResult::Put(_)), "authentication is still disabled");
    assert!(matches!(machine.apply(&change(2, enable())), KeysResult::UsersChanged { .. }));
    let stale = KeysResult::StaleAuth { revision: Revision(3), current: AuthRevision(3) };
    for rejected in [put("3"), authorized(2, put("4")), change(2, UsersChange::Disable)] {
        assert_eq!(machine.apply(&rejected), stale, "{rejected:?}");
    }
    assert!(matches!(machine.apply(&authorized(3, put("5"))), KeysResult::Put(_)));
    let expire = Command::LeaseExpire { term: Term(1), ids: vec![7] };
    assert!(
        matches!(machine.apply(&expire), KeysResult::LeaseExpire { .. }),
        "the leader's own commands need no authorization"
    );
    // The cached authentication state is the same after a restart.
    machine.keys = Keys::open(&machine.store.read());
    assert!(matches!(machine.apply(&put("6")), KeysResult::StaleAuth { .. }));
    assert!(matches!(machine.apply(&change(3, UsersChange::Disable)), KeysResult::UsersChanged { .. }));
    assert!(matches!(machine.apply(&put("7")), KeysResult::Put(_)));
}

/// The number of tables that are compared even while they are empty: five of the keys model and eight of the
/// tree model.
const ORIGINAL_COMPARED_TABLES: usize = 13;

#[test]
fn the_users_table_is_compared_only_once_it_has_rows() {
    let mut machine = KeysMachine::new();
    let compared = |machine: &KeysMachine| table_hashes(&machine.store.read(), |_| true).count();
    machine.apply(&put("1"));
    assert_eq!(compared(&machine), ORIGINAL_COMPARED_TABLES);
    machine.apply(&change(1, UsersChange::PutUser(user("u", &["r"]))));
    assert_eq!(compared(&machine), ORIGINAL_COMPARED_TABLES + 1);
}

#[test]
fn records_round_trip_and_are_removed_with_their_references() {
    let mut machine = KeysMachine::new();
    let permission = |access, key: &'static str, end: &'static str| Permission {
        access,
        key: Bytes::from_static(key.as_bytes()),
        end: Bytes::from_static(end.as_bytes()),
    };
    let role = Role {
        name: "r".to_owned(),
        permissions: vec![
            permission(Access::Read, "a", ""),
            permission(Access::ReadWrite, "a", "\0"),
            permission(Access::Write, "bb", "c"),
        ],
    };
    let other = User { password: None, full_name: "Ann".to_owned(), is_disabled: true, ..user("u2", &["r"]) };
    let mut auth_revision = 0;
    for users_change in [
        UsersChange::PutRole(role.clone()),
        UsersChange::PutRole(Role { name: "rr".to_owned(), permissions: Vec::new() }),
        UsersChange::PutUser(user("u", &["r", "rr"])),
        UsersChange::PutUser(other.clone()),
    ] {
        auth_revision += 1;
        assert!(matches!(
            machine.apply(&change(auth_revision, users_change)),
            KeysResult::UsersChanged { .. }
        ));
    }
    {
        let tables = machine.store.read();
        assert_eq!(accounts::role(&tables, "r"), Some(role));
        assert_eq!(accounts::user(&tables, "u"), Some(user("u", &["r", "rr"])));
        assert_eq!(accounts::user(&tables, "u2"), Some(other));
        assert_eq!(
            (accounts::user_names(&tables), accounts::role_names(&tables)),
            (vec!["u".to_owned(), "u2".to_owned()], vec!["r".to_owned(), "rr".to_owned()],)
        );
    }
    machine.apply(&change(5, UsersChange::RemoveRole("r".to_owned())));
    machine.apply(&change(6, UsersChange::RemoveUser("u2".to_owned())));
    let tables = machine.store.read();
    assert_eq!(accounts::role(&tables, "r"), None);
    assert_eq!(accounts::user(&tables, "u"), Some(user("u", &["rr"])));
    let state = UsersState { revision: AuthRevision(7), users: 1, roles: 1, ..UsersState::default() };
    assert_eq!(users_state(&tables), state);
}

#[test]
fn authorized_commands_cannot_nest_or_wrap_user_changes() {
    for inner in
        [authorized(1, put("1")), change(1, enable()), Command::LeaseExpire { term: Term(1), ids: vec![] }]
    {
        let nested = decode(&encode(&authorized(1, inner)));
        assert!(matches!(nested, Err(DecodeError::InvalidValue { .. })), "{nested:?}");
    }
}
