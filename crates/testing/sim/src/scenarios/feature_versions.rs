//! Scenarios in which members that are down, new or just restarted could block commands that require a newer
//! feature version.
//!
//! Every world checks that no command is rejected because of such members (see `world/versions.rs`).

use bytes::Bytes;
use quorate_models::accounts::{Access, Permission, Role, User, UsersChange};
use quorate_models::keys::KeysResult;
use quorate_replica::MembershipRequest;
use quorate_replica::pipeline::COMPARE_EVERY;

use super::auth::{change_users, put, users_revision};
use super::{Scenario, put_many};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("dead-member-blocks-authenticated-writes", crashed_member_does_not_block_writes)
        .with_vacant_nodes(1)
        .detects(&["forget-feature-versions"]),
    Scenario::new("dead-member-blocks-enabling-authentication", crashed_member_does_not_block_enabling_auth)
        .with_vacant_nodes(1)
        .detects(&["forget-feature-versions"]),
    // With three clients, some initial members start with an older binary.
    Scenario::new("mixed-versions-compare-table-hashes", two_versions)
        .tune(|plan, _| plan.clients = 3)
        .detects(&["count-empty-tables"]),
];

fn enable_auth(s: &mut Script, member: usize) -> CheckResult {
    let permissions =
        vec![Permission { access: Access::ReadWrite, key: Bytes::from_static(b"a"), end: Bytes::new() }];
    change_users(s, member, UsersChange::PutRole(Role { name: "r".to_owned(), permissions }))?;
    let user = User { name: "u".to_owned(), roles: vec!["r".to_owned()], ..User::default() };
    change_users(s, member, UsersChange::PutUser(user))?;
    change_users(s, member, UsersChange::Enable { secret: Bytes::from_static(b"secret") })
}

/// Puts a key as a user through each of `members`.
fn put_through_each(s: &mut Script, members: &[usize]) -> CheckResult {
    for &member in members {
        // A member that has just started may have an outdated auth revision. An API retries the authorization
        // in that case too.
        let mut reply = None;
        while !matches!(reply, Some(KeysResult::Put(_))) {
            ensure!(matches!(reply, None | Some(KeysResult::StaleAuth { .. })), "member {member}: {reply:?}");
            let at = users_revision(s, member);
            reply = Some(put(s, member, Some(at), "by a user")?);
        }
    }
    Ok(())
}

/// Authentication is enabled. One member crashes, a learner is added but never started, and the remaining
/// follower is restarted and becomes leader. Writes must succeed throughout.
fn crashed_member_does_not_block_writes(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (crashed, remaining) = ((leader + 1) % 3, (leader + 2) % 3);
    s.wait_until("all members have registered", |s| {
        s.all_applied() && (0..3).all(|member| s.is_incarnation_recorded(member))
    })?;
    enable_auth(s, leader)?;
    s.wait_until("all members have applied the change", Script::all_applied)?;
    s.crash(crashed, CrashKind::Power);
    put_through_each(s, &[leader, remaining])?;
    let mut learner = s.add_request(201, 3);
    if let MembershipRequest::Add { is_learner, .. } = &mut learner {
        *is_learner = true;
    }
    s.change_membership(leader, &learner)?;
    put_through_each(s, &[leader, remaining])?;
    s.crash(remaining, CrashKind::Process);
    s.start(remaining)?;
    put_through_each(s, &[remaining, leader])?;
    s.elect(remaining)?;
    put_through_each(s, &[remaining, leader])?;
    s.reconcile_nodes();
    s.wait_until("the new member has caught up", |s| s.applied(3) == s.oracle().committed_index())
}

/// The newer binary has a table that the older one lacks. While that table is empty, their state hashes must
/// match.
fn two_versions(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    while s.oracle().committed_index().0 <= 2 * COMPARE_EVERY {
        put_many(s, leader, 50, 10)?;
    }
    s.wait_until("all members have passed a hash comparison point", Script::all_applied)
}

/// The other members remember the feature version of a crashed member. A member that has restarted since then
/// reads it from its disk.
fn crashed_member_does_not_block_enabling_auth(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (crashed, remaining) = ((leader + 1) % 3, (leader + 2) % 3);
    s.wait_until("all members have registered", |s| {
        s.all_applied() && (0..3).all(|member| s.is_incarnation_recorded(member))
    })?;
    s.advance(s.election_timeout_nanos())?;
    s.crash(crashed, CrashKind::Power);
    s.advance(8 * s.election_timeout_nanos())?;
    s.crash(remaining, CrashKind::Power);
    s.start(remaining)?;
    s.elect(remaining)?;
    enable_auth(s, remaining)?;
    put_through_each(s, &[remaining, leader])
}
