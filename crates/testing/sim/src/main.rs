//! `quorate-sim`: runs simulator seeds and reports violations.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::parallel;
use quorate_sim::report::{Mutant, RunOptions, RunOutcome, RunTotals, run_catching_panics};
use quorate_sim::scenarios::{self, Scenario};

/// Tracks how much memory each simulated member has allocated.
#[global_allocator]
static ALLOCATOR: quorate_sim_allocator::TrackingAllocator = quorate_sim_allocator::TrackingAllocator;

const USAGE: &str = "quorate-sim: deterministic simulation of complete clusters on one thread, with disk, network and \
     clock faults\n\n  --seeds N       number of seeds to run (default 200)\n  --from S        first seed \
     (default 1)\n  --world NAME    log: only consensus and the write-ahead log\n                  store: \
     only the in-memory and paged tables\n                  whole: complete members with all their \
     stages\n                  both: the worlds above in turn for each seed (default)\n                  \
     members: complete members that are added, promoted, removed, replaced and wiped\n                  \
     joins: complete members that join by request or merge from their own cluster\n                  \
     full: complete members on small disks that fill up and must be emptied\n  --scenario NAME run a \
     scripted reproduction of a known bug instead of a world, with a few seeds starting at \
     --from\n                  all: run every scenario; list: print their names\n                  with \
     '--mutant all', each scenario must detect its mutants\n  --mutant NAME   plant a known bug; the run \
     succeeds once a seed detects it (requires the `mutants` feature)\n                  all: search for \
     each mutant in turn and print a table\n  --keep-going    continue after a seed fails\n  \
     --trace         print the events of each seed";

/// Seeds that have found a bug before. They are always run.
const REGRESSIONS: &str = include_str!("../regressions.txt");
const PLANTED: &str = include_str!("../planted.txt");

/// The parsed command line. See [`USAGE`].
struct Arguments {
    seeds: u64,
    scenario: Option<String>,
    /// The number of seeds per scenario, if `--seeds` was given.
    scenario_seeds: Option<u64>,
    from: u64,
    world: String,
    run: fn(RunOptions) -> RunOutcome,
    mutant: Mutant,
    all_mutants: bool,
    keep_going: bool,
    trace: bool,
}

fn parse_arguments() -> Result<Arguments, String> {
    let mut arguments = Arguments {
        seeds: 200,
        scenario: None,
        scenario_seeds: None,
        from: 1,
        world: "both".to_owned(),
        run: quorate_sim::run_both,
        mutant: Mutant::None,
        all_mutants: false,
        keep_going: false,
        trace: false,
    };
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{flag} requires a value"));
        let number = |text: String| text.parse::<u64>().map_err(|_| format!("{text} is not a number"));
        match flag.as_str() {
            "--seeds" => {
                arguments.seeds = number(value()?)?;
                arguments.scenario_seeds = Some(arguments.seeds);
            }
            "--scenario" => arguments.scenario = Some(value()?),
            "--from" => arguments.from = number(value()?)?,
            "--world" => {
                arguments.world = value()?;
                arguments.run = match arguments.world.as_str() {
                    "both" => quorate_sim::run_both,
                    "whole" => quorate_sim::world::run,
                    "log" => quorate_sim::log_world::run,
                    "store" => quorate_sim::store_world::run,
                    "members" => quorate_sim::run_members,
                    "joins" => quorate_sim::run_joins,
                    "full" => quorate_sim::run_full_disks,
                    other => return Err(format!("unknown world {other}")),
                };
            }
            "--mutant" => {
                let name = value()?;
                if name == "all" {
                    arguments.all_mutants = true;
                    continue;
                }
                let known = Mutant::all().iter().find(|(known, _)| *known == name);
                let names: Vec<_> = Mutant::all().iter().map(|(name, _)| *name).collect();
                arguments.mutant = known
                    .ok_or_else(|| {
                        format!("this build has no mutant {name}; the available mutants are {names:?}")
                    })?
                    .1;
            }
            "--keep-going" => arguments.keep_going = true,
            "--trace" => arguments.trace = true,
            "--help" | "-h" => return Err(USAGE.to_owned()),
            other => return Err(format!("unknown argument {other}\n\n{USAGE}")),
        }
    }
    if arguments.mutant.needs_paged_tables() {
        (arguments.world, arguments.run) = ("store".to_owned(), quorate_sim::store_world::run);
    }
    if arguments.mutant.needs_changing_members() {
        (arguments.world, arguments.run) = ("members".to_owned(), quorate_sim::run_members);
    }
    Ok(arguments)
}

