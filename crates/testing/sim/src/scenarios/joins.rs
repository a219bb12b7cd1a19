//! Scenarios in which a join could silently make members or clusters diverge.

use bytes::Bytes;
use quorate_models::accounts::{UsersChange, users_state};
use quorate_models::keys;
use quorate_models::tree::{self, AuthChange, auth_state};
use quorate_replica::MembershipRequest;

use super::{Scenario, has_value, put_many};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("a-wiped-member-comes-back-under-its-name", wiped_member_returns)
        .with_vacant_nodes(1)
        .detects(&["count-a-wiped-vote"]),
    Scenario::new("joining-member-has-data-of-another-incarnation", joiner_with_old_data_dir)
        .with_vacant_nodes(1)
        .detects(&["forget-removed"]),
    Scenario::new("initial-members-are-killed-during-bootstrap", killed_during_bootstrap)
        .with_vacant_nodes(1)
        .initially_stopped(),
    Scenario::new("a-single-member-is-killed-during-bootstrap", single_member_killed_during_bootstrap)
        .with_standalone_nodes(1),
    Scenario::new("two-clusters-merge", clusters_merge).with_standalone_nodes(3),
    Scenario::new("an-unknown-node-requests-admission", unknown_node_requests_admission)
        .with_standalone_nodes(1)
        .joining_by_request()
        .with_added_only_join_policy()
        .detects(&["admit-every-join"]),
    Scenario::new("a-member-is-merged-into-an-unknown-cluster", merged_into_unknown_cluster)
        .with_standalone_nodes(2)
        .with_added_only_join_policy()
        .detects(&["admit-every-join"]),
    Scenario::new("an-unknown-node-joins-while-auth-is-enabled", join_while_auth_is_enabled)
        .with_standalone_nodes(1)
        .detects(&["admit-every-join"]),
];

const CLUSTER_MISMATCH_COUNTER: &str = "handshake: rejected, different cluster";

/// A member loses its disk and restarts under its old name. It must not vote until it has been removed and a
/// new member has been added.
fn wiped_member_returns(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let wiped_member = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    s.wait_until("all members have registered", |s| {
        s.all_applied() && s.is_incarnation_recorded(wiped_member)
    })?;
    // The acknowledged put is stored only on this member's disk and the leader's.
    s.capture_and_drop(move |_, to, message| to == third && message.entries_count() > 0);
    s.put(leader, "k", "1")?;
    s.wipe(wiped_member);
    s.crash(leader, CrashKind::Power);
    s.stop_intercepting();
    s.start(wiped_member)?;
    // Together with the member that never received the put, the wiped member would form a quorum.
    s.advance(20 * s.election_timeout_nanos())?;
    ensure!(!s.is_leader(third) && !s.is_leader(wiped_member), "a wiped member was counted towards a quorum");
    s.start(leader)?;
    let leader = s.wait_for_leader()?;
    let reply = s.read(leader, "k")?;
    ensure!(has_value(&reply, "1"), "{reply:?}");
    s.change_membership(leader, &MembershipRequest::Remove { id: s.id(wiped_member) })?;
    s.decommission(wiped_member);
    s.change_membership(leader, &s.add_request(201, wiped_member))?;
    s.reconcile_nodes();
    s.wait_until("the new member has caught up", |s| s.applied(wiped_member) == s.oracle().committed_index())
}

/// A member is removed while it is down, and a new member is added at its address. The node is then started
/// with the old data directory.
fn joiner_with_old_data_dir(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let down = (leader + 1) % 3;
    put_many(s, leader, 20, 100)?;
    s.wait_until("all members have registered", |s| s.all_applied() && s.is_incarnation_recorded(down))?;
    let old = s.id(down);
    s.crash(down, CrashKind::Process);
    s.change_membership(leader, &MembershipRequest::Remove { id: old })?;
    put_many(s, leader, 20, 100)?;
    s.change_membership(leader, &s.add_request(201, down))?;
    s.start(down)?;
    s.wait_until("the removed member has exited", |s| s.has_failed_permanently(down))?;
    ensure!(s.id(down) == old, "the node took a new member ID but kept the old data");
    put_many(s, leader, 5, 100)?;
    // After a wipe, the node starts as the newly added member.
    s.decommission(down);
    s.reconcile_nodes();
    s.wait_until("the new member has caught up", |s| s.applied(down) == s.oracle().committed_index())?;
    ensure!(s.id(down) != old, "the node still has the ID of the removed member");
    Ok(())
}

