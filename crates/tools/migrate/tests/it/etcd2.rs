//! Tests of reading etcd 2.x and 3.x data directories.

use std::path::Path;

use quorate_migrate::{Corruption, Error, EtcdVersion, TreeNode, read};

use super::written::{ProtoField, V2Request, WalWriter, file_json, message, node_json, store_json};
use super::{node, read_corruption, read_ok};

const NEVER: &str = "0001-01-01T00:00:00Z";
const LATE: u64 = 4_102_441_200_000_000_000;

fn put<'a>(path: &'a str, value: &'a str) -> V2Request<'a> {
    V2Request { method: "PUT", path, value, ..V2Request::default() }
}

fn add_member(id: u64, url: &str) -> Vec<u8> {
    let context = format!("{{\"id\":{id},\"peerURLs\":[{url:?}],\"name\":\"\"}}");
    message(&[
        (2, ProtoField::Number(0)),
        (3, ProtoField::Number(id)),
        (4, ProtoField::Bytes(context.as_bytes())),
    ])
}

/// Writes a WAL that adds a member at index 1, followed by `commands`.
fn write_log(dir: &Path, commands: &[Vec<u8>]) -> WalWriter {
    let mut wal = WalWriter::new(&dir.join("member/wal"));
    wal.entry(1, 1, 1, &add_member(0xa, "http://a:1"));
    for (command, index) in commands.iter().zip(2..) {
        wal.entry(index, 2, 0, command);
    }
    wal.state(2, commands.len() as u64 + 1);
    wal
}

fn with_member_startup(commands: &[V2Request<'_>]) -> Vec<Vec<u8>> {
    let startup = [put("/0/members/a/attributes", "{\"name\":\"default\"}"), put("/0/version", "3.4.0")];
    startup.iter().chain(commands).map(V2Request::bytes).collect()
}

#[test]
fn log_is_replayed_as_in_etcd() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let commands = with_member_startup(&[
        put("/1/foo", "bar"),
        V2Request { method: "POST", path: "/1/q", value: "job", ..V2Request::default() },
        V2Request { method: "PUT", path: "/1/dir", dir: true, expiration: LATE, ..V2Request::default() },
        put("/1/dir/file", "x"),
        V2Request { expiration: 1_400_000_000_000_000_000, ..put("/1/old", "x") },
        V2Request { previous_exist: Some(false), ..put("/1/foo", "no") },
        V2Request { previous_exist: Some(true), ..put("/1/foo", "yes") },
        V2Request { previous_index: 4, ..put("/1/foo", "no") },
        V2Request { previous_value: "yes", previous_index: 9, ..put("/1/foo", "swapped") },
        V2Request { previous_exist: Some(true), refresh: true, expiration: LATE, ..put("/1/foo", "") },
        V2Request { method: "QGET", path: "/1/foo", ..V2Request::default() },
        V2Request { method: "SYNC", time: 1_500_000_000_000_000_000, ..V2Request::default() },
        V2Request { method: "DELETE", path: "/1/q", dir: true, ..V2Request::default() },
        V2Request { method: "DELETE", path: "/1", recursive: true, ..V2Request::default() },
        put("/1/_hidden", "h"),
    ]);
    write_log(temp_dir.path(), &commands).end_file(4096);
    let source = read_ok(temp_dir.path());
    assert_eq!((source.version, source.index), (EtcdVersion::V2, 13));
    assert_eq!(
        source.nodes,
        [
            node("/_hidden", Some("h"), 13, 13),
            TreeNode { expires: Some(LATE), ..node("/dir", None, 6, 6) },
            node("/dir/file", Some("x"), 7, 7),
            TreeNode { expires: Some(LATE), ..node("/foo", Some("swapped"), 4, 11) },
            node("/q", None, 5, 5),
            node("/q/00000000000000000005", Some("job"), 5, 5),
        ]
    );
    assert_eq!((source.log.term, source.log.index, source.log.committed), (2, 18, 18));
}

#[test]
fn in_order_keys_are_named_according_to_the_cluster_version() {
    for (version, name) in [("2.1.0", "/q/4"), ("2.2.0", "/q/00000000000000000004")] {
        let temp_dir = tempfile::tempdir().expect("the directory is accessible");
        let in_order = V2Request { method: "POST", path: "/1/q", value: "job", ..V2Request::default() };
        let commands = [put("/0/members/a/attributes", "{}"), put("/0/version", version), in_order];
        write_log(temp_dir.path(), &commands.map(|command| command.bytes())).end_file(0);
        let nodes = read_ok(temp_dir.path()).nodes;
        assert_eq!(nodes[1].path, name.as_bytes(), "{version}");
    }
}

