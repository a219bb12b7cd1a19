//! Tests of reading etcd 0.4 data directories.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_migrate::{Corruption, Error, EtcdVersion, TreeNode, read};

use super::written::{file_json, goraft_entry, node_json, store_json};
use super::{node, read_corruption, read_ok};

const NEVER: &str = "0001-01-01T00:00:00Z";
const LATE: &str = "2100-01-01T00:00:00+01:00";
const LATE_NANOS: u64 = 4_102_441_200_000_000_000;

fn set(key: &str, value: &str, expires: &str) -> (&'static str, String) {
    (
        "etcd:set",
        format!("{{\"key\":{key:?},\"value\":{value:?},\"expireTime\":{expires:?},\"dir\":false}}\n"),
    )
}

fn join(name: &str, port: u16) -> (&'static str, String) {
    let command = format!(
        "{{\"minVersion\":2,\"maxVersion\":2,\"name\":{name:?},\"raftURL\":\"http://h:{port}\",\
         \"etcdURL\":\"http://h:4{port}\"}}\n"
    );
    ("etcd:join", command)
}

/// Writes `conf` and a log that starts after index `first`.
fn write_log(dir: &Path, first: u64, commands: &[(&str, String)]) -> Vec<u8> {
    let entries =
        commands.iter().zip(first + 1..).map(|((name, json), index)| goraft_entry(index, 3, name, json));
    let log = entries.collect::<Vec<_>>().concat();
    std::fs::write(dir.join("log"), &log).expect("the file can be written");
    std::fs::write(dir.join("conf"), "{\"commitIndex\":2,\"peers\":[]}").expect("the file can be written");
    log
}

fn write_snapshot(dir: &Path, term: u64, index: u64, state: &str) -> Vec<u8> {
    let json = format!(
        "{{\"lastIndex\":{index},\"lastTerm\":{term},\"peers\":[],\"state\":{:?},\"path\":\"x\"}}",
        STANDARD.encode(state)
    );
    let bytes = [format!("{:08x}\n", crc32fast::hash(json.as_bytes())).as_bytes(), json.as_bytes()].concat();
    std::fs::create_dir_all(dir.join("snapshot")).expect("the directory can be created");
    std::fs::write(dir.join(format!("snapshot/{term}_{index}.ss")), &bytes).expect("the file can be written");
    bytes
}

#[test]
fn log_is_replayed_as_in_etcd() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let nop = ("raft:nop", String::new());
    let config = "{\"config\":{\"activeSize\":9,\"removeDelay\":1800,\"syncInterval\":5}}".to_owned();
    write_log(
        temp_dir.path(),
        0,
        &[
            nop.clone(),
            join("m1", 7001),
            ("etcd:setClusterConfig", config),
            set("/foo", "bar", NEVER),
            (
                "etcd:create",
                format!(
                    "{{\"key\":\"/q\",\"value\":\"job\",\"expireTime\":{NEVER:?},\"unique\":true,\"dir\":false}}"
                ),
            ),
            set("/gone/soon", "x", "2014-04-17T17:24:04-07:00"),
            set("/lasts", "y", LATE),
            // This command is rejected, so it consumes no index.
            ("etcd:update", format!("{{\"key\":\"/none\",\"value\":\"z\",\"expireTime\":{NEVER:?}}}")),
            (
                "etcd:compareAndSwap",
                format!(
                    "{{\"key\":\"/foo\",\"value\":\"baz\",\"expireTime\":{NEVER:?},\"prevValue\":\"bar\",\"prevIndex\":0}}"
                ),
            ),
            ("etcd:sync", "{\"time\":\"2015-01-01T00:00:00Z\"}".to_owned()),
            join("m1", 7001),
            ("etcd:update", format!("{{\"key\":\"/lasts\",\"value\":\"y2\",\"expireTime\":{LATE:?}}}")),
            ("etcd:delete", "{\"key\":\"/q\",\"recursive\":true,\"dir\":false}".to_owned()),
            ("etcd:get", "{\"key\":\"/foo\"}".to_owned()),
        ],
    );
    let source = read_ok(temp_dir.path());
    assert_eq!((source.version, source.index), (EtcdVersion::V04, 10));
    let config = "{\"activeSize\":9,\"removeDelay\":1800,\"syncInterval\":5}";
    assert_eq!(
        source.nodes,
        [
            node("/_etcd", None, 1, 1),
            node("/_etcd/config", Some(config), 2, 2),
            node("/foo", Some("baz"), 3, 7),
            node("/gone", None, 5, 5),
            TreeNode { expires: Some(LATE_NANOS), ..node("/lasts", Some("y2"), 6, 9) },
        ]
    );
    assert_eq!((source.log.term, source.log.index, source.log.committed), (3, 14, 2));
    assert_eq!(source.notes, Vec::<String>::new());
}

#[test]
fn tree_combines_the_snapshot_and_later_log_entries() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let dir = node_json(4, 4, NEVER, "", &format!("{{\"in\":{}}}", node_json(4, 6, LATE, "<v>", "null")));
    write_snapshot(temp_dir.path(), 2, 10, &store_json("", 1));
    write_snapshot(
        temp_dir.path(),
        3,
        9,
        &store_json(&format!("\"dir\":{dir},\"foo\":{}", file_json(5, 5, "é")), 8),
    );
    // The log also retains entries that the snapshot covers.
    let old: Vec<_> = (8..=9).map(|n| set("/foo", &format!("never again {n}"), NEVER)).collect();
    write_log(temp_dir.path(), 7, &[old, vec![set("/new", "n", NEVER)]].concat());
    let source = read_ok(temp_dir.path());
    assert_eq!(source.index, 9, "the newest snapshot is chosen by term first");
    assert_eq!(
        source.nodes,
        [
            node("/dir", None, 4, 4),
            TreeNode { expires: Some(LATE_NANOS), ..node("/dir/in", Some("<v>"), 4, 6) },
            node("/foo", Some("é"), 5, 5),
            node("/new", Some("n"), 9, 9),
        ]
    );
}

