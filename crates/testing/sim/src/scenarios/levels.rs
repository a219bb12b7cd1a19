//! Members that are away, new or just started stopped whatever not all programs know.
//!
//! That no command is refused for their sake is judged in every world (`world/versions.rs`).

use bytes::Bytes;
use quorate_models::accounts::{Access, Permission, Role, User, UsersChange};
use quorate_models::keys::KeysResult;
use quorate_replica::MembershipRequest;
use quorate_replica::pipeline::COMPARE_EVERY;

use super::auth::{change_users, put, users_revision};
use super::{Scenario, puts};
use crate::disk::CrashKind;
use crate::oracle::{Checked, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("a-dead-member-stops-writes-where-users-are-on", dead).spare(1).finds(&["forget-levels"]),
    Scenario::new("a-dead-member-keeps-users-from-being-turned-on", turned_on_late)
        .spare(1)
        .finds(&["forget-levels"]),
    // With three clients a part of the founders runs an older program at first.
    Scenario::new("members-of-two-versions-compare-what-they-have", two_versions)
        .tune(|plan, _| plan.clients = 3)
        .finds(&["count-empty-tables"]),
];

fn turn_on(s: &mut Script, member: usize) -> Checked {
    let permissions =
        vec![Permission { access: Access::ReadWrite, key: Bytes::from_static(b"a"), end: Bytes::new() }];
    change_users(s, member, UsersChange::PutRole(Role { name: "r".to_owned(), permissions }))?;
    let user = User { name: "u".to_owned(), roles: vec!["r".to_owned()], ..User::default() };
    change_users(s, member, UsersChange::PutUser(user))?;
    change_users(s, member, UsersChange::Enable { secret: Bytes::from_static(b"secret") })
}

/// Through each of these a user puts a key.
fn all_take(s: &mut Script, members: &[usize]) -> Checked {
    for &member in members {
        // One that was just started may not know the users of now yet; a face judges anew then, too.
        let mut reply = None;
        while !matches!(reply, Some(KeysResult::Put(_))) {
            ensure!(matches!(reply, None | Some(KeysResult::StaleAuth { .. })), "member {member}: {reply:?}");
            let at = users_revision(s, member);
            reply = Some(put(s, member, Some(at), "by a user")?);
        }
    }
    Ok(())
}

/// Users are on; one member dies, another one is added and never started, the follower that is left is started anew, and leads.
fn dead(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    let (dead, left) = ((leader + 1) % 3, (leader + 2) % 3);
    s.until("all are met", |s| s.all_applied() && (0..3).all(|member| s.is_known(member)))?;
    turn_on(s, leader)?;
    s.until("all know", Script::all_applied)?;
    s.crash(dead, CrashKind::Power);
    all_take(s, &[leader, left])?;
    let mut learner = s.adding(201, 3);
    if let MembershipRequest::Add { is_learner, .. } = &mut learner {
        *is_learner = true;
    }
    s.changes(leader, &learner)?;
    all_take(s, &[leader, left])?;
    s.crash(left, CrashKind::Process);
    s.start(left)?;
    all_take(s, &[left, leader])?;
    s.elect(left)?;
    all_take(s, &[left, leader])?;
    s.look_after_machines();
    s.until("the new member has it all", |s| s.applied(3) == s.oracle().committed_index())
}

/// The newer program has a table that the older one does not know. So long as it is empty, both have the same.
fn two_versions(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    while s.oracle().committed_index().0 <= 2 * COMPARE_EVERY {
        puts(s, leader, 50, 10)?;
    }
    s.until("all are where members compare", Script::all_applied)
}

/// The others remember what a dead member said of itself: also the one that was started since, from its disk.
fn turned_on_late(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    let (dead, left) = ((leader + 1) % 3, (leader + 2) % 3);
    s.until("all are met", |s| s.all_applied() && (0..3).all(|member| s.is_known(member)))?;
    s.pass(s.election_timeout_nanos())?;
    s.crash(dead, CrashKind::Power);
    s.pass(8 * s.election_timeout_nanos())?;
    s.crash(left, CrashKind::Power);
    s.start(left)?;
    s.elect(left)?;
    turn_on(s, left)?;
    all_take(s, &[left, leader])
}
