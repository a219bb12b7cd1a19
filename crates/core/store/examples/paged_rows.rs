//! Memory, cold reads and time to open of a table larger than memory: fills one with rows of 24 bytes under keys of 8, on a
//! real disk, opens it again, and reads rows that are in no memory of the process, counting what it asks of the disk.
//!
//! `cargo run --profile=checked -p quorate-store --example paged_rows -- [rows] [ordered|scattered] [folder]`
//!
//! `ordered` is what positions are, `scattered` what keys by stream are where each event is of another stream.

#![allow(clippy::disallowed_methods, reason = "it measures time")]

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use quorate_disk::{Disk, File, FileInfo, OpenMode, RealDisk};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId};
use quorate_store::{
    CheckpointMeta, Cold, FoldStep, MemberIdentity, MergeStep, RewriteStep, Store, StoreConfig, TableId, Unpaced,
};

const EVENTS: TableId = TableId(0x30);
const READS: u64 = 10_000;

/// Counts calls that read, and bytes that were written.
struct Counted<T: ?Sized> {
    below: Arc<T>,
    counts: Arc<(AtomicU64, AtomicU64)>,
}

impl Disk for Counted<RealDisk> {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Counted { below: self.below.open(path, mode)?, counts: self.counts.clone() }))
    }
    fn list(&self, folder: &str) -> io::Result<Vec<FileInfo>> {
        self.below.list(folder)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.below.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.below.remove(path)
    }
    fn sync_dir(&self, folder: &str) -> io::Result<()> {
        self.below.sync_dir(folder)
    }
    fn free_bytes(&self) -> io::Result<u64> {
        self.below.free_bytes()
    }
}

impl File for Counted<dyn File> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.counts.0.fetch_add(1, Ordering::Relaxed);
        self.below.read_at(buf, offset)
    }
    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.below.try_read_at(buf, offset)
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.counts.1.fetch_add(data.len() as u64, Ordering::Relaxed);
        self.below.write_at(data, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.below.sync_data()
    }
    fn len(&self) -> io::Result<u64> {
        self.below.len()
    }
    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.below.preallocate(len)
    }
    fn truncate(&self, len: u64) -> io::Result<()> {
        self.below.truncate(len)
    }
    fn is_direct(&self) -> bool {
        self.below.is_direct()
    }
}

/// A line of the process's status, in MiB: `VmRSS` is what it has in memory, `VmHWM` the most that it ever had.
fn mebibytes(line: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let found = status
        .lines()
        .find_map(|l| l.strip_prefix(line)?.trim_matches([':', ' ', '\t', 'k', 'B']).parse().ok());
    found.unwrap_or(0u64) / 1024
}

fn checkpoint(store: &Store, index: u64) {
    let meta = CheckpointMeta { applied_index: LogIndex(index), ..CheckpointMeta::default() };
    let frozen = store.write().freeze(meta).expect("no front is frozen");
    store.checkpoint(&frozen, &mut Unpaced).expect("a checkpoint");
}

/// What a member does in the background, until there is nothing left to do now.
fn background(store: &Store, index: u64) {
    while store.fold_step().expect("a step") == FoldStep::More {}
    if store.read().wants_freeze() {
        checkpoint(store, index);
        while store.merge_step(100_000, &mut Unpaced).expect("a merge") != MergeStep::Idle {}
        while !matches!(store.rewrite_step(1 << 20).expect("a step"), RewriteStep::Idle | RewriteStep::Full) {
        }
    }
}

fn put(store: &Store, index: u64, key: &[u8], row: &[u8]) {
    let mut began = false;
    loop {
        let cold = {
            let mut tables = store.write();
            if !std::mem::replace(&mut began, true) {
                tables.begin(LogIndex(index));
            }
            match tables.look(EVENTS, key) {
                Ok(_) => return tables.put(EVENTS, key, row, None),
                Err(Cold(at)) => at,
            }
        };
        store.load(cold).expect("a leaf");
    }
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let rows: u64 = arguments.next().map_or(1_000_000, |rows| rows.parse().expect("a number of rows"));
    let is_ordered = arguments.next().is_none_or(|order| order != "scattered");
    let folder = arguments.next().map_or_else(|| tempfile::tempdir().expect("a folder").keep(), Into::into);
    let counts: Arc<(AtomicU64, AtomicU64)> = Arc::default();
    let real = Arc::new(RealDisk::new(&folder).expect("a folder"));
    let disk = Arc::new(Counted { below: real, counts: counts.clone() });
    let identity = MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };
    let config = StoreConfig { paged: vec![EVENTS], ..StoreConfig::default() };
    let key = |n: u64| if is_ordered { n } else { n.wrapping_mul(0x9e37_79b9_7f4a_7c15) }.to_be_bytes();

    let store = Store::create(disk.clone(), config.clone(), identity, 0).expect("an empty folder");
    let filling = Instant::now();
    for n in 0..rows {
        let mut row = [0; 24];
        row[..8].copy_from_slice(&(n % 100_003).to_le_bytes());
        row[8..16].copy_from_slice(&(n / 100_003).to_le_bytes());
        put(&store, n + 1, &key(n), &row);
        if n % 4096 == 0 {
            background(&store, n + 1);
        }
    }
    checkpoint(&store, rows);
    let (reads, written) = (counts.0.load(Ordering::Relaxed), counts.1.load(Ordering::Relaxed));
    println!(
        "filled with {rows} rows in {:.1?}, {reads} reads, {} bytes written a row",
        filling.elapsed(),
        written / rows
    );
    let memory = store.read().memory();
    println!("memory: at most {} MiB resident; the store itself says {memory:?}", mebibytes("VmHWM"));
    let (total, live) = store.read().record_bytes();
    println!("in segments: {} bytes a row, {} of them needed", total / rows, live / rows);
    let hash = store.read().hash(EVENTS);
    drop(store);

    let (opening, before) = (Instant::now(), mebibytes("VmRSS"));
    let (store, opened) = Store::open(disk, config, identity, 0).expect("an open");
    println!("opened in {:.2?}; {} MiB resident, {before} before", opening.elapsed(), mebibytes("VmRSS"));
    assert_eq!((opened.hashes[&EVENTS], store.read().len(EVENTS)), (hash, rows));

    let (reading, mut most) = (Instant::now(), 0);
    let before = counts.0.load(Ordering::Relaxed);
    for n in 0..READS {
        let number = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) % rows;
        let start = counts.0.load(Ordering::Relaxed);
        let found = store.look(EVENTS, &key(number)).expect("a row").expect("a row");
        assert_eq!(found.row[..8], (number % 100_003).to_le_bytes());
        most = most.max(counts.0.load(Ordering::Relaxed) - start);
    }
    let reads = counts.0.load(Ordering::Relaxed) - before;
    println!(
        "{READS} rows anywhere: {reads} reads, at most {most} for one, {:.1?} each",
        reading.elapsed() / READS as u32
    );
    let counting = Instant::now();
    for n in 0..READS {
        let position = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) % rows;
        let (key, _) = store.nth(EVENTS, position).expect("a row").expect("a row");
        assert_eq!(store.count_rows(EVENTS, &key, None).expect("a count"), rows - position);
    }
    println!("the n-th row, and a count from there on: {:.1?}", counting.elapsed() / READS as u32);
    println!("resident in the end: {} MiB", mebibytes("VmRSS"));
    drop(store);
    std::fs::remove_dir_all(&folder).expect("its own folder");
}
