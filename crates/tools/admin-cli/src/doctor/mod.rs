//! `quorate doctor`: diagnoses a host or a running cluster, and suggests fixes.
//!
//! Invariants:
//!
//! - It makes no lasting changes.
//! - A check that cannot be performed is reported as a finding, never treated as passed.

mod cluster;
mod machine;
mod metrics;

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::{Parser, Subcommand};
use quorate_command::{command_line, print, process};
use quorate_ctl::{ConnectionArgs, environment};
use serde::Serialize;

const FULL_DISK_ADVICE: &str =
    "add disk space, or delete keys and compact: see 'A full disk' in docs/troubleshooting.md";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The time needed to obtain and distribute a new certificate.
const CERTIFICATE_DAYS_MIN: u64 = 30;
/// The sync latency above which a warning is reported, since every write waits for a sync. It equals a bucket
/// boundary of the members' sync histogram.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(16);

/// Diagnose a host or a running cluster, and suggest fixes.
///
/// The exit status is 1 if there is a problem, and 0 if there are only warnings.
#[derive(Debug, Parser)]
#[command(name = "quorate-doctor", bin_name = "quorate doctor", disable_help_subcommand = true)]
pub struct DoctorArgs {
    /// Print the findings as JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check this host: sync latency, free space, open file limit, ports, certificates, backups.
    Machine(machine::MachineArgs),
    /// Check all members: quorum, split clusters, hosts, lag, quota, sync latency, clocks, certificates,
    /// versions. This is the default.
    Cluster(Box<ConnectionArgs>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Ok,
    Warning,
    Problem,
}

/// The result of one check.
#[derive(Debug, Serialize)]
struct Finding {
    severity: Severity,
    topic: &'static str,
    observed: String,
    /// The suggested fix, or `None` if the check passed.
    advice: Option<&'static str>,
}

/// The findings of all checks, in the order in which they ran.
#[derive(Debug, Default, Serialize)]
struct DoctorReport(Vec<Finding>);

impl Severity {
    /// Returns this severity if `condition` holds, and `Ok` otherwise.
    fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::Ok }
    }
}

impl DoctorReport {
    fn add(&mut self, severity: Severity, topic: &'static str, observed: String, advice: &'static str) {
        self.0.push(Finding {
            severity,
            topic,
            observed,
            advice: (severity != Severity::Ok).then_some(advice),
        });
    }

    fn check_certificate(&mut self, subject: &str, expires_at: SystemTime) {
        let (severity, observed) = match expires_at.duration_since(SystemTime::now()) {
            Ok(remaining) => {
                let days = remaining.as_secs() / DAY.as_secs();
                (
                    Severity::Warning.when(days < CERTIFICATE_DAYS_MIN),
                    format!("{subject} expires in {days} days"),
                )
            }
            Err(_) => (Severity::Problem, format!("{subject} has expired")),
        };
        self.add(
            severity,
            "certificate",
            observed,
            "replace the certificate file: members reload it without a restart",
        );
    }

    fn check_sync_latency(&mut self, subject: &str, p99: Duration) {
        let observed = format!("{subject}: p99 latency is at most {p99:.1?}");
        let advice =
            "every write waits for a sync: put the WAL on a dedicated disk (--wal-dir), or use a faster disk";
        self.add(Severity::Warning.when(p99 > SLOW_SYNC_THRESHOLD), "syncs", observed, advice);
    }

    fn count(&self, severity: Severity) -> usize {
        self.0.iter().filter(|finding| finding.severity == severity).count()
    }

    fn to_text(&self) -> String {
        let mut text = String::new();
        for Finding { severity, topic, observed, advice } in &self.0 {
            let label = match severity {
                Severity::Ok => "ok",
                Severity::Warning => "WARNING",
                Severity::Problem => "PROBLEM",
            };
            text += &format!("{label:8} {topic:12} {observed}\n");
            text.extend(advice.map(|advice| format!("{:21} -> {advice}\n", "")));
        }
        let (problems, warnings) = (self.count(Severity::Problem), self.count(Severity::Warning));
        format!("{text}problems: {problems}, warnings: {warnings}\n")
    }
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    let has_command =
        arguments.iter().any(|argument| matches!(argument.as_str(), "machine" | "cluster" | "-h" | "--help"));
    let default = (!has_command).then(|| "cluster".to_owned());
    let arguments: Vec<String> = default.into_iter().chain(arguments.iter().cloned()).collect();
    command_line::parse_and_run("quorate doctor", &arguments, |doctor| run(&doctor))
}

fn run(doctor: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let findings = match &doctor.command {
        Command::Machine(machine) => machine.examine(),
        Command::Cluster(connection) => {
            process::runtime()?.block_on(cluster::examine(connection.resolve(&environment)?))
        }
    };
    let text = if doctor.json { serde_json::to_string(&findings)? + "\n" } else { findings.to_text() };
    print::write(text.as_bytes())?;
    Ok(if findings.count(Severity::Problem) == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