/// Each initial member repeatedly loses power or is killed during its first startups.
fn killed_during_bootstrap(s: &mut Script) -> CheckResult {
    for round in 0..12u64 {
        for member in 0..3 {
            s.start(member)?;
        }
        // The disk operations of startup take about ten milliseconds.
        s.advance(round * 1_500_000)?;
        let kind = if round % 3 == 0 { CrashKind::Process } else { CrashKind::Power };
        (0..3).for_each(|member| s.crash(member, kind));
    }
    for member in 0..3 {
        s.start(member)?;
    }
    let leader = s.wait_for_leader()?;
    s.put(leader, "k", "1")?;
    ensure!(s.oracle().members.voters().len() == 3, "{:?}", s.oracle().members.voters());
    s.change_membership(leader, &s.add_request(201, 3))?;
    s.reconcile_nodes();
    s.wait_until("the new member has caught up", |s| s.applied(3) == s.oracle().committed_index())
}

/// A node is killed while it bootstraps its own cluster, and is merged afterwards.
fn single_member_killed_during_bootstrap(s: &mut Script) -> CheckResult {
    let host = s.wait_for_leader()?;
    s.put(host, "k", "1")?;
    s.bootstrap_alone(3)?;
    for round in 0..10u64 {
        s.advance(round * 2_000_000)?;
        s.crash(3, if round % 2 == 0 { CrashKind::Power } else { CrashKind::Process });
        s.start(3)?;
    }
    s.wait_until_leads_own_cluster(3)?;
    s.merge(host, 3)?;
    s.wait_until("the node is a voter in the original cluster", |s| {
        s.is_in_original_cluster(3) && s.oracle().members.is_voter(s.id(3))
    })?;
    s.wait_until("the node has caught up", |s| s.applied(3) == s.oracle().committed_index())
}

/// Several nodes have their own clusters. A cluster that ever had several members or that stores a key must
/// never be merged, even if the key arrives after the cluster reported that it is empty. An empty cluster is
/// merged.
///
/// Each condition is checked twice. Multiple members show both in the member list and in the log, where each
/// has published itself. A late key is checked for when the offer arrives and again once no request is in
/// flight.
fn clusters_merge(s: &mut Script) -> CheckResult {
    let host = s.wait_for_leader()?;
    let (with_key, empty, late) = (3, 4, 5);
    for node in [with_key, empty, late] {
        s.bootstrap_alone(node)?;
        s.wait_until_leads_own_cluster(node)?;
    }
    // The original cluster stores no keys yet.
    s.merge(with_key, host)?;
    ensure!(s.is_in_original_cluster(host), "a cluster with three members was abandoned");
    s.put(host, "k", "1")?;
    s.write_to_own_cluster(with_key)?;
    let cluster = s.cluster(with_key);
    for _ in 0..3 {
        s.merge(host, with_key)?;
        ensure!(s.cluster(with_key) == cluster, "a cluster that stores a key was abandoned");
    }
    // Each cluster now tries to merge the other.
    s.merge(with_key, host)?;
    // The log already lists the node as a member, and the node is about to be notified.
    (0..3).for_each(|member| s.slow_link(member, late, 100_000_000));
    let rejections_before = s.counter(CLUSTER_MISMATCH_COUNTER);
    s.begin_merge(host, late)?;
    s.wait_until("the log lists the node", |s| s.listed_member(late).is_some())?;
    s.write_to_own_cluster(late)?;
    s.wait_for_merge()?;
    s.wait_until("the node rejects connections from the original cluster", |s| {
        s.counter(CLUSTER_MISMATCH_COUNTER) > rejections_before
    })?;
    s.heal();
    ensure!(
        !s.is_in_original_cluster(late),
        "a cluster was abandoned although it had stored a key in the meantime"
    );
    s.wait_until("the node's admission is rolled back", |s| s.listed_member(late).is_none())?;
    s.merge(host, empty)?;
    s.wait_until("the empty node is a voter in the original cluster", |s| {
        s.is_in_original_cluster(empty) && s.oracle().members.is_voter(s.id(empty))
    })?;
    s.crash(with_key, CrashKind::Power);
    s.start(with_key)?;
    s.wait_until_leads_own_cluster(with_key)?;
    ensure!(
        s.cluster(with_key) == cluster && s.listed_member(with_key).is_none(),
        "two clusters with data were merged"
    );
    Ok(())
}

