//! Tests of transferring a checkpoint to another member while both keep working.

use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::ClusterId;
use quorate_store::{
    Backup, BodyError, CheckpointExport, IncomingCheckpoint, MemberIdentity, OpenError, ReceiveError,
    RewriteStep, Store, Unpaced, generation_dir,
};

use crate::support::{HISTORY, KEYS, StoreFixture, body, check, identity, rows_of, small_config};

/// Sends all missing files in small chunks.
pub fn send_missing_files(
    export: &CheckpointExport,
    incoming: &mut IncomingCheckpoint,
) -> Result<(), ReceiveError> {
    while let (mut offset, Some(file)) = (incoming.missing().0, incoming.missing().1.first().cloned()) {
        while offset < file.len {
            let chunk = export.read_chunk(&file.name, offset, 10_000)?;
            incoming.write_chunk(&file.name, &chunk, &mut Unpaced)?;
            offset += chunk.bytes.len() as u64;
        }
    }
    Ok(())
}

fn filled_store(disk: Arc<dyn Disk>) -> StoreFixture {
    let mut fixture = StoreFixture::create(disk, small_config());
    for n in 0..200u64 {
        fixture.put_version(format!("key/{:03}", n % 70).as_bytes(), &body(n, 1500));
        if n % 40 == 39 {
            fixture.checkpoint();
        }
    }
    fixture.checkpoint();
    fixture
}

#[test]
fn backup_installs_in_another_cluster_and_corruption_is_detected() {
    let sender = filled_store(Arc::new(MemoryDisk::new()));
    let export = sender.store.export();
    let mut file = export.backup_header().to_vec();
    let head = file.len();
    for exported in export.files() {
        file.extend(
            export.read_chunk(&exported.name, 0, usize::MAX).expect("a pinned file can be read").bytes,
        );
    }
    let open = |bytes: &[u8]| Backup::open(std::io::Cursor::new(bytes.to_vec()));
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let other = MemberIdentity { cluster: ClusterId(99), ..identity(2) };
    open(&file)
        .and_then(|backup| backup.install(disk.clone(), other, 1, sender.meta()))
        .expect("the intact backup installs");
    check(
        &Store::open(disk, small_config(), other, 1).expect("the installed store opens").0,
        &sender.expected,
    );
    for at in (0..head).step_by(3).chain((head..file.len()).step_by(9973)) {
        assert!(open(&file[..at]).and_then(Backup::verify).is_err(), "truncated at {at}");
        file[at] ^= 1;
        assert!(open(&file).and_then(Backup::verify).is_err(), "changed at {at}");
        file[at] ^= 1;
    }
}

#[test]
fn a_snapshot_is_installed_while_its_sender_writes_rewrites_and_checkpoints() {
    let mut sender = filled_store(Arc::new(MemoryDisk::new()));
    let export = sender.store.export();
    let (sent, meta) = (sender.expected.clone(), sender.meta());

    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let receiver = Store::create(disk.clone(), small_config(), identity(2), 4).expect("the store is created");
    let mut old = StoreFixture { store: receiver.clone(), index: 0, expected: Default::default() };
    old.put(KEYS, b"stale", b"row", &body(3, 1500));
    old.checkpoint();
    let stale = receiver.read().get(KEYS, b"stale").and_then(|entry| entry.body).expect("the row has a body");
    let reader = receiver.clone();

    let mut incoming = IncomingCheckpoint::begin(disk.clone(), identity(2), 5, &export.manifest())
        .expect("the transfer starts");
    // Meanwhile, the sender deletes nearly all of its data.
    for (key, _, at) in rows_of(&sender.store, HISTORY) {
        sender.store.write().remove(HISTORY, &key);
        sender.expected.get_mut(&HISTORY).expect("the table exists").remove(&key);
        let owner = sent[&HISTORY][&key].0.clone();
        let current = sender.store.read().get(KEYS, &owner).and_then(|entry| entry.body);
        if current != at {
            sender.store.write().retire(at.expect("the row has a body"));
        }
    }
    while !matches!(sender.store.rewrite_step(100_000).expect("the rewrite step succeeds"), RewriteStep::Idle)
    {
        sender.checkpoint();
    }
    sender.checkpoint();
    send_missing_files(&export, &mut incoming).expect("the transfer succeeds");
    incoming.finish().expect("the transfer is committed");
    drop(export);
    sender.check();

    let opened = receiver.replace_with(5).expect("the store switches to the new generation");
    assert_eq!(opened.meta, meta);
    check(&reader, &sent);
    assert!(matches!(reader.load(stale), Err(BodyError::SegmentDeleted { .. })));
    assert!(reader.remove_generation(4).expect("the old generation is removed"));
    assert!(disk.list(&generation_dir(4)).expect("the directory can be listed").is_empty());
    assert!(reader.remove_generation(5).is_err(), "the generation in use was removed");

    // The installed store accepts new writes.
    let mut fixture = StoreFixture { store: receiver, index: opened.meta.applied_index.0, expected: sent };
    fixture.put_version(b"key/001", &body(77, 4000));
    fixture.checkpoint();
    fixture.check();
    let (store, _) = Store::open(disk, small_config(), identity(2), 5).expect("the store opens");
    check(&store, &fixture.expected);
}

