//! Tests of startup, readiness, graceful shutdown and restart, and of the `quorate dev` cluster.

use std::process::Command;
use std::time::Duration;

use quorate_interop::{Cluster, Process, free_port, free_ports, http_get, wait_until};

use super::{binary, scratch};

/// A graceful shutdown allows seven seconds for requests and two election timeouts for the leadership
/// transfer. A busy host needs more.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn three_members_serve_stop_cleanly_and_restart() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the three members start");
    let leader = cluster.leader().expect("a leader is elected");
    for member in &mut cluster.members {
        member.wait_healthy().expect("the member is healthy");
        let (_, version) = http_get(&member.client, "/version").expect("a response arrives");
        assert!(version.contains("\"etcdserver\":\"3.7.1\""), "{version}");
    }
    let status =
        cluster.members[leader].terminate(EXIT_TIMEOUT).expect("the member stops within the timeout");
    assert_eq!(status.code(), Some(0));
    let next = cluster.leader().expect("leadership was transferred");
    assert_ne!(next, leader);
    cluster.start_all().expect("the member restarts");
    cluster.terminate().expect("all members stop cleanly");
    cluster.start_all().expect("all members restart");
    cluster.leader().expect("a leader is elected");
    cluster.terminate().expect("all members stop cleanly");
}

#[test]
fn a_member_without_a_majority_stops_in_bounded_time() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::configure(binary(), &dir, 3, &[]).expect("plan the cluster");
    cluster.members[0]
        .start()
        .expect("the process starts")
        .wait_for_output("member started")
        .expect("the member logs its start");
    let status = cluster.members[0].terminate(EXIT_TIMEOUT).expect("the member stops within the timeout");
    assert_eq!(status.code(), Some(0));
}

#[test]
fn single_member_is_configured_by_a_file() {
    let (_guard, dir) = scratch();
    let (client, peer) = (free_port(), free_port());
    let file = dir.join("quorate.yaml");
    let text = format!(
        "name: solo\ndata-dir: {}\nlisten-client-urls: http://127.0.0.1:{client}\n\
         advertise-client-urls: http://127.0.0.1:{client}\nlisten-peer-urls: http://127.0.0.1:{peer}\n\
         initial-advertise-peer-urls: http://127.0.0.1:{peer}\ninitial-cluster: solo=http://127.0.0.1:{peer}\n\
         log-outputs: [stderr]\nlog-level: info\n",
        dir.join("data").display()
    );
    std::fs::write(&file, text).expect("the file can be written");
    let mut command = Command::new(binary());
    command.arg("server").arg("--config-file").arg(&file).arg("--name=ignored").env_clear();
    let mut process = Process::start(&mut command, &dir.join("log")).expect("the process starts");
    process.wait_for_output("ready to serve client requests").expect("the member becomes ready");
    assert!(process.output().contains("other flags and variables are ignored"), "{}", process.output());
    wait_healthy(client);
    process.signal("INT").expect("the signal can be sent");
    assert_eq!(process.wait(EXIT_TIMEOUT).expect("the member stops within the timeout").code(), Some(0));
}

#[test]
fn dev_prints_its_endpoints_and_keeps_its_data_across_restarts() {
    let (_guard, dir) = scratch();
    let base = free_ports(26);
    let start = || {
        let mut command = Command::new(binary());
        command
            .arg("dev")
            .arg(format!("--port-base={base}"))
            .arg("--data-dir")
            .arg(dir.join("data"))
            .env_clear();
        let mut process = Process::start(&mut command, &dir.join("log")).expect("the process starts");
        process.wait_for_output("Press Ctrl-C to stop").expect("the welcome message is printed");
        process
    };
    let mut first = start();
    for port in [base, base + 10, base + 20] {
        assert!(first.output().contains(&format!("http://127.0.0.1:{port}")), "{}", first.output());
        wait_healthy(port);
    }
    assert_example_commands_work(&first.output());
    assert_colonies_example_works(&dir.join("data/colonies.env"));
    let cluster = server_id_line(base);
    first.signal("INT").expect("the signal can be sent");
    assert_eq!(first.wait(EXIT_TIMEOUT).expect("the cluster stops within the timeout").code(), Some(0));
    let mut second = start();
    assert_eq!(server_id_line(base), cluster, "the restarted cluster has the same identity");
    second.signal("TERM").expect("the signal can be sent");
    assert_eq!(second.wait(EXIT_TIMEOUT).expect("the cluster stops within the timeout").code(), Some(0));
}