#[test]
fn tree_combines_the_snapshot_and_several_wal_files() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let path = temp_dir.path();
    let mut wal = WalWriter::new(&path.join("member/wal"));
    for index in 1..=4 {
        wal.entry(index, 1, 0, &put("/1/foo", "long ago").bytes());
    }
    wal.begin_file(5);
    // A later leader's entry replaces one that was never committed.
    for (index, term, value) in [(5, 1, "five"), (6, 1, "lost"), (7, 1, "lost"), (6, 3, "six")] {
        wal.entry(index, term, 0, &put("/1/foo", value).bytes());
    }
    wal.begin_file(7);
    wal.entry(7, 3, 0, &put("/1/bar", "seven").bytes());
    wal.end_file(64);
    let snap = path.join("member/snap");
    std::fs::create_dir_all(&snap).expect("the directory can be created");
    let users = node_json(0, 0, NEVER, "", &format!("{{\"foo\":{}}}", file_json(9, 30, "old")));
    let write = |name: &str, index: u64, json: &str| {
        let metadata = message(&[(2, ProtoField::Number(index)), (3, ProtoField::Number(1))]);
        let data = message(&[(1, ProtoField::Bytes(json.as_bytes())), (2, ProtoField::Bytes(&metadata))]);
        let file = message(&[
            (1, ProtoField::Number(u64::from(crc32c::crc32c(&data)))),
            (2, ProtoField::Bytes(&data)),
        ]);
        std::fs::write(snap.join(name), &file).expect("the file can be written");
        file
    };
    write("0000000000000001-0000000000000004.snap", 4, &store_json(&format!("\"1\":{users}"), 40));
    let source = read_ok(path);
    assert_eq!(source.nodes, [node("/bar", Some("seven"), 43, 43), node("/foo", Some("six"), 42, 42)]);
    assert_eq!((source.index, source.log.snapshot, source.log.term, source.log.index), (43, 4, 3, 7));
    // If a crash truncated the newest snapshot, the previous one is used.
    let newest = "0000000000000003-0000000000000006.snap";
    let intact = write(newest, 6, &store_json(&format!("\"1\":{users}"), 42));
    assert_eq!(read_ok(path).log.snapshot, 6);
    std::fs::write(snap.join(newest), &intact[..intact.len() / 2]).expect("the file can be written");
    let source = read_ok(path);
    assert_eq!((source.log.snapshot, source.index), (4, 43));
    assert!(source.notes[0].contains(newest), "{:?}", source.notes);
    // A missing WAL file is an error; the reader does not guess.
    std::fs::remove_file(path.join("member/wal/0000000000000001-0000000000000005.wal"))
        .expect("the removal succeeds");
    assert!(matches!(read(path, None), Err(Error::Incomplete { .. })));
}

#[test]
fn membership_changes_consume_the_same_indexes_as_in_etcd() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let mut wal = WalWriter::new(&temp_dir.path().join("member/wal"));
    let remove = |id: u64| message(&[(2, ProtoField::Number(1)), (3, ProtoField::Number(id))]);
    let version_of_3_5 = message(&[(1300, ProtoField::Bytes(&message(&[(1, ProtoField::Bytes(b"3.5.0"))])))]);
    let attributes_of_3_5 = message(&[(1301, ProtoField::Bytes(&message(&[(1, ProtoField::Number(0xa))])))]);
    let v3_put = message(&[
        (100, ProtoField::Bytes(b"")),
        (4, ProtoField::Bytes(&message(&[(1, ProtoField::Bytes(b"k"))]))),
    ]);
    let entries: &[(u64, Vec<u8>)] = &[
        (1, add_member(0xa, "http://a:1")),
        (0, attributes_of_3_5),
        (0, version_of_3_5),
        (1, add_member(0xb, "http://b:1")),
        // These two are rejected: the member already exists, or its URL is in use.
        (1, add_member(0xb, "http://b:2")),
        (1, add_member(0xc, "http://b:1")),
        (0, put("/1/five", "x").bytes()),
        (1, remove(0xb)),
        (1, remove(0xb)),
        (0, put("/0/members/b/attributes", "{}").bytes()),
        (0, Vec::new()),
        (0, v3_put),
        (0, put("/1/eight", "x").bytes()),
    ];
    for ((kind, data), index) in entries.iter().zip(1..) {
        wal.entry(index, 1, *kind, data);
    }
    wal.end_file(0);
    let source = read_ok(temp_dir.path());
    assert_eq!(source.nodes, [node("/eight", Some("x"), 8, 8), node("/five", Some("x"), 5, 5)]);
    assert!(source.notes.iter().any(|note| note.contains("v3 API")), "{:?}", source.notes);
}

