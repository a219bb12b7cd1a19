//! Scenarios in which members disagree about permissions.

use bytes::Bytes;
use quorate_models::accounts::{self, UsersChange, users_state};
use quorate_models::keys;
use quorate_models::tree::{
    AuthChange, AuthRevision, Authorization, Command, NodeWrite, Path, Role, TreeResult, User, auth_state,
};

use super::Scenario;
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("members-disagree-on-permissions", stale_tree_auth)
        .tune(|_, settings| (settings.checkpoint_entries, settings.log_retained_bytes) = (15, 0))
        .detects(&["skip-auth-revision"]),
    Scenario::new("members-disagree-on-permissions-v3", stale_keys_auth)
        .tune(|_, settings| (settings.checkpoint_entries, settings.log_retained_bytes) = (15, 0))
        .detects(&["skip-users-revision"]),
];

fn revision(s: &Script, member: usize) -> AuthRevision {
    s.store(member).map(|store| auth_state(&store.read()).revision).unwrap_or_default()
}

/// Changes users or roles at the auth revision that this member has.
fn change(s: &mut Script, member: usize, change: AuthChange) -> CheckResult {
    let at = revision(s, member);
    let reply = s.execute_tree(member, &Command::ChangeAuth { auth_revision: at, change })?;
    ensure!(matches!(reply, TreeResult::AuthChanged { .. }), "{reply:?}");
    Ok(())
}

fn write(
    s: &mut Script,
    member: usize,
    revision: AuthRevision,
    value: &'static str,
) -> CheckResult<TreeResult> {
    let path = Path::clean(b"/a/b").expect("the path is valid");
    let value = Bytes::from_static(value.as_bytes());
    let write = NodeWrite { path, value, dir: false, ttl_seconds: None, refresh: false };
    let authority = Authorization { revision, user: Some("u".to_owned()) };
    s.execute_tree(
        member,
        &Command::Authorized { authorization: authority, command: Box::new(Command::Set(write)) },
    )
}

fn role(patterns: &[&str]) -> Role {
    let list = || Some(patterns.iter().map(|pattern| (*pattern).to_owned()).collect());
    Role { name: "r".to_owned(), read: list(), write: list() }
}

/// A member is partitioned while a permission is revoked, and then authorizes a command with its stale state.
/// Afterwards all members restart, one of them from a snapshot.
fn stale_tree_auth(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let isolated = (leader + 1) % s.members();
    let roles = Some(vec!["r".to_owned()]);
    change(s, leader, AuthChange::PutRole(role(&["/a/*"])))?;
    change(
        s,
        leader,
        AuthChange::PutUser(User { name: "u".to_owned(), password: "hash".to_owned(), roles }),
    )?;
    change(s, leader, AuthChange::Enable { role: None })?;
    s.wait_until("all members have applied the log", Script::all_applied)?;
    let stale_revision = revision(s, isolated);
    let reply = write(s, isolated, stale_revision, "allowed")?;
    ensure!(matches!(reply, TreeResult::Changed(_)), "an authorized command failed: {reply:?}");

    s.isolate(isolated);
    change(s, leader, AuthChange::PutRole(role(&["/nothing"])))?;
    s.heal();
    let reply = write(s, isolated, stale_revision, "no longer allowed")?;
    ensure!(matches!(reply, TreeResult::StaleAuth { .. }), "a revoked permission was used: {reply:?}");

    s.isolate(isolated);
    change(s, leader, AuthChange::RemoveUser("u".to_owned()))?;
    super::put_many(s, leader, 80, 2_000)?;
    let installed = s.counter("snapshot: installed");
    s.heal();
    s.wait_until("the member installed a snapshot", |s| s.counter("snapshot: installed") > installed)?;
    s.wait_until("all members have applied the log", Script::all_applied)?;
    (0..s.members()).for_each(|member| s.crash(member, CrashKind::Power));
    for member in 0..s.members() {
        s.start(member)?;
    }
    s.wait_for_leader()?;
    for member in 0..s.members() {
        let reply = write(s, member, stale_revision, "long gone")?;
        ensure!(matches!(reply, TreeResult::StaleAuth { .. }), "m{member}: {reply:?}");
        let current_revision = revision(s, member);
        let reply = write(s, member, current_revision, "by those of now")?;
        ensure!(matches!(reply, TreeResult::Changed(_)), "m{member}: {reply:?}");
    }
    Ok(())
}

