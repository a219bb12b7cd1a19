//! The fuzz target for etcd 3 database files, which `quorate restore` reads.

use quorate_bolt::etcd::{
    AUTH, AUTH_ENABLED, BUCKETS, COMPACT_FINISHED, KEYS, LEASES, META, ROLES, RevisionKey, USERS,
};
use quorate_bolt::write::{Bucket, DatabaseImage, ImageChunk};
use quorate_migrate::etcd3;

use crate::FuzzOutcome;

/// Reads the entire database file and checks that the changes are returned in revision order, whatever count
/// the file claims.
pub fn etcd3_database(input: &[u8]) -> FuzzOutcome {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let file = dir.path().join("db");
    std::fs::write(&file, input).expect("the file can be written");
    let Ok(mut keys) = etcd3::snapshot(&file, false) else { return FuzzOutcome::Rejected };
    let mut last = None;
    loop {
        match keys.next_change() {
            Ok(Some(change)) => {
                let position = Some((change.revision, change.sub));
                assert!(position >= last, "change {position:?} is out of order after {last:?}");
                last = position;
            }
            Ok(None) => return FuzzOutcome::Accepted,
            Err(error) => {
                assert!(!error.to_string().is_empty());
                return FuzzOutcome::Rejected;
            }
        }
    }
}

/// Returns a small database with two versions of a key, a deletion, a lease, a user and a role.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let change =
        |main, is_delete, value: &[u8]| (RevisionKey { main, sub: 0, is_delete }.to_bytes(), value.to_vec());
    let entries = |name| match name {
        KEYS => vec![
            change(2, false, b"\x0a\x01a\x10\x02\x18\x02\x20\x01\x2a\x01x"),
            change(3, false, b"\x0a\x01a\x10\x02\x18\x03\x20\x02\x2a\x01y\x30\x07"),
            change(4, true, b"\x0a\x01a"),
        ],
        LEASES => vec![(7u64.to_be_bytes().to_vec(), b"\x08\x07\x10\x3c".to_vec())],
        AUTH => vec![(AUTH_ENABLED.to_vec(), vec![1])],
        USERS => vec![(b"u".to_vec(), b"\x0a\x01u\x12\x01p\x1a\x01r\x22\x00".to_vec())],
        ROLES => vec![(b"r".to_vec(), b"\x0a\x01r\x12\x05\x08\x02\x12\x01a".to_vec())],
        META => {
            vec![(COMPACT_FINISHED.to_vec(), RevisionKey { main: 2, sub: 0, is_delete: false }.to_bytes())]
        }
        _ => Vec::new(),
    };
    let mut image =
        DatabaseImage::new(BUCKETS.map(|name| -> Bucket { (name, Box::new(entries(name))) }).into());
    let mut bytes = Vec::new();
    while let Some(ImageChunk::Bytes(chunk)) = image.next_chunk() {
        bytes.extend(chunk);
    }
    vec![("small".to_owned(), bytes)]
}
