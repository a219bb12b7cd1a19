//! Benchmarks store size and open time. It fills a store with 16-byte keys and 256-byte bodies, checkpoints
//! it on a real disk, merges its runs and reopens it.
//!
//! `cargo run --profile checked -p quorate-store --example store_open -- [keys] [dir]`

#![allow(clippy::disallowed_methods, reason = "a benchmark needs the clock")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_disk::{Disk, RealDisk};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId};
use quorate_store::{
    CheckpointMeta, MemberIdentity, MergeStep, RecordOwners, Store, StoreConfig, TableId, Unpaced,
    generation_dir,
};

const KEYS: TableId = TableId(0x10);

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    status.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0) * 4096
}

/// Returns this thread's CPU time, which is more meaningful than wall time on a busy host.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(stat.split(' ').next().and_then(|nanos| nanos.parse().ok()).unwrap_or(0))
}

fn checkpoint(store: &Store, index: u64) {
    let meta = CheckpointMeta { applied_index: LogIndex(index), ..CheckpointMeta::default() };
    let frozen = store.write().freeze(meta).expect("no memtable is frozen");
    store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let keys: u64 = arguments
        .next()
        .map_or(1_000_000, |keys| keys.parse().expect("the first argument is a number of keys"));
    let dir = arguments.next().map_or_else(
        || tempfile::tempdir().expect("a temporary directory can be created").keep(),
        Into::into,
    );
    let disk = Arc::new(RealDisk::new(&dir).expect("the directory is usable"));
    let identity = MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };
    let config = StoreConfig::default();
    let store =
        Store::create(disk.clone(), config.clone(), identity, 0).expect("the directory contains no store");

    let started = Instant::now();
    for n in 0..keys {
        // The row resembles one of the keys model, which holds two revisions and a version.
        let key = format!("key/{:012x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16);
        {
            let mut tables = store.write();
            tables.begin_command(LogIndex(n + 1));
            let owners = RecordOwners { first: (KEYS, key.as_bytes()), second: None };
            let at = tables.append(owners, &[&[n as u8; 256]]);
            tables.put(KEYS, key.as_bytes(), &(n as u32).to_le_bytes(), Some(at));
        }
        if n % 64 == 0 && store.read().needs_freeze() {
            checkpoint(&store, n + 1);
        }
    }
    checkpoint(&store, keys);
    println!("filled in {:?}, CPU time {:?}", started.elapsed(), cpu_time());
    let merging = Instant::now();
    let before = store.run_count();
    while store.merge_step(100_000, &mut Unpaced).expect("the merge step succeeds") != MergeStep::Idle {}
    println!("merged {before} runs to {} in {:?}", store.run_count(), merging.elapsed());
    let index = store.read().index_bytes(KEYS) as u64;
    println!("index: {} bytes per key", index / keys.max(1));
    drop(store);

    let files = disk.list(&generation_dir(0)).expect("the directory can be listed");
    let runs: u64 = files.iter().filter(|file| file.path.contains("run-")).map(|file| file.len).sum();
    println!("runs: {} bytes per key on disk", runs / keys.max(1));
    let before = resident_bytes();
    let (opening, cpu) = (Instant::now(), cpu_time());
    let (store, _) = Store::open(disk, config, identity, 0).expect("the store opens");
    let (wall, cpu) = (opening.elapsed(), cpu_time() - cpu);
    println!("opened {} keys in {wall:?}, CPU time {cpu:?}", store.read().len(KEYS));
    println!("index after opening: {} bytes per key", store.read().index_bytes(KEYS) as u64 / keys.max(1));
    println!("resident: {} bytes more than before opening", resident_bytes().saturating_sub(before));
    std::fs::remove_dir_all(&dir).expect("the directory can be removed");
}
