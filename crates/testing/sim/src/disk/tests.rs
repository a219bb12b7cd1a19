use super::*;

fn disk(seed: u64) -> SimDisk {
    SimDisk::new(Rng::new(seed), DiskLatency::default(), true)
}

const CREATE: OpenMode =
    OpenMode { create: true, create_new: false, read_only: false, direct: false, sync: false };

fn contents(disk: &SimDisk, path: &str) -> Option<Vec<u8>> {
    let file = disk.open(path, OpenMode::default()).ok()?;
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    Some(bytes)
}

#[test]
fn synced_bytes_and_names_survive_any_power_loss() {
    for seed in 0..200 {
        let disk = disk(seed);
        let file = disk.open("wal/a", CREATE).unwrap();
        file.write_at(&[7; 5000], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir("wal").unwrap();
        disk.sync_dir("").unwrap();
        let done = disk.busy_until();
        file.write_at(&[8; 3000], 5000).unwrap();
        disk.crash(done, CrashKind::Power);
        assert_eq!(contents(&disk, "wal/a").unwrap(), vec![7; 5000], "seed {seed}");
    }
}

#[test]
fn unsynced_write_is_kept_lost_or_torn_at_sector_boundaries() {
    let (mut kept, mut lost, mut torn) = (0, 0, 0);
    for seed in 0..300 {
        let disk = disk(seed);
        let file = disk.open("a", CREATE).unwrap();
        file.write_at(&[0; 4096], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir("").unwrap();
        file.write_at(&[9; 4096], 0).unwrap();
        disk.crash(disk.busy_until(), CrashKind::Power);
        let bytes = contents(&disk, "a").unwrap();
        assert!(bytes.chunks(512).all(|sector| sector.iter().all(|b| *b == sector[0])), "seed {seed}");
        match bytes.iter().filter(|b| **b == 9).count() {
            0 => lost += 1,
            4096 => kept += 1,
            _ => torn += 1,
        }
    }
    assert!(kept > 50 && lost > 50 && torn > 50, "{kept} {lost} {torn}");
}

#[test]
fn calls_after_crash_are_discarded_and_in_flight_sync_is_not_durable() {
    for seed in 0..100 {
        let disk = disk(seed);
        let file = disk.open("a", CREATE).unwrap();
        disk.sync_dir("").unwrap();
        file.write_at(&[1; 512], 0).unwrap();
        let written = disk.busy_until();
        file.sync_data().unwrap();
        file.write_at(&[2; 512], 512).unwrap();
        disk.crash(written + 1, CrashKind::Power);
        let bytes = contents(&disk, "a").unwrap();
        assert!(bytes.is_empty() || bytes == vec![1; 512], "seed {seed}: {} bytes", bytes.len());
    }
}

#[test]
fn writes_of_killed_process_stay_unsynced_and_can_be_lost_later() {
    let mut lost = 0;
    for seed in 0..100 {
        let disk = disk(seed);
        let file = disk.open("a", CREATE).unwrap();
        disk.sync_dir("").unwrap();
        file.write_at(&[1; 512], 0).unwrap();
        disk.crash(disk.busy_until(), CrashKind::Process);
        assert!(file.sync_data().is_err(), "a file handle of the killed process must fail");
        assert_eq!(contents(&disk, "a").unwrap(), vec![1; 512]);
        disk.crash(disk.busy_until() + 1_000_000_000, CrashKind::Power);
        lost += u32::from(contents(&disk, "a").unwrap().is_empty());
    }
    assert!(lost > 20, "{lost}");
}

#[test]
fn unsynced_name_changes_survive_in_order_within_a_directory() {
    let mut listings = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let disk = disk(seed);
        let file = disk.open("tmp", CREATE).unwrap();
        file.write_at(b"x", 0).unwrap();
        file.sync_data().unwrap();
        disk.rename("tmp", "final").unwrap();
        disk.crash(disk.busy_until(), CrashKind::Power);
        listings.insert(disk.list("").unwrap().into_iter().map(|l| l.path).collect::<Vec<_>>().join(","));
    }
    assert_eq!(listings.into_iter().collect::<Vec<_>>(), ["", "final", "tmp"]);
}

#[test]
fn losing_an_unsynced_directory_loses_its_files() {
    let gone = (0..100).filter(|seed| {
        let disk = disk(*seed);
        let file = disk.open("deep/er/a", CREATE).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir("deep/er").unwrap();
        disk.crash(disk.busy_until(), CrashKind::Power);
        disk.list("deep/er").unwrap().is_empty()
    });
    assert!(gone.count() > 20);
}

#[test]
fn failed_sync_can_drop_writes_permanently() {
    let dropped = (0..200).filter(|seed| {
        let disk = disk(*seed);
        let file = disk.open("a", CREATE).unwrap();
        disk.sync_dir("").unwrap();
        file.write_at(&[1; 512], 0).unwrap();
        disk.set_faults(DiskFaults { sync_error: Ppm(1_000_000), error_budget: 1, ..DiskFaults::default() });
        assert!(file.sync_data().is_err());
        file.sync_data().unwrap();
        disk.crash(disk.busy_until(), CrashKind::Power);
        contents(&disk, "a").unwrap().is_empty()
    });
    assert!(dropped.count() > 50);
}

#[test]
fn full_disk_rejects_growth_but_accepts_overwrites() {
    let disk = disk(1);
    disk.set_faults(DiskFaults { capacity_bytes: 8192, ..DiskFaults::default() });
    let file = disk.open("a", CREATE).unwrap();
    file.preallocate(8192).unwrap();
    assert_eq!(file.write_at(&[1; 10], 8190).unwrap_err().kind(), io::ErrorKind::StorageFull);
    file.write_at(&[1; 10], 100).unwrap();
    assert_eq!(disk.free_bytes().unwrap(), 0);
    disk.remove("a").unwrap();
    disk.sync_dir("").unwrap();
    drop(file);
    disk.settle(disk.busy_until());
    assert_eq!(disk.free_bytes().unwrap(), 8192);
}

#[test]
fn stuck_disk_completes_no_calls_until_it_recovers() {
    let disk = disk(1);
    disk.begin_step(1_000);
    disk.set_stuck(5_000_000);
    let file = disk.open("a", CREATE).unwrap();
    file.sync_data().unwrap();
    assert!(disk.busy_until() >= 5_000_000);
}

#[test]
fn direct_io_rejects_unaligned_writes() {
    let disk = disk(1);
    let file = disk.open("a", OpenMode { direct: true, ..CREATE }).unwrap();
    assert!(file.is_direct());
    assert!(file.write_at(&quorate_disk::AlignedBuf::zeroed(4096), 512).is_err());
    file.write_at(&quorate_disk::AlignedBuf::zeroed(4096), 4096).unwrap();
}

#[test]
fn killed_process_exits_only_after_its_current_call_completes() {
    let disk = disk(3);
    disk.set_stuck(5_000_000);
    disk.begin_step(1_000);
    let file =
        disk.open("a", OpenMode { create: true, ..OpenMode::default() }).expect("the file can be created");
    file.write_at(b"x", 0).expect("the write succeeds");
    disk.crash(1_500, CrashKind::Process);
    assert_eq!(disk.process_exits_at(), 5_000_000);
    disk.crash(6_000_000, CrashKind::Power);
    assert_eq!(disk.process_exits_at(), 6_000_000, "no call outlives a power loss");
}
