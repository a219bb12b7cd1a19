//! `quorate-sim`: runs seeds of the simulator and says what broke.

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_sim::cores;
use quorate_sim::report::{Mutant, Options, Outcome, Totals, guarded};
use quorate_sim::scenarios::{self, Scenario};

/// So that it is known what each member holds.
#[global_allocator]
static BOOKS: quorate_sim_allocator::Books = quorate_sim_allocator::Books;

const USAGE: &str = "\
quorate-sim: whole clusters on one thread, from one seed, with a hostile disk, network and clock

  --seeds N       how many seeds to run (200)
  --from S        the first seed (1)
  --world NAME    log: consensus and the write-ahead log alone; store: tables in memory and larger ones alone; whole: members with all their stages;
                  both: one after the other for each seed (the default);
                  members: the whole world, in which members are added, promoted, removed, replaced and wiped;
                  joins: the whole world, in which machines join by request, or give up a cluster of their own;
                  full: the whole world, on small disks that get full and have to be emptied
  --scenario NAME a script of what went wrong elsewhere instead of a world, in a few seeds from --from on; all: each of them;
                  list: their names. With '--mutant all': each has to find the planted bugs that belong to it
  --mutant NAME   plant a known bug; the run succeeds once a seed finds it (builds with the feature `mutants` only);
                  all: hunt for each of them in turn, and print a table
  --keep-going    run on after a seed that failed
  --trace         print what happens in each seed";

/// Seeds that once found a bug, always run.
const REGRESSIONS: &str = include_str!("../regressions.txt");
const PLANTED: &str = include_str!("../planted.txt");

struct Arguments {
    seeds: u64,
    scenario: Option<String>,
    /// How many seeds of each scenario, where that was said.
    scenario_seeds: Option<u64>,
    from: u64,
    world: String,
    run: fn(Options) -> Outcome,
    mutant: Mutant,
    all_mutants: bool,
    keep_going: bool,
    trace: bool,
}

