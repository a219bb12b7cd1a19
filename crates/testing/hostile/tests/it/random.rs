//! Random sequences, applied to two members. One has its data in memory; the other has no caches and restarts
//! often. Set `QUORATE_HOSTILE_SEEDS` to run more sequences, or `QUORATE_HOSTILE_SEED` to run one.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_hostile::{Applied, Extremes, Kind, Machine, Sequence, Storage, all_kinds};
use quorate_models::BudgetShare;

use super::{Failures, setting};

const SEEDS_DEFAULT: u64 = 9;
const COMMANDS_PER_SEED: u64 = 3000;
const RESTART_EVERY: u64 = 97;
/// The commands that discard staged data even if they are rejected.
const CLOSING_KINDS: [&str; 4] =
    ["staged/Commit", "staged/Chunk", "streams/AppendUpload", "streams/UploadChunks"];

/// How often the commands of one kind were applied, and how often they took effect.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    applied: u64,
    succeeded: u64,
}

fn extremes(seed: u64) -> Extremes {
    match seed % 3 {
        0 => Extremes { odds: 200, request_bytes: 1536 * 1024 },
        1 => Extremes { odds: 50, request_bytes: 128 * 1024 },
        _ => Extremes { odds: 10, request_bytes: 4096 },
    }
}

/// What the sequences have shown so far.
#[derive(Default)]
struct Search {
    counts: BTreeMap<Kind, Counts>,
    failures: Failures,
    /// The command in progress, and how to replay its sequence.
    position: String,
}

impl Search {
    fn run_seed(&mut self, seed: u64) {
        let replay = format!("replay: QUORATE_HOSTILE_SEED={seed} cargo test -p quorate-hostile random");
        let mut sequence = Sequence::new(seed, extremes(seed));
        let (mut warm, mut cold) = (Machine::new(Storage::Warm), Machine::new(Storage::Cold));
        for number in 1..=COMMANDS_PER_SEED {
            self.position = format!("while drawing command {number}; {replay}");
            let proposal = sequence.next_proposal(&mut warm);
            self.position = format!("at command {number} ({}); {replay}", proposal.kind);
            let share = BudgetShare::SMALLEST.doubled([0, 0, 2, 6, u8::MAX][(number % 5) as usize]);
            let applied = warm.apply_with_share(&proposal, share, sequence.clock());
            self.check(&applied, &cold.apply_with_share(&proposal, share, sequence.clock()));
            assert_eq!(warm.hashes(), cold.hashes(), "the members diverged");

            // Members do their background work at different paces.
            warm.run_background_work();
            if number % RESTART_EVERY == 0 {
                cold.run_background_work();
                cold.restart();
            }
        }
        warm.restart();
    }

    fn check(&mut self, warm: &Applied, cold: &Applied) {
        let kind = warm.kind;
        assert_eq!(warm.is_rejected, cold.is_rejected, "only one member rejected the command");
        assert_eq!(
            warm.has_exceeded_share, cold.has_exceeded_share,
            "only one member rolled the command back"
        );
        // The tree counts rejected commands in its statistics.
        let may_change = kind.model == "tree" || CLOSING_KINDS.contains(&kind.to_string().as_str());
        if warm.is_rejected && warm.has_changes && !may_change {
            self.failures.add(format!("{kind} was rejected but changed the tables"), self.position.clone());
        }
        self.failures.check_limits(warm, &self.position);
        self.failures.check_limits(cold, &self.position);
        let counts = self.counts.entry(kind).or_default();
        counts.applied += 1;
        // Hashes cover rows but not bodies, and replacing a document changes only a body.
        let has_written = warm.has_changes || warm.cost.work.rows_written > 0;
        counts.succeeded += u64::from(has_written && !warm.is_rejected);
    }
}

#[test]
fn every_kind_of_command_succeeds_within_bounds_and_alike_on_all_members() {
    assert!(quorate_sim_allocator::is_installed());
    let only_seed = setting("QUORATE_HOSTILE_SEED");
    let all_seeds = 0..setting("QUORATE_HOSTILE_SEEDS").unwrap_or(SEEDS_DEFAULT);
    let mut search = Search::default();
    for seed in only_seed.map_or(all_seeds, |seed| seed..seed + 1) {
        if catch_unwind(AssertUnwindSafe(|| search.run_seed(seed))).is_err() {
            search.failures.add(format!("seed {seed} panicked"), search.position.clone());
        }
    }
    for kind in all_kinds() {
        let Counts { applied, succeeded } = search.counts.get(&kind).copied().unwrap_or_default();
        println!("{kind}: {succeeded} of {applied} took effect");
        if succeeded == 0 && only_seed.is_none() {
            search.failures.add(format!("{kind} never took effect"), "fix its generator".to_owned());
        }
    }
    search.failures.assert_none();
}
