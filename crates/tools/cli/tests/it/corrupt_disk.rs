//! Flips bits in the files of real members. The corruption must be repaired, or reported with the file name
//! and a remedy; corrupt data is never served.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_interop::{Cluster, wait_until};

use super::{binary, scratch};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Starts members that write a checkpoint every few entries.
fn start_members(dir: &Path, size: usize) -> Cluster {
    let mut cluster =
        Cluster::configure(binary(), dir, size, &["--snapshot-count=5"]).expect("plan the cluster");
    cluster.start_all().expect("the members start");
    cluster
}

fn ctl(endpoint: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(binary());
    command.arg("ctl").args(arguments).env_clear().env("QUORATE_ENDPOINTS", endpoint);
    let output = command.output().expect("the binary runs");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).expect("the text is valid UTF-8")
}

/// Writes one key three times, and then enough other keys that a checkpoint includes those writes.
fn fill(cluster: &Cluster) {
    for value in ["the-first-value", "the-second-value", "the-third-value"] {
        ctl(&cluster.endpoints(), &["put", "key", value]);
    }
    for n in 0..20 {
        ctl(&cluster.endpoints(), &["put", &format!("other/{n}"), "x"]);
    }
}

/// Returns the files under `data_dir` whose names start with `prefix`.
fn files(data_dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut matching = Vec::new();
    let mut dirs = vec![data_dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).expect("the directory is accessible") {
            let path = entry.expect("read the directory entry").path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix)) {
                matching.push(path);
            }
        }
    }
    matching.sort();
    matching
}

/// Flips one bit at the offset returned by `locate`, in every file for which it returns one. Returns the
/// number of files changed.
fn flip_bit(files: &[PathBuf], locate: impl Fn(&[u8]) -> Option<usize>) -> usize {
    let mut flipped = 0;
    for file in files {
        let mut bytes = std::fs::read(file).expect("the file is readable");
        if let Some(offset) = locate(&bytes) {
            bytes[offset] ^= 0x10;
            std::fs::write(file, bytes).expect("the file can be written");
            flipped += 1;
        }
    }
    flipped
}

