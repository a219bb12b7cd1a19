//! Users and roles of etcd v3's clients, and commands on somebody's behalf.

use bytes::Bytes;
use quorate_ids::{Revision, Term};
use quorate_models::accounts::{self, Access, Permission, Role, User, UsersChange, UsersState, users_state};
use quorate_models::keys::{Command, DecodeError, Keys, Put, Reply, decode, encode};
use quorate_models::{AuthRevision, Authority, table_hashes};

use crate::machine::Machine;

fn change(at: u64, change: UsersChange) -> Command {
    Command::ChangeUsers { at: AuthRevision(at), change }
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

fn on_behalf(at: u64, command: Command) -> Command {
    let authority = Authority { revision: AuthRevision(at), user: Some("u".to_owned()) };
    Command::Authorised { authority, command: Box::new(command) }
}

fn enable() -> UsersChange {
    UsersChange::Enable { secret: Bytes::from_static(b"secret") }
}

#[test]
fn a_command_that_older_records_allowed_or_nobody_is_refused_unchanged() {
    let mut machine = Machine::new();
    assert!(matches!(machine.apply(&put("1")), Reply::Put(_)), "nobody is asked");
    let made = machine.apply(&change(1, UsersChange::PutUser(user("u", &["r"]))));
    assert_eq!(made, Reply::UsersChanged { revision: Revision(2), current: AuthRevision(2) });
    assert!(matches!(machine.apply(&put("2")), Reply::Put(_)), "nobody is asked yet");
    assert!(matches!(machine.apply(&change(2, enable())), Reply::UsersChanged { .. }));
    let outdated = Reply::Outdated { revision: Revision(3), current: AuthRevision(3) };
    for refused in [put("3"), on_behalf(2, put("4")), change(2, UsersChange::Disable)] {
        assert_eq!(machine.apply(&refused), outdated, "{refused:?}");
    }
    assert!(matches!(machine.apply(&on_behalf(3, put("5"))), Reply::Put(_)));
    let expire = Command::LeaseExpire { term: Term(1), ids: vec![7] };
    assert!(matches!(machine.apply(&expire), Reply::LeaseExpire { .. }), "the leader's own go on");
    // What is only in memory is the same after a start.
    machine.keys = Keys::open(&machine.store.read());
    assert!(matches!(machine.apply(&put("6")), Reply::Outdated { .. }));
    assert!(matches!(machine.apply(&change(3, UsersChange::Disable)), Reply::UsersChanged { .. }));
    assert!(matches!(machine.apply(&put("7")), Reply::Put(_)));
}

/// The number of tables that are compared even while they are empty: five of the keys model and eight of the tree model.
const COMPARED_AT_FIRST: usize = 13;

#[test]
fn the_users_table_is_compared_only_once_it_has_rows() {
    let mut machine = Machine::new();
    let compared = |machine: &Machine| table_hashes(&machine.store.read(), |_| true).count();
    machine.apply(&put("1"));
    assert_eq!(compared(&machine), COMPARED_AT_FIRST);
    machine.apply(&change(1, UsersChange::PutUser(user("u", &["r"]))));
    assert_eq!(compared(&machine), COMPARED_AT_FIRST + 1);
}

#[test]
fn records_come_back_as_they_were_put_and_go_with_all_that_names_them() {
    let mut machine = Machine::new();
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
    let mut at = 0;
    for wanted in [
        UsersChange::PutRole(role.clone()),
        UsersChange::PutRole(Role { name: "rr".to_owned(), permissions: Vec::new() }),
        UsersChange::PutUser(user("u", &["r", "rr"])),
        UsersChange::PutUser(other.clone()),
    ] {
        at += 1;
        assert!(matches!(machine.apply(&change(at, wanted)), Reply::UsersChanged { .. }));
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
fn commands_on_somebodys_behalf_do_not_nest_and_carry_no_change_of_users() {
    for inner in
        [on_behalf(1, put("1")), change(1, enable()), Command::LeaseExpire { term: Term(1), ids: vec![] }]
    {
        let nested = decode(&encode(&on_behalf(1, inner)));
        assert!(matches!(nested, Err(DecodeError::Meaningless { .. })), "{nested:?}");
    }
}
