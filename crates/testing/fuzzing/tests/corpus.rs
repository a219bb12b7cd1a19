//! Runs every file in `fuzz/corpus`, and deterministic mutations of it.
//!
//! Set `QUORATE_FUZZ_TIMES=50` to run 50 times as many mutations, which allows searching for bugs without a
//! fuzzer.
//!
//! The tests measure memory but not time. An input that is slow without allocating shows up as a test that
//! hangs.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::path::{Path, PathBuf};

use quorate_fuzzing::mutate::{SplitMix64, mutated};
use quorate_fuzzing::{FuzzOutcome, FuzzTarget, TARGETS};

/// An allocator that records the largest single allocation of each thread.
struct PeakAllocator;

thread_local! {
    static LARGEST_ALLOCATION: Cell<usize> = const { Cell::new(0) };
}

fn record_allocation(bytes: usize) {
    // An exiting thread may still allocate after this thread-local has been destroyed.
    let _ = LARGEST_ALLOCATION.try_with(|largest| largest.set(largest.get().max(bytes)));
}

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for PeakAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        record_allocation(bytes);
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.realloc(ptr, layout, bytes) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.dealloc(ptr, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: PeakAllocator = PeakAllocator;

/// The limits on the input size and on any single allocation. The store's fixed buffers are well below the
/// allocation limit, while an allocation based on an unchecked length from the input is far above it.
const INPUT_BYTES_MAX: usize = 64 * 1024;
const ALLOCATION_BYTES_MAX: usize = 8 << 20;
const CORPUS_BYTES_MAX: usize = 250_000;

fn corpus_dir(target: &FuzzTarget) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/corpus").join(target.name)
}

/// Returns the corpus of a target, sorted by file name.
fn corpus(target: &FuzzTarget) -> Vec<(String, Vec<u8>)> {
    let dir = corpus_dir(target);
    let entries = std::fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut files: Vec<(String, Vec<u8>)> = entries
        .map(|entry| {
            let path = entry.expect("the corpus directory can be listed").path();
            let name = path.file_name().expect("the entry has a file name").to_string_lossy().into_owned();
            (name, std::fs::read(&path).expect("the corpus file can be read"))
        })
        .collect();
    files.sort();
    assert!(!files.is_empty(), "{}: the corpus is empty", dir.display());
    files
}

/// Runs one input. A failure message includes the description from `describe` and the input itself.
fn run(target: &FuzzTarget, input: &[u8], describe: &dyn Fn() -> String) -> FuzzOutcome {
    assert!(input.len() <= INPUT_BYTES_MAX, "{}", describe());
    LARGEST_ALLOCATION.set(0);
    let result = std::panic::catch_unwind(|| (target.run)(input));
    let largest = LARGEST_ALLOCATION.get();
    let context = || format!("{} with {}: {}", target.name, describe(), hex(input));
    let outcome = result.unwrap_or_else(|_| panic!("{} panicked", context()));
    assert!(
        largest <= ALLOCATION_BYTES_MAX,
        "{} allocated {largest} bytes in a single allocation",
        context()
    );
    outcome
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn run_corpus(name: &str) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("the target exists");
    let files = corpus(target);
    let times = std::env::var("QUORATE_FUZZ_TIMES")
        .map_or(1, |times| times.parse::<u32>().expect("QUORATE_FUZZ_TIMES is a number"));
    for (number, (file, input)) in files.iter().enumerate() {
        run(target, input, &|| format!("the file {file}"));
        let mut rng = SplitMix64::new(number as u64);
        for mutation in 0..target.mutations * times {
            let other = &files[rng.below(files.len())].1;
            let input = mutated(input, other, &mut rng);
            run(target, &input, &|| format!("mutation {mutation} of {file}"));
        }
    }
}

macro_rules! corpus_tests {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                run_corpus(stringify!($name));
            }
        )*

        #[test]
        fn every_target_is_run_here_and_under_the_fuzzer() {
            let known: Vec<&str> = TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(known, [$(stringify!($name)),*]);
            let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz");
            let manifest = std::fs::read_to_string(root.join("Cargo.toml")).expect("fuzz/Cargo.toml can be read");
            for name in known {
                let source = std::fs::read_to_string(root.join(format!("fuzz_targets/{name}.rs"))).expect(name);
                assert!(source.contains(&format!("quorate_fuzzing::{name}(")), "{name}: {source}");
                assert!(manifest.contains(&format!("name = \"{name}\"")), "{name} is not in the manifest");
            }
        }
    };
}

corpus_tests! {
    wal_recovery store_open snapshot_restore etcd_data_dir etcd3_database peer_frame raft_message log_entry
    http2_connection etcd3_request etcd3_json etcd2_request balsa_request
    colonies_request eventstore_grpc eventstore_atom eventstore_tcp settings
}

#[test]
fn current_encoder_output_is_accepted() {
    for target in TARGETS {
        for (name, input) in (target.seeds)() {
            let outcome = run(&target, &input, &|| format!("the seed {name}"));
            assert_eq!(outcome, FuzzOutcome::Accepted, "{}: the seed {name}", target.name);
        }
    }
}

#[test]
fn the_corpus_is_small_and_most_of_it_is_accepted() {
    let mut bytes = 0;
    for target in TARGETS {
        let files = corpus(&target);
        bytes += files.iter().map(|(_, input)| input.len()).sum::<usize>();
        let accepted = files
            .iter()
            .filter(|(file, input)| run(&target, input, &|| file.clone()) == FuzzOutcome::Accepted);
        assert!(2 * accepted.count() > files.len(), "{}: most of the corpus is rejected", target.name);
    }
    assert!(bytes <= CORPUS_BYTES_MAX, "the corpus has {bytes} bytes: minimize it");
}

#[test]
fn mutations_are_deterministic_and_change_the_input() {
    let mutations_for = |seed| {
        let mut rng = SplitMix64::new(seed);
        (0..100).map(|_| mutated(b"an input of some bytes", b"another", &mut rng)).collect::<Vec<_>>()
    };
    assert_eq!(mutations_for(1), mutations_for(1));
    assert_ne!(mutations_for(1), mutations_for(2));
    assert!(mutations_for(1).iter().filter(|bytes| bytes[..] != b"an input of some bytes"[..]).count() > 90);
}