#[test]
fn corruption_is_reported_with_file_and_offset() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let path = temp_dir.path();
    let commands = with_member_startup(&[put("/1/foo", &"x".repeat(2000)), put("/1/bar", "y")]);
    let mut wal = write_log(path, &commands);
    let before = wal.file.len();
    wal.entry(6, 2, 0, &put("/1/baz", &"z".repeat(3000)).bytes());
    let intact = wal.file.clone();
    wal.end_file(512);
    let file = path.join("member/wal/0000000000000000-0000000000000000.wal");
    assert_eq!(read_ok(path).index, 6);
    // Corrupt one byte in the middle.
    let mut flipped = intact.clone();
    flipped[before - 100] ^= 1;
    std::fs::write(&file, &flipped).expect("the file can be written");
    let (name, offset, fault) = read_corruption(path);
    assert_eq!(name, file.file_name().expect("the path has a file name").to_string_lossy());
    assert!(offset > 0 && offset < before as u64, "{offset}");
    assert!(matches!(fault, Corruption::Checksum { .. } | Corruption::Malformed { .. }), "{fault}");
    // Make a length too large, with complete records after it.
    let mut long = intact.clone();
    let second =
        8 + u64::from_le_bytes(intact[..8].try_into().expect("the slice is eight bytes long")) as usize % 256;
    let second = second.next_multiple_of(8);
    long[second + 3] = 0x7f;
    std::fs::write(&file, &long).expect("the file can be written");
    assert_eq!(read_corruption(path).1, second as u64);
    // A last record that is truncated or partly unwritten is expected after a crash.
    std::fs::write(&file, &intact[..intact.len() - 700]).expect("the file can be written");
    let source = read_ok(path);
    assert_eq!((source.index, source.notes.len()), (5, 1), "{:?}", source.notes);
    let mut torn = intact.clone();
    torn[intact.len() - 1100..].fill(0);
    std::fs::write(&file, &torn).expect("the file can be written");
    assert_eq!(read_ok(path).index, 5);
    // The same truncation in a file that is not the last one is corruption.
    let mut wal = write_log(path, &commands);
    wal.begin_file(6);
    wal.end_file(0);
    std::fs::write(&file, &intact[..before - 9]).expect("the file can be written");
    assert!(matches!(read_corruption(path).2, Corruption::Truncated { .. }));
}

#[test]
fn data_dir_of_a_running_etcd_is_rejected() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    write_log(temp_dir.path(), &with_member_startup(&[])).end_file(0);
    let file = temp_dir.path().join("member/wal/0000000000000000-0000000000000000.wal");
    let locked_file = std::fs::File::options().write(true).open(&file).expect("the WAL file can be opened");
    locked_file.lock().expect("the WAL file can be locked");
    assert!(matches!(read(temp_dir.path(), None), Err(Error::InUse { .. })));
    drop(locked_file);
    assert_eq!(read_ok(temp_dir.path()).index, 3);
}

#[test]
fn single_byte_corruption_is_reported_or_harmless() {
    let temp_dir = tempfile::tempdir().expect("the directory is accessible");
    let path = temp_dir.path();
    let commands = with_member_startup(&[
        put("/1/foo", "bar"),
        V2Request { method: "POST", path: "/1/q", value: "job", ..V2Request::default() },
        V2Request { expiration: LATE, ..put("/1/dir/file", &"x".repeat(700)) },
        put("/1/last", "y"),
    ]);
    let mut wal = write_log(path, &commands);
    let intact = wal.file.clone();
    wal.end_file(64);
    let good = read_ok(path);
    let file = path.join("member/wal/0000000000000000-0000000000000000.wal");
    for position in 0..intact.len() {
        let mut changed = intact.clone();
        changed[position] ^= 1 << (position % 8);
        changed.resize(intact.len() + 64, 0);
        std::fs::write(&file, &changed).expect("the file can be written");
        match read(path, None) {
            // A corrupt padding length is detected only at the next record.
            Err(Error::Corrupt { offset, .. }) => {
                assert!(
                    offset <= position as u64 + 1024,
                    "corruption at byte {position} was reported at offset {offset}"
                )
            }
            Err(other) => panic!("byte {position}: {other}"),
            // Changes to padding, or to the final hard state that only records the commit index, do not
            // affect the result.
            Ok(source) => {
                assert_eq!((source.nodes, source.index), (good.nodes.clone(), good.index), "byte {position}")
            }
        }
    }
}
