//! Tests that write etcd data directories according to the format descriptions, and read them back.

mod etcd04;
mod etcd2;
mod etcd3;
mod written;

use std::path::Path;

use quorate_migrate::{Corruption, Error, ImportedTree, TreeNode, read};

fn node(path: &str, value: Option<&str>, created: u64, modified: u64) -> TreeNode {
    TreeNode {
        path: path.into(),
        value: value.map(|value| value.as_bytes().to_vec()),
        created,
        modified,
        expires: None,
    }
}

fn read_ok(dir: &Path) -> ImportedTree {
    read(dir, None).expect("the file is readable")
}

/// Reads a corrupt directory, and returns the file name, offset and kind of the corruption.
fn read_corruption(dir: &Path) -> (String, u64, Corruption) {
    match read(dir, None) {
        Err(Error::Corrupt { file, offset, fault }) => (
            file.file_name().expect("the path has a file name").to_string_lossy().into_owned(),
            offset,
            fault,
        ),
        other => panic!("expected a corruption error: {other:?}"),
    }
}

#[test]
fn empty_dir_and_quorate_dir_give_distinct_errors() {
    let dir = tempfile::tempdir().expect("the directory is accessible");
    assert!(matches!(read(dir.path(), None), Err(Error::NoData { .. })));
    std::fs::write(dir.path().join("protocol"), "protocol etcd2\n").expect("the file can be written");
    assert!(matches!(read(dir.path(), None), Err(Error::AlreadyMigrated { .. })));
}
