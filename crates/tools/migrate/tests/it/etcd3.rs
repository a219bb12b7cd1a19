//! Data folders of an etcd 3 whose database may lag behind its log.

use std::path::Path;

use quorate_bolt::etcd::{AUTH, AUTH_ENABLED, BUCKETS, CONSISTENT_INDEX, KEYS, META, RevisionKey};
use quorate_bolt::write::{Bucket, DatabaseImage, ImageChunk};
use quorate_migrate::Error;
use quorate_migrate::etcd3::{Keys, folder};

use super::written::{Ask, Field, Wal, message};

/// A folder whose database has one key and all up to log entry 1, and whose log has this entry after that.
fn opened(request: &[u8], auth_enabled: bool) -> Result<Keys, Error> {
    let data = tempfile::tempdir().expect("a folder");
    write_database(&data.path().join("member/snap"), auth_enabled);
    let mut wal = Wal::new(&data.path().join("member/wal"));
    wal.entry(1, 1, 0, &message(&[(4, Field::Bytes(b"put"))]));
    wal.entry(2, 1, 0, request);
    wal.state(1, 2);
    wal.end_file(4096);
    folder(data.path(), None)
}

fn write_database(folder: &Path, auth_enabled: bool) {
    let entries = |name| match name {
        KEYS => {
            let key = RevisionKey { main: 2, sub: 0, is_delete: false };
            vec![(key.bytes(), b"\x0a\x01a\x10\x02\x18\x02\x20\x01\x2a\x01x".to_vec())]
        }
        META => vec![(CONSISTENT_INDEX.to_vec(), 1u64.to_be_bytes().to_vec())],
        AUTH => vec![(AUTH_ENABLED.to_vec(), vec![u8::from(auth_enabled)])],
        _ => Vec::new(),
    };
    let mut image = DatabaseImage::new(BUCKETS.map(|name| -> Bucket { (name, Box::new(entries(name))) }).into());
    let mut file = Vec::new();
    while let Some(ImageChunk::Bytes(bytes)) = image.next_chunk() {
        file.extend(bytes);
    }
    std::fs::create_dir_all(folder).expect("made");
    std::fs::write(folder.join("db"), file).expect("written");
}

#[test]
fn a_change_that_only_the_log_has_is_not_left_out() {
    let (one, two) = (message(&[(1, Field::Number(1))]), message(&[(2, Field::Number(2))]));
    let [put, compaction, lease_grant, auth_enable, user_delete, role_grant] = [4, 7, 8, 1000, 1101, 1203];
    let mut changes = [put, auth_enable, user_delete, role_grant].map(|tag| (tag, &b""[..])).to_vec();
    changes.extend([(compaction, &one[..]), (lease_grant, &two[..])]);
    for (tag, request) in changes {
        let opened = opened(&message(&[(1, Field::Number(7)), (tag, Field::Bytes(request))]), false);
        assert!(matches!(opened, Err(Error::Behind { missing: 1, .. })), "field {tag}: {opened:?}");
    }
}

#[test]
fn what_changes_no_keys_is_not_missed() {
    let (range, authenticate) = (3, 1012);
    let asks = [range, authenticate].map(|tag| message(&[(tag, Field::Bytes(b""))]));
    // A member says of itself at each start where its clients find it.
    let v2 = Ask { method: "PUT", path: "/0/members/a/attributes", value: "{}", ..Ask::default() };
    for request in asks.into_iter().chain([v2.bytes()]) {
        let mut keys = opened(&request, false).expect("nothing is missing");
        assert_eq!(keys.next_change().expect("readable").expect("a key").revision, 2);
    }
}

/// etcd 3.4 keeps these without the index of their entries.
#[test]
fn what_the_database_shows_by_itself_is_not_missed() {
    let [lease_revoke, auth_enable, auth_disable] = [9, 1000, 1011];
    let request = |tag| message(&[(tag, Field::Bytes(b""))]);
    for tag in [lease_revoke, auth_enable] {
        assert!(opened(&request(tag), true).expect("nothing is missing").access.enabled);
    }
    assert!(matches!(opened(&request(auth_disable), true), Err(Error::Behind { missing: 1, .. })));
}
