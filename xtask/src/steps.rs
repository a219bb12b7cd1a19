//! The steps of `cargo xtask test`, in their order.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::clients::{self, Client, SOURCES, Source};
use crate::command::{Job, cargo, output, root, target};

/// How a step ended, if not in failure.
pub enum Outcome {
    /// What there is to say of it, if anything.
    Passed(String),
    /// Did not run, for this reason.
    Skipped(String),
}

pub struct Step {
    pub name: &'static str,
    pub what: &'static str,
    pub run: fn(&mut Job) -> anyhow::Result<Outcome>,
}

pub const DENY: Step =
    Step { name: "deny", what: "licences, bans and sources of the dependencies", run: check_dependencies };

pub const KUBERNETES: Step =
    Step { name: "kubernetes", what: "Kubernetes on three members that are killed", run: kubernetes };

pub const COLONIES: Step =
    Step { name: "colonies", what: "Colonies with more clients, S3 and PostgreSQL", run: colonies };

pub const CONSOLE: Step =
    Step { name: "console", what: "the pages of the console in Chromium", run: console };

pub const PATRONI: Step =
    Step { name: "patroni", what: "Patroni and PostgreSQL on three members that are killed", run: patroni };

pub const VERSIONS: Step = Step {
    name: "versions",
    what: "clients of etcd 3.4 to 3.7, jetcd and Python's etcd3 while members that want TLS and users are killed",
    run: versions,
};

pub const ETCD: Step = Step {
    name: "etcd",
    what: "the same calls to an etcd and to Quorate, answer by answer",
    run: beside_etcd,
};

pub const STEPS: &[Step] = &[
    Step { name: "fmt", what: "the formatter has nothing to change", run: check_format },
    crate::site::LINKS,
    Step { name: "clippy", what: "lints of all code, warnings are errors", run: lint },
    Step {
        name: "tests",
        what: "tests of the workspace: crates, real processes, examples of the documentation",
        run: workspace_tests,
    },
    Step {
        name: "sim",
        what: "the simulator: seeds that once failed, fixed ones, those that come from the commit; scenarios",
        run: simulator,
    },
    Step { name: "mutants", what: "the simulator finds each planted bug", run: mutants },
    Step {
        name: "clients",
        what: "other projects' clients against three processes; kills under load",
        run: clients,
    },
    Step {
        name: "chaos",
        what: "faults on real processes, drawn from the commit, while other projects' clients work",
        run: chaos_of_the_commit,
    },
    DENY,
];

fn check_format(job: &mut Job) -> anyhow::Result<Outcome> {
    job.run(&mut cargo(&["fmt", "--all", "--check"]))?;
    Ok(Outcome::Passed(String::new()))
}

