//! End-to-end tests that start, stop and misuse real `quorate` processes.

mod admin;
mod backup;
mod bad_input;
mod balsa;
mod colonies;
mod command_line;
mod console;
mod corrupt_disk;
mod ctl;
mod deployments;
mod doctor;
mod erasure;
mod etcd2;
mod format_versions;
mod full_disk;
mod lifecycle;
mod lost_majority;
mod many_clients;
mod migrate;
mod offline;
mod operators_week;
mod random_calls;
mod restore;
mod snet;
mod standbys;
mod start;
mod streams;
mod tls;
mod wall_clock;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Returns the path of the binary under test.
fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quorate"))
}

/// Runs `quorate` to completion.
fn quorate(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    Command::new(binary())
        .args(arguments)
        .env_clear()
        .envs(variables.iter().copied())
        .output()
        .expect("the binary runs")
}

/// Runs curl, and returns the HTTP status (0 if there was no response) and the body or curl's error message.
fn curl(arguments: &[&str]) -> (u16, String) {
    let mut command = Command::new("curl");
    command.args(["-s", "-S", "--max-time", "30", "-w", "\n%{http_code}"]).args(arguments);
    let output = command.output().expect("curl is installed");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, status) = stdout.rsplit_once('\n').unwrap_or(("", "0"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    (status.parse().unwrap_or_default(), format!("{body}{stderr}"))
}

/// Creates a temporary directory under the target directory. It is removed when the guard is dropped.
fn scratch() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("create a temporary directory");
    let path = dir.path().to_owned();
    (dir, path)
}
