//! Tests for the example daemon: three replicas in one process, and as separate processes that are killed.

#[path = "../../examples/payment_channels.rs"]
mod example;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_interop::{Process, free_port, wait_until};

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory can be created")
}

#[test]
fn example_runs_three_replicas_in_one_process() {
    let temp_dir = temp_dir();
    example::run_in_one_process(temp_dir.path()).expect("the example completes");
}

/// The environment variable that passes the example's arguments to a child process.
const ARGS_VAR: &str = "PAYMENT_CHANNELS_ARGS";
/// The test that runs the example when [`ARGS_VAR`] is set.
const EXAMPLE_HOST_TEST: &str = "payment_channels::killed_process_blocks_neither_the_channel_nor_the_storage";

/// Returns a command that runs the example. It re-executes this test binary, so no other binary needs to be
/// built.
fn replica(configuration: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the test binary's path is known"));
    command.args(["--exact", EXAMPLE_HOST_TEST, "--nocapture"]);
    let configuration = configuration.to_str().expect("the path is valid UTF-8");
    command.env(ARGS_VAR, [&["--config", configuration], args].concat().join("\n"));
    command
}

/// Writes the configuration of one replica to its own file.
fn configuration(temp_dir: &Path, name: &str, endpoints: &[String], server: &str) -> PathBuf {
    let path = temp_dir.join(format!("{name}.json"));
    let text = format!(
        r#"{{
            "payment_channel_storage_client": {{"request_timeout": "20s", "endpoints": {endpoints:?}}},
            "payment_channel_storage_server": {server}
        }}"#
    );
    std::fs::write(&path, text).expect("the file can be written");
    path
}

/// Runs a replica to completion and returns its standard output.
fn run(configuration: &Path, args: &[&str]) -> String {
    let output = replica(configuration, args).output().expect("the replica runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{args:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

/// Starts a replica that serves until its standard input closes.
fn serve(configuration: &Path) -> Child {
    replica(configuration, &["serve"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("the replica starts")
}

#[test]
fn killed_process_blocks_neither_the_channel_nor_the_storage() {
    if let Ok(args) = std::env::var(ARGS_VAR) {
        let args: Vec<&str> = args.split('\n').collect();
        return example::run_as_process(&args).expect("the example completes");
    }
    let temp_dir = temp_dir();
    let ports: Vec<(u16, u16)> = (0..3).map(|_| (free_port(), free_port())).collect();
    let endpoints: Vec<String> = ports.iter().map(|(client, _)| format!("127.0.0.1:{client}")).collect();
    let initial_members: Vec<String> =
        ports.iter().enumerate().map(|(number, (_, peer))| format!("s{number}=127.0.0.1:{peer}")).collect();
    let mut servers: Vec<Child> = ports
        .iter()
        .enumerate()
        .map(|(number, (client, peer))| {
            let data_dir = temp_dir.path().join(format!("data-{number}"));
            let server = format!(
                r#"{{"id": "s{number}", "client_port": {client}, "peer_port": {peer}, "log_level": "error",
                     "cluster": "{}", "data_dir": {data_dir:?}}}"#,
                initial_members.join(",")
            );
            serve(&configuration(temp_dir.path(), &format!("s{number}"), &endpoints, &server))
        })
        .collect();
    let client = configuration(temp_dir.path(), "client", &endpoints, r#"{"enabled": false}"#);
    wait_until("the replicas serve", || {
        let printed = replica(&client, &["pay", "42", "1"]).output();
        printed.is_ok_and(|output| output.status.success())
    })
    .expect("the replicas become ready");
    // Kill the process that holds the channel's lock, and also one member.
    let mut holder =
        Process::start(&mut replica(&client, &["hold", "42"]), &temp_dir.path().join("holder.log"))
            .expect("the holder starts");
    holder.wait_for_output("holding").expect("the holder acquires the lock");
    holder.kill();
    let mut killed = servers.remove(0);
    killed.kill().expect("the process can be killed");
    killed.wait().expect("the killed process exits");
    assert!(run(&client, &["pay", "42", "2"]).contains("Committed"), "the channel's lock expired");
    assert!(run(&client, &["pay", "42", "98"]).contains("Aborted(NotEnough { left: 97 })"));
    let printed = run(&client, &["show", "42"]);
    assert!(printed.contains("Channel { nonce: 0, deposited: 100, spent: 3 }\n"), "{printed}");
    for mut server in servers {
        drop(server.stdin.take());
        assert!(server.wait().expect("the replica exits").success());
    }
}