#[test]
fn membership_commands_consume_indexes_but_are_not_imported() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let settings = "{\"config\":{\"activeSize\":3,\"promoteDelay\":1800}}".to_owned();
    let v2 = |name: &str, port: u16| {
        let (_, command) = join(name, port);
        ("etcd:v2:join", command.replace("raftURL", "peerURL").replace("etcdURL", "clientURL"))
    };
    let remove = |name: &str| ("etcd:remove", format!("{{\"name\":{name:?}}}"));
    write_log(
        temp_dir.path(),
        0,
        &[
            ("etcd:setClusterConfig", settings),
            join("m1", 7001),
            join("m2", 7002),
            join("m3", 7003),
            set("/foo", "four", NEVER),
            v2("m4", 7004),
            set("/foo", "six", NEVER),
            // A join with another machine's URL is rejected. A known machine with a new URL is updated.
            join("m5", 7001),
            join("m2", 7012),
            remove("m3"),
            remove("m3"),
            v2("m4", 7004),
            set("/bar", "eleven", NEVER),
        ],
    );
    let source = read_ok(temp_dir.path());
    assert_eq!(source.index, 11);
    assert_eq!(
        source.nodes,
        [node("/_etcd", None, 1, 1), node("/bar", Some("eleven"), 11, 11), node("/foo", Some("six"), 6, 6)]
    );
}

#[test]
fn corruption_is_reported_with_file_and_offset() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let path = temp_dir.path();
    let commands = [join("m1", 7001), set("/foo", "bar", NEVER), set("/foo", "baz", NEVER)];
    let log = write_log(path, 0, &commands);
    let second = goraft_entry(1, 3, commands[0].0, &commands[0].1).len();
    let change = |position: usize, with: &[u8]| {
        let mut log = log.clone();
        log.splice(position..position + with.len(), with.iter().copied());
        std::fs::write(path.join("log"), log).expect("the file can be written");
        read_corruption(path)
    };
    let (file, offset, fault) = change(second, b"zz");
    assert_eq!((&file[..], offset), ("log", second as u64));
    assert!(matches!(fault, Corruption::Malformed { what: "an entry's length", .. }), "{fault}");
    // Corrupt the first byte of the second entry's index.
    let (_, offset, fault) = change(second + 10, &[9]);
    assert_eq!((offset, fault), (second as u64, Corruption::Gap { last: 1, actual: 9 }));
    let (_, _, fault) = change(second + 15, b"etcd:SET");
    assert_eq!(fault, Corruption::UnknownCommand { name: "etcd:SET".to_owned() });
    // Make a length too large, with complete entries after it.
    let (_, offset, fault) = change(second, b"    ffff");
    assert_eq!((offset, fault), (second as u64, Corruption::Truncated { what: "an entry" }));
    // A truncated last entry is expected after a crash.
    std::fs::write(path.join("log"), &log[..log.len() - 3]).expect("the file can be written");
    let source = read_ok(path);
    assert_eq!((source.index, source.log.index, source.notes.len()), (2, 2, 1), "{:?}", source.notes);
    // Write a log whose beginning is missing.
    write_log(path, 4, &commands);
    assert!(matches!(read(path, None), Err(Error::Incomplete { what: "its beginning", .. })));
    // Corrupt one byte of a snapshot.
    let mut snapshot = write_snapshot(path, 1, 4, &store_json("", 3));
    assert_eq!(read_ok(path).index, 6);
    snapshot[40] ^= 1;
    std::fs::write(path.join("snapshot/1_4.ss"), &snapshot).expect("the file can be written");
    let (file, offset, fault) = read_corruption(path);
    assert_eq!((&file[..], offset), ("1_4.ss", 9));
    assert!(matches!(fault, Corruption::Checksum { .. }), "{fault}");
    std::fs::write(path.join("conf"), "{").expect("the file can be written");
    assert_eq!(
        read_corruption(path).0,
        "1_4.ss",
        "the snapshot is read first, so its error is reported first"
    );
}

#[test]
fn no_single_byte_corruption_causes_a_panic() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let path = temp_dir.path();
    let snapshot = write_snapshot(path, 1, 2, &store_json(&format!("\"foo\":{}", file_json(1, 2, "v")), 2));
    let log = write_log(path, 2, &[set("/foo", "bar", LATE), join("m1", 7001), set("/foo", "baz", NEVER)]);
    for position in 0..log.len() {
        let mut changed = log.clone();
        changed[position] ^= 1 << (position % 8);
        std::fs::write(path.join("log"), &changed).expect("the file can be written");
        let _ = read(path, None);
    }
    std::fs::write(path.join("log"), &log).expect("the file can be written");
    for position in 0..snapshot.len() {
        let mut changed = snapshot.clone();
        changed[position] ^= 1 << (position % 8);
        std::fs::write(path.join("snapshot/1_2.ss"), &changed).expect("the file can be written");
        assert!(read(path, None).is_err(), "byte {position} of a snapshot");
    }
}