/// A cluster that only admits explicitly added members must not admit a node just because it can reach the
/// peer port, however often the node retries.
fn unknown_node_requests_admission(s: &mut Script) -> CheckResult {
    let host = s.wait_for_leader()?;
    s.put(host, "k", "secret")?;
    s.bootstrap_alone(3)?;
    s.wait_until("the node was rejected repeatedly", |s| s.counter("joins: rejected") > 2)?;
    ensure!(s.listed_member(3).is_none(), "an unknown node became a member");
    s.decommission(3);
    Ok(())
}

/// An unknown cluster tells a freshly bootstrapped member that it has been added there. The member must stay
/// in its own cluster.
fn merged_into_unknown_cluster(s: &mut Script) -> CheckResult {
    let host = s.wait_for_leader()?;
    let (fresh, unknown) = (3, 4);
    for node in [fresh, unknown] {
        s.bootstrap_alone(node)?;
        s.wait_until_leads_own_cluster(node)?;
    }
    let cluster = s.cluster(fresh);
    s.merge(unknown, fresh)?;
    s.merge(host, fresh)?;
    s.advance(5 * s.election_timeout_nanos())?;
    ensure!(
        s.cluster(fresh) == cluster && s.listed_member(fresh).is_none(),
        "the member was merged into another cluster"
    );
    Ok(())
}

/// A cluster with open admission admits no node while authentication is enabled in either API, and admits
/// nodes again once it is disabled.
fn join_while_auth_is_enabled(s: &mut Script) -> CheckResult {
    let host = s.wait_for_leader()?;
    s.bootstrap_alone(3)?;
    s.wait_until_leads_own_cluster(3)?;
    let at = |s: &Script| s.store(host).map(|store| auth_state(&store.read()).revision).unwrap_or_default();
    let keys_auth_revision = |s: &Script| s.store(host).map(|store| users_state(&store.read()).revision);
    for round in 0..2 {
        for enable in [true, false] {
            if round == 0 {
                let change = if enable { AuthChange::Enable { role: None } } else { AuthChange::Disable };
                let reply =
                    s.execute_tree(host, &tree::Command::ChangeAuth { auth_revision: at(s), change })?;
                ensure!(matches!(reply, tree::TreeResult::AuthChanged { .. }), "{reply:?}");
            } else {
                let secret = Bytes::from_static(b"secret");
                let change = if enable { UsersChange::Enable { secret } } else { UsersChange::Disable };
                let at = keys_auth_revision(s).unwrap_or_default();
                let reply = s.execute(host, &keys::Command::ChangeUsers { auth_revision: at, change })?;
                ensure!(matches!(reply, keys::KeysResult::UsersChanged { .. }), "{reply:?}");
            }
            if enable {
                // Use a different member, which may lag behind.
                s.merge((host + 1) % 3, 3)?;
                ensure!(
                    s.listed_member(3).is_none(),
                    "an unknown node joined while authentication was enabled"
                );
            }
        }
    }
    s.merge(host, 3)?;
    s.wait_until("the node is a voter in the original cluster", |s| {
        s.is_in_original_cluster(3) && s.oracle().members.is_voter(s.id(3))
    })
}