/// Searches for a seed that detects each mutant. Prints a table, and the corrected lines for `planted.txt` if
/// that file is out of date.
fn search_all_mutants(arguments: &Arguments) -> ExitCode {
    println!("| planted bug | seed | detected by |\n|---|---|---|");
    let (mut missed, mut outdated) = (0u32, String::new());
    let search_one = |(name, mutant): &(&str, Mutant)| search_mutant(arguments, name, *mutant);
    parallel::map_in_order(parallel::core_count(), Mutant::all().iter(), search_one, |result| {
        println!("{}", result.row);
        missed += u32::from(!result.is_found);
        outdated += &result.correction;
        ControlFlow::Continue(())
    });
    if !outdated.is_empty() {
        println!(
            "planted.txt is out of date, which makes this search slow; update it with these \
             lines:\n{outdated}"
        );
    }
    println!("{} planted bugs, {missed} missed", Mutant::all().len());
    if missed == 0 && !Mutant::all().is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The result of the search for one mutant.
struct MutantSearch {
    /// The mutant's row in the table.
    row: String,
    is_found: bool,
    /// The corrected line for `planted.txt`, or an empty string if the file is up to date.
    correction: String,
}

fn search_mutant(arguments: &Arguments, name: &str, mutant: Mutant) -> MutantSearch {
    if mutant.needs_scenario() {
        let detecting_scenario = scenarios::all().find(|scenario| scenario.detects.contains(&name));
        let detected_by =
            detecting_scenario.map_or("requires a scenario, but none detects it", |scenario| scenario.name);
        return MutantSearch {
            row: format!("| `{name}` | | {detected_by} |"),
            is_found: detecting_scenario.is_some(),
            correction: String::new(),
        };
    }
    let run = match mutant {
        _ if mutant.needs_changing_members() => quorate_sim::run_members,
        _ if mutant.needs_paged_tables() => quorate_sim::store_world::run,
        _ => arguments.run,
    };
    let recorded_seed = quorate_sim::report::recorded_seed(PLANTED, name);
    let mut seeds =
        recorded_seed.into_iter().chain(arguments.from..arguments.from.saturating_add(arguments.seeds));
    let failure = seeds.find_map(|seed| {
        let outcome = run_catching_panics(RunOptions { seed, mutant, trace: false }, run);
        outcome.violation.map(|message| (seed, message))
    });
    let Some((seed, message)) = failure else {
        let row = format!("| `{name}` | not detected within {} seeds | |", arguments.seeds);
        return MutantSearch { row, is_found: false, correction: String::new() };
    };
    let message = message.split_once(" ms: ").map_or(&*message, |(_, message)| message);
    let line: String = message.lines().next().unwrap_or_default().chars().take(110).collect();
    let correction = if recorded_seed == Some(seed) { String::new() } else { format!("{name} {seed}\n") };
    MutantSearch { row: format!("| `{name}` | {seed} | {line} |"), is_found: true, correction }
}

/// Runs the selected scenarios. With `--mutant all`, runs each scenario once for every mutant that it must
/// detect.
fn run_scenarios(arguments: &Arguments, name: &str) -> ExitCode {
    if name == "list" {
        scenarios::all().for_each(|scenario| println!("{}", scenario.name));
        return ExitCode::SUCCESS;
    }
    let chosen = scenarios::named(name);
    if chosen.is_empty() {
        eprintln!("unknown scenario {name}; use --scenario list to see the names");
        return ExitCode::from(2);
    }
    let mutants = |scenario: &Scenario| match arguments.all_mutants {
        true => scenario.mutants().map(|(_, mutant)| mutant).collect(),
        false => vec![arguments.mutant],
    };
    let runs = chosen
        .iter()
        .flat_map(|scenario| mutants(scenario).into_iter().map(move |mutant| (scenario, mutant)));
    let threads = if arguments.trace { 1 } else { parallel::core_count() };
    let mut failures = 0;
    parallel::map_in_order(
        threads,
        runs,
        |(scenario, mutant)| run_scenario(arguments, scenario, mutant),
        |(summary, is_expected)| {
            println!("{summary}");
            failures += u32::from(!is_expected);
            ControlFlow::Continue(())
        },
    );
    println!("{} scenarios, {failures} failed", chosen.len());
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs all seeds of a scenario. Returns a summary and whether the result was the expected one.
fn run_scenario(arguments: &Arguments, scenario: &Scenario, mutant: Mutant) -> (String, bool) {
    let (started, mut totals, mut failure) = (Instant::now(), RunTotals::default(), None);
    let seeds = arguments.scenario_seeds.unwrap_or(scenario.seeds);
    for seed in arguments.from..arguments.from.saturating_add(seeds) {
        let options = RunOptions { seed, mutant, trace: arguments.trace };
        let run = || run_catching_panics(options, |options| scenario.run(options));
        let outcome = run();
        totals.add(&outcome);
        let is_deterministic =
            arguments.trace || mutant != Mutant::None || seed != arguments.from || outcome == run();
        let differs = || "a second run of this seed had a different outcome".to_owned();
        if let Some(violation) = outcome.violation.or_else(|| (!is_deterministic).then(differs)) {
            failure = Some((seed, violation));
            break;
        }
    }
    let planted = mutant.name().map(|name| format!(" --mutant {name}")).unwrap_or_default();
    let is_expected = failure.is_some() == (mutant != Mutant::None);
    let status_label = if is_expected { "ok" } else { "WRONG" };
    let (name, events, elapsed_secs) = (scenario.name, totals.events, started.elapsed().as_secs_f64());
    let mut summary = format!(
        "{status_label:<6}{name}{planted}: {} seeds, {events} events, {elapsed_secs:.1} s",
        totals.seeds
    );
    if let Some((seed, violation)) = failure {
        summary += &format!(
            "\n      seed {seed}: {violation}\n      replay: cargo xtask sim --scenario {name} --seeds 1 --from {seed}{planted} --trace"
        );
    }
    (summary, is_expected)
}

fn main() -> ExitCode {
    let arguments = match parse_arguments() {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(2);
        }
    };
    if let Some(name) = &arguments.scenario {
        return run_scenarios(&arguments, name);
    }
    if arguments.all_mutants {
        return search_all_mutants(&arguments);
    }
    let (started, mut last_progress, mut totals) = (Instant::now(), Instant::now(), RunTotals::default());
    let seeds = arguments.from..arguments.from.saturating_add(arguments.seeds);
    // Run the regression seeds first, except when replaying a single seed or searching for a mutant.
    let regression_list =
        if arguments.seeds > 1 && arguments.mutant == Mutant::None { REGRESSIONS } else { "" };
    let seeds = quorate_sim::report::parse_regression_seeds(regression_list).into_iter().chain(seeds);
    let run = |seed| {
        run_catching_panics(
            RunOptions { seed, mutant: arguments.mutant, trace: arguments.trace },
            arguments.run,
        )
    };
    // Use one thread when tracing, so that the output is in order.
    let threads = if arguments.trace { 1 } else { parallel::core_count() };
    parallel::map_in_order(threads, seeds, run, |outcome| {
        let seed = outcome.seed;
        totals.add(&outcome);
        if let Some(violation) = &outcome.violation {
            println!("seed {seed} FAILED {violation}");
            let mutant = arguments.mutant.name().map(|name| format!(" --mutant {name}")).unwrap_or_default();
            println!(
                "replay: cargo xtask sim --seeds 1 --from {seed} --world {}{mutant} --trace",
                arguments.world
            );
            if !arguments.keep_going {
                return ControlFlow::Break(());
            }
        }
        if last_progress.elapsed() > Duration::from_secs(5) {
            last_progress = Instant::now();
            eprintln!(
                "seed {seed}: {} seeds, {} failed, {} events",
                totals.seeds, totals.failed, totals.events
            );
        }
        ControlFlow::Continue(())
    });
    println!("{}", totals.format_table(started.elapsed()));
    let has_failures = totals.failed > 0;
    let planted = arguments.mutant != Mutant::None;
    if has_failures == planted { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
