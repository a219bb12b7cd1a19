//! Tests of users, roles and authorized commands.

use bytes::Bytes;
use quorate_ids::TreeIndex;
use quorate_models::tree::{
    self, AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AuthChange, AuthRevision, Authorization, Command, Role,
    TreeResult, User,
};

use super::machine::{TreeMachine, file};

fn change(auth_revision: u64, change: AuthChange) -> Command {
    Command::ChangeAuth { auth_revision: AuthRevision(auth_revision), change }
}

fn user(name: &str, roles: &[&str]) -> AuthChange {
    let roles = Some(roles.iter().map(|&role| role.to_owned()).collect());
    AuthChange::PutUser(User { name: name.to_owned(), password: "$2b$10$x".to_owned(), roles })
}

fn authorized(revision: u64, user: Option<&str>, command: Command) -> Command {
    let authorization = Authorization { revision: AuthRevision(revision), user: user.map(str::to_owned) };
    Command::Authorized { authorization, command: Box::new(command) }
}

#[test]
fn command_with_stale_auth_revision_is_rejected_and_not_counted() {
    let mut machine = TreeMachine::new();
    let set = |value| Command::Set(file("/a", value));
    let first = machine.apply(&authorized(0, None, set("1")));
    assert!(matches!(first, TreeResult::Changed(_)), "{first:?}");
    let created = machine.apply(&change(0, user("u", &["r"])));
    assert_eq!(
        created,
        TreeResult::AuthChanged { index: TreeIndex(1), revision: AuthRevision(1) },
        "an auth change does not advance the index"
    );
    let before = machine.reference.statistics;
    for stale in
        [authorized(0, None, set("2")), authorized(0, Some("u"), set("3")), change(0, AuthChange::Disable)]
    {
        let result = machine.apply(&stale);
        assert_eq!(result, TreeResult::StaleAuth { index: TreeIndex(1), revision: AuthRevision(1) });
    }
    assert_eq!(machine.reference.statistics, before);
    let reauthorized = machine.apply(&authorized(1, Some("u"), set("4")));
    assert!(matches!(reauthorized, TreeResult::Changed(_)), "{reauthorized:?}");
    machine.assert_matches_reference();
}

#[test]
fn records_survive_a_restart_and_are_replaced_entirely() {
    let mut machine = TreeMachine::new();
    let patterns = |items: &[&str]| Some(items.iter().map(|&item| item.to_owned()).collect::<Vec<_>>());
    let role = |read, write| AuthChange::PutRole(Role { name: "r".to_owned(), read, write });
    machine.apply(&change(0, user("u", &["b", "a", "b"])));
    machine.apply(&change(1, role(patterns(&["/a/*", "/"]), None)));
    machine.apply(&change(2, AuthChange::Enable { role: None }));
    machine.checkpoint();
    machine.restart();
    machine.assert_matches_reference();
    let tables = machine.store.read();
    let read =
        tree::user(&tables, "u").expect("the user exists").roles.expect("the user has a list of roles");
    assert_eq!(read, ["b", "a", "b"], "the order of roles is preserved");
    drop(tables);
    machine.apply(&change(3, role(patterns(&[]), patterns(&["/w"]))));
    machine.apply(&change(4, AuthChange::RemoveUser("u".to_owned())));
    machine.apply(&change(5, AuthChange::RemoveUser("u".to_owned())));
    machine.assert_matches_reference();
    let tables = machine.store.read();
    assert_eq!(
        tables.len(quorate_models::tree::tables::TREE_AUTH),
        3,
        "only the state, one role and its pattern remain"
    );
}

#[test]
fn records_have_no_path_in_the_tree() {
    let mut machine = TreeMachine::new();
    machine.apply(&change(0, user("u", &[])));
    let (index, _, descendants) = machine.get("/", true).expect("the root exists");
    assert_eq!((index, descendants.len()), (TreeIndex(0), 0));
}

#[test]
fn oversized_or_nested_commands_do_not_decode() {
    let set = Command::Set(file("/a", "1"));
    let nested = authorized(0, None, authorized(0, None, set.clone()));
    let expiry = authorized(0, None, Command::SetInitialIndex { index: TreeIndex(1) });
    let long = change(0, AuthChange::RemoveUser("n".repeat(AUTH_NAME_BYTES_MAX + 1)));
    let many = change(0, user("u", &vec!["r"; AUTH_LIST_MAX + 1]));
    for command in [nested, expiry, long, many] {
        assert!(tree::decode(&tree::encode(&command)).is_err(), "{command:?}");
    }
    let fits = change(0, user(&"n".repeat(AUTH_NAME_BYTES_MAX), &vec!["r"; AUTH_LIST_MAX]));
    assert_eq!(tree::decode(&tree::encode(&fits)), Ok(fits));
    let mut deep = Vec::new();
    (0..100_000).for_each(|_| deep.extend_from_slice(&[20, 1, 0, 0]));
    assert!(tree::decode(&Bytes::from(deep)).is_err());
}
