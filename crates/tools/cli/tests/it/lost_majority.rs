//! Tests in which a majority of real members lose their data directories. The loss must be reported, an empty
//! store must not be served for long, and recovery must be possible.

use std::time::Duration;

use quorate_interop::{Cluster, Member, free_port, wait_until};

use super::{binary, quorate, scratch};

const WAIT_MAX: Duration = Duration::from_secs(60);

fn ctl(endpoint: &str, arguments: &[&str]) -> String {
    let arguments = [&["ctl"], arguments].concat();
    let output = quorate(&arguments, &[("QUORATE_ENDPOINTS", endpoint)]);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).expect("the text is valid UTF-8")
}

fn lose_data_dir(member: &mut Member) {
    member.kill();
    std::fs::remove_dir_all(&member.data_dir).expect("the removal succeeds");
}

/// Asserts that the process exits with an error whose output contains `reason`, and returns the output.
fn assert_exits_with(member: &mut Member, reason: &str) -> String {
    let process = member.process();
    let status = process.wait(WAIT_MAX).expect("the process exits");
    let logged = process.output();
    assert!(!status.success() && logged.contains(reason), "{status}: {logged}");
    member.kill();
    logged
}

#[test]
fn two_wiped_initial_members_exit_and_the_member_with_data_recovers() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the members start");
    ctl(&cluster.endpoints(), &["put", "key", "value"]);
    for member in &cluster.members {
        // A linearizable read guarantees that this member has the key.
        assert!(ctl(&member.client, &["get", "key"]).contains("value"));
    }
    cluster.members[2].kill();
    lose_data_dir(&mut cluster.members[0]);
    lose_data_dir(&mut cluster.members[1]);
    // No running member can tell these two that they have lost their data.
    for member in &mut cluster.members[..2] {
        member.start().expect("the process starts");
    }
    for member in &mut cluster.members[..2] {
        member.wait_ready().expect("the two members bootstrap a cluster");
    }
    cluster.members[2].start().expect("the process starts");
    for member in &mut cluster.members[..2] {
        assert_exits_with(member, "lost its data directory");
    }
    let remaining = &cluster.members[2];
    wait_until("the remaining member reports the loss", || {
        remaining.read_log().contains("a majority of the members has lost")
    })
    .expect("the message is logged");
    // With the remaining member running, the two exit before they serve any request.
    for member in &mut cluster.members[..2] {
        member.start().expect("the process starts");
    }
    for member in &mut cluster.members[..2] {
        let logged = assert_exits_with(member, "lost its data directory");
        assert!(!logged.contains("ready to serve"), "{logged}");
    }

    let [first, _, remaining] = &mut cluster.members[..] else {
        unreachable!("the cluster has three members")
    };
    remaining.kill();
    remaining.start_with(&["--force-new-cluster"]).expect("the process starts");
    remaining.wait_ready().expect("the member serves as a single-member cluster");
    assert!(ctl(&remaining.client, &["get", "key"]).contains("value"));
    assert_eq!(ctl(&remaining.client, &["member", "list"]).lines().count(), 1);
    // The member remains a single-member cluster without the flag, and accepts new members.
    remaining.kill();
    remaining.start().expect("the process starts");
    remaining.wait_ready().expect("the member serves as a single-member cluster");
    let peer = format!("http://{}", first.peer);
    ctl(&remaining.client, &["member", "add", "m1", &format!("--peer-urls={peer}")]);
    std::fs::remove_dir_all(&first.data_dir).expect("the removal succeeds");
    let members = format!("m1={peer},m3=http://{}", remaining.peer);
    first
        .start_with(&["--initial-cluster-state", "existing", "--initial-cluster", &members])
        .expect("the process starts");
    first.wait_ready().expect("the new member joins");
    assert!(ctl(&first.client, &["get", "key"]).contains("value"));
}

#[test]
fn members_returning_after_force_new_cluster_exit_without_effect() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the members start");
    ctl(&cluster.endpoints(), &["put", "key", "old"]);
    assert!(ctl(&cluster.members[2].client, &["get", "key"]).contains("old"));
    for member in &mut cluster.members {
        member.kill();
    }
    let recovered = &mut cluster.members[2];
    recovered.start_with(&["--force-new-cluster"]).expect("the process starts");
    recovered.wait_ready().expect("the member serves as a single-member cluster");
    ctl(&recovered.client, &["put", "key", "new"]);
    for member in &mut cluster.members[..2] {
        member.start().expect("the process starts");
    }
    for member in &mut cluster.members[..2] {
        let process = member.process();
        process.wait(WAIT_MAX).expect("the process exits");
        assert!(process.output().contains("removed"), "{}", process.output());
    }
    assert!(ctl(&cluster.members[2].client, &["get", "key"]).contains("new"));
    assert_eq!(ctl(&cluster.members[2].client, &["member", "list"]).lines().count(), 1);
}