fn lint(job: &mut Job) -> anyhow::Result<Outcome> {
    job.run(&mut cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    Ok(Outcome::Passed(String::new()))
}

/// A cargo command for the whole workspace, in which the simulator has bugs to plant. All steps that run something build
/// just this: with another choice of packages or features, cargo would build most crates again.
fn workspace(task: &str) -> Command {
    cargo(&[task, "--workspace", "--features=quorate-sim/mutants"])
}

fn workspace_tests(job: &mut Job) -> anyhow::Result<Outcome> {
    job.run(&mut workspace("test"))?;
    counted(job)
}

/// Adds up what the test runners in the log say; a run without tests has failed.
fn counted(job: &Job) -> anyhow::Result<Outcome> {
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
    Ok(Outcome::Passed(format!("{passed} tests{ignored}")))
}

/// Builds what [`program`] runs.
pub fn build_programs(job: &mut Job) -> anyhow::Result<()> {
    job.run(workspace("build").arg("--all-targets"))
}

/// The same; returns cargo's messages, which say where each example and test is.
pub fn built_programs() -> anyhow::Result<String> {
    output(workspace("build").args(["--all-targets", "--message-format=json-render-diagnostics"]))
}

/// A program of the workspace.
fn program(name: &str) -> Command {
    let mut command = Command::new(target().join("debug").join(name));
    command.current_dir(root());
    command
}

fn simulator(job: &mut Job) -> anyhow::Result<Outcome> {
    const SEEDS_FIXED: u64 = 40;
    const SEEDS_OF_THE_COMMIT: u64 = 60;
    const SEEDS_WITH_CHANGING_MEMBERS: u64 = 10;
    const SEEDS_WITH_JOINS: u64 = 15;
    const SEEDS_WITH_FULL_DISKS: u64 = 30;
    const SEEDS_OF_THE_STORE: u64 = 10;
    /// Of each scenario.
    const SEEDS_OF_A_SCENARIO: &str = "3";
    build_programs(job)?;
    for (world, count, from) in [
        ("both", SEEDS_FIXED, 1),
        ("both", SEEDS_OF_THE_COMMIT, seed_of_the_commit()),
        ("members", SEEDS_WITH_CHANGING_MEMBERS, 1),
        ("joins", SEEDS_WITH_JOINS, 1),
        ("full", SEEDS_WITH_FULL_DISKS, 1),
        ("store", SEEDS_OF_THE_STORE, 1),
    ] {
        let (count, from) = (count.to_string(), from.to_string());
        job.run(program("quorate-sim").args(["--world", world, "--seeds", &count, "--from", &from]))?;
    }
    job.run(program("quorate-sim").args(["--scenario", "all", "--seeds", SEEDS_OF_A_SCENARIO]))?;
    // Each run closes with a table that has a line 'seeds NUMBER'.
    let text = job.text();
    let runs = text.lines().filter_map(|line| line.strip_prefix("seeds ")?.trim().parse::<u64>().ok());
    let seeds: u64 = runs.sum();
    let wanted = SEEDS_FIXED
        + SEEDS_OF_THE_COMMIT
        + SEEDS_WITH_CHANGING_MEMBERS
        + SEEDS_WITH_JOINS
        + SEEDS_WITH_FULL_DISKS
        + SEEDS_OF_THE_STORE;
    anyhow::ensure!(seeds >= wanted, "only {seeds} seeds ran");
    Ok(Outcome::Passed(format!("{seeds} seeds")))
}

/// A seed that differs from commit to commit, so that new ground is covered, and that can be told from the commit.
fn seed_of_the_commit() -> u64 {
    const DIGITS: usize = 12;
    let head =
        output(Command::new("git").current_dir(root()).args(["rev-parse", "HEAD"])).unwrap_or_default();
    head.get(..DIGITS).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(1)
}

/// Bugs that normal builds do not have; a simulator that misses one could not be believed about the others.
fn mutants(job: &mut Job) -> anyhow::Result<Outcome> {
    const SEEDS_MAX: &str = "1000";
    build_programs(job)?;
    job.run(program("quorate-sim").args(["--scenario", "all", "--mutant", "all"]))?;
    job.run(program("quorate-sim").args(["--mutant", "all", "--seeds", SEEDS_MAX]))?;
    Ok(Outcome::Passed(job.tail(1)))
}

fn clients(job: &mut Job) -> anyhow::Result<Outcome> {
    let fetched = fetch_clients(job, SOURCES.iter().filter(|source| source.flag != FAKETIME))?;
    run_scenarios(job, &fetched, &[])
}

fn kubernetes(job: &mut Job) -> anyhow::Result<Outcome> {
    let fetched = fetch_clients(job, [&clients::KUBERNETES])?;
    run_scenarios(job, &fetched, &[])
}

fn colonies(job: &mut Job) -> anyhow::Result<Outcome> {
    let fetched = fetch_clients(job, &clients::COLONIES)?;
    if !fetched.flags.iter().any(|flag| flag == clients::COLONIES[0].flag) {
        return Ok(Outcome::Skipped(fetched.missing.join("; ")));
    }
    run_scenarios(job, &fetched, &[])
}

fn console(job: &mut Job) -> anyhow::Result<Outcome> {
    let packages = match clients::BROWSER.get(job, &target().join("interop"))? {
        Client::At(path) => path,
        Client::Missing(why) => return Ok(Outcome::Skipped(why)),
    };
    build_programs(job)?;
    let pictures = target().join("console");
    let mut node = Command::new("node");
    node.arg(root().join("interop/console/pages.mjs")).arg(target().join("debug/quorate"));
    job.run(node.arg(packages).arg(&pictures))?;
    Ok(Outcome::Passed(format!("pictures are in {}", pictures.display())))
}

fn patroni(job: &mut Job) -> anyhow::Result<Outcome> {
    let fetched = fetch_clients(job, [&clients::GATEWAY, &clients::POSTGRESQL])?;
    if !fetched.missing.is_empty() {
        return Ok(Outcome::Skipped(fetched.missing.join("; ")));
    }
    run_scenarios(job, &fetched, &[])
}

fn versions(job: &mut Job) -> anyhow::Result<Outcome> {
    let same = SOURCES.iter().filter(|source| ["--go", "--python", "--jetcd"].contains(&source.flag));
    let fetched = fetch_clients(job, same.chain(&clients::OTHER_GO))?;
    run_scenarios(job, &fetched, &["--only", "locks, leases"])
}

fn beside_etcd(job: &mut Job) -> anyhow::Result<Outcome> {
    let scratch = target().join("interop");
    std::fs::create_dir_all(&scratch)?;
    let mut programs = Vec::new();
    for source in [clients::COMPARE, clients::NEWEST_ETCD] {
        match source.get(job, &scratch)? {
            Client::At(path) => programs.push(path),
            Client::Missing(why) => return Ok(Outcome::Skipped(why)),
        }
    }
    build_programs(job)?;
    let mut compare = Command::new(&programs[0]);
    compare.arg("-etcd").arg(&programs[1]).arg("-quorate").arg(target().join("debug/quorate"));
    job.run(&mut compare)?;
    Ok(Outcome::Passed(job.tail(1)))
}

/// Runs what the clients that are there are for.
fn run_scenarios(job: &mut Job, fetched: &Fetched, options: &[&str]) -> anyhow::Result<Outcome> {
    if fetched.flags.is_empty() {
        return Ok(Outcome::Skipped(fetched.missing.join("; ")));
    }
    build_programs(job)?;
    job.run(fetched.command(&[]).args(options))?;
    let mut told = vec![job.tail(1)];
    told.extend(fetched.missing.iter().map(|why| format!("without {why}")));
    Ok(Outcome::Passed(told.join("; ")))
}

/// The clients that are there, as the scenarios' program wants them.
struct Fetched {
    flags: Vec<OsString>,
    /// What is not there, and why.
    missing: Vec<String>,
    scratch: PathBuf,
}

/// What moves clocks: of use to chaos alone.
const FAKETIME: &str = "--faketime";

/// What chaos uses.
pub fn clients_of_chaos() -> impl Iterator<Item = &'static Source> {
    const FLAGS: [&str; 4] = ["--go", "--etcdctl", "--python", FAKETIME];
    SOURCES.iter().filter(|source| FLAGS.contains(&source.flag))
}

