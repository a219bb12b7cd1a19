//! Members that differed in who may do what.

use bytes::Bytes;
use quorate_models::accounts::{self, UsersChange, users_state};
use quorate_models::keys;
use quorate_models::tree::{
    AuthChange, AuthRevision, Authorization, Command, Path, TreeResult, Role, User, NodeWrite, auth_state,
};

use super::Scenario;
use crate::disk::CrashKind;
use crate::oracle::{Checked, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("members-differ-in-who-may-do-what", outdated)
        .tune(|_, settings| (settings.checkpoint_entries, settings.log_retained_bytes) = (15, 0))
        .finds(&["skip-auth-revision"]),
    Scenario::new("members-differ-in-who-may-do-what-v3", outdated_keys)
        .tune(|_, settings| (settings.checkpoint_entries, settings.log_retained_bytes) = (15, 0))
        .finds(&["skip-users-revision"]),
];

fn revision(s: &Script, member: usize) -> AuthRevision {
    s.store(member).map(|store| auth_state(&store.read()).revision).unwrap_or_default()
}

/// Changes users and roles, as one that knows those of this member.
fn change(s: &mut Script, member: usize, change: AuthChange) -> Checked {
    let at = revision(s, member);
    let reply = s.tree(member, &Command::ChangeAuth { auth_revision: at, change })?;
    ensure!(matches!(reply, TreeResult::AuthChanged { .. }), "{reply:?}");
    Ok(())
}

fn write(s: &mut Script, member: usize, revision: AuthRevision, value: &'static str) -> Checked<TreeResult> {
    let path = Path::clean(b"/a/b").expect("a short path");
    let value = Bytes::from_static(value.as_bytes());
    let write = NodeWrite { path, value, dir: false, ttl_seconds: None, refresh: false };
    let authority = Authorization { revision, user: Some("u".to_owned()) };
    s.tree(member, &Command::Authorized { authority, command: Box::new(Command::Set(write)) })
}

fn role(patterns: &[&str]) -> Role {
    let list = || Some(patterns.iter().map(|pattern| (*pattern).to_owned()).collect());
    Role { name: "r".to_owned(), read: list(), write: list() }
}

/// A member is away while a right is taken back, and lets a command through by what it knew; then all start again, one of
/// them from a snapshot.
fn outdated(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    let away = (leader + 1) % s.members();
    let roles = Some(vec!["r".to_owned()]);
    change(s, leader, AuthChange::PutRole(role(&["/a/*"])))?;
    change(
        s,
        leader,
        AuthChange::PutUser(User { name: "u".to_owned(), password: "hash".to_owned(), roles }),
    )?;
    change(s, leader, AuthChange::Enable { role: None })?;
    s.until("all know", Script::all_applied)?;
    let known = revision(s, away);
    let reply = write(s, away, known, "allowed")?;
    ensure!(matches!(reply, TreeResult::Changed(_)), "a command that users and roles allow: {reply:?}");

    s.cut_off(away);
    change(s, leader, AuthChange::PutRole(role(&["/nothing"])))?;
    s.heal();
    let reply = write(s, away, known, "no longer allowed")?;
    ensure!(matches!(reply, TreeResult::StaleAuth { .. }), "a right was taken back, and used: {reply:?}");

    s.cut_off(away);
    change(s, leader, AuthChange::RemoveUser("u".to_owned()))?;
    super::puts(s, leader, 80, 2_000)?;
    let installed = s.counted("snapshot: installed");
    s.heal();
    s.until("it installed a snapshot", |s| s.counted("snapshot: installed") > installed)?;
    s.until("all know", Script::all_applied)?;
    (0..s.members()).for_each(|member| s.crash(member, CrashKind::Power));
    for member in 0..s.members() {
        s.start(member)?;
    }
    s.leader()?;
    for member in 0..s.members() {
        let reply = write(s, member, known, "long gone")?;
        ensure!(matches!(reply, TreeResult::StaleAuth { .. }), "m{member}: {reply:?}");
        let now = revision(s, member);
        let reply = write(s, member, now, "by those of now")?;
        ensure!(matches!(reply, TreeResult::Changed(_)), "m{member}: {reply:?}");
    }
    Ok(())
}

pub(super) fn users_revision(s: &Script, member: usize) -> AuthRevision {
    s.store(member).map(|store| users_state(&store.read()).revision).unwrap_or_default()
}

pub(super) fn change_users(s: &mut Script, member: usize, change: UsersChange) -> Checked {
    let at = users_revision(s, member);
    let reply = s.does(member, &keys::Command::ChangeUsers { auth_revision: at, change })?;
    ensure!(matches!(reply, keys::KeysResult::UsersChanged { .. }), "{reply:?}");
    Ok(())
}

pub(super) fn put(
    s: &mut Script,
    member: usize,
    revision: Option<AuthRevision>,
    value: &'static str,
) -> Checked<keys::KeysResult> {
    let put = crate::world::script::put("a", value);
    let Some(revision) = revision else { return s.does(member, &put) };
    let authority = Authorization { revision, user: Some("u".to_owned()) };
    s.does(member, &keys::Command::Authorized { authority, command: Box::new(put) })
}

/// The same with users and roles of etcd v3; and who is on nobody's behalf gets nowhere once clients are asked, through a
/// member either that has not heard of that.
fn outdated_keys(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    let away = (leader + 1) % s.members();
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
    s.until("all know", Script::all_applied)?;
    let reply = put(s, away, None, "nobody is asked")?;
    ensure!(matches!(reply, keys::KeysResult::Put(_)), "{reply:?}");

    s.cut_off(away);
    change_users(s, leader, UsersChange::Enable { secret: Bytes::from_static(b"secret") })?;
    s.heal();
    let reply = put(s, away, None, "by nobody")?;
    ensure!(matches!(reply, keys::KeysResult::StaleAuth { .. }), "a command of nobody's took effect: {reply:?}");
    s.until("all know", Script::all_applied)?;
    let known = users_revision(s, away);
    let reply = put(s, away, Some(known), "allowed")?;
    ensure!(matches!(reply, keys::KeysResult::Put(_)), "a command that users and roles allow: {reply:?}");

    s.cut_off(away);
    change_users(s, leader, role("nothing"))?;
    s.heal();
    let reply = put(s, away, Some(known), "no longer allowed")?;
    ensure!(matches!(reply, keys::KeysResult::StaleAuth { .. }), "a right was taken back, and used: {reply:?}");

    (0..s.members()).for_each(|member| s.crash(member, CrashKind::Power));
    for member in 0..s.members() {
        s.start(member)?;
    }
    s.leader()?;
    for member in 0..s.members() {
        let reply = put(s, member, Some(known), "long gone")?;
        ensure!(matches!(reply, keys::KeysResult::StaleAuth { .. }), "m{member}: {reply:?}");
        let now = users_revision(s, member);
        let reply = put(s, member, Some(now), "by those of now")?;
        ensure!(matches!(reply, keys::KeysResult::Put(_)), "m{member}: {reply:?}");
    }
    Ok(())
}