fn parse() -> Result<Arguments, String> {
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
    let mut given = std::env::args().skip(1);
    while let Some(flag) = given.next() {
        let mut value = || given.next().ok_or_else(|| format!("{flag} needs a value"));
        let number = |text: String| text.parse::<u64>().map_err(|_| format!("{text} is no number"));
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
                    "full" => quorate_sim::run_full,
                    other => return Err(format!("there is no world {other}")),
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
                arguments.mutant =
                    known.ok_or_else(|| format!("this build has no mutant {name}; it has {names:?}"))?.1;
            }
            "--keep-going" => arguments.keep_going = true,
            "--trace" => arguments.trace = true,
            "--help" | "-h" => return Err(USAGE.to_owned()),
            other => return Err(format!("{other} is not known\n\n{USAGE}")),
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

/// Hunts for each planted bug; prints a table, and what `planted.txt` should say where it is out of date.
fn hunt_all(arguments: &Arguments) -> ExitCode {
    println!("| planted bug | seed | what says so |\n|---|---|---|");
    let (mut missed, mut outdated) = (0u32, String::new());
    let hunted = |(name, mutant): &(&str, Mutant)| hunt(arguments, name, *mutant);
    cores::in_order(cores::all(), Mutant::all().iter(), hunted, |hunt| {
        println!("{}", hunt.row);
        missed += u32::from(!hunt.is_found);
        outdated += &hunt.note;
        ControlFlow::Continue(())
    });
    if !outdated.is_empty() {
        println!("planted.txt is out of date, which makes this slow; it should say\n{outdated}");
    }
    println!("{} planted bugs, {missed} missed", Mutant::all().len());
    if missed == 0 && !Mutant::all().is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// What came of the hunt for one planted bug.
struct Hunt {
    /// Its row of the table.
    row: String,
    is_found: bool,
    /// Its line for `planted.txt`, where that has another or none.
    note: String,
}

fn hunt(arguments: &Arguments, name: &str, mutant: Mutant) -> Hunt {
    if mutant.needs_a_script() {
        let finds = scenarios::all().find(|scenario| scenario.finds.contains(&name));
        let by = finds.map_or("left to a scenario, and in none", |scenario| scenario.name);
        return Hunt {
            row: format!("| `{name}` | | {by} |"),
            is_found: finds.is_some(),
            note: String::new(),
        };
    }
    let run = match mutant {
        _ if mutant.needs_changing_members() => quorate_sim::run_members,
        _ if mutant.needs_paged_tables() => quorate_sim::store_world::run,
        _ => arguments.run,
    };
    let noted = quorate_sim::report::noted_seed(PLANTED, name);
    let mut seeds = noted.into_iter().chain(arguments.from..arguments.from.saturating_add(arguments.seeds));
    let found = seeds.find_map(|seed| {
        let outcome = guarded(Options { seed, mutant, trace: false }, run);
        outcome.violation.map(|what| (seed, what))
    });
    let Some((seed, what)) = found else {
        let row = format!("| `{name}` | not within {} | |", arguments.seeds);
        return Hunt { row, is_found: false, note: String::new() };
    };
    let what = what.split_once(" ms: ").map_or(&*what, |(_, what)| what);
    let line: String = what.lines().next().unwrap_or_default().chars().take(110).collect();
    let note = if noted == Some(seed) { String::new() } else { format!("{name} {seed}\n") };
    Hunt { row: format!("| `{name}` | {seed} | {line} |"), is_found: true, note }
}

/// Runs scenarios in their seeds, each with the planted bugs that it has to find where all are asked for.
fn run_scenarios(arguments: &Arguments, name: &str) -> ExitCode {
    if name == "list" {
        scenarios::all().for_each(|scenario| println!("{}", scenario.name));
        return ExitCode::SUCCESS;
    }
    let chosen = scenarios::named(name);
    if chosen.is_empty() {
        eprintln!("there is no scenario {name}; --scenario list names them");
        return ExitCode::from(2);
    }
    let mutants = |scenario: &Scenario| match arguments.all_mutants {
        true => scenario.mutants().map(|(_, mutant)| mutant).collect(),
        false => vec![arguments.mutant],
    };
    let runs = chosen
        .iter()
        .flat_map(|scenario| mutants(scenario).into_iter().map(move |mutant| (scenario, mutant)));
    let threads = if arguments.trace { 1 } else { cores::all() };
    let mut wrong = 0;
    cores::in_order(
        threads,
        runs,
        |(scenario, mutant)| run_scenario(arguments, scenario, mutant),
        |(told, is_right)| {
            println!("{told}");
            wrong += u32::from(!is_right);
            ControlFlow::Continue(())
        },
    );
    println!("{} scenarios, {wrong} wrong", chosen.len());
    if wrong == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// What there is to say of a scenario's seeds, and whether they went as they must.
fn run_scenario(arguments: &Arguments, scenario: &Scenario, mutant: Mutant) -> (String, bool) {
    let (begun, mut totals, mut found) = (Instant::now(), Totals::default(), None);
    let seeds = arguments.scenario_seeds.unwrap_or(scenario.seeds);
    for seed in arguments.from..arguments.from.saturating_add(seeds) {
        let options = Options { seed, mutant, trace: arguments.trace };
        let run = || guarded(options, |options| scenario.run(options));
        let outcome = run();
        totals.add(&outcome);
        let repeats = arguments.trace || mutant != Mutant::None || seed != arguments.from || outcome == run();
        let differs = || "a second run of this seed went another way".to_owned();
        if let Some(violation) = outcome.violation.or_else(|| (!repeats).then(differs)) {
            found = Some((seed, violation));
            break;
        }
    }
    let planted = mutant.name().map(|name| format!(" --mutant {name}")).unwrap_or_default();
    let is_right = found.is_some() == (mutant != Mutant::None);
    let verdict = if is_right { "ok" } else { "WRONG" };
    let (name, events, took) = (scenario.name, totals.events, begun.elapsed().as_secs_f64());
    let mut told =
        format!("{verdict:<6}{name}{planted}: {} seeds, {events} events, {took:.1} s", totals.seeds);
    if let Some((seed, violation)) = found {
        told += &format!(
            "\n      seed {seed}: {violation}\n      replay: cargo xtask sim --scenario {name} --seeds 1 --from {seed}{planted} --trace"
        );
    }
    (told, is_right)
}

fn main() -> ExitCode {
    let arguments = match parse() {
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
        return hunt_all(&arguments);
    }
    let (begun, mut said, mut totals) = (Instant::now(), Instant::now(), Totals::default());
    let seeds = arguments.from..arguments.from.saturating_add(arguments.seeds);
    // Seeds that once found a bug come first, but for the replay of a single seed or the hunt for a planted bug.
    let known = if arguments.seeds > 1 && arguments.mutant == Mutant::None { REGRESSIONS } else { "" };
    let seeds = quorate_sim::report::regressions(known).into_iter().chain(seeds);
    let run =
        |seed| guarded(Options { seed, mutant: arguments.mutant, trace: arguments.trace }, arguments.run);
    // A trace is read from top to bottom.
    let threads = if arguments.trace { 1 } else { cores::all() };
    cores::in_order(threads, seeds, run, |outcome| {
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
        if said.elapsed() > Duration::from_secs(5) {
            said = Instant::now();
            eprintln!(
                "seed {seed}: {} seeds, {} failed, {} events",
                totals.seeds, totals.failed, totals.events
            );
        }
        ControlFlow::Continue(())
    });
    println!("{}", totals.table(begun.elapsed()));
    let found = totals.failed > 0;
    let planted = arguments.mutant != Mutant::None;
    if found == planted { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