fn fetch_clients<'a>(
    job: &mut Job,
    sources: impl IntoIterator<Item = &'a Source>,
) -> anyhow::Result<Fetched> {
    let scratch = target().join("interop");
    std::fs::create_dir_all(&scratch)?;
    let mut fetched = Fetched { flags: Vec::new(), missing: Vec::new(), scratch: scratch.join("scratch") };
    for source in sources {
        match source.get(job, &scratch)? {
            Client::At(path) => fetched.flags.extend([source.flag.into(), path.into()]),
            Client::Missing(why) => {
                job.note(&format!("skipped: {why}"))?;
                fetched.missing.push(why);
            }
        }
    }
    Ok(fetched)
}

impl Fetched {
    fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|given| given == flag)
    }

    /// The scenarios' program, told what to do, with the binary, a folder and the clients.
    fn command(&self, what: &[&str]) -> Command {
        let mut command = program("quorate-interop");
        command.args(what).arg("--binary").arg(target().join("debug/quorate"));
        command.arg("--folder").arg(&self.scratch).args(&self.flags);
        command
    }
}

/// Two short runs, whose faults differ from commit to commit: one in network namespaces where the machine allows them, and one
/// on loopback.
fn chaos_of_the_commit(job: &mut Job) -> anyhow::Result<Outcome> {
    const SECONDS: &str = "25";
    let fetched = fetch_clients(job, clients_of_chaos())?;
    if !fetched.has("--go") {
        return Ok(Outcome::Skipped(fetched.missing.join("; ")));
    }
    build_programs(job)?;
    let seed = seed_of_the_commit();
    let mut told = Vec::new();
    for (network, seed) in [("auto", seed), ("proxies", seed + 1)] {
        let seed = seed.to_string();
        let options = ["--seconds", SECONDS, "--seed", &seed, "--network", network];
        job.run(fetched.command(&["chaos"]).args(options))?;
        let operations = job
            .text()
            .lines()
            .rev()
            .find_map(|line| Some(line.strip_prefix("operations: ")?.split_once(';')?.0.to_owned()));
        let counts = job.tail(1);
        let counts = counts.trim().strip_prefix("chaos: ").unwrap_or(&counts).to_owned();
        told.push(format!("seed {seed}: {} operations, {counts}", operations.unwrap_or_default()));
    }
    Ok(Outcome::Passed(told.join("; ")))
}

/// Runs chaos alone, with what it prints shown as it comes.
pub fn chaos(options: &[&str]) -> anyhow::Result<bool> {
    let mut job = Job::open("chaos")?;
    let fetched = fetch_clients(&mut job, clients_of_chaos())?;
    anyhow::ensure!(fetched.has("--go"), "no Go client: {}", fetched.missing.join("; "));
    build_programs(&mut job)?;
    let mut command = fetched.command(&["chaos"]);
    Ok(command.args(options).stdin(Stdio::null()).status()?.success())
}

fn check_dependencies(job: &mut Job) -> anyhow::Result<Outcome> {
    let program = match crate::tools::CARGO_DENY.get(job) {
        Ok(program) => program,
        Err(error) => return Ok(Outcome::Skipped(format!("{error:#}"))),
    };
    job.run(Command::new(program).current_dir(root()).args(["check", "bans", "licenses", "sources"]))?;
    Ok(Outcome::Passed(String::new()))
}
