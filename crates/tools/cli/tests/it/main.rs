//! The binary from outside: real processes, started, stopped, misused.

mod backup;
mod bad_input;
mod balsa;
mod colonies;
mod command_line;
mod console;
mod ctl;
mod damaged_disk;
mod doctor;
mod etcd2;
mod format_versions;
mod full_disk;
mod lifecycle;
mod lost_majority;
mod many_clients;
mod migrate;
mod restore;
mod snet;
mod standbys;
mod tls;
mod wall_clock;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The binary under test.
fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quorate"))
}

/// Runs `quorate` to its end.
fn quorate(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    Command::new(binary())
        .args(arguments)
        .env_clear()
        .envs(variables.iter().copied())
        .output()
        .expect("the binary runs")
}

/// What curl was answered: the status, 0 where there was no answer, and the body or curl's own words.
fn curl(arguments: &[&str]) -> (u16, String) {
    let mut command = Command::new("curl");
    command.args(["-s", "-S", "--max-time", "30", "-w", "\n%{http_code}"]).args(arguments);
    let output = command.output().expect("curl is there");
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, status) = told.rsplit_once('\n').unwrap_or(("", "0"));
    let why = String::from_utf8_lossy(&output.stderr);
    (status.parse().unwrap_or_default(), format!("{body}{why}"))
}

/// A folder under the target folder, removed with the guard.
fn scratch() -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let path = folder.path().to_owned();
    (folder, path)
}
