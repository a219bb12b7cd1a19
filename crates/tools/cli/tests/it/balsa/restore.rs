//! Tests that a balsa restore is atomic, whichever node is killed during it.

use std::time::Duration;

use quorate_interop::wait_until;

use super::super::scratch;
use super::{BalsaNode, leader};

const KEYS: usize = 6000;

/// Builds a snapshot in the download format.
fn snapshot(value: &str) -> Vec<u8> {
    let mut body = String::from("{\"format\":\"balsa-snapshot\",\"version\":1}\n");
    for number in 0..KEYS {
        body += &format!("{{\"key\":\"key{number:05}\",\"value\":\"{value}{}\"}}\n", "x".repeat(500));
    }
    let crc = crc32c::crc32c(body.as_bytes());
    body += &format!("{{\"keys\":{KEYS},\"with_ttl\":0,\"crc32c\":\"{crc:08x}\"}}\n");
    body.into_bytes()
}

/// Returns the status and body of the response. The status is 0 if the node died before it responded.
fn post(address: &str, path: &str, body: &[u8]) -> (u16, String) {
    let request = http::Request::post(path).body(body.to_vec()).expect("a valid request");
    quorate_interop::http_exchange(address, request, Duration::from_secs(120)).unwrap_or_default()
}

fn restore(address: &str, body: &[u8]) -> u16 {
    post(address, "/snapshot?op=restore&replace=true", body).0
}

/// Returns the common prefix of all values on `node`, asserting that they form exactly one complete snapshot.
fn snapshot_label(node: &BalsaNode) -> String {
    let (status, body) = post(&node.address(), "/snapshot?op=download", b"");
    assert_eq!(status, 200, "{body}\n{}", node.output());
    let lines: Vec<serde_json::Value> = body
        .lines()
        .skip(1)
        .map(|line| serde_json::from_str(line).expect("the text is valid JSON"))
        .collect();
    let (last, pairs) = lines.split_last().expect("the snapshot has a trailer line");
    let labels: std::collections::BTreeSet<&str> = pairs
        .iter()
        .map(|pair| pair["value"].as_str().expect("the value is a string").trim_end_matches('x'))
        .collect();
    assert_eq!(
        (labels.len(), pairs.len()),
        (1, KEYS),
        "{} holds a mixture of snapshots: {labels:?} {last}",
        node.name
    );
    labels.into_iter().next().map(str::to_owned).expect("there is exactly one label")
}

#[test]
fn restore_is_atomic_while_nodes_are_killed() {
    let (_guard, dir) = scratch();
    let mut nodes = ["n1", "n2", "n3"].map(|name| BalsaNode::new(&dir, name));
    nodes.iter_mut().for_each(BalsaNode::start);
    nodes[0].curl_join(&nodes[1]);
    nodes[0].curl_join(&nodes[2]);
    // This succeeds even on a busy host, because the node waits until it knows the outcome.
    assert_eq!(restore(&nodes[0].address(), &snapshot("first")), 200);
    let mut current = "first".to_owned();
    // Kill the leader, both when it received the request and when a follower did.
    for (round, send_to_leader) in [("second", true), ("third", false), ("fourth", true)] {
        let leader_index = leader(&nodes);
        let target_index = if send_to_leader { leader_index } else { (leader_index + 1) % 3 };
        let address = nodes[target_index].address();
        let body = snapshot(round);
        let before = nodes[leader_index].get_json("/status")["last_log_index"]
            .as_u64()
            .expect("the value is a number");
        let sending = std::thread::spawn(move || restore(&address, &body));
        wait_until("part of the restore is in the log", || {
            nodes[leader_index].get_json("/status")["last_log_index"].as_u64() > Some(before + 10)
        })
        .expect("the condition becomes true");
        nodes[leader_index].kill();
        let status = sending.join().expect("the thread does not panic");
        nodes[leader_index].start();
        for node in &nodes {
            let label = snapshot_label(node);
            assert!(
                label == current || label == round,
                "{} holds {label} after {current} and {round}",
                node.name
            );
            assert!(
                status != 200 || label == round,
                "{} holds {label}, and {round} was acknowledged",
                node.name
            );
        }
        current = snapshot_label(&nodes[0]);
        assert!(
            nodes[1..].iter().all(|node| snapshot_label(node) == current),
            "all nodes hold the same snapshot"
        );
    }
    let leader_index = leader(&nodes);
    assert_eq!(restore(&nodes[(leader_index + 1) % 3].address(), &snapshot("last")), 200);
    wait_until("all nodes hold the last snapshot", || {
        nodes.iter().all(|node| snapshot_label(node) == "last")
    })
    .expect("the restore completes when no node is killed");
}
