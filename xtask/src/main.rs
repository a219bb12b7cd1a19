//! `cargo xtask`: the project's own tasks.
//!
//! Invariants: nothing is written outside the target folder, nothing but `packages` needs more rights than a build; a step that did
//! not run is never counted as passed; no process outlives its step.

#![forbid(unsafe_code)]

mod bench;
mod clients;
mod command;
mod dist;
mod example;
mod fuzz;
mod site;
mod steps;
mod tools;
mod trials;

use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};

use command::{Job, cargo, cpu_time};
use steps::{Outcome, STEPS, Step};

const USAGE: &str = "\
Usage: cargo xtask TASK

Tasks:
  test [--only STEP]    run the steps below in order; stop at the first that fails
  sim [OPTIONS]         run the simulator; 'cargo xtask sim --help' lists its options
  chaos [OPTIONS]       faults on real processes while other projects' clients work: --seconds N, --seed N, --members N,
                        --network auto|namespaces|proxies, --other-binary PATH (members swap between the two)
  fuzz TARGET [OPTIONS] one target of fuzz/ under libFuzzer, whose options those are: -max_total_time=SECONDS
  bench compare [OPTIONS]
                        measure Quorate beside etcd 3.4, 3.5 and 3.7; --quick (default) or --full; --etcd PATH adds others
  bench against BASE [OPTIONS]
                        measure this tree beside the commit BASE
  example               add the model and the face of examples/counter to a copy of the workspace, and try them on three members
  kubernetes            have Kubernetes' API server, built from its modules (needs Go, takes minutes), work on three members
                        that are killed meanwhile
  versions              have clients of etcd 3.4 to 3.7, jetcd and Python's etcd3 hold locks, leases and watches while members that
                        want TLS and users are killed
  colonies              drive servers of Colonies by its Go and Rust clients, with files on S3, a history in PostgreSQL, and an
                        import of what that system's own server left there (takes minutes)
  console               use every page of the console in Chromium (which the machine needs), and take pictures of them
  patroni               have Patroni look after two PostgreSQL servers (which the machine needs), with all that they agree on in
                        three members; one of those is dead as the primary dies
  etcd                  send the same calls to an etcd, built from its module (needs Go, takes minutes), and to a member, and
                        compare the answers field by field
  dist [OPTIONS]        make the packages in target/packages: --arch amd64|arm64 (both, unless given), --profile NAME (dist),
                        --guided (this machine's binary is built twice, and optimised by what the bench runs);
                        or --binary PATH, once for each architecture, to pack what is built already
  packages [PART]...    try those packages on machines with systemd and in containers (needs root): archives, deb, walk,
                        image, chart
  monitoring [CASE]...  test the alert rules; have Prometheus answer each query of our dashboard and of etcd's; receive traces
  site                  build the documentation into target/site
  docs [PAGE]...        run the commands of the documentation's pages
  deny                  check licences, bans and sources of all dependencies
  steps                 list the steps of 'test'
";

/// How much of a failed step's log is shown.
const TAIL_LINES: usize = 60;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match run(&words) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}\n\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

fn run(words: &[&str]) -> anyhow::Result<bool> {
    match words {
        ["test"] => test(STEPS),
        ["test", "--only", name] => {
            let step = STEPS.iter().find(|step| step.name == *name);
            let step =
                step.ok_or_else(|| anyhow::anyhow!("there is no step {name:?}; see 'cargo xtask steps'"))?;
            test(std::slice::from_ref(step))
        }
        ["sim", options @ ..] => simulate(options),
        ["chaos", options @ ..] => steps::chaos(options),
        ["fuzz", words @ ..] => fuzz::fuzz(words),
        ["bench", words @ ..] => bench::bench(words),
        ["example"] => test(&[example::EXAMPLE]),
        ["dist", options @ ..] => dist::dist(options),
        ["packages", parts @ ..] => trials::packages(parts),
        ["monitoring", cases @ ..] => trials::monitoring(cases),
        ["site"] => test(&[site::LINKS, site::SITE]),
        ["docs", pages @ ..] => trials::docs(pages),
        ["deny"] => test(&[steps::DENY]),
        ["kubernetes"] => test(&[steps::KUBERNETES]),
        ["colonies"] => test(&[steps::COLONIES]),
        ["console"] => test(&[steps::CONSOLE]),
        ["patroni"] => test(&[steps::PATRONI]),
        ["versions"] => test(&[steps::VERSIONS]),
        ["etcd"] => test(&[steps::ETCD]),
        ["steps"] => {
            for step in STEPS {
                println!("{:<12} {}", step.name, step.what);
            }
            Ok(true)
        }
        [] | ["help" | "--help" | "-h"] => {
            print!("{USAGE}");
            Ok(true)
        }
        [other, ..] => anyhow::bail!("{other:?} is no task, or its options are not understood"),
    }
}

/// Runs the simulator alone, with what it prints shown as it comes. A planted bug needs a build that has some.
fn simulate(options: &[&str]) -> anyhow::Result<bool> {
    let mut command = cargo(&["run", "-q", "--profile=checked", "-pquorate-sim"]);
    if options.contains(&"--mutant") {
        command.arg("--features=mutants");
    }
    Ok(command.arg("--").args(options).stdin(Stdio::null()).status()?.success())
}

/// Runs steps in order, up to the first failure; prints how each went, and closes with the counts.
fn test(steps: &[Step]) -> anyhow::Result<bool> {
    command::end_commands_with_us()?;
    let start = Instant::now();
    let (mut passed, mut failed, mut skipped) = (0, 0, 0);
    for step in steps {
        let mut job = Job::open(step.name)?;
        println!("==> {}: {}", step.name, step.what);
        let (step_start, cpu_start) = (Instant::now(), cpu_time());
        let outcome = (step.run)(&mut job);
        let time = time(step_start.elapsed(), cpu_start);
        match outcome {
            Ok(Outcome::Passed(what)) => {
                passed += 1;
                job.passed();
                println!("    passed   {time}  {what}");
            }
            Ok(Outcome::Skipped(why)) => {
                skipped += 1;
                println!("    skipped  {why}");
            }
            Err(error) => {
                failed += 1;
                println!("    FAILED   {time}  {error:#}");
                if let Some(bytes) = command::free_disk_bytes() {
                    println!("    {} MB of disk are free", bytes / 1_000_000);
                }
                println!("---- the end of {}", job.log_path().display());
                println!("{}", job.tail(TAIL_LINES));
                println!("----");
                break;
            }
        }
    }
    let not_run = steps.len() - passed - failed - skipped;
    if not_run > 0 {
        println!("{not_run} more steps did not run");
    }
    println!("{} in all", time(start.elapsed(), Some(Duration::ZERO)));
    println!("{passed} passed, {failed} failed, {skipped} skipped");
    Ok(failed == 0 && passed > 0)
}

/// A step's time, and that of the processors, which on a busy machine says more.
fn time(elapsed: Duration, cpu_start: Option<Duration>) -> String {
    let cpu = cpu_time()
        .zip(cpu_start)
        .map(|(now, start)| format!(", {:.0} s of CPU", (now - start).as_secs_f64()));
    format!("{:.0} s{}", elapsed.as_secs_f64(), cpu.unwrap_or_default())
}
