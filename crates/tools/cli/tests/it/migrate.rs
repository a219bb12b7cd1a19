//! End-to-end tests of `quorate migrate`: an etcd 0.4 data directory continues as a Quorate member, and
//! invalid input is rejected.

#[path = "../../../migrate/tests/it/written.rs"]
#[allow(dead_code, reason = "only the migrate crate's own tests use all of these writers")]
mod written;

use std::path::Path;

use quorate_interop::{Machine, WAIT_MAX, http_send, wait_until};

use self::written::goraft_entry;
use super::{binary, quorate, scratch};

const NEVER: &str = "0001-01-01T00:00:00Z";

/// Writes the data directory of an etcd 0.4 machine that stopped after a fixed series of commands.
fn write_etcd04(dir: &Path) {
    let set = |key: &str, value: &str, expires: &str| {
        (
            "etcd:set",
            format!("{{\"key\":{key:?},\"value\":{value:?},\"expireTime\":{expires:?},\"dir\":false}}\n"),
        )
    };
    let join = "{\"minVersion\":2,\"maxVersion\":2,\"name\":\"machine1\",\"raftURL\":\"http://127.0.0.1:7001\",\
                \"etcdURL\":\"http://127.0.0.1:4001\"}\n";
    let commands = [
        ("raft:nop", String::new()),
        ("etcd:join", join.to_owned()),
        set("/foo", "bar", NEVER),
        set("/dir/file", "in it", NEVER),
        set("/ends", "late", "2100-01-01T00:00:00Z"),
        set("/foo", "baz", NEVER),
    ];
    let log = commands.iter().zip(1..).map(|((name, json), index)| goraft_entry(index, 1, name, json));
    std::fs::create_dir_all(dir).expect("the directory can be created");
    std::fs::write(dir.join("log"), log.collect::<Vec<_>>().concat()).expect("the file can be written");
    std::fs::write(dir.join("conf"), "{\"commitIndex\":2,\"peers\":[]}").expect("the file can be written");
}

