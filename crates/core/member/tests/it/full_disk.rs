//! Tests of disks that fill up and are then emptied by clients.

use quorate_member::MemoryDisk;
use quorate_models::keys::{DeleteRange, RangeEnd};
use quorate_store::StoreConfig;

use super::*;

const MIB: u64 = 1 << 20;
const WAL_SEGMENT_BYTES: u64 = 5 * MIB;
const DISK_BYTES: u64 = 40 * MIB;

/// Places the member on `memory` and configures small files, so that a disk of a few MiB is enough.
fn on_memory_disk(memory: &MemoryDisk, mut config: Config) -> Config {
    config.memory_disk = Some(memory.clone());
    config.wal_segment_bytes = WAL_SEGMENT_BYTES;
    config.store =
        StoreConfig { memtable_bytes_max: MIB, segment_bytes_max: MIB as u32, ..StoreConfig::default() };
    config.reserve_bytes = 3 * WAL_SEGMENT_BYTES;
    config.checkpoint_entries = 50;
    config.log_retained_bytes = 0;
    config
}

fn start_single(memory: &MemoryDisk) -> RunningMember {
    let mut config = on_memory_disk(memory, config("a", &[("a", 0)], None));
    config.advertise_peer_urls.clear();
    config.initial_cluster.clear();
    start(config).expect("the member starts")
}

async fn propose(handle: &MemberHandle, command: &Command) -> Result<(), RequestError> {
    handle.propose::<quorate_models::keys::Keys>(keys::encode(command)).await.map(drop)
}

/// Writes until the disk is full. Other errors are treated as transient.
async fn fill(handle: &MemberHandle, round: usize) {
    let deadline = Instant::now() + TIMEOUT;
    for number in 0.. {
        match write(handle, &format!("{round}-{number}"), &"v".repeat(60_000)).await {
            Err(RequestError::NoSpace) => return,
            _ => assert!(Instant::now() < deadline, "the disk did not fill up"),
        }
    }
}

/// Deletes all keys and compacts their history. Neither may be rejected.
async fn delete_all_and_compact(handle: &MemberHandle) {
    let everything = DeleteRange { key: Bytes::from_static(b"\0"), end: RangeEnd::Unbounded, prev_kv: false };
    propose(handle, &Command::DeleteRange(everything)).await.expect("a delete succeeds on a full disk");
    let revision = keys::current_revision(&handle.store().read());
    propose(handle, &Command::Compact { revision }).await.expect("a compaction succeeds on a full disk");
}

async fn wait_until_puts_succeed(handle: &MemberHandle) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = write(handle, "afterwards", "v").await {
        assert!(Instant::now() < deadline, "puts are still rejected: {error}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn reserve_has_the_configured_size() {
    let memory = MemoryDisk::new();
    memory.set_capacity(10 * DISK_BYTES);
    start_single(&memory).stop();
    let files = quorate_disk::Disk::list(&memory, "").expect("the data directory can be listed");
    let reserve = files.iter().find(|file| file.path == "reserve").expect("the reserve file exists");
    assert_eq!(reserve.len, 4096 + 3 * WAL_SEGMENT_BYTES, "the file has a header plus the reserved bytes");
}

#[test]
fn deletes_free_a_full_disk_and_puts_resume_without_restart() {
    let memory = MemoryDisk::new();
    memory.set_capacity(DISK_BYTES);
    let member = start_single(&memory);
    run(async {
        let handle = member.handle();
        write_with_retry(&handle, "kept", "v").await;
        for round in 0..3 {
            fill(&handle, round).await;
            assert!(read(&handle, "0-0").await.is_some() == (round == 0), "reads still succeed");
            delete_all_and_compact(&handle).await;
            wait_until_puts_succeed(&handle).await;
        }
    });
    member.stop();
}

#[test]
fn member_starts_on_a_full_disk_and_can_free_it() {
    let memory = MemoryDisk::new();
    memory.set_capacity(DISK_BYTES);
    let member = start_single(&memory);
    run(async {
        write_with_retry(&member.handle(), "kept", "v").await;
        fill(&member.handle(), 0).await;
    });
    member.stop();
    let member = start_single(&memory);
    run(async {
        let handle = member.handle();
        assert_eq!(read(&handle, "kept").await.as_deref(), Some("v"));
        fill(&handle, 1).await;
        delete_all_and_compact(&handle).await;
        wait_until_puts_succeed(&handle).await;
        assert_eq!(read(&handle, "kept").await, None);
    });
    member.stop();
}

#[test]
fn one_full_member_does_not_block_writes_and_catches_up_later() {
    let ports = [("a", free_port()), ("b", free_port()), ("c", free_port())];
    let disks = ports.map(|_| MemoryDisk::new());
    disks[0].set_capacity(DISK_BYTES);
    let start = |index: usize| {
        start(on_memory_disk(&disks[index], config(ports[index].0, &ports, None))).expect("the member starts")
    };
    let members = [0, 1, 2].map(start);
    run(async {
        let [full, other, third] = [0, 1, 2].map(|index| members[index].handle());
        let value = "v".repeat(60_000);
        let deadline = Instant::now() + 3 * TIMEOUT;
        let mut number = 0;
        // Write more than the small disk can hold.
        while number < 600 {
            match write(&other, &format!("{number}"), &value).await {
                Ok(_) => number += 1,
                Err(error) => assert!(Instant::now() < deadline, "{number} puts: {error}"),
            }
        }
        // The writes did not wait for this member. It may be far behind and not yet have received the entries
        // that do not fit.
        let deadline = Instant::now() + 3 * TIMEOUT;
        while !full.status().no_space {
            assert!(Instant::now() < deadline, "the member does not report a full disk: {:?}", full.status());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        disks[0].set_capacity(u64::MAX);
        let last = write_with_retry(&third, "last", "v").await;
        let deadline = Instant::now() + 3 * TIMEOUT;
        while keys::current_revision(&full.store().read()).0 < last {
            assert!(Instant::now() < deadline, "the member does not catch up: {:?}", full.status());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let deadline = Instant::now() + TIMEOUT;
        while full.status().no_space {
            assert!(Instant::now() < deadline, "the member still reports a full disk");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    members.into_iter().for_each(RunningMember::stop);
}
