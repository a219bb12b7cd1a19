//! End-to-end tests of erasures: removed data must be in no file afterwards.

use std::path::Path;
use std::process::Command;

use quorate_interop::{Cluster, Process, free_ports, http_get, wait_until};
use serde_json::Value;

use super::{binary, curl, quorate, scratch};

/// The offset of a `dev` member's Event Store port from its first port.
const STREAMS_PORT_OFFSET: u16 = 4;

fn run(line: &str, variables: &[(&str, &str)]) -> String {
    let output = quorate(&line.split(' ').collect::<Vec<_>>(), variables);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the files under `dir` that contain `text`, one per line.
fn files_with(dir: &Path, text: &str) -> String {
    let output = Command::new("grep").args(["-rlaF", text]).arg(dir).output().expect("grep is installed");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn delete_and_compact(endpoint: &str, key: &str) {
    run(&format!("ctl --endpoints {endpoint} del {key}"), &[]);
    let put = run(&format!("ctl --endpoints {endpoint} put later v -w json"), &[]);
    let put: Value = serde_json::from_str(&put).expect("the output is JSON");
    run(&format!("ctl --endpoints {endpoint} compaction {}", put["header"]["revision"]), &[]);
}

#[test]
fn each_api_erases_what_it_has_removed() {
    let (_guard, dir) = scratch();
    let (port, data) = (free_ports(26), dir.join("data"));
    let mut command = Command::new(binary());
    command.args(["dev", &format!("--port-base={port}"), "--data-dir"]).arg(&data);
    let mut process = Process::start(&mut command, &dir.join("log")).expect("the process starts");
    process.wait_for_output("colonies.env").expect("the cluster starts serving");
    let (keys, events) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + STREAMS_PORT_OFFSET));
    let file = std::fs::read_to_string(data.join("colonies.env")).expect("dev writes the environment file");
    let variables = file.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
    let variables: Vec<_> = variables.map(|(name, value)| (name, value.trim_matches('"'))).collect();

    run(&format!("ctl --endpoints {keys} put key secret-value"), &[]);
    run("colonies function exec --func f --args secret-argument --targettype cli", &variables);
    for (stream, body) in [("person", r#""secret-event""#), ("other", r#""kept-event""#)] {
        let url = format!("http://{events}/streams/{stream}");
        assert_eq!(curl(&[&url, "-HES-EventType:T", "-HContent-Type:application/json", "-d", body]).0, 201);
    }
    assert_eq!(curl(&["-XDELETE", &format!("http://{events}/streams/person")]).0, 204);

    delete_and_compact(&keys, "key");
    assert_ne!(files_with(&data, "secret-value"), "");
    run(&format!("ctl --endpoints {keys} defrag --command-timeout 120s"), &[]);
    assert_eq!(files_with(&data, "secret-value"), "");

    assert_ne!(files_with(&data, "secret-argument"), "");
    run("colonies process removeall --yes", &variables);
    assert!(run(&format!("erase --endpoints {keys}"), &variables).contains("complete on all members"));
    assert_eq!(files_with(&data, "secret-argument"), "");

    assert_ne!(files_with(&data, "secret-event"), "", "only a scavenge removes events");
    assert_eq!(curl(&["-XPOST", &format!("http://{events}/admin/scavenge")]).0, 200);
    let page = |path: &str| http_get(&events, path).map(|(_, page)| page).unwrap_or_default();
    wait_until("the scavenge succeeds", || page("/admin/scavenge/last").contains("Success"))
        .expect("it does");
    assert_eq!(files_with(&data, "secret-event"), "");
    assert_ne!(files_with(&data, "kept-event"), "");
}

#[test]
fn member_that_was_down_erases_when_it_returns() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the cluster starts");
    let leader = cluster.leader().expect("there is a leader");
    let endpoint = cluster.members[(leader + 1) % 3].client.clone();
    run(&format!("ctl --endpoints {} put key secret-value", cluster.members[leader].client), &[]);
    let data_dir = cluster.members[leader].data_dir.clone();
    wait_until("the value is on disk", || !files_with(&data_dir, "secret-value").is_empty()).expect("it is");
    cluster.members[leader].kill();
    let has_leader =
        || quorate(&["ctl", "--endpoints", &endpoint, "put", "other", "v"], &[]).status.success();
    wait_until("there is a new leader", has_leader).expect("there is");

    delete_and_compact(&endpoint, "key");
    let output = quorate(&["erase", "--endpoints", &endpoint], &[]);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && stdout.matches("unreachable").count() == 1, "{output:?}");
    assert_eq!(files_with(&cluster.members[(leader + 1) % 3].data_dir, "secret-value"), "");

    cluster.members[leader].start().expect("the member starts");
    let is_complete = || quorate(&["erase", "--status", "--endpoints", &endpoint], &[]).status.success();
    wait_until("the erasure is complete", is_complete).expect("it is");
    assert_eq!(files_with(&dir, "secret-value"), "");
}
