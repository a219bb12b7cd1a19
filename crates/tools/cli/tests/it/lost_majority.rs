//! A majority of real members loses its data folders: it is said, nothing empty is served for long, and there is a way on.

use std::time::Duration;

use quorate_interop::{Cluster, Member, free_port, wait_until};

use super::{binary, quorate, scratch};

const WAIT_MAX: Duration = Duration::from_secs(60);

fn ctl(endpoint: &str, arguments: &[&str]) -> String {
    let arguments = [&["ctl"], arguments].concat();
    let output = quorate(&arguments, &[("QUORATE_ENDPOINTS", endpoint)]);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

fn lose_folder(member: &mut Member) {
    member.kill();
    std::fs::remove_dir_all(&member.data_dir).expect("removed");
}

/// The process ends by itself, and says why; returns all that it said.
fn ends_saying(member: &mut Member, why: &str) -> String {
    let process = member.process();
    let status = process.wait(WAIT_MAX).expect("it ends");
    let said = process.output();
    assert!(!status.success() && said.contains(why), "{status}: {said}");
    member.kill();
    said
}

#[test]
fn two_founders_without_their_disks_give_way_to_the_one_that_has_the_data_which_goes_on_alone() {
    let (_guard, folder) = scratch();
    let mut cluster = Cluster::start(binary(), &folder, 3).expect("members");
    ctl(&cluster.endpoints(), &["put", "key", "value"]);
    for member in &cluster.members {
        // A linearizable read: the member has it.
        assert!(ctl(&member.client, &["get", "key"]).contains("value"));
    }
    cluster.members[2].kill();
    lose_folder(&mut cluster.members[0]);
    lose_folder(&mut cluster.members[1]);
    // Nobody is there who could tell the two.
    for member in &mut cluster.members[..2] {
        member.start().expect("started");
    }
    for member in &mut cluster.members[..2] {
        member.wait_ready().expect("the two found a cluster");
    }
    cluster.members[2].start().expect("started");
    for member in &mut cluster.members[..2] {
        ends_saying(member, "lost its data folder");
    }
    let survivor = &cluster.members[2];
    wait_until("the survivor says it", || survivor.logged().contains("a majority of the members lost"))
        .expect("it is said");
    // Now that it is there, they do not get as far as serving.
    for member in &mut cluster.members[..2] {
        member.start().expect("started");
    }
    for member in &mut cluster.members[..2] {
        let said = ends_saying(member, "lost its data folder");
        assert!(!said.contains("ready to serve"), "{said}");
    }

    let [first, _, survivor] = &mut cluster.members[..] else { unreachable!("three members") };
    survivor.kill();
    survivor.start_with(&["--force-new-cluster"]).expect("started");
    survivor.wait_ready().expect("it serves alone");
    assert!(ctl(&survivor.client, &["get", "key"]).contains("value"));
    assert_eq!(ctl(&survivor.client, &["member", "list"]).lines().count(), 1);
    // It stays so without the flag, and takes members in again.
    survivor.kill();
    survivor.start().expect("started");
    survivor.wait_ready().expect("it serves alone");
    let peer = format!("http://{}", first.peer);
    ctl(&survivor.client, &["member", "add", "m1", &format!("--peer-urls={peer}")]);
    std::fs::remove_dir_all(&first.data_dir).expect("removed");
    let members = format!("m1={peer},m3=http://{}", survivor.peer);
    first
        .start_with(&["--initial-cluster-state", "existing", "--initial-cluster", &members])
        .expect("started");
    first.wait_ready().expect("it joins");
    assert!(ctl(&first.client, &["get", "key"]).contains("value"));
}

#[test]
fn members_that_come_back_after_another_went_on_alone_end_and_change_nothing() {
    let (_guard, folder) = scratch();
    let mut cluster = Cluster::start(binary(), &folder, 3).expect("members");
    ctl(&cluster.endpoints(), &["put", "key", "old"]);
    assert!(ctl(&cluster.members[2].client, &["get", "key"]).contains("old"));
    for member in &mut cluster.members {
        member.kill();
    }
    let alone = &mut cluster.members[2];
    alone.start_with(&["--force-new-cluster"]).expect("started");
    alone.wait_ready().expect("it serves alone");
    ctl(&alone.client, &["put", "key", "new"]);
    for member in &mut cluster.members[..2] {
        member.start().expect("started");
    }
    for member in &mut cluster.members[..2] {
        let process = member.process();
        process.wait(WAIT_MAX).expect("it ends");
        assert!(process.output().contains("removed"), "{}", process.output());
    }
    assert!(ctl(&cluster.members[2].client, &["get", "key"]).contains("new"));
    assert_eq!(ctl(&cluster.members[2].client, &["member", "list"]).lines().count(), 1);
}

#[test]
fn a_member_that_is_behind_does_not_remove_a_majority_that_runs() {
    let (_guard, folder) = scratch();
    let mut cluster = Cluster::start(binary(), &folder, 3).expect("members");
    let [first, second, stale] = &mut cluster.members[..] else { unreachable!("three members") };
    stale.kill();
    second.wait_healthy().expect("the two have a leader");
    ctl(&first.client, &["put", "key", "value"]);
    stale.start_with(&["--force-new-cluster"]).expect("started");
    ends_saying(stale, "would remove a majority that runs");
    stale.start().expect("started");
    stale.wait_healthy().expect("it serves");
    assert!(ctl(&stale.client, &["get", "key"]).contains("value"));
    assert_eq!(ctl(&first.client, &["member", "list"]).lines().count(), 3);
}

#[test]
fn there_is_no_new_cluster_without_data() {
    let (_guard, folder) = scratch();
    let mut cluster = Cluster::plan(binary(), &folder, 1, &["--force-new-cluster"]).expect("a plan");
    cluster.members[0].start().expect("started");
    ends_saying(&mut cluster.members[0], "this data folder has none");
}

/// What a member says while it can't go on names the command that helps, and the command does.
#[test]
fn a_member_that_moved_or_was_removed_says_what_to_do() {
    let (_guard, folder) = scratch();
    let mut cluster = Cluster::start(binary(), &folder, 3).expect("members");
    let [first, _, last] = &mut cluster.members[..] else { panic!("three members") };
    last.kill();
    let moved = format!("http://127.0.0.1:{}", free_port());
    let others = format!("m3={moved},m1={}", first.peer_url());
    let flags =
        ["--listen-peer-urls", &moved, "--initial-advertise-peer-urls", &moved, "--initial-cluster", &others];
    let process = last.start_with(&flags).expect("started");
    process.wait_for_output("'member update ").expect("it is said");
    let said = process.output();
    let id = said.split("'member update ").nth(1).and_then(|rest| rest.split(' ').next()).expect("an id");
    ctl(&first.client, &["member", "update", id, "--peer-urls", &moved]);
    last.wait_healthy().expect("it serves");
    ctl(&first.client, &["member", "remove", id]);
    let process = last.process();
    process.wait(WAIT_MAX).expect("it ends");
    assert!(process.output().contains("--initial-cluster-state=existing"), "{}", process.output());
    last.kill();
    cluster.terminate().expect("the others stop");
}