/// Runs `quorate migrate`, and returns whether it succeeded and its output.
fn migrate(from: &Path, to: &Path, extra: &[&str]) -> (bool, String) {
    let (from, to) = (from.display().to_string(), to.display().to_string());
    let arguments = [&["migrate", "--from", &from, "--data-dir", &to], extra].concat();
    let output = quorate(&arguments, &[]);
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

#[test]
fn migrated_etcd04_machine_keeps_keys_indexes_and_ttls_and_accepts_joins() {
    let (_guard, dir) = scratch();
    let from = dir.join("etcd");
    write_etcd04(&from);
    let mut first = Machine::new(binary(), &dir, "machine1");
    let (succeeded, printed) = migrate(&from, &first.data_dir, &["--name", "machine1"]);
    assert!(succeeded && printed.contains("5 nodes") && printed.contains("index 5"), "{printed}");
    assert!(
        printed.contains("quorate etcd2 -data-dir"),
        "the output shows how to start the member: {printed}"
    );
    first.run(&[]).expect("the member becomes ready");
    let (status, body) = first.get("/v2/keys/foo").expect("a response arrives");
    assert_eq!(status, 200);
    assert!(body.contains("\"value\":\"baz\",\"modifiedIndex\":5,\"createdIndex\":5"), "{body}");
    let (_, body) = first.get("/v2/keys/ends").expect("a response arrives");
    assert!(body.contains("\"expiration\":\"2100-01-01T00:00:00Z\""), "{body}");
    let (status, body) = first.get("/v2/keys/foo?wait=true&waitIndex=2").expect("a response arrives");
    assert_eq!(status, 400, "the event history starts at the migration: {body}");
    assert!(body.contains("\"errorCode\":401"), "{body}");
    wait_until("the machine is listed", || {
        first.get("/v2/keys/_etcd/machines/machine1").is_ok_and(|(s, _)| s == 200)
    })
    .expect("the machine is listed");
    let (status, body) = first.put("/foo", "after").expect("a response arrives");
    assert_eq!(status, 200);
    assert!(body.contains("\"modifiedIndex\":7") && body.contains("\"prevNode\""), "{body}");
    let mut second = Machine::new(binary(), &dir, "machine2");
    let peer = first.peer.clone();
    second.run(&["-peers", &peer]).expect("the member becomes ready");
    wait_until("the second machine has the data", || second.has_value("/dir/file", "in it"))
        .expect("the write is replicated");
    // The etcd directory is unchanged, and a second migration to the same target is rejected.
    let (succeeded, printed) = migrate(&from, &first.data_dir, &["--name", "machine1"]);
    assert!(!succeeded && printed.contains("is not empty and was left unchanged"), "{printed}");
    let (succeeded, printed) = migrate(&from, &dir.join("again"), &["--dry-run"]);
    assert!(succeeded && printed.contains("the log ends at entry 6 of term 1"), "{printed}");
    assert!(!dir.join("again").exists());
}

#[test]
fn tree_is_imported_as_v3_keys() {
    let (_guard, dir) = scratch();
    let from = dir.join("etcd");
    write_etcd04(&from);
    let to = dir.join("moved");
    let (succeeded, printed) =
        migrate(&from, &to, &["--to", "both", "--prefix", "v2", "--for", "server", "--name", "m1"]);
    assert!(succeeded && printed.contains("3 v3 keys"), "{printed}");
    let mut command = std::process::Command::new(binary());
    let (client, peer) = (quorate_interop::free_port(), quorate_interop::free_port());
    let client = format!("127.0.0.1:{client}");
    command.env_clear().args(["server", "--enable-v2", "--name", "m1", "--data-dir"]).arg(&to);
    command.arg(format!("--listen-client-urls=http://{client}"));
    command.arg(format!("--advertise-client-urls=http://{client}"));
    command.arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"));
    let mut process =
        quorate_interop::Process::start(&mut command, &dir.join("log")).expect("the process starts");
    process.wait_for_output("ready to serve client requests").expect("the member becomes ready");
    let ctl = |arguments: &[&str]| {
        let output = quorate(&[&["ctl", "--endpoints", &client], arguments].concat(), &[]);
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(ctl(&["get", "v2/", "--prefix"]), "v2/dir/file\nin it\nv2/ends\nlate\nv2/foo\nbaz\n");
    assert!(ctl(&["lease", "list"]).contains("found 1 lease"), "a key with a TTL has a lease");
    let (status, body) = http_send(&client, "PUT", "/v2/keys/new", "value=x").expect("a response arrives");
    assert_eq!(status, 201);
    assert!(body.contains("\"modifiedIndex\":6"), "the v2 tree was imported too: {body}");
    process.signal("TERM").expect("the signal can be sent");
    process.wait(WAIT_MAX).expect("the member stops within the timeout");
}

#[test]
fn failed_migration_reports_the_reason_and_creates_no_dir() {
    let (_guard, dir) = scratch();
    let (from, to) = (dir.join("etcd"), dir.join("to/be/made"));
    std::fs::create_dir(&from).expect("the directory can be created");
    let (succeeded, printed) = migrate(&from, &to, &[]);
    assert!(!succeeded && printed.contains("contains no etcd data"), "{printed}");
    write_etcd04(&from);
    let log = from.join("log");
    let intact = std::fs::read(&log).expect("the log is readable");
    let mut corrupt = intact.clone();
    corrupt[20] ^= 0xff;
    std::fs::write(&log, &corrupt).expect("the file can be written");
    let (succeeded, printed) = migrate(&from, &to, &["--name", "m"]);
    assert!(!succeeded && printed.contains(&format!("{} is corrupt at byte", log.display())), "{printed}");
    std::fs::write(&log, &intact).expect("the file can be written");
    for (flags, expected) in [
        (&["--name", "a/b"][..], "invalid name \"a/b\""),
        (&["--name", "m", "--peer-url", "h:1"], "the peer URL \"h:1\" is invalid"),
    ] {
        let (succeeded, printed) = migrate(&from, &to, flags);
        assert!(!succeeded && printed.contains(expected), "{printed}");
    }
    // A staging directory left by an interrupted migration is replaced; one created by anything else is not
    // touched.
    let staging = dir.join("to/be/made.migrating");
    std::fs::create_dir_all(&staging).expect("the directory can be created");
    std::fs::write(staging.join("precious"), "x").expect("the file can be written");
    let (succeeded, printed) = migrate(&from, &to, &["--name", "m"]);
    assert!(!succeeded && printed.contains("was not left by a migration"), "{printed}");
    std::fs::write(staging.join("migrating"), "").expect("the file can be written");
    let (succeeded, printed) = migrate(&from, &to, &["--name", "m"]);
    assert!(succeeded, "{printed}");
    assert!(to.join("protocol").is_file() && !staging.exists() && !to.join("precious").exists());
}
