//! Tests of etcd 3 data directories whose database may lag behind the log.

use std::path::Path;

use quorate_bolt::etcd::{AUTH, AUTH_ENABLED, BUCKETS, CONSISTENT_INDEX, KEYS, META, RevisionKey};
use quorate_bolt::write::{Bucket, DatabaseImage, ImageChunk};
use quorate_migrate::Error;
use quorate_migrate::etcd3::{Etcd3Data, open_data_dir};

use super::written::{ProtoField, V2Request, WalWriter, message};

/// Opens a directory whose database has one key and is applied up to log index 1, and whose log has `request`
/// at index 2.
fn open_with_entry(request: &[u8], auth_enabled: bool) -> Result<Etcd3Data, Error> {
    let data = tempfile::tempdir().expect("the directory is accessible");
    write_database(&data.path().join("member/snap"), auth_enabled);
    let mut wal = WalWriter::new(&data.path().join("member/wal"));
    wal.entry(1, 1, 0, &message(&[(4, ProtoField::Bytes(b"put"))]));
    wal.entry(2, 1, 0, request);
    wal.state(1, 2);
    wal.end_file(4096);
    open_data_dir(data.path(), None)
}

fn write_database(dir: &Path, auth_enabled: bool) {
    let entries = |name| match name {
        KEYS => {
            let key = RevisionKey { main: 2, sub: 0, is_delete: false };
            vec![(key.to_bytes(), b"\x0a\x01a\x10\x02\x18\x02\x20\x01\x2a\x01x".to_vec())]
        }
        META => vec![(CONSISTENT_INDEX.to_vec(), 1u64.to_be_bytes().to_vec())],
        AUTH => vec![(AUTH_ENABLED.to_vec(), vec![u8::from(auth_enabled)])],
        _ => Vec::new(),
    };
    let mut image =
        DatabaseImage::new(BUCKETS.map(|name| -> Bucket { (name, Box::new(entries(name))) }).into());
    let mut file = Vec::new();
    while let Some(ImageChunk::Bytes(bytes)) = image.next_chunk() {
        file.extend(bytes);
    }
    std::fs::create_dir_all(dir).expect("the directory can be created");
    std::fs::write(dir.join("db"), file).expect("the file can be written");
}

#[test]
fn change_that_is_only_in_the_log_is_detected() {
    let (one, two) = (message(&[(1, ProtoField::Number(1))]), message(&[(2, ProtoField::Number(2))]));
    let [put, compaction, lease_grant, auth_enable, user_delete, role_grant] = [4, 7, 8, 1000, 1101, 1203];
    let mut changes = [put, auth_enable, user_delete, role_grant].map(|tag| (tag, &b""[..])).to_vec();
    changes.extend([(compaction, &one[..]), (lease_grant, &two[..])]);
    for (tag, request) in changes {
        let result = open_with_entry(
            &message(&[(1, ProtoField::Number(7)), (tag, ProtoField::Bytes(request))]),
            false,
        );
        assert!(
            matches!(result, Err(Error::DatabaseBehindLog { missing: 1, .. })),
            "field {tag}: {result:?}"
        );
    }
}

#[test]
fn read_only_entries_do_not_count_as_missing() {
    let (range, authenticate) = (3, 1012);
    let reads = [range, authenticate].map(|tag| message(&[(tag, ProtoField::Bytes(b""))]));
    // A member publishes its client URLs at every start.
    let v2 =
        V2Request { method: "PUT", path: "/0/members/a/attributes", value: "{}", ..V2Request::default() };
    for request in reads.into_iter().chain([v2.bytes()]) {
        let mut keys = open_with_entry(&request, false).expect("nothing is missing");
        assert_eq!(
            keys.next_change().expect("the file is readable").expect("the database has one change").revision,
            2
        );
    }
}

/// etcd 3.4 persists these changes without advancing its consistent index.
#[test]
fn changes_reflected_in_the_database_do_not_count_as_missing() {
    let [lease_revoke, auth_enable, auth_disable] = [9, 1000, 1011];
    let request = |tag| message(&[(tag, ProtoField::Bytes(b""))]);
    for tag in [lease_revoke, auth_enable] {
        assert!(open_with_entry(&request(tag), true).expect("nothing is missing").auth.enabled);
    }
    assert!(matches!(
        open_with_entry(&request(auth_disable), true),
        Err(Error::DatabaseBehindLog { missing: 1, .. })
    ));
}
