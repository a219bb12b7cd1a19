//! Runs three members on small disks: fills the disks, kills the members while they are full, restarts them,
//! and frees the space.
//!
//! The disks are tmpfs mounts. They need a private mount namespace, so the test re-executes itself in one.
//! The mounts disappear with the namespace however the test ends.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate::Client;
use quorate::client::{Error, ErrorKind, Keys};
use quorate_interop::{Cluster, MemberPlacement};

use super::{binary, scratch};

/// The variable that marks the re-executed test and names its working directory.
const INNER_DIR_VARIABLE: &str = "QUORATE_TEST_SMALL_DISKS";
const TEST_NAME: &str = "full_disk::members_that_were_killed_with_full_disks_are_emptied_and_take_puts_again";
const MOUNT_OPTIONS: &str = "size=192m";
const TIMEOUT: Duration = Duration::from_secs(120);
const LARGE_BYTES: usize = 1 << 20;

/// Returns a command that runs in a new mount namespace, or `None` if that is not permitted.
fn unshare_command() -> Option<Command> {
    let flag_sets: [&[&str]; 2] = [&["--mount"], &["--mount", "--map-root-user"]];
    let allowed = |flags: &&&[&str]| {
        let probe =
            Command::new("unshare").args(**flags).args(["mount", "-t", "tmpfs", "none", "/mnt"]).output();
        probe.is_ok_and(|output| output.status.success())
    };
    flag_sets.iter().find(allowed).map(|flags| {
        let mut command = Command::new("unshare");
        command.args(*flags);
        command
    })
}

#[test]
fn members_that_were_killed_with_full_disks_are_emptied_and_take_puts_again() {
    if let Some(dir) = std::env::var_os(INNER_DIR_VARIABLE) {
        run_on_small_disks(Path::new(&dir));
        return;
    }
    let Some(mut command) = unshare_command() else {
        let message =
            "skipped: full disks need 'unshare --mount' and 'mount', as root or with user namespaces";
        // Write to stderr directly, to bypass the test runner's output capture.
        writeln!(std::io::stderr(), "{message}").expect("write to stderr");
        return;
    };
    let (_guard, dir) = scratch();
    let test_binary = std::env::current_exe().expect("the test binary has a path");
    let output = command
        .arg(test_binary)
        .args(["--exact", TEST_NAME, "--nocapture"])
        .env(INNER_DIR_VARIABLE, &dir)
        .output();
    let output = output.expect("the command runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}{output:?}");
}

fn mount_small_disk(dir: &Path, name: &str) -> PathBuf {
    let mount_point = dir.join(name);
    std::fs::create_dir(&mount_point).expect("the directory is accessible");
    let mounted =
        Command::new("mount").args(["-t", "tmpfs", "-o", MOUNT_OPTIONS, "none"]).arg(&mount_point).output();
    let mounted = mounted.expect("mount runs");
    assert!(mounted.status.success(), "{mounted:?}");
    mount_point
}

fn run_on_small_disks(dir: &Path) {
    let placements = ["disk1", "disk2", "disk3"]
        .map(|name| MemberPlacement::on_free_ports(mount_small_disk(dir, name).join("data")));
    let mut cluster = Cluster::configure_at(binary(), dir, &placements, &[]).expect("plan the cluster");
    cluster.start_all().expect("the three members start");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("create a runtime");
    let written = runtime.block_on(fill(&client(&cluster.endpoints()), 0));
    cluster.members.iter_mut().for_each(quorate_interop::Member::kill);
    cluster.start_all().expect("a full disk does not prevent startup");
    runtime.block_on(async {
        let cluster_client = client(&cluster.endpoints());
        // The checkpoint written at startup releases WAL segments, which may free some space.
        let written = fill(&cluster_client, written).await;
        let deleted =
            eventually("a delete", async || cluster_client.delete(Keys::prefix("large/")).await).await;
        let revision = deleted.header.expect("the response has a header").revision;
        eventually("a compaction", async || cluster_client.compact(revision, false).await).await;
        eventually("puts are accepted again", async || cluster_client.put("late", "").await).await;
        for member in &cluster.members {
            let member_client = client(&member.client);
            for number in 0..written {
                let value = member_client.get(format!("small/{number}")).await.expect("the read succeeds");
                let value = value.unwrap_or_else(|| panic!("{} lost small/{number}", member.name)).value;
                assert_eq!(value, number.to_string().as_bytes());
            }
        }
    });
    cluster.terminate().expect("all members stop cleanly");
}

/// Writes keys numbered from `first` until the disk is full, and returns the number that was rejected.
async fn fill(client: &Client, first: usize) -> usize {
    let large = vec![b'x'; LARGE_BYTES];
    for number in first.. {
        let small = client.put(format!("small/{number}"), number.to_string()).await.map(drop);
        if is_full(&small) {
            return number;
        }
        small.expect("the put succeeds");
        let put = client.put(format!("large/{number}"), &large).await.map(drop);
        assert!(put.is_ok() || is_full(&put), "{put:?}");
    }
    unreachable!("the disks fill up first")
}

fn is_full(result: &Result<(), Error>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoSpace)
}

/// Retries `request` until it succeeds or the timeout expires. Until then it may fail for lack of a leader or
/// of space.
async fn eventually<T>(description: &str, mut request: impl AsyncFnMut() -> Result<T, Error>) -> T {
    let started = Instant::now();
    loop {
        match request().await {
            Ok(result) => return result,
            Err(error) => assert!(started.elapsed() < TIMEOUT, "{description}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn client(endpoints: &str) -> Client {
    let endpoints = endpoints.split(',').map(|endpoint| format!("http://{endpoint}"));
    Client::builder(endpoints).request_timeout(TIMEOUT).build().expect("create a client")
}
