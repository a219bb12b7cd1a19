//! `ctl lock` and `ctl elect`: hold a lock or leadership while a command runs, or until a signal arrives.

use std::process::{ExitCode, ExitStatus};

use anyhow::{Context as _, bail};
use clap::Args;
use quorate::client::{Client, KeyValue, Lock, LockLost};
use quorate_command::process::StopSignals;
use serde_json::json;

use super::json;
use super::locks::LockAction;
use super::printer::{OutputFormat, Printer};

/// A shell reports a command killed by a signal as this value plus the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Acquire a lock and hold it while a command runs, or until interrupted.
///
/// Without COMMAND, this prints the key that holds the lock. COMMAND receives that key in ETCD_LOCK_KEY, and
/// in ETCD_LOCK_REV a fencing token that increases with each new holder. The exit status is that of COMMAND.
/// If the lock is lost while COMMAND runs, COMMAND is sent SIGTERM. Locks named 'ls' or 'unlock' cannot be
/// acquired with this command.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct LockArgs {
    #[command(subcommand)]
    action: Option<LockAction>,
    #[arg(required = true)]
    name: Option<String>,
    /// Seconds after which the lock is released if its holder disappears.
    #[arg(long, default_value_t = 10)]
    ttl: i64,
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl LockArgs {
    pub fn supports_table(&self) -> bool {
        matches!(self.action, Some(LockAction::Ls { .. }))
    }

    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<ExitCode> {
        if let Some(action) = self.action {
            return action.run(client, out).await.map(|()| ExitCode::SUCCESS);
        }
        let name = self.name.context("a lock name is required")?;
        let mut signals = StopSignals::install()?;
        let lock = tokio::select! {
            lock = client.lock(&name, self.ttl) => lock?,
            signal = signals.next() => bail!("received {signal} before the lock was acquired"),
        };
        let status = if self.command.is_empty() {
            let json = json!({ "key": json::base64(lock.key()), "revision": lock.revision() });
            out.line_or_json(String::from_utf8_lossy(lock.key()), &json)?;
            hold_until_signal(&mut signals, lock.lost()).await.context("the lock was lost")?;
            ExitCode::SUCCESS
        } else {
            run(&self.command, &lock, &mut signals).await?
        };
        lock.unlock().await.context("cannot release the lock; it remains held until its lease expires")?;
        Ok(status)
    }
}

async fn hold_until_signal(
    signals: &mut StopSignals,
    lost: impl Future<Output = LockLost>,
) -> Result<(), LockLost> {
    tokio::select! {
        _ = signals.next() => Ok(()),
        reason = lost => Err(reason),
    }
}

/// Runs a command to completion. The command is sent SIGTERM if this process receives SIGTERM or loses the
/// lock.
async fn run(command: &[String], lock: &Lock, signals: &mut StopSignals) -> anyhow::Result<ExitCode> {
    let (program, arguments) = command.split_first().context("no command was given")?;
    let mut child = tokio::process::Command::new(program)
        .args(arguments)
        .env("ETCD_LOCK_KEY", &*String::from_utf8_lossy(lock.key()))
        .env("ETCD_LOCK_REV", lock.revision().to_string())
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let mut lost = std::pin::pin!(lock.lost());
    let mut loss_reason = None;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status?,
            signal = signals.next() => {
                // SIGINT is not forwarded: the terminal sends it to the command directly, which is in the
                // same process group.
                if signal == "SIGTERM" {
                    terminate(&child);
                }
            }
            reason = &mut lost, if loss_reason.is_none() => {
                terminate(&child);
                loss_reason = Some(reason);
            }
        }
    };
    if let Some(reason) = loss_reason {
        bail!("the lock was lost while {program} was running ({reason}); the command ended with {status}");
    }
    Ok(exit_code(status))
}

fn terminate(child: &tokio::process::Child) {
    // A child without an ID has already exited.
    let id = child.id().and_then(|id| i32::try_from(id).ok()).and_then(rustix::process::Pid::from_raw);
    if let Some(id) = id {
        let _ = rustix::process::kill_process(id, rustix::process::Signal::TERM);
    }
}

fn exit_code(status: ExitStatus) -> ExitCode {
    use std::os::unix::process::ExitStatusExt as _;
    let number = status.code().or_else(|| status.signal().map(|signal| SIGNAL_EXIT_BASE + signal));
    number.and_then(|number| u8::try_from(number).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}

/// Campaign in an election and lead until interrupted, or observe the leader.
///
/// Once elected, this prints the leader key and its value.
#[derive(Debug, Args)]
pub struct ElectArgs {
    name: String,
    /// Value to publish while leading.
    #[arg(required_unless_present = "listen")]
    proposal: Option<String>,
    /// Only observe: print the leader each time it changes.
    #[arg(short, long, conflicts_with = "proposal")]
    listen: bool,
    /// Seconds after which another candidate takes over if the leader disappears.
    #[arg(long, default_value_t = 10)]
    ttl: i64,
}

impl ElectArgs {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<ExitCode> {
        let Some(proposal) = &self.proposal else {
            let mut leaders = client.observe_election(&self.name);
            loop {
                print_leader(&leaders.next().await?, out)?;
            }
        };
        let mut signals = StopSignals::install()?;
        let leadership = tokio::select! {
            leadership = client.campaign(&self.name, proposal, self.ttl) => leadership?,
            signal = signals.next() => bail!("received {signal} before winning the election"),
        };
        let kv = client.get(leadership.key()).await?.context("the leadership was lost immediately")?;
        print_leader(&kv, out)?;
        hold_until_signal(&mut signals, leadership.lost()).await.context("the leadership was lost")?;
        leadership.resign().await.context("cannot resign; the leadership lasts until its lease expires")?;
        Ok(ExitCode::SUCCESS)
    }
}

fn print_leader(kv: &KeyValue, out: &mut Printer) -> anyhow::Result<()> {
    if out.output() == OutputFormat::Json { out.json(&json::key_value(kv)) } else { out.key_and_value(kv) }
}
