//! The steps that run third-party clients and servers against real Quorate processes.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::{StepOutcome, build_workspace, commit_seed, debug_binary, server_binary};
use crate::clients::{self, ClientSource, FetchedClient, SOURCES};
use crate::command::{Job, root, target};

/// The flag of libfaketime, which only the chaos test uses.
const FAKETIME: &str = "--faketime";

pub fn clients(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let fetched = FetchedClients::fetch(job, SOURCES.iter().filter(|source| source.flag != FAKETIME))?;
    fetched.run_scenarios(job, &[])
}

pub fn kubernetes(job: &mut Job) -> anyhow::Result<StepOutcome> {
    FetchedClients::fetch(job, [&clients::KUBERNETES])?.run_scenarios(job, &[])
}

pub fn colonies(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let fetched = FetchedClients::fetch(job, &clients::COLONIES)?;
    if !fetched.has(clients::COLONIES[0].flag) {
        return Ok(fetched.skipped());
    }
    fetched.run_scenarios(job, &[])
}

pub fn patroni(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let fetched = FetchedClients::fetch(job, [&clients::GATEWAY, &clients::POSTGRESQL])?;
    if !fetched.missing.is_empty() {
        return Ok(fetched.skipped());
    }
    fetched.run_scenarios(job, &[])
}

pub fn versions(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let current = SOURCES.iter().filter(|source| ["--go", "--python", "--jetcd"].contains(&source.flag));
    let fetched = FetchedClients::fetch(job, current.chain(&clients::OTHER_GO))?;
    fetched.run_scenarios(job, &["--only", "locks, leases"])
}

pub fn console(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let packages = match clients::BROWSER.get(job, &target().join("interop"))? {
        FetchedClient::Available(path) => path,
        FetchedClient::Missing(reason) => return Ok(StepOutcome::Skipped(reason)),
    };
    let screenshots = target().join("console");
    let mut node = Command::new("node");
    node.arg(root().join("interop/console/pages.mjs")).arg(server_binary(job)?);
    job.run(node.arg(packages).arg(&screenshots))?;
    Ok(StepOutcome::Passed(format!("screenshots are in {}", screenshots.display())))
}

pub fn compare_with_etcd(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let download_dir = target().join("interop");
    std::fs::create_dir_all(&download_dir)?;
    let mut binaries = Vec::new();
    for source in [clients::COMPARE, clients::NEWEST_ETCD] {
        match source.get(job, &download_dir)? {
            FetchedClient::Available(path) => binaries.push(path),
            FetchedClient::Missing(reason) => return Ok(StepOutcome::Skipped(reason)),
        }
    }
    let mut compare = Command::new(&binaries[0]);
    compare.arg("-etcd").arg(&binaries[1]).arg("-quorate").arg(server_binary(job)?);
    job.run(&mut compare)?;
    Ok(StepOutcome::Passed(job.tail(1)))
}

/// Returns the clients that the chaos test uses.
pub fn chaos_clients() -> impl Iterator<Item = &'static ClientSource> {
    const FLAGS: [&str; 4] = ["--go", "--etcdctl", "--python", FAKETIME];
    SOURCES.iter().filter(|source| FLAGS.contains(&source.flag))
}

/// Runs two short chaos tests whose faults depend on the commit: one in network namespaces, if the machine
/// allows them, and one through proxies on loopback.
pub fn chaos(job: &mut Job) -> anyhow::Result<StepOutcome> {
    const SECONDS: &str = "25";
    let fetched = FetchedClients::fetch(job, chaos_clients())?;
    if !fetched.has("--go") {
        return Ok(fetched.skipped());
    }
    let seed = commit_seed();
    let mut summaries = Vec::new();
    for (network, seed) in [("auto", seed), ("proxies", seed + 1)] {
        let seed = seed.to_string();
        let mut harness = fetched.harness_command(job, &["chaos"])?;
        job.run(harness.args(["--seconds", SECONDS, "--seed", &seed, "--network", network]))?;
        let operations = job
            .text()
            .lines()
            .rev()
            .find_map(|line| Some(line.strip_prefix("operations: ")?.split_once(';')?.0.to_owned()));
        let counts = job.tail(1);
        let counts = counts.trim().strip_prefix("chaos: ").unwrap_or(&counts).to_owned();
        summaries.push(format!("seed {seed}: {} operations, {counts}", operations.unwrap_or_default()));
    }
    Ok(StepOutcome::Passed(summaries.join("; ")))
}

/// Runs `cargo xtask chaos`, with the harness's output on the terminal.
pub fn run_chaos(options: &[&str]) -> anyhow::Result<bool> {
    let mut job = Job::open("chaos")?;
    let fetched = FetchedClients::fetch(&mut job, chaos_clients())?;
    anyhow::ensure!(
        fetched.has("--go"),
        "the chaos test needs the Go client: {}",
        fetched.missing.join("; ")
    );
    let mut harness = fetched.harness_command(&mut job, &["chaos"])?;
    Ok(harness.args(options).stdin(Stdio::null()).status()?.success())
}

/// The clients that are available for a step.
struct FetchedClients {
    /// The harness arguments that name them: a flag and a path for each client.
    arguments: Vec<OsString>,
    /// For each client that is not available, its name and the reason.
    missing: Vec<String>,
    work_dir: PathBuf,
}

impl FetchedClients {
    fn fetch<'a>(job: &mut Job, sources: impl IntoIterator<Item = &'a ClientSource>) -> anyhow::Result<Self> {
        let download_dir = target().join("interop");
        std::fs::create_dir_all(&download_dir)?;
        let mut fetched =
            Self { arguments: Vec::new(), missing: Vec::new(), work_dir: download_dir.join("scratch") };
        for source in sources {
            match source.get(job, &download_dir)? {
                FetchedClient::Available(path) => fetched.arguments.extend([source.flag.into(), path.into()]),
                FetchedClient::Missing(reason) => {
                    job.note(&format!("skipped: {reason}"))?;
                    fetched.missing.push(reason);
                }
            }
        }
        Ok(fetched)
    }

    fn has(&self, flag: &str) -> bool {
        self.arguments.iter().any(|argument| argument == flag)
    }

    fn skipped(&self) -> StepOutcome {
        StepOutcome::Skipped(self.missing.join("; "))
    }

    /// Builds the interop harness and the server, and returns a command that runs the harness with these
    /// clients.
    fn harness_command(&self, job: &mut Job, subcommand: &[&str]) -> anyhow::Result<Command> {
        build_workspace(job)?;
        let mut command = debug_binary("quorate-interop");
        command.args(subcommand).arg("--binary").arg(server_binary(job)?);
        command.arg("--dir").arg(&self.work_dir).args(&self.arguments);
        Ok(command)
    }

    /// Runs every scenario whose clients are available.
    fn run_scenarios(&self, job: &mut Job, options: &[&str]) -> anyhow::Result<StepOutcome> {
        if self.arguments.is_empty() {
            return Ok(self.skipped());
        }
        let mut harness = self.harness_command(job, &[])?;
        job.run(harness.args(options))?;
        let mut summary = vec![job.tail(1)];
        summary.extend(self.missing.iter().map(|reason| format!("without {reason}")));
        Ok(StepOutcome::Passed(summary.join("; ")))
    }
}
