//! Measures how long the worst input of each command delays a small put.
//!
//! Entries are applied in order, so a put waits for all slices of the command before it, or for one slice of
//! background work. The models run in this process on an in-memory disk, and the times are CPU times of the
//! applying thread. They include decoding, but not the latency of a real disk.

mod metering;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_hostile::{Applied, Extremes, Kind, Machine, Measurement, Sequence, Storage, worst_cases};

/// The longest delay that one command should cause, unless it is an atomic delete.
const DELAY_AIM: Duration = Duration::from_millis(50);
const MICROS_PER_KEY_AIM: f64 = 2.0;
/// Random commands of up to the default request size.
const EXTREMES: Extremes = Extremes { odds: 8, request_bytes: 1536 * 1024 };
const COMMANDS_PER_SEED: usize = 2000;
const BACKGROUND: Kind = Kind { model: "all", name: "BackgroundSlice" };

#[derive(Debug, clap::Args)]
pub struct IsolationOptions {
    /// Number of keys, nodes or events in the worst cases; there are a quarter as many processes and files.
    #[arg(long, default_value_t = 200_000)]
    size: usize,
    /// Number of random sequences, each of 2,000 commands with extreme sizes.
    #[arg(long, default_value_t = 20)]
    seeds: u64,
}

/// The most expensive occurrence of one kind of command.
#[derive(Default)]
struct Delay {
    cpu: Duration,
    rows_read: u64,
    rows_written: u64,
    input: String,
}

#[derive(Default)]
struct Report {
    delays: BTreeMap<Kind, Delay>,
    /// The rows of the table of atomic deletes.
    atomic_deletes: Vec<String>,
}

impl Report {
    fn record(&mut self, measurement: Measurement, input: &str) {
        let (kind, cpu, work) = match measurement {
            Measurement::Command(Applied { kind, cost, .. }) => (kind, cost.cpu, cost.work),
            Measurement::Background(cpu) => (BACKGROUND, cpu, quorate_store::Work::default()),
            Measurement::AtomicDelete { applied: Applied { kind, cost, .. }, keys } => {
                let (millis, micros) = (millis(cost.cpu), millis(cost.cpu) * 1e3 / keys as f64);
                let met = yes_or_no(micros <= MICROS_PER_KEY_AIM);
                return self
                    .atomic_deletes
                    .push(format!("| {kind} | {keys} | {millis:.1} | {micros:.2} | {met} |"));
            }
        };
        let longest = self.delays.entry(kind).or_default();
        if cpu > longest.cpu {
            let (rows_read, rows_written) = (work.rows_read, work.rows_written);
            *longest = Delay { cpu, rows_read, rows_written, input: input.to_owned() };
        }
    }

    fn print(&self) {
        let mut delays: Vec<_> = self.delays.iter().collect();
        delays.sort_by_key(|(_, delay)| std::cmp::Reverse(delay.cpu));
        let met = delays.iter().filter(|(_, delay)| delay.cpu <= DELAY_AIM).count();
        println!("{met} of {} kinds delay a put by at most {DELAY_AIM:?} of apply CPU.\n", delays.len());
        println!("| Command | Longest delay (ms) | Rows read | Rows written | Meets the aim | Input |");
        println!("|---|---:|---:|---:|---|---|");
        for (kind, Delay { cpu, rows_read, rows_written, input }) in delays {
            let met = yes_or_no(*cpu <= DELAY_AIM);
            println!("| {kind} | {:.1} | {rows_read} | {rows_written} | {met} | {input} |", millis(*cpu));
        }
        println!("\nThe aim for atomic deletes is {MICROS_PER_KEY_AIM} µs per key.\n");
        println!(
            "| Command | Keys | Delay (ms) | CPU per key (µs) | Meets the aim |\n|---|---:|---:|---:|---|"
        );
        println!("{}\n", self.atomic_deletes.join("\n"));
    }
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn yes_or_no(is_met: bool) -> &'static str {
    if is_met { "yes" } else { "**no**" }
}

pub fn run(options: &IsolationOptions) -> anyhow::Result<()> {
    let mut report = Report::default();
    for case in worst_cases() {
        eprintln!("running: {}", case.name);
        case.run(options.size, &mut |measurement| report.record(measurement, case.name));
    }
    for seed in 0..options.seeds {
        let input = format!("random, seed {seed}");
        eprintln!("running: {input}");
        let (mut sequence, mut machine) = (Sequence::new(seed, EXTREMES), Machine::new(Storage::Warm));
        for _ in 0..COMMANDS_PER_SEED {
            let proposal = sequence.next_proposal(&mut machine);
            report.record(Measurement::Command(machine.apply(&proposal, sequence.clock())), &input);
            if let Some(cpu) = machine.run_background_work() {
                report.record(Measurement::Background(cpu), &input);
            }
        }
    }
    report.print();
    metering::run(options.size)
}
