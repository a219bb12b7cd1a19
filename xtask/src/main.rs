//! `cargo xtask`: runs the tests, the simulator, the benchmarks and the packaging.
//!
//! Invariants:
//!
//! - Nothing is written outside the target directory.
//! - Only the `packages` step needs root.
//! - A step that did not run is never counted as passed.
//! - No process outlives its step.

#![forbid(unsafe_code)]

mod bench;
mod clients;
mod command;
mod dist;
mod example;
mod fuzz;
mod progress;
mod runner;
mod site;
mod steps;
mod tools;

use std::process::{ExitCode, Stdio};

use command::cargo;
use runner::TestOptions;

const USAGE: &str = "\
Usage: cargo xtask TASK

Tasks:
  test                  Run the default test suite. It stops at the first step that fails.
  test --full           Run the default suite, then the slow steps against the release binary.
  test [--full] --only STEP[,STEP]...
                        Run only these steps.
  steps                 List the steps of both suites.
  STEP [CASE]...        Run one step against the debug binary, or against the binary that $BINARY names.
                        The docs, monitoring and packages steps accept the names of their cases.
  sim [OPTIONS]         Run the simulator. 'cargo xtask sim --help' lists its options.
  chaos [OPTIONS]       Inject faults into real processes while third-party clients run: --seconds N, --seed N,
                        --members N, --network auto|namespaces|proxies, --other-binary PATH (mixed versions).
  fuzz TARGET [OPTIONS] Run one target of fuzz/ with libFuzzer's options, such as -max_total_time=SECONDS.
  bench compare [OPTIONS]
                        Benchmark Quorate against etcd 3.4, 3.5 and 3.7: --quick (default) or --full.
                        --etcd PATH adds another etcd binary.
  bench against BASE [OPTIONS]
                        Benchmark this tree against the commit BASE.
  dist [OPTIONS]        Build the packages in target/packages: --arch amd64|arm64 (default: both), --profile NAME
                        (default: dist), --pgo (profile-guided optimisation). Or pass --binary PATH, once per
                        architecture, to package existing binaries.
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match run_task(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}\n\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// Runs the task that `arguments` name and returns whether it succeeded.
fn run_task(arguments: &[&str]) -> anyhow::Result<bool> {
    match arguments {
        ["test", options @ ..] => runner::run_suite(&TestOptions::parse(options)?),
        ["sim", options @ ..] => run_simulator(options),
        ["chaos", options @ ..] => steps::interop::run_chaos(options),
        ["fuzz", options @ ..] => fuzz::fuzz(options),
        ["bench", options @ ..] => bench::bench(options),
        ["dist", options @ ..] => dist::dist(options),
        ["steps"] => {
            for (title, steps) in [("cargo xtask test", steps::DEFAULT), ("added by --full", steps::SLOW)] {
                println!("{title}:");
                for step in steps {
                    println!("  {:<12} {}", step.name, step.description);
                }
            }
            Ok(true)
        }
        [] | ["help" | "--help" | "-h"] => {
            print!("{USAGE}");
            Ok(true)
        }
        [step, cases @ ..] => runner::run_single_step(step, cases),
    }
}

/// Runs the simulator with its output on the terminal. `--mutant` needs a build that contains the planted
/// bugs.
fn run_simulator(options: &[&str]) -> anyhow::Result<bool> {
    let mut command = cargo(&["run", "-q", "--profile=checked", "-pquorate-sim"]);
    if options.contains(&"--mutant") {
        command.arg("--features=mutants");
    }
    Ok(command.arg("--").args(options).stdin(Stdio::null()).status()?.success())
}