#[test]
fn the_log_goes_to_a_file_that_is_rotated() {
    let (_guard, dir) = scratch();
    let log = dir.join("member.log");
    let log_outputs = format!("--log-outputs={}", log.display());
    let rotation = r#"--log-rotation-config-json={"maxsize": 1, "maxbackups": 2}"#;
    let flags = [&log_outputs, "--enable-log-rotation", rotation];
    // Start with a 1 MiB log file, so that the next line triggers a rotation.
    std::fs::write(&log, vec![b'x'; 1 << 20]).expect("the file can be written");
    let mut cluster = Cluster::configure(binary(), &dir, 1, &flags).expect("plan the cluster");
    cluster.members[0].start().expect("the process starts");
    cluster.members[0].wait_healthy().expect("the server starts serving");
    let names = |dir: &std::path::Path| -> Vec<String> {
        let entries = std::fs::read_dir(dir).expect("the directory is accessible");
        entries
            .map(|entry| {
                entry
                    .expect("read the directory entry")
                    .file_name()
                    .into_string()
                    .expect("the text is valid UTF-8")
            })
            .collect()
    };
    let old: Vec<String> = names(&dir).into_iter().filter(|name| name.starts_with("member-2")).collect();
    assert_eq!(old.len(), 1, "{old:?}");
    assert_eq!(std::fs::metadata(dir.join(&old[0])).expect("the rotated file exists").len(), 1 << 20);
    let text = std::fs::read_to_string(&log).expect("the file is readable");
    assert!(text.contains("\"member started\"") && !text.contains("xxxx"), "{text}");
    cluster.terminate().expect("the member stops cleanly");
}

/// Runs each example command from the welcome message unmodified, with the programs that are installed.
fn assert_example_commands_work(welcome: &str) {
    let lines = welcome.lines().skip_while(|line| !line.starts_with("Example commands")).skip(1);
    let lines: Vec<(&str, &str)> = lines
        .take_while(|line| !line.is_empty())
        .map(|line| line.split_at(15))
        .map(|(name, command)| (name.trim(), command))
        .collect();
    let names: Vec<&str> = lines.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, ["etcd 3", "etcd 0.4", "balsa", "Colonies", "Event Store", "quorate"], "{welcome}");
    let path = std::env::var("PATH").unwrap_or_default();
    let binary_dir = binary().parent().expect("the directory is accessible").display().to_string();
    for (name, command) in lines {
        let sh = |command: &str| {
            Command::new("sh")
                .args(["-c", command])
                .env("PATH", format!("{binary_dir}:{path}"))
                .output()
                .expect("sh is installed")
        };
        if name == "etcd 3" && !sh("command -v etcdctl").status.success() {
            // etcdctl is not installed, so use `quorate ctl`, which accepts the same command line.
            let put = command.replace("etcdctl", "quorate ctl");
            assert!(sh(&put).status.success(), "{put}");
            continue;
        }
        let output = sh(command);
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{command}: {stdout}{stderr}");
        let expected = match name {
            "etcd 3" => "OK",
            "etcd 0.4" => "\"value\":\"hello\"",
            "balsa" => "\"key\":\"greeting\"",
            "Colonies" => "dev-executor",
            // The response has no body, only a Location header.
            "Event Store" => "",
            _ => "balsa/greeting\nhello\n",
        };
        assert!(stdout.contains(expected), "{command}: {stdout}{stderr}");
    }
}

/// Runs the Colonies example from the README.
fn assert_colonies_example_works(env: &std::path::Path) {
    let lines = [
        "function exec --func hello --args world --targettype cli",
        "process assign",
        "process close --out done",
        "process pss",
    ];
    let lines = lines.map(|line| format!("{} colonies {line}", binary().display()));
    let script = format!("set -e; . {}; {}", env.display(), lines.join("; "));
    let output = Command::new("sh").args(["-c", &script]).output().expect("sh is installed");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(
        output.status.success() && stdout.contains("hello") && stdout.contains("world"),
        "{stdout}{stderr}"
    );
}

/// Returns the `etcd_server_id` metric line, which identifies the member across restarts.
fn server_id_line(base: u16) -> String {
    let (_, page) = http_get(&format!("127.0.0.1:{base}"), "/metrics").expect("the member serves metrics");
    page.lines().find(|line| line.starts_with("etcd_server_id")).unwrap_or("no etcd_server_id").to_owned()
}

/// Waits until the member on `port` is healthy.
fn wait_healthy(port: u16) {
    let addr = format!("127.0.0.1:{port}");
    wait_until("a healthy member", || http_get(&addr, "/health").is_ok_and(|(status, _)| status == 200))
        .expect("the server starts serving");
}
