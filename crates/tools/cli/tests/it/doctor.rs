//! Tests of `quorate doctor`, on this host and against real members.

use std::time::{Duration, SystemTime};

use quorate_interop::{Ca, Cluster, Process, free_ports, wait_until};
use serde_json::Value;

use super::{binary, quorate, scratch};

/// Runs `quorate doctor`, and returns the exit status and each finding as "severity topic".
fn doctor(arguments: &[&str]) -> (Option<i32>, Vec<String>) {
    let output = quorate(&[&["doctor", "--json"], arguments].concat(), &[]);
    let findings: Vec<Value> =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let summarize =
        |finding: &Value| format!("{} {}", finding["severity"], finding["topic"]).replace('"', "");
    (output.status.code(), findings.iter().map(summarize).collect())
}

fn count(findings: &[String], expected: &str) -> usize {
    findings.iter().filter(|finding| *finding == expected).count()
}

#[test]
fn a_busy_port_an_expired_certificate_and_an_old_backup_are_found() {
    let ((_guard, dir), (_other, backups)) = (scratch(), scratch());
    let ca = Ca::new(&dir, "ca");
    let (expired, _) = ca.sign_expired(&dir, "old");
    let busy = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is available");
    super::format_versions::create_data_and_backup(&dir);
    let backup = std::fs::read(dir.join("backup")).expect("the backup is readable");
    // The format version follows the eight bytes of the magic number.
    let other_version = [&backup[..8], &[0; 4], &backup[12..]].concat();
    for (name, content) in [("old", &backup), ("new.part", &backup), ("other version", &other_version)] {
        std::fs::write(backups.join(name), content).expect("the file is accessible");
    }
    let old = std::fs::File::open(backups.join("old")).expect("the file is accessible");
    old.set_modified(SystemTime::now() - Duration::from_secs(200_000)).expect("set the modification time");
    let data_dir = format!("--data-dir={}", backups.display());
    assert_eq!(doctor(&["machine", &data_dir]).0, Some(0));
    let (status, findings) = doctor(&[
        "machine",
        &data_dir,
        &format!("--listen={}", busy.local_addr().expect("the listener has an address")),
        &format!("--certificates={},{}", ca.file.display(), expired.display()),
        &format!("--backups={}", backups.display()),
    ]);
    assert_eq!(status, Some(1));
    assert_eq!(
        findings[findings.len() - 4..],
        ["problem port", "ok certificate", "problem certificate", "warning backup"]
    );
    assert_eq!(
        std::fs::read_dir(&backups).expect("the directory is accessible").count(),
        3,
        "nothing is left behind"
    );
}

#[test]
fn dead_members_and_lost_quorum_are_reported() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the members start");
    let leader = cluster.leader().expect("a leader is elected");
    let endpoint = format!("--endpoints={}", cluster.members[leader].client);
    for (dead, quorum) in [(1, "ok quorum"), (2, "problem quorum")] {
        cluster.members[(leader + dead) % 3].kill();
        let (status, findings) = doctor(&["cluster", &endpoint]);
        let counts = [quorum, "warning hosts", "ok versions", "problem member", "ok clock", "problem port"];
        assert_eq!(
            counts.map(|expected| count(&findings, expected)),
            [1, 1, 1, dead, 3 - dead, 0],
            "{findings:?}"
        );
        assert_eq!(status, Some(1));
    }
}

#[test]
fn eventstore_nodes_are_checked_through_gossip_and_metrics() {
    let ((_guard, dir), base) = (scratch(), free_ports(6));
    let mut nodes = Vec::from([base, base + 2, base + 4].map(|port| {
        let seeds = format!("127.0.0.1:{base},127.0.0.1:{},127.0.0.1:{}", base + 2, base + 4);
        let line = format!(
            "eventstore --mem-db --disable-tls --node-port {port} --replication-port {} --cluster-size 3 --gossip-seed {seeds}",
            port + 1
        );
        let mut command = std::process::Command::new(binary());
        Process::start(command.args(line.split(' ')).env_clear(), &dir.join(port.to_string())).expect("the process starts")
    }));
    nodes
        .iter_mut()
        .for_each(|node| node.wait_for_output("ready to serve").expect("the wait does not time out"));
    let endpoint = format!("--endpoints=127.0.0.1:{base}");
    let examine = || doctor(&["cluster", &endpoint, "--user=ops:changeit", "--command-timeout=60s"]).1;
    wait_until("all nodes are healthy", || count(&examine(), "ok member") == 3)
        .expect("the wait does not time out");
    for (dead, quorum) in [(1, "ok quorum"), (2, "problem quorum")] {
        nodes.pop();
        let is_reported =
            |findings: Vec<String>| findings[0] == quorum && count(&findings, "problem member") == dead;
        wait_until(quorum, || is_reported(examine())).expect("the wait does not time out");
    }
}
