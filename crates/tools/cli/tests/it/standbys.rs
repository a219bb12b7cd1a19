//! Tests of voter management in `quorate etcd2`: standbys replace unresponsive machines, and the active size
//! is enforced.

use std::path::Path;

use quorate_interop::{Machine, http_send, wait_until};

use super::{binary, scratch};

fn start_machines(dir: &Path, count: usize, flags: &[&str]) -> Vec<Machine> {
    let mut nodes: Vec<Machine> =
        (1..=count).map(|n| Machine::new(binary(), dir, &format!("m{n}"))).collect();
    nodes[0].run(flags).expect("the first machine bootstraps the cluster");
    let peer = nodes[0].peer.clone();
    nodes[1..].iter_mut().for_each(|machine| machine.run(&["-peers", &peer]).expect("the member joins"));
    nodes
}

/// Returns the names of the voters and of the standbys, as listed in the key tree.
fn list_voters_and_standbys(machine: &Machine) -> (Vec<String>, Vec<String>) {
    let names = |directory: &str| {
        let (_, body) =
            machine.get(&format!("/v2/keys/_etcd/{directory}?sorted=true")).expect("a response arrives");
        body.split(&format!("\"key\":\"/_etcd/{directory}/"))
            .skip(1)
            .filter_map(|rest| rest.split('"').next().map(str::to_owned))
            .collect()
    };
    (names("machines"), names("standbys"))
}

/// Writes `value` through whichever machine is the leader.
fn put(nodes: &[Machine], value: &str) {
    wait_until("a machine accepts a write", || {
        nodes
            .iter()
            .filter(|machine| machine.is_started())
            .any(|machine| machine.put("/foo", value).is_ok_and(|(status, _)| matches!(status, 200 | 201)))
    })
    .expect("the write succeeds");
}

fn wait_for_roles(machine: &Machine, voters: &[&str], standbys: &[&str]) {
    let mut last = Default::default();
    wait_until("the expected voters and standbys are listed", || {
        last = list_voters_and_standbys(machine);
        last.0 == voters && last.1 == standbys
    })
    .unwrap_or_else(|error| panic!("{error:#}: {voters:?} {standbys:?}, but {last:?}"));
}

#[test]
fn standby_replaces_a_voter_that_is_down_longer_than_the_remove_delay() {
    let (_guard, dir) = scratch();
    let mut nodes = start_machines(&dir, 4, &["-cluster-active-size", "3", "-cluster-remove-delay", "2"]);
    wait_for_roles(&nodes[0], &["m1", "m2", "m3"], &["m4"]);
    put(&nodes, "before");
    nodes[2].kill();
    wait_for_roles(&nodes[0], &["m1", "m2", "m4"], &["m3"]);
    put(&nodes, "while m3 is away");
    // The machine returns as a standby, and catches up on the writes it missed.
    nodes[2].run(&[]).expect("the machine restarts");
    wait_until("the machine catches up", || nodes[2].has_value("/foo", "while m3 is away"))
        .expect("caught up");
    wait_for_roles(&nodes[2], &["m1", "m2", "m4"], &["m3"]);
    let (_, body) = nodes[0].get_peer("/v2/admin/machines/m3").expect("a response arrives");
    assert!(body.contains("\"mode\":\"standby\""), "{body}");
    // Without a live standby, no voter is demoted.
    nodes[2].kill();
    nodes[3].kill();
    let (_, before) = nodes[0].get("/v2/keys/_etcd/machines").expect("a response arrives");
    put(&nodes, "two of three");
    nodes[3].run(&[]).expect("the machine restarts");
    wait_until("the voter catches up", || nodes[3].has_value("/foo", "two of three")).expect("caught up");
    let (_, after) = nodes[0].get("/v2/keys/_etcd/machines").expect("a response arrives");
    assert_eq!(before, after);
}

#[test]
fn changing_the_active_size_demotes_and_promotes_voters() {
    let (_guard, dir) = scratch();
    let mut nodes = start_machines(&dir, 5, &[]);
    wait_for_roles(&nodes[0], &["m1", "m2", "m3", "m4", "m5"], &[]);
    let set_active_size = |machine: &Machine, size: u64| {
        let (status, body) =
            http_send(&machine.peer, "PUT", "/v2/admin/config", &format!("{{\"activeSize\":{size}}}"))
                .expect("a response arrives");
        assert_eq!(status, 200, "{body}");
    };
    set_active_size(&nodes[1], 3);
    let mut last = Default::default();
    wait_until("three machines vote", || {
        last = list_voters_and_standbys(&nodes[0]);
        (last.0.len(), last.1.len()) == (3, 2)
    })
    .unwrap_or_else(|error| panic!("{error:#}: {last:?}"));
    put(&nodes, "three vote");
    // Standbys do not count toward the quorum: writes continue with both standbys and one of the three voters
    // dead.
    let voter = last.0.last().expect("there are three voters").clone();
    for machine in &mut nodes {
        if last.1.contains(&machine.name) || machine.name == voter {
            machine.kill();
        }
    }
    put(&nodes, "two of three");
    for machine in nodes.iter_mut().filter(|machine| !machine.is_started()) {
        machine.run(&[]).expect("the machine restarts");
    }
    set_active_size(&nodes[0], 9);
    wait_for_roles(&nodes[0], &["m1", "m2", "m3", "m4", "m5"], &[]);
}

#[test]
fn history_window_and_forwarding_are_configured_by_flags() {
    let (_guard, dir) = scratch();
    let mut first = Machine::new(binary(), &dir, "m1");
    first.run(&["-history-window", "5"]).expect("the first machine bootstraps the cluster");
    for number in 0..20 {
        put(std::slice::from_ref(&first), &number.to_string());
    }
    wait_until("the history is trimmed to the configured window", || {
        let response = first.get("/v2/keys/foo?wait=true&waitIndex=10");
        response.is_ok_and(|(status, body)| status == 400 && body.contains("\"errorCode\":401"))
    })
    .expect("old events are cleared");
    let (status, body) = first.get("/v2/keys/foo?wait=true&waitIndex=19").expect("a response arrives");
    assert_eq!(status, 200, "{body}");
    let mut second = Machine::new(binary(), &dir, "m2");
    let peer = first.peer.clone();
    second.run(&["-peers", &peer, "-forward"]).expect("the member joins");
    let (status, body) = second.put("/bar", "through a follower").expect("a response arrives");
    assert_eq!(status, 201, "{body}");
    let stderr = super::quorate(&["etcd2", "-history-window", "2000000", "-data-dir", "/no/such"], &[]);
    let stderr = String::from_utf8_lossy(&stderr.stderr).into_owned();
    assert!(stderr.contains("-history-window: must be between 1 and 1000000 events"), "{stderr}");
}
