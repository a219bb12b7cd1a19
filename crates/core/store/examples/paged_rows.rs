//! Benchmarks the memory use, cold reads and open time of a paged table. It fills a table on a real disk with
//! 24-byte rows under 8-byte keys, reopens it, reads uncached rows and counts the disk operations.
//!
//! `cargo run --profile=checked -p quorate-store --example paged_rows -- [rows] [ordered|scattered] [dir]`
//!
//! `ordered` models keys that are event positions. `scattered` models keys ordered by stream, with every
//! event in a different stream.

#![allow(clippy::disallowed_methods, reason = "a benchmark needs the clock")]

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use quorate_disk::{Disk, File, FileInfo, OpenMode, RealDisk};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId};
use quorate_store::{
    CheckpointMeta, FoldStep, MemberIdentity, MergeStep, MissingLeaf, RewriteStep, Store, StoreConfig,
    TableId, Unpaced,
};

const EVENTS: TableId = TableId(0x30);
const READS: u64 = 10_000;

/// A disk or file wrapper that counts read calls and bytes written.
struct CountingIo<T: ?Sized> {
    inner: Arc<T>,
    counts: Arc<(AtomicU64, AtomicU64)>,
}

impl Disk for CountingIo<RealDisk> {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(CountingIo { inner: self.inner.open(path, mode)?, counts: self.counts.clone() }))
    }
    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        self.inner.list(dir)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.inner.remove(path)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }
    fn free_bytes(&self) -> io::Result<u64> {
        self.inner.free_bytes()
    }
}

impl File for CountingIo<dyn File> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.counts.0.fetch_add(1, Ordering::Relaxed);
        self.inner.read_at(buf, offset)
    }
    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.inner.try_read_at(buf, offset)
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.counts.1.fetch_add(data.len() as u64, Ordering::Relaxed);
        self.inner.write_at(data, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }
    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.inner.preallocate(len)
    }
    fn truncate(&self, len: u64) -> io::Result<()> {
        self.inner.truncate(len)
    }
    fn is_direct(&self) -> bool {
        self.inner.is_direct()
    }
}

/// Reads a field of `/proc/self/status` in MiB. `VmRSS` is the current resident size and `VmHWM` its peak.
fn process_status_mib(line: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let found = status
        .lines()
        .find_map(|l| l.strip_prefix(line)?.trim_matches([':', ' ', '\t', 'k', 'B']).parse().ok());
    found.unwrap_or(0u64) / 1024
}

fn checkpoint(store: &Store, index: u64) {
    let meta = CheckpointMeta { applied_index: LogIndex(index), ..CheckpointMeta::default() };
    let frozen = store.write().freeze(meta).expect("no memtable is frozen");
    store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
}

/// Runs a member's background work until none is due.
fn run_background_work(store: &Store, index: u64) {
    while store.fold_step().expect("the fold step succeeds") == FoldStep::More {}
    if store.read().needs_freeze() {
        checkpoint(store, index);
        while store.merge_step(100_000, &mut Unpaced).expect("the merge step succeeds") != MergeStep::Idle {}
        while !matches!(
            store.rewrite_step(1 << 20).expect("the rewrite step succeeds"),
            RewriteStep::Idle | RewriteStep::Full
        ) {}
    }
}

fn put(store: &Store, index: u64, key: &[u8], row: &[u8]) {
    let mut began = false;
    loop {
        let missing_leaf = {
            let mut tables = store.write();
            if !std::mem::replace(&mut began, true) {
                tables.begin_command(LogIndex(index));
            }
            match tables.get_row(EVENTS, key) {
                Ok(_) => return tables.put(EVENTS, key, row, None),
                Err(MissingLeaf(at)) => at,
            }
        };
        store.load(missing_leaf).expect("the leaf loads");
    }
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let rows: u64 = arguments
        .next()
        .map_or(1_000_000, |rows| rows.parse().expect("the first argument is a number of rows"));
    let is_ordered = arguments.next().is_none_or(|order| order != "scattered");
    let dir = arguments.next().map_or_else(
        || tempfile::tempdir().expect("a temporary directory can be created").keep(),
        Into::into,
    );
    let counts: Arc<(AtomicU64, AtomicU64)> = Arc::default();
    let real = Arc::new(RealDisk::new(&dir).expect("the directory is usable"));
    let disk = Arc::new(CountingIo { inner: real, counts: counts.clone() });
    let identity = MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };
    let config = StoreConfig { paged: vec![EVENTS], ..StoreConfig::default() };
    let key = |n: u64| if is_ordered { n } else { n.wrapping_mul(0x9e37_79b9_7f4a_7c15) }.to_be_bytes();

    let store =
        Store::create(disk.clone(), config.clone(), identity, 0).expect("the directory contains no store");
    let filling = Instant::now();
    for n in 0..rows {
        let mut row = [0; 24];
        row[..8].copy_from_slice(&(n % 100_003).to_le_bytes());
        row[8..16].copy_from_slice(&(n / 100_003).to_le_bytes());
        put(&store, n + 1, &key(n), &row);
        if n % 4096 == 0 {
            run_background_work(&store, n + 1);
        }
    }
    checkpoint(&store, rows);
    let (reads, written) = (counts.0.load(Ordering::Relaxed), counts.1.load(Ordering::Relaxed));
    println!(
        "filled with {rows} rows in {:.1?}, {reads} reads, {} bytes written per row",
        filling.elapsed(),
        written / rows
    );
    let memory = store.read().memory();
    println!("memory: peak of {} MiB resident; the store reports {memory:?}", process_status_mib("VmHWM"));
    let (total, live) = store.read().record_bytes();
    println!("in segments: {} bytes per row, {} of them live", total / rows, live / rows);
    let hash = store.read().hash(EVENTS);
    drop(store);

    let (opening, before) = (Instant::now(), process_status_mib("VmRSS"));
    let (store, opened) = Store::open(disk, config, identity, 0).expect("the store opens");
    println!(
        "opened in {:.2?}; {} MiB resident, {before} before",
        opening.elapsed(),
        process_status_mib("VmRSS")
    );
    assert_eq!((opened.hashes[&EVENTS], store.read().len(EVENTS)), (hash, rows));

    let (reading, mut reads_max) = (Instant::now(), 0);
    let before = counts.0.load(Ordering::Relaxed);
    for n in 0..READS {
        let number = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) % rows;
        let start = counts.0.load(Ordering::Relaxed);
        let found = store.get_row(EVENTS, &key(number)).expect("the read succeeds").expect("the row exists");
        assert_eq!(found.row[..8], (number % 100_003).to_le_bytes());
        reads_max = reads_max.max(counts.0.load(Ordering::Relaxed) - start);
    }
    let reads = counts.0.load(Ordering::Relaxed) - before;
    println!(
        "{READS} random rows: {reads} reads, at most {reads_max} per row, {:.1?} each",
        reading.elapsed() / READS as u32
    );
    let counting = Instant::now();
    for n in 0..READS {
        let position = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) % rows;
        let (key, _) = store.nth(EVENTS, position).expect("the read succeeds").expect("the row exists");
        assert_eq!(store.count_rows(EVENTS, &key, None).expect("the count succeeds"), rows - position);
    }
    println!("n-th row plus a count from it to the end: {:.1?}", counting.elapsed() / READS as u32);
    println!("resident at the end: {} MiB", process_status_mib("VmRSS"));
    drop(store);
    std::fs::remove_dir_all(&dir).expect("the directory can be removed");
}