#[test]
fn force_new_cluster_on_a_stale_member_does_not_remove_a_running_majority() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the members start");
    let [first, second, stale] = &mut cluster.members[..] else {
        unreachable!("the cluster has three members")
    };
    stale.kill();
    second.wait_healthy().expect("the two have a leader");
    ctl(&first.client, &["put", "key", "value"]);
    stale.start_with(&["--force-new-cluster"]).expect("the process starts");
    assert_exits_with(stale, "would remove a majority that is still running");
    stale.start().expect("the process starts");
    stale.wait_healthy().expect("the server starts serving");
    assert!(ctl(&stale.client, &["get", "key"]).contains("value"));
    assert_eq!(ctl(&first.client, &["member", "list"]).lines().count(), 3);
}

#[test]
fn second_member_does_not_force_a_cluster_beside_the_recovered_one() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 2).expect("the members start");
    let [first, second] = &mut cluster.members[..] else { panic!("the cluster has two members") };
    first.kill();
    second.kill();
    first.start_with(&["--force-new-cluster"]).expect("the process starts");
    first.wait_ready().expect("the member serves as a single-member cluster");
    second.start_with(&["--force-new-cluster"]).expect("the process starts");
    assert_exits_with(second, "force-new-cluster would create a second cluster");
}

#[test]
fn empty_member_does_not_bootstrap_beside_a_restored_cluster_that_omits_it() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 2).expect("the members start");
    let [first, second] = &mut cluster.members[..] else { panic!("the cluster has two members") };
    let (backup, data_dir) = (dir.join("all.backup"), first.data_dir.clone());
    let [backup, data_dir] = [&backup, &data_dir].map(|path| path.to_str().expect("the path is UTF-8"));
    let output = quorate(&["backup", backup], &[("QUORATE_ENDPOINTS", first.client.as_str())]);
    assert!(output.status.success(), "{output:?}");
    lose_data_dir(first);
    lose_data_dir(second);
    let output = quorate(&["restore", backup, "--data-dir", data_dir], &[]);
    assert!(output.status.success(), "{output:?}");
    first.start_with(&["--force-new-cluster"]).expect("the process starts");
    first.wait_ready().expect("the member serves as a single-member cluster");
    second.start().expect("the process starts");
    assert_exits_with(second, "bootstrapping would create a second, empty cluster");
}

#[test]
fn member_does_not_start_empty_above_or_below_its_data() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    let member = &mut cluster.members[0];
    member.kill();
    let outer = member.data_dir.clone();
    let inner = outer.join("data");
    member.start_with(&["--data-dir", inner.to_str().expect("the path is UTF-8")]).expect("it starts");
    assert_exits_with(member, "contains a member's data");

    let aside = dir.join("aside");
    std::fs::rename(&outer, &aside).expect("the data can be moved");
    std::fs::create_dir(&outer).expect("the directory can be created");
    std::fs::rename(&aside, &inner).expect("the data can be moved");
    member.start().expect("the process starts");
    assert_exits_with(member, "contains a member's data");
}

#[test]
fn force_new_cluster_requires_data() {
    let (_guard, dir) = scratch();
    let mut cluster =
        Cluster::configure(binary(), &dir, 1, &["--force-new-cluster"]).expect("plan the cluster");
    cluster.members[0].start().expect("the process starts");
    assert_exits_with(&mut cluster.members[0], "this data directory has none");
}

#[test]
fn moved_member_continues_and_removed_member_logs_the_remedy() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the members start");
    let [first, _, last] = &mut cluster.members[..] else { panic!("the cluster has three members") };
    last.kill();
    let moved = format!("http://127.0.0.1:{}", free_port());
    let others = format!("m3={moved},m1={}", first.peer_url());
    let flags =
        ["--listen-peer-urls", &moved, "--initial-advertise-peer-urls", &moved, "--initial-cluster", &others];
    last.start_with(&flags).expect("the process starts");
    last.wait_healthy().expect("the server starts serving");
    let members = ctl(&first.client, &["member", "list"]);
    let id = members.lines().find(|line| line.contains(&moved)).and_then(|line| line.split(',').next());
    let id = id.expect("the member is listed at its new address");
    ctl(&first.client, &["member", "remove", id]);
    let process = last.process();
    process.wait(WAIT_MAX).expect("the process exits");
    assert!(process.output().contains("--initial-cluster-state=existing"), "{}", process.output());
    last.kill();
    cluster.terminate().expect("the others stop");
}

#[test]
fn lost_quorum_is_logged_as_a_warning_without_any_request() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 2).expect("the members start");
    let [first, second] = &mut cluster.members[..] else { panic!("the cluster has two members") };
    second.kill();
    first.process().wait_for_output("no quorum").expect("the loss is logged");
    let output = first.process().output();
    let is_warning = |line: &str| line.contains("no quorum") && line.to_lowercase().contains("warn");
    assert!(output.lines().any(is_warning), "{output}");
    second.start().expect("the process starts");
    first.process().wait_for_output("the quorum is restored").expect("the recovery is logged");
}