fn offset_of(text: &str) -> impl Fn(&[u8]) -> Option<usize> {
    move |bytes| bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

fn last_nonzero_offset(bytes: &[u8]) -> Option<usize> {
    bytes.iter().rposition(|byte| *byte != 0)
}

#[test]
fn corrupt_values_are_repaired_from_the_other_members() {
    let (_guard, dir) = scratch();
    let mut cluster = start_members(&dir, 3);
    fill(&cluster);
    cluster.terminate().expect("all members stop cleanly");
    let segments = files(&cluster.members[0].data_dir, "segment-");
    for value in ["the-first-value", "the-third-value"] {
        assert!(flip_bit(&segments, offset_of(value)) > 0, "no segment contains {value}");
    }
    cluster.start_all().expect("a corrupt value does not prevent startup");
    let endpoint = cluster.members[0].client.clone();
    assert_eq!(ctl(&endpoint, &["get", "key", "--print-value-only"]).trim(), "the-third-value");
    assert_eq!(ctl(&endpoint, &["get", "key", "--rev=2", "--print-value-only"]).trim(), "the-first-value");
    let repaired = || cluster.members[0].metric("quorate_store_records_repaired_total");
    assert_eq!(repaired(), Some(2.0));
    assert_eq!(cluster.members[0].metric("quorate_store_records_lost_total"), Some(0.0));
}

#[test]
fn corrupt_value_without_a_replica_is_an_error_and_never_served() {
    let (_guard, dir) = scratch();
    let mut cluster = start_members(&dir, 1);
    fill(&cluster);
    cluster.terminate().expect("the member stops cleanly");
    assert!(flip_bit(&files(&cluster.members[0].data_dir, "segment-"), offset_of("the-third-value")) > 0);
    cluster.start_all().expect("startup succeeds");
    let mut command = Command::new(binary());
    command.args(["ctl", "get", "key"]).env_clear().env("QUORATE_ENDPOINTS", cluster.endpoints());
    let output = command.output().expect("the binary runs");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let logged = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(logged.contains("segment") && logged.contains("checksum"), "{logged}");
    assert_eq!(ctl(&cluster.endpoints(), &["get", "other/3", "--print-value-only"]).trim(), "x");
    wait_until("the loss is counted", || {
        cluster.members[0].metric("quorate_store_records_lost_total").is_some_and(|lost| lost >= 1.0)
    })
    .expect("the lost record is counted");
}

#[test]
fn corrupt_manifest_is_repaired_from_its_copy_and_startup_fails_if_both_are_corrupt() {
    let (_guard, dir) = scratch();
    let mut cluster = start_members(&dir, 1);
    fill(&cluster);
    cluster.terminate().expect("the member stops cleanly");
    let data_dir = cluster.members[0].data_dir.clone();
    let manifests = files(&data_dir, "manifest");
    assert_eq!(manifests.len(), 2, "{manifests:?}");
    assert_eq!(flip_bit(&manifests[..1], |_| Some(60)), 1);
    cluster.start_all().expect("the member repairs the manifest and starts");
    let logged = cluster.members[0].process().output();
    assert!(logged.contains("restored from its intact copy"), "{logged}");
    assert_eq!(ctl(&cluster.endpoints(), &["get", "key", "--print-value-only"]).trim(), "the-third-value");
    cluster.terminate().expect("the member stops cleanly");
    assert_eq!(flip_bit(&files(&data_dir, "manifest"), |_| Some(60)), 2);
    assert_start_fails(&mut cluster, "manifest");
}

#[test]
fn corrupt_run_footer_fails_startup_with_file_offset_and_remedy() {
    let (_guard, dir) = scratch();
    let mut cluster = start_members(&dir, 1);
    fill(&cluster);
    cluster.terminate().expect("the member stops cleanly");
    let runs = files(&cluster.members[0].data_dir, "run-");
    assert!(flip_bit(&runs[..1], last_nonzero_offset) > 0);
    assert_start_fails(&mut cluster, "run-");
}

/// The put is the last WAL record, so nothing follows it, and no other member has a copy.
#[test]
fn single_member_keeps_an_acknowledged_put_corrupted_at_the_wal_tail() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::configure(binary(), &dir, 1, &[]).expect("plan the cluster");
    cluster.start_all().expect("the member starts");
    for (value, killed) in [("written-before-a-kill", true), ("written-before-a-stop", false)] {
        ctl(&cluster.endpoints(), &["put", "key", value]);
        if killed {
            cluster.members[0].kill();
        } else {
            cluster.terminate().expect("the member stops cleanly");
        }
        assert_eq!(flip_bit(&files(&cluster.members[0].data_dir.join("wal"), ""), offset_of(value)), 1);
        cluster.start_all().expect("startup succeeds");
        let logged = cluster.members[0].process().output();
        assert!(
            logged.contains("repaired from their tail copy") && !logged.contains("truncated"),
            "{logged}"
        );
        assert_eq!(ctl(&cluster.endpoints(), &["get", "key", "--print-value-only"]).trim(), value);
    }
    // This value is too long for the WAL's tail copy, so its corruption is detected but cannot be repaired.
    ctl(&cluster.endpoints(), &["put", "key", &"long-value".repeat(600)]);
    cluster.terminate().expect("the member stops cleanly");
    assert_eq!(flip_bit(&files(&cluster.members[0].data_dir.join("wal"), ""), offset_of("long-value")), 1);
    assert_start_fails(&mut cluster, "wal/");
}

/// Asserts that the member fails to start, and that its error names the file, the offset and the remedy.
fn assert_start_fails(cluster: &mut Cluster, file: &str) {
    let process = cluster.members[0].start().expect("the process starts");
    let status = process.wait(WAIT_MAX).expect("the process exits");
    let logged = process.output();
    assert_eq!(status.code(), Some(1), "{logged}");
    for part in [file, "offset", "--discard-data", "single-member cluster"] {
        assert!(logged.contains(part), "{part} is missing: {logged}");
    }
    cluster.members[0].kill();
}
