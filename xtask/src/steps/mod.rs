//! The steps of `cargo xtask test`, and the builds that they share.

mod checks;
pub mod interop;
mod operator;
mod simulator;

use std::path::PathBuf;
use std::process::Command;

use crate::command::{Job, cargo, output, root, target};
use crate::{dist, example, site};

/// The result of a step that did not fail.
pub enum StepOutcome {
    /// The step passed, with a summary that may be empty.
    Passed(String),
    /// The step could not run on this machine, for this reason.
    Skipped(String),
}

/// A named step of `cargo xtask test`.
pub struct Step {
    pub name: &'static str,
    pub description: &'static str,
    pub run: fn(&mut Job) -> anyhow::Result<StepOutcome>,
}

const fn step(
    name: &'static str,
    description: &'static str,
    run: fn(&mut Job) -> anyhow::Result<StepOutcome>,
) -> Step {
    Step { name, description, run }
}

/// The steps that every change must pass. Those that fail quickly come first.
pub const DEFAULT: &[Step] = &[
    step("fmt", "check formatting", checks::format),
    step("links", "check the links in the documentation", site::check_links),
    step("workflows", "check the GitHub Actions workflows with actionlint", checks::workflows),
    step("deny", "check the licences, bans and sources of dependencies", checks::dependencies),
    step("clippy", "lint all code, with warnings as errors", checks::clippy),
    step("rustdoc", "build the API documentation, with warnings as errors", checks::rustdoc),
    step("tests", "run the unit, integration and documentation tests", workspace_tests),
    step("features", "check that each feature of the library builds alone", checks::library_features),
    step("sim", "run the simulator on fixed seeds, new seeds and scenarios", simulator::seeds),
    step("mutants", "check that the simulator finds every planted bug", simulator::planted_bugs),
    step("clients", "run third-party clients against real processes", interop::clients),
    step("chaos", "inject faults into real processes under client load", interop::chaos),
];

/// The steps that `--full` adds.
pub const SLOW: &[Step] = &[
    step("week", "run an operator's week against the remaining server commands", operators_week),
    step("console", "use every page of the console in Chromium", interop::console),
    step("etcd", "compare responses with those of etcd 3.7, field by field", interop::compare_with_etcd),
    step("versions", "run etcd clients 3.4 to 3.7 with TLS, authentication and failures", interop::versions),
    step("colonies", "run Colonies' Go and Rust clients, with S3 and PostgreSQL", interop::colonies),
    step("patroni", "run Patroni and PostgreSQL through a failover", interop::patroni),
    step("kubernetes", "run a Kubernetes API server while members are killed", interop::kubernetes),
    step("monitoring", "test the alerts, dashboards and traces with Prometheus", operator::monitoring),
    step("docs", "run the commands in the documentation", operator::docs),
    step("moves", "move members and copy data directories with every server command", operator::moves),
    step("site", "build the documentation site in target/site", site::site),
    step("packages", "build and install the archive, Debian package, image and chart", operator::packages),
    step("example", "add the model and API of examples/counter, and run them", example::add_counters),
    step("msrv", "check the workspace with the minimum supported Rust version", checks::minimum_rust),
];

/// The steps that accept the names of individual cases.
pub const WITH_CASES: [&str; 4] = ["docs", "monitoring", "moves", "packages"];

/// Selects the build of the `quorate` binary that a step tests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ServerBuild {
    Debug,
    /// The release profile. It is linked statically where the toolchain allows it, so that the same binary
    /// can go into the packages.
    Release,
}

/// Builds the `quorate` binary that `job` tests and returns its path. `$BINARY` overrides the choice.
fn server_binary(job: &mut Job) -> anyhow::Result<PathBuf> {
    if let Some(path) = std::env::var_os("BINARY") {
        return Ok(std::path::absolute(path)?);
    }
    if job.server_build == ServerBuild::Debug {
        build_workspace(job)?;
        return Ok(target().join("debug/quorate"));
    }
    if let Some(architecture) = dist::native_static_architecture() {
        job.run(&mut architecture.build_command("release", ""))?;
        return Ok(architecture.binary_path("release"));
    }
    job.run(&mut cargo(&["build", "--release", "--locked", "-pquorate-cli"]))?;
    Ok(target().join("release/quorate"))
}

/// Returns a cargo command for the whole workspace, with the simulator's planted bugs compiled in. All steps
/// use this selection of packages and features, because cargo would rebuild most crates for any other.
fn workspace_command(subcommand: &str) -> Command {
    cargo(&[subcommand, "--workspace", "--features=quorate-sim/mutants"])
}

/// Builds the debug binaries that [`debug_binary`] runs.
fn build_workspace(job: &mut Job) -> anyhow::Result<()> {
    job.run(workspace_command("build").arg("--all-targets"))
}

/// Returns a command that runs one of the workspace's debug binaries.
fn debug_binary(name: &str) -> Command {
    let mut command = Command::new(target().join("debug").join(name));
    command.current_dir(root());
    command
}

/// Derives a seed from the current commit, so that each commit explores new cases reproducibly.
fn commit_seed() -> u64 {
    const HEX_DIGITS: usize = 12;
    let head =
        output(Command::new("git").current_dir(root()).args(["rev-parse", "HEAD"])).unwrap_or_default();
    head.get(..HEX_DIGITS).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(1)
}

fn workspace_tests(job: &mut Job) -> anyhow::Result<StepOutcome> {
    run_tests(job, &[])
}

fn operators_week(job: &mut Job) -> anyhow::Result<StepOutcome> {
    run_tests(job, &["--test", "it", "--", "--ignored", "operators_week"])
}

/// Runs `cargo test` and adds up the test runners' counts. A run without any tests is a failure.
fn run_tests(job: &mut Job, arguments: &[&str]) -> anyhow::Result<StepOutcome> {
    job.run(workspace_command("test").arg("--no-fail-fast").args(arguments))?;
    let (mut passed, mut ignored) = (0_u64, 0_u64);
    // test result: ok. 12 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.01s
    for line in job.text().lines().filter_map(|line| line.strip_prefix("test result: ok. ")) {
        for part in line.split("; ") {
            match part.split_once(' ') {
                Some((number, "passed")) => passed += number.parse::<u64>()?,
                Some((number, "ignored")) => ignored += number.parse::<u64>()?,
                _ => {}
            }
        }
    }
    anyhow::ensure!(passed > 0, "no test ran");
    let ignored = if ignored > 0 { format!(", {ignored} ignored") } else { String::new() };
    Ok(StepOutcome::Passed(format!("{passed} tests{ignored}")))
}