pub(super) fn users_revision(s: &Script, member: usize) -> AuthRevision {
    s.store(member).map(|store| users_state(&store.read()).revision).unwrap_or_default()
}

pub(super) fn change_users(s: &mut Script, member: usize, change: UsersChange) -> CheckResult {
    let at = users_revision(s, member);
    let reply = s.execute(member, &keys::Command::ChangeUsers { auth_revision: at, change })?;
    ensure!(matches!(reply, keys::KeysResult::UsersChanged { .. }), "{reply:?}");
    Ok(())
}

pub(super) fn put(
    s: &mut Script,
    member: usize,
    revision: Option<AuthRevision>,
    value: &'static str,
) -> CheckResult<keys::KeysResult> {
    let put = crate::world::script::put("a", value);
    let Some(revision) = revision else { return s.execute(member, &put) };
    let authority = Authorization { revision, user: Some("u".to_owned()) };
    s.execute(member, &keys::Command::Authorized { authorization: authority, command: Box::new(put) })
}

/// The same scenario for etcd v3 users and roles. In addition, an unauthenticated command must be rejected
/// once authentication is enabled, even through a member that does not know that yet.
fn stale_keys_auth(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let isolated = (leader + 1) % s.members();
    let user =
        || accounts::User { name: "u".to_owned(), roles: vec!["r".to_owned()], ..accounts::User::default() };
    let role = |key: &'static str| {
        let permission = accounts::Permission {
            access: accounts::Access::ReadWrite,
            key: Bytes::from_static(key.as_bytes()),
            end: Bytes::new(),
        };
        UsersChange::PutRole(accounts::Role { name: "r".to_owned(), permissions: vec![permission] })
    };
    change_users(s, leader, role("a"))?;
    change_users(s, leader, UsersChange::PutUser(user()))?;
    s.wait_until("all members have applied the log", Script::all_applied)?;
    let reply = put(s, isolated, None, "nobody is asked")?;
    ensure!(matches!(reply, keys::KeysResult::Put(_)), "{reply:?}");

    s.isolate(isolated);
    change_users(s, leader, UsersChange::Enable { secret: Bytes::from_static(b"secret") })?;
    s.heal();
    let reply = put(s, isolated, None, "by nobody")?;
    ensure!(
        matches!(reply, keys::KeysResult::StaleAuth { .. }),
        "an unauthenticated command took effect: {reply:?}"
    );
    s.wait_until("all members have applied the log", Script::all_applied)?;
    let stale_revision = users_revision(s, isolated);
    let reply = put(s, isolated, Some(stale_revision), "allowed")?;
    ensure!(matches!(reply, keys::KeysResult::Put(_)), "an authorized command failed: {reply:?}");

    s.isolate(isolated);
    change_users(s, leader, role("nothing"))?;
    s.heal();
    let reply = put(s, isolated, Some(stale_revision), "no longer allowed")?;
    ensure!(matches!(reply, keys::KeysResult::StaleAuth { .. }), "a revoked permission was used: {reply:?}");

    (0..s.members()).for_each(|member| s.crash(member, CrashKind::Power));
    for member in 0..s.members() {
        s.start(member)?;
    }
    s.wait_for_leader()?;
    for member in 0..s.members() {
        let reply = put(s, member, Some(stale_revision), "long gone")?;
        ensure!(matches!(reply, keys::KeysResult::StaleAuth { .. }), "m{member}: {reply:?}");
        let current_revision = users_revision(s, member);
        let reply = put(s, member, Some(current_revision), "by those of now")?;
        ensure!(matches!(reply, keys::KeysResult::Put(_)), "m{member}: {reply:?}");
    }
    Ok(())
}
