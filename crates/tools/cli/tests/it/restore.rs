//! `quorate ctl snapshot` and `quorate restore` from outside: a backup goes on as a cluster; what is refused, and how.

use std::path::Path;

use quorate_interop::{Cluster, Home};

use super::{binary, quorate, scratch};

fn run(arguments: &[&str]) -> (bool, String) {
    let output = quorate(arguments, &[]);
    let said = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&said).into_owned())
}

fn restore(from: &Path, to: &Path, more: &[&str]) -> (bool, String) {
    let (from, to) = (from.display().to_string(), to.display().to_string());
    run(&[&["restore", &from, "--data-dir", &to, "--name", "m1"], more].concat())
}

#[test]
fn a_backup_goes_on_with_its_revisions_and_what_is_damaged_is_refused() {
    let (_guard, folder) = scratch();
    let mut first = Cluster::start(binary(), &folder.join("first"), 1).expect("a member");
    let client = first.members[0].client.clone();
    let ctl = |client: &str, arguments: &[&str]| {
        let (done, said) = run(&[&["ctl", "--endpoints", client], arguments].concat());
        assert!(done, "{arguments:?}: {said}");
        said
    };
    for value in ["1", "2", "3"] {
        ctl(&client, &["put", "a", value]);
    }
    ctl(&client, &["put", "gone", "x"]);
    ctl(&client, &["del", "gone"]);
    ctl(&client, &["compaction", "3"]);
    let everything = |client: &str, more: &[&str]| {
        let said = ctl(client, &[&["get", "", "--from-key", "-w", "json"], more].concat());
        said.split_once("\"kvs\"").expect("keys").1.to_owned()
    };
    ctl(&client, &["role", "add", "colors"]);
    ctl(&client, &["role", "grant-permission", "colors", "readwrite", "color/", "--prefix"]);
    ctl(&client, &["user", "add", "ann:hers"]);
    ctl(&client, &["user", "grant-role", "ann", "colors"]);
    let access =
        |client: &str| ctl(client, &["user", "get", "ann"]) + &ctl(client, &["role", "get", "colors"]);
    let allowed = access(&client);
    let file = folder.join("backup.db");
    let name = file.display().to_string();
    assert!(ctl(&client, &["snapshot", "save", &name]).contains("Snapshot saved at"));
    let status = ctl(&client, &["snapshot", "status", &name]);
    let (now, before) = (everything(&client, &[]), everything(&client, &["--rev", "3"]));
    first.terminate().expect("stopped");

    let home = Home::on_free_ports(folder.join("second"));
    let (done, said) = restore(&file, &home.data_dir, &[]);
    assert!(done && said.contains("at revision 6, compacted at 3"), "{said}");
    assert!(said.contains("1 users and 1 roles; nobody is asked who it is"), "{said}");
    let mut second =
        Cluster::plan_at(binary(), &folder.join("logs"), std::slice::from_ref(&home), &[]).expect("a plan");
    second.start_all().expect("it serves");
    assert_eq!((everything(&home.client, &[]), everything(&home.client, &["--rev", "3"])), (now, before));
    assert_eq!(access(&home.client), allowed);
    let again = folder.join("again.db").display().to_string();
    ctl(&home.client, &["snapshot", "save", &again]);
    let hash = |status: &str| status.split(", ").skip(1).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(hash(&ctl(&home.client, &["snapshot", "status", &again])), hash(&status));
    second.terminate().expect("stopped");

    let (done, said) = restore(&file, &home.data_dir, &[]);
    assert!(!done && said.contains("holds something already"), "{said}");
    // Where etcdctl has it.
    let (name, other) = (file.display().to_string(), folder.join("other").display().to_string());
    let (done, said) = run(&["ctl", "snapshot", "restore", &name, "--data-dir", &other]);
    assert!(done && said.contains("at revision 6, compacted at 3"), "{said}");
    let bytes = std::fs::read(&file).expect("the backup");
    let refused = |bytes: &[u8], more: &[&str], wanted: &str| {
        let (damaged, to) = (folder.join("damaged.db"), folder.join("never"));
        std::fs::write(&damaged, bytes).expect("written");
        let (done, said) = restore(&damaged, &to, more);
        assert!(!done && said.contains(wanted) && !to.exists(), "{said}");
    };
    refused(&bytes[..bytes.len() - 32], &[], "no checksum");
    refused(&bytes[..8192], &["--skip-hash-check"], "beyond the end of the file");
    let mut changed = bytes.clone();
    changed[17_000] ^= 1;
    refused(&changed, &[], "its checksum is not that of its content");
    refused(b"nothing", &["--skip-hash-check"], "no database of etcd 3");
    let (done, said) = restore(&file, &folder.join("never"), &["--bump-revision", "5"]);
    assert!(!done && said.contains("--mark-compacted"), "{said}");
    let (done, said) = restore(&file, &folder.join("later"), &["--bump-revision", "100", "--mark-compacted"]);
    assert!(done && said.contains("at revision 106, compacted at 106"), "{said}");
}
