//! `quorate doctor`: looks at a machine or at a running cluster, and says what to do.
//!
//! Invariants: it changes nothing that stays; what it could not look at is a finding, never passed over as good.

mod cluster;
mod machine;
mod metrics;
mod nodes;

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::{Parser, Subcommand};
use quorate_command::{command_line, print, process};
use quorate_ctl::{Connection, environment};
use serde::Serialize;

const FULL_DISK: &str = "give it space, or delete keys and compact: see 'A full disk' in docs/operations.md";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Time to get a certificate, and to hand it round.
const CERTIFICATE_DAYS_MIN: u64 = 30;
/// Each write waits for a sync. A bound of the buckets that members count syncs in.
const SYNC_SLOW: Duration = Duration::from_millis(16);

/// Look at a machine or at a running cluster, and say what to do.
///
/// Ends with status 1 where there is a problem; warnings alone leave it 0.
#[derive(Debug, Parser)]
#[command(name = "quorate-doctor", bin_name = "quorate doctor", disable_help_subcommand = true)]
pub struct Doctor {
    /// Print the findings as JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// This machine: speed of syncs, free space, open files, ports, certificates, backups.
    Machine(machine::Machine),
    /// All members, by their ports for etcd's or Event Store's clients: quorum, hosts, lag, quota, syncs, clocks, certificates, versions.
    Cluster(Connection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Ok,
    Warning,
    Problem,
}

#[derive(Debug, Serialize)]
struct Finding {
    severity: Severity,
    topic: &'static str,
    seen: String,
    /// `None` where all is well.
    advice: Option<&'static str>,
}

#[derive(Debug, Default, Serialize)]
struct Findings(Vec<Finding>);

impl Severity {
    /// This where `is_so`, else all is well.
    fn when(self, is_so: bool) -> Self {
        if is_so { self } else { Self::Ok }
    }
}

impl Findings {
    fn add(&mut self, severity: Severity, topic: &'static str, seen: String, advice: &'static str) {
        self.0.push(Finding { severity, topic, seen, advice: (severity != Severity::Ok).then_some(advice) });
    }

    fn certificate(&mut self, whose: &str, ends: SystemTime) {
        let (severity, seen) = match ends.duration_since(SystemTime::now()) {
            Ok(left) => {
                let days = left.as_secs() / DAY.as_secs();
                (Severity::Warning.when(days < CERTIFICATE_DAYS_MIN), format!("{whose} ends in {days} days"))
            }
            Err(_) => (Severity::Problem, format!("{whose} has expired")),
        };
        self.add(
            severity,
            "certificate",
            seen,
            "put a new one into its file: members read it without a restart",
        );
    }

    fn syncs(&mut self, whose: &str, p99: Duration) {
        let seen = format!("{whose}: 99 of 100 take {p99:.1?} at most");
        let advice = "each write waits for one: give the log a disk of its own (--wal-dir), or a faster one";
        self.add(Severity::Warning.when(p99 > SYNC_SLOW), "syncs", seen, advice);
    }

    fn count(&self, severity: Severity) -> usize {
        self.0.iter().filter(|finding| finding.severity == severity).count()
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for Finding { severity, topic, seen, advice } in &self.0 {
            let word = match severity {
                Severity::Ok => "ok",
                Severity::Warning => "WARNING",
                Severity::Problem => "PROBLEM",
            };
            text += &format!("{word:8} {topic:12} {seen}\n");
            text.extend(advice.map(|advice| format!("{:21} -> {advice}\n", "")));
        }
        let (problems, warnings) = (self.count(Severity::Problem), self.count(Severity::Warning));
        format!("{text}problems: {problems}, warnings: {warnings}\n")
    }
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::command("quorate doctor", arguments, |doctor| run(&doctor))
}

fn run(doctor: &Doctor) -> anyhow::Result<ExitCode> {
    let findings = match &doctor.command {
        Command::Machine(machine) => machine.examine(),
        Command::Cluster(connection) => {
            process::runtime()?.block_on(cluster::examine(&connection.resolve(&environment)?))?
        }
    };
    let text = if doctor.json { serde_json::to_string(&findings)? + "\n" } else { findings.text() };
    print::write(text.as_bytes())?;
    Ok(if findings.count(Severity::Problem) == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