#[test]
fn a_transfer_resumes_after_a_restart_of_the_receiver() {
    let sender = filled_store(Arc::new(MemoryDisk::new()));
    let export = sender.store.export();
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut incoming = IncomingCheckpoint::begin(disk.clone(), identity(2), 1, &export.manifest())
        .expect("the transfer starts");
    let all = incoming.missing().1;
    for file in &all[..3] {
        let chunk = export.read_chunk(&file.name, 0, usize::MAX).expect("the file can be read");
        incoming.write_chunk(&file.name, &chunk, &mut Unpaced).expect("the chunk is accepted");
    }
    let part = export.read_chunk(&all[3].name, 0, 100).expect("the chunk can be read");
    incoming.write_chunk(&all[3].name, &part, &mut Unpaced).expect("the chunk is accepted");
    assert_eq!(incoming.missing(), (100, all[3..].to_vec()));
    drop(incoming);

    let mut incoming = IncomingCheckpoint::begin(disk.clone(), identity(2), 1, &export.manifest())
        .expect("the transfer resumes");
    assert_eq!(incoming.missing(), (0, all[3..].to_vec()));
    assert!(matches!(incoming.finish(), Err(ReceiveError::Incomplete { .. })));
    let unfinished = Store::open(disk.clone(), small_config(), identity(2), 1).map(|_| ());
    assert!(matches!(unfinished, Err(OpenError::Missing { .. })));
    send_missing_files(&export, &mut incoming).expect("the remaining files are sent");
    incoming.finish().expect("the transfer is committed");
    let (store, _) = Store::open(disk.clone(), small_config(), identity(2), 1).expect("the store opens");
    check(&store, &sender.expected);
    let again = IncomingCheckpoint::begin(disk, identity(2), 1, &export.manifest()).map(|_| ());
    assert!(matches!(again, Err(ReceiveError::Open(OpenError::Exists { .. }))));
}

#[test]
fn unused_received_generation_is_removed_despite_pins() {
    let sender = filled_store(Arc::new(MemoryDisk::new()));
    let export = sender.store.export();
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let receiver = Store::create(disk.clone(), small_config(), identity(2), 1).expect("the store is created");
    let mut incoming = IncomingCheckpoint::begin(disk.clone(), identity(2), 2, &export.manifest())
        .expect("the transfer starts");
    send_missing_files(&export, &mut incoming).expect("the transfer succeeds");
    incoming.finish().expect("the transfer is committed");
    let _reader = receiver.pin();
    assert!(
        receiver.remove_generation(2).expect("the generation is removed"),
        "an unused generation has no readers"
    );
    assert!(disk.list(&generation_dir(2)).expect("the directory can be listed").is_empty());
    IncomingCheckpoint::begin(disk, identity(2), 2, &export.manifest())
        .expect("the generation can be received again");
}

#[test]
fn invalid_manifests_and_chunks_are_rejected() {
    let sender = filled_store(Arc::new(MemoryDisk::new()));
    let export = sender.store.export();
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let other_cluster = MemberIdentity { cluster: ClusterId(8), ..identity(2) };
    let other = IncomingCheckpoint::begin(disk.clone(), other_cluster, 1, &export.manifest()).map(|_| ());
    assert!(matches!(other, Err(ReceiveError::WrongCluster { found: 7, expected: 8 })));
    assert!(IncomingCheckpoint::begin(disk.clone(), identity(2), 1, &export.manifest()[..50]).is_err());

    let mut incoming =
        IncomingCheckpoint::begin(disk, identity(2), 1, &export.manifest()).expect("the transfer starts");
    let file = incoming.missing().1.remove(0);
    let chunk = export.read_chunk(&file.name, 0, 50).expect("the chunk can be read");
    let mut corrupt = chunk.clone();
    corrupt.crc ^= 1;
    let result = incoming.write_chunk(&file.name, &corrupt, &mut Unpaced);
    assert!(matches!(result, Err(ReceiveError::CorruptChunk { .. })));
    incoming.write_chunk(&file.name, &chunk, &mut Unpaced).expect("the chunk is accepted");
    for (name, chunk) in [(file.name.as_str(), &chunk), ("../../etc/passwd", &chunk)] {
        let result = incoming.write_chunk(name, chunk, &mut Unpaced);
        assert!(matches!(result, Err(ReceiveError::OutOfOrder { expected_offset: 50, .. })));
    }
    assert!(export.read_chunk("manifest", 0, 10).is_err());
}
