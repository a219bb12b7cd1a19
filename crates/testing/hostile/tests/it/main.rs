//! Applies hostile commands, and checks for panics, divergence, and too much work or memory.

mod random;
mod regressions;
mod worst_cases;

use std::collections::BTreeMap;

use quorate_hostile::{Applied, Cost};
use quorate_models::jobs::START_INPUT_BYTES_MAX;
use quorate_sim_allocator::TrackingAllocator;

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;

/// The limits on one step and on a result. Each has a fixed part, and a part for each byte of the command.
/// None depends on the amount of stored data.
const STEP_ROWS_MAX: u64 = 60_000;
const STEP_ROWS_PER_BYTE: u64 = 2;
const STEP_HEAP_BYTES_MAX: u64 = 16 << 20;
const STEP_HEAP_BYTES_PER_BYTE: u64 = 128;
const RESULT_BYTES_MAX: u64 = 128 << 10;
const RESULT_BYTES_PER_BYTE: u64 = 32;
/// These commands pass stored data to a new workflow, and hold several copies of it while they encode it.
const COPYING_KINDS: [&str; 4] = ["FireCron", "RunCron", "Pack", "FlushGenerator"];
const COPIED_HEAP_BYTES_MAX: u64 = 7 * START_INPUT_BYTES_MAX as u64;
/// A tree event holds a node's value and its previous value, each up to the size of a request.
const TREE_VALUES_BYTES_MAX: u64 = 2 * 1536 * 1024;

fn setting(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect("the variable is a number"))
}

/// The failures of a test. A test continues after one, so that a run reports all that it can find.
#[derive(Default)]
struct Failures {
    /// The first occurrence of each problem.
    by_problem: BTreeMap<String, String>,
}

impl Failures {
    fn add(&mut self, problem: String, details: String) {
        self.by_problem.entry(problem).or_insert(details);
    }

    /// Checks the limits of a command. `input` tells how to apply it again.
    fn check_limits(&mut self, applied: &Applied, input: &str) {
        let Applied { kind, command_bytes: bytes, cost, .. } = *applied;
        let Cost { step_rows_max, step_heap_bytes_max, result_bytes, has_overrun, .. } = cost;
        let copies = if COPYING_KINDS.contains(&kind.name) { COPIED_HEAP_BYTES_MAX } else { 0 };
        let values = if kind.model == "tree" { TREE_VALUES_BYTES_MAX } else { 0 };
        let heap_limit = STEP_HEAP_BYTES_MAX + STEP_HEAP_BYTES_PER_BYTE * bytes + copies;
        let result_limit = RESULT_BYTES_MAX + RESULT_BYTES_PER_BYTE * bytes + values;
        let checks = [
            (has_overrun, "overran its work budget"),
            (step_rows_max > STEP_ROWS_MAX + STEP_ROWS_PER_BYTE * bytes, "touches too many rows in one step"),
            (step_heap_bytes_max > heap_limit, "allocates too much in one step"),
            (result_bytes > result_limit, "has too large a result"),
        ];
        for (_, problem) in checks.into_iter().filter(|(has_failed, _)| *has_failed) {
            self.add(format!("{kind} {problem}"), format!("{input}\n  {bytes} bytes, {cost:?}"));
        }
    }

    fn assert_none(&self) {
        let lines: Vec<String> =
            self.by_problem.iter().map(|(problem, details)| format!("{problem}: {details}")).collect();
        assert!(lines.is_empty(), "\n{}", lines.join("\n"));
    }
}
