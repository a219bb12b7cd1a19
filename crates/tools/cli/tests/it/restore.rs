//! End-to-end tests of `quorate ctl snapshot` and `quorate restore`: a snapshot continues as a cluster, and
//! invalid input is rejected.

use std::path::Path;

use quorate_interop::{Cluster, MemberPlacement};

use super::{binary, quorate, scratch};

fn run(arguments: &[&str]) -> (bool, String) {
    let output = quorate(arguments, &[]);
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

fn restore(from: &Path, to: &Path, extra: &[&str]) -> (bool, String) {
    let (from, to) = (from.display().to_string(), to.display().to_string());
    run(&[&["restore", &from, "--data-dir", &to, "--name", "m1"], extra].concat())
}

#[test]
fn restored_snapshot_keeps_its_revisions_and_corrupt_files_are_rejected() {
    let (_guard, dir) = scratch();
    let mut first = Cluster::start(binary(), &dir.join("first"), 1).expect("the member starts");
    let client = first.members[0].client.clone();
    let ctl = |client: &str, arguments: &[&str]| {
        let (succeeded, printed) = run(&[&["ctl", "--endpoints", client], arguments].concat());
        assert!(succeeded, "{arguments:?}: {printed}");
        printed
    };
    for value in ["1", "2", "3"] {
        ctl(&client, &["put", "a", value]);
    }
    ctl(&client, &["put", "gone", "x"]);
    ctl(&client, &["del", "gone"]);
    ctl(&client, &["compaction", "3"]);
    let everything = |client: &str, extra: &[&str]| {
        let printed = ctl(client, &[&["get", "", "--from-key", "-w", "json"], extra].concat());
        printed.split_once("\"kvs\"").expect("the response contains keys").1.to_owned()
    };
    ctl(&client, &["role", "add", "colors"]);
    ctl(&client, &["role", "grant-permission", "colors", "readwrite", "color/", "--prefix"]);
    ctl(&client, &["user", "add", "ann:hers"]);
    ctl(&client, &["user", "grant-role", "ann", "colors"]);
    let access =
        |client: &str| ctl(client, &["user", "get", "ann"]) + &ctl(client, &["role", "get", "colors"]);
    let allowed = access(&client);
    let file = dir.join("backup.db");
    let name = file.display().to_string();
    assert!(ctl(&client, &["snapshot", "save", &name]).contains("Snapshot saved at"));
    let status = ctl(&client, &["snapshot", "status", &name]);
    let (now, before) = (everything(&client, &[]), everything(&client, &["--rev", "3"]));
    first.terminate().expect("the process stops");

    let placement = MemberPlacement::on_free_ports(dir.join("second"));
    let (succeeded, printed) = restore(&file, &placement.data_dir, &[]);
    assert!(succeeded && printed.contains("at revision 6, compacted at 3"), "{printed}");
    assert!(printed.contains("1 users and 1 roles; authentication is disabled"), "{printed}");
    let mut second =
        Cluster::configure_at(binary(), &dir.join("logs"), std::slice::from_ref(&placement), &[])
            .expect("plan the cluster");
    second.start_all().expect("the server starts serving");
    assert_eq!(
        (everything(&placement.client, &[]), everything(&placement.client, &["--rev", "3"])),
        (now, before)
    );
    assert_eq!(access(&placement.client), allowed);
    let again = dir.join("again.db").display().to_string();
    ctl(&placement.client, &["snapshot", "save", &again]);
    let hash = |status: &str| status.split(", ").skip(1).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(hash(&ctl(&placement.client, &["snapshot", "status", &again])), hash(&status));
    second.terminate().expect("the process stops");

    let (succeeded, printed) = restore(&file, &placement.data_dir, &[]);
    assert!(!succeeded && printed.contains("is not empty and was left unchanged"), "{printed}");
    // The command is also available under etcdctl's name.
    let (name, other) = (file.display().to_string(), dir.join("other").display().to_string());
    let (succeeded, printed) = run(&["ctl", "snapshot", "restore", &name, "--data-dir", &other]);
    assert!(succeeded && printed.contains("at revision 6, compacted at 3"), "{printed}");
    let bytes = std::fs::read(&file).expect("read the backup");
    let assert_rejected = |bytes: &[u8], extra: &[&str], expected: &str| {
        let (corrupt, to) = (dir.join("corrupt.db"), dir.join("never"));
        std::fs::write(&corrupt, bytes).expect("the file can be written");
        let (succeeded, printed) = restore(&corrupt, &to, extra);
        assert!(!succeeded && printed.contains(expected) && !to.exists(), "{printed}");
    };
    assert_rejected(&bytes[..bytes.len() - 32], &[], "lacks the trailing checksum");
    assert_rejected(&bytes[..8192], &["--skip-hash-check"], "beyond the end of the file");
    let mut changed = bytes.clone();
    changed[17_000] ^= 1;
    assert_rejected(&changed, &[], "checksum mismatch");
    assert_rejected(b"nothing", &["--skip-hash-check"], "not an etcd 3 database");
    assert!(run(&["backup", "verify", &name]).1.contains("an intact etcd snapshot at revision 6"));
    let (succeeded, printed) = restore(&file, &dir.join("later"), &["--bump-revision", "100"]);
    assert!(succeeded && printed.contains("at revision 106, compacted at 106"), "{printed}");
}
