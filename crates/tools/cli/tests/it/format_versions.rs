//! Data directories and backups of another format version are refused and left unchanged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_interop::{Process, free_ports};

use super::{binary, quorate, scratch};

/// WAL segments, manifests and backups all have their version here, after the magic number.
const VERSION_FIELD: std::ops::Range<usize> = 8..12;

/// Versions that this binary does not read, each with a part of the advice that it must print.
const OTHER_VERSIONS: [(u32, &str); 2] = [(1, "unreleased build"), (99, "newer version")];

/// Returns every path below `dir` with its content; a directory has none.
pub(super) fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut tree = BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("the directory is readable") {
        let path = entry.expect("read the directory entry").path();
        if path.is_dir() {
            tree.extend(read_tree(&path));
        }
        tree.insert(path.clone(), std::fs::read(path).ok());
    }
    tree
}

/// Runs a cluster in `dir/data`, writes its backup to `dir/backup`, and kills it.
pub fn create_data_and_backup(dir: &Path) {
    let port = free_ports(26);
    let mut command = Command::new(binary());
    command.args(["dev", &format!("--port-base={port}"), "--data-dir"]).arg(dir.join("data"));
    let mut cluster = Process::start(&mut command, &dir.join("log")).expect("the process starts");
    cluster.wait_for_output("colonies.env").expect("the cluster starts serving");
    let backup = dir.join("backup").display().to_string();
    let output =
        quorate(&["backup", &backup, "--no-compress", "--from", &format!("http://127.0.0.1:{port}")], &[]);
    assert!(output.status.success(), "{output:?}");
}

/// Sets the version of every file below `dir` that begins with `magic`, and updates its checksum.
fn set_versions(dir: &Path, magic: &[u8], version: u32, update_checksum: fn(&mut [u8])) {
    for (path, bytes) in read_tree(dir) {
        if let Some(mut bytes) = bytes.filter(|bytes| bytes.starts_with(magic)) {
            bytes[VERSION_FIELD].copy_from_slice(&version.to_le_bytes());
            update_checksum(&mut bytes);
            std::fs::write(path, bytes).expect("the file can be written");
        }
    }
}

fn update_wal_checksum(bytes: &mut [u8]) {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..508]), &bytes[512..4096]);
    bytes[508..512].copy_from_slice(&crc.to_le_bytes());
}

fn update_manifest_checksum(bytes: &mut [u8]) {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[20..]);
    bytes[16..20].copy_from_slice(&crc.to_le_bytes());
}

/// Runs a command that must fail, print each of `expected`, and change nothing below `dir`.
fn assert_refused(dir: &Path, arguments: &[&str], expected: &[&str]) {
    let before = read_tree(dir);
    let output = quorate(arguments, &[]);
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{arguments:?}");
    assert!(expected.iter().all(|part| message.contains(part)), "{arguments:?}: {message}");
    assert!(read_tree(dir) == before, "{arguments:?} changed a file");
}

#[test]
fn a_data_directory_of_another_format_version_is_refused_and_left_unchanged() {
    let (_guard, dir) = scratch();
    create_data_and_backup(&dir);
    // A start would create this file again.
    std::fs::remove_file(dir.join("data/m1/lock")).expect("the removal succeeds");
    let [data, member, backup] =
        ["data", "data/m1", "backup"].map(|name| dir.join(name).display().to_string());
    let assert_all_refused = |file: &str, version: u32, advice: &str| {
        let expected = [&format!("{member}/{file}"), &format!("format version {version},"), advice];
        assert_refused(&dir, &["server", "--data-dir", &member], &expected);
        assert_refused(&dir, &["server", "--data-dir", &member, "--discard-data"], &expected);
        assert_refused(
            &dir,
            &["dev", "--data-dir", &data, &format!("--port-base={}", free_ports(26))],
            &expected,
        );
    };
    for (version, advice) in OTHER_VERSIONS {
        set_versions(Path::new(&member), b"QUORMAN\0", version, update_manifest_checksum);
        assert_all_refused("store-", version, advice);
    }
    for (version, advice) in OTHER_VERSIONS {
        set_versions(Path::new(&member), b"QRTEWAL\n", version, update_wal_checksum);
        assert_all_refused("wal/", version, advice);
    }
    assert_refused(&dir, &["restore", &backup, "--data-dir", &member], &[&member]);
}

#[test]
fn a_backup_of_another_format_version_is_refused_and_no_directory_is_created() {
    let (_guard, dir) = scratch();
    create_data_and_backup(&dir);
    let [backup, target] = ["backup", "restored"].map(|name| dir.join(name).display().to_string());
    for (version, advice) in OTHER_VERSIONS {
        set_versions(&dir, b"QUORBAK\0", version, |_| ());
        let expected = [backup.as_str(), &format!("format version {version},"), advice];
        assert_refused(&dir, &["restore", &backup, "--data-dir", &target], &expected);
    }
}
