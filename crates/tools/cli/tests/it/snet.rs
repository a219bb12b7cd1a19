//! Tests of `quorate server --snet-config`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_interop::{Process, free_port, http_get, wait_until};

use super::{binary, quorate, scratch};

const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

fn write_configuration(dir: &Path, text: &str) -> PathBuf {
    let path = dir.join("snetd.config.json");
    std::fs::write(&path, text).expect("the file can be written");
    path
}

#[test]
fn member_runs_from_a_daemon_configuration_and_is_silent_at_level_error() {
    let (_guard, dir) = scratch();
    let client = free_port();
    let file = write_configuration(
        &dir,
        &format!(
            r#"{{"payment_channel_storage_server": {{
                "id": "storage-1", "host" : "127.0.0.1", "client_port": {client}, "peer_port": 1,
                "token": "unique-token", "data_dir": {:?}, "log_level": "error", "enabled": true
            }}}}"#,
            dir.join("data")
        ),
    );
    let mut process = Process::start(
        Command::new(binary())
            .args(["server", "--snet-config"])
            .arg(&file)
            .env("SNET_PAYMENT_CHANNEL_STORAGE_SERVER_PEER_PORT", free_port().to_string()),
        &dir.join("log"),
    )
    .expect("startup succeeds");
    let address = format!("127.0.0.1:{client}");
    wait_until("the member is healthy", || {
        http_get(&address, "/health").is_ok_and(|(_, body)| body.contains("\"health\":\"true\""))
    })
    .expect("the server starts serving");
    process.signal("TERM").expect("send the signal");
    assert_eq!(process.wait(EXIT_TIMEOUT).expect("the member stops cleanly").code(), Some(0));
    assert_eq!(process.output(), "", "a healthy server at level error is silent");
}

#[test]
fn invalid_configuration_is_reported_and_exits_with_1() {
    let (_guard, dir) = scratch();
    let run = |text: &str, extra: &[&str]| {
        let file = write_configuration(&dir, text).display().to_string();
        let output = quorate(&[&["server", "--snet-config", &file], extra].concat(), &[]);
        assert_eq!(output.status.code(), Some(1), "{text}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let text = run(r#"{"payment_channel_storage_server": {"client_port": 99999, "log_level": "x"}}"#, &[]);
    assert!(text.contains("payment_channel_storage_server.client_port: 99999 is not a port"), "{text}");
    assert!(text.contains("payment_channel_storage_server.log_level: \"x\" is not a log level"), "{text}");
    assert!(run("{}", &[]).contains("payment_channel_storage_server is missing or disabled"));
    let both = run("{}", &["--name", "m1"]);
    assert!(both.contains("--name cannot be combined with --snet-config"), "{both}");
}
