//! The `process` and `attribute` commands.

use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name, state_text,
};
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::objects::{self, state};
use serde_json::{Value, json};
use tracing::info;

use super::security::key_id;

/// The interval at which a process is polled while waiting for it.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How far back to search for the caller's own processes: 100 years.
const HISTORY_WINDOW_SECS: u64 = 100 * 365 * 24 * 60 * 60;
/// The maximum number of log entries requested at a time.
pub(super) const LOGS_MAX: usize = 500;

/// Manage waiting, running and finished processes.
#[derive(Debug, Args)]
pub struct ProcessArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct ProcessFilter {
    /// Maximum number of processes.
    #[arg(long, default_value_t = 20)]
    count: i64,
    /// Print only the process IDs.
    #[arg(short, long)]
    ids: bool,
    /// List only processes for this executor type.
    #[arg(long, default_value = "")]
    executortype: String,
    /// List only processes with this label.
    #[arg(long, default_value = "")]
    label: String,
    /// List only processes submitted by the user or executor with this name.
    #[arg(long, default_value = "")]
    initiator: String,
    /// Private key to sign with; overrides the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

/// Selects a process that is assigned to the caller.
#[derive(Debug, Args)]
struct AssignedProcessArgs {
    /// Process ID; optional if this key's executor runs exactly one process.
    #[arg(short, long)]
    processid: Option<String>,
    /// Private key to sign with; overrides the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct ProcessIdArgs {
    /// Process ID.
    #[arg(short, long)]
    processid: String,
    /// Private key to sign with; overrides the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List waiting processes in queue order.
    Psw(ProcessFilter),
    /// List running processes.
    Ps(ProcessFilter),
    /// List successful processes, newest first.
    Pss(ProcessFilter),
    /// List failed processes.
    Psf(ProcessFilter),
    /// List cancelled processes.
    Psc(ProcessFilter),
    /// Show a process.
    Get {
        #[command(flatten)]
        target: ProcessIdArgs,
        /// Print only the output of the process.
        #[arg(long)]
        out: bool,
    },
    /// Cancel a process.
    Cancel(ProcessIdArgs),
    /// Remove a process.
    Remove(ProcessIdArgs),
    /// Remove all processes, or all processes in one state.
    Removeall {
        /// Remove only waiting processes.
        #[arg(long)]
        waiting: bool,
        /// Remove only successful processes.
        #[arg(long)]
        successful: bool,
        /// Remove only failed processes.
        #[arg(long)]
        failed: bool,
        /// Remove only cancelled processes.
        #[arg(long)]
        cancelled: bool,
    },
    /// Request a process assignment, as an executor does.
    Assign {
        /// Number of seconds to wait for a process.
        #[arg(long, default_value_t = 10, allow_negative_numbers = true)]
        timeout: i64,
        /// Private key to sign with; overrides the environment.
        #[arg(long)]
        prvkey: Option<String>,
    },
    /// Close a process as successful.
    Close {
        #[command(flatten)]
        assigned: AssignedProcessArgs,
        /// Comma-separated output values.
        #[arg(long, value_delimiter = ',')]
        out: Vec<String>,
    },
    /// Close a process as failed.
    Fail {
        #[command(flatten)]
        assigned: AssignedProcessArgs,
        /// Comma-separated error messages.
        #[arg(long, value_delimiter = ',')]
        errors: Vec<String>,
    },
    /// Pause process assignments.
    Pause(AssignmentArgs),
    /// Resume process assignments.
    Resume(AssignmentArgs),
    /// Show whether process assignments are paused.
    Status(AssignmentArgs),
}

#[derive(Debug, Args)]
struct AssignmentArgs {
    /// Colony name; overrides COLONIES_COLONY_NAME.
    #[arg(long)]
    colonyname: Option<String>,
    /// Private key to sign with; overrides the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

impl ProcessArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        match self.command {
            Command::Psw(filter) => list(&session, filter, state::WAITING).await,
            Command::Ps(filter) => list(&session, filter, state::RUNNING).await,
            Command::Pss(filter) => list(&session, filter, state::SUCCESS).await,
            Command::Psf(filter) => list(&session, filter, state::FAILED).await,
            Command::Psc(filter) => list(&session, filter, state::CANCELLED).await,
            Command::Get { target, out } => {
                let process = get(&session, &target.key(&session)?, &target.processid).await?;
                if out {
                    print_output(&session, &process)
                } else {
                    session.print_object_with_state(&process, state_text(process.state))
                }
            }
            Command::Cancel(target) => {
                target.send(&session, "cancelprocessmsg", json!({}), "cancelled").await
            }
            Command::Remove(target) => target.send(&session, "removeprocessmsg", json!({}), "removed").await,
            Command::Removeall { waiting, successful, failed, cancelled } => {
                let state = selected_state(waiting, successful, failed, cancelled)?;
                let key = session.key(None, Signer::Colony)?;
                let message = json!({ "colonyname": colony_name(None)?, "state": state });
                session.send("removeallprocessesmsg", &key, message).await?;
                info!("Processes removed");
                Ok(())
            }
            Command::Assign { timeout, prvkey } => {
                let key = session.key(prvkey.as_deref(), Signer::Member)?;
                let message = json!({ "colonyname": colony_name(None)?, "timeout": timeout });
                let process: objects::Process = session.create("assignprocessmsg", &key, message).await?;
                info!(ProcessId = process.processid, "Assigned process");
                Ok(())
            }
            Command::Close { assigned, out } => {
                let target = assigned.resolve(&session).await?;
                target
                    .send(&session, "closesuccessfulmsg", json!({ "out": out }), "closed as successful")
                    .await
            }
            Command::Fail { assigned, errors } => {
                let target = assigned.resolve(&session).await?;
                target.send(&session, "closefailedmsg", json!({ "errors": errors }), "closed as failed").await
            }
            Command::Pause(args) => args.set_paused(&session, true).await,
            Command::Resume(args) => args.set_paused(&session, false).await,
            Command::Status(args) => {
                let key = session.key(args.prvkey.as_deref(), Signer::Member)?;
                let message = json!({ "colonyname": colony_name(args.colonyname.as_deref())? });
                session.print_object(&session.request::<Value>("getpausestatusmsg", &key, message).await?)
            }
        }
    }
}

/// Returns the state selected by the flags, or `state::ANY` if none is set. Fails if more than one is set.
pub fn selected_state(waiting: bool, successful: bool, failed: bool, cancelled: bool) -> anyhow::Result<i64> {
    let flags = [
        (waiting, state::WAITING),
        (successful, state::SUCCESS),
        (failed, state::FAILED),
        (cancelled, state::CANCELLED),
    ];
    let mut selected = flags.iter().filter(|(selected, _)| *selected).map(|(_, state)| *state);
    match (selected.next(), selected.next()) {
        (None, _) => Ok(state::ANY),
        (Some(state), None) => Ok(state),
        (Some(_), Some(_)) => bail!("specify at most one state; omit it to select all states"),
    }
}

impl AssignmentArgs {
    async fn set_paused(self, session: &ClientSession, paused: bool) -> anyhow::Result<()> {
        let key = session.key(self.prvkey.as_deref(), Signer::Colony)?;
        let kind = if paused { "pauseassignmentsmsg" } else { "resumeassignmentsmsg" };
        session.send(kind, &key, json!({ "colonyname": colony_name(self.colonyname.as_deref())? })).await?;
        info!("{}", if paused { "Assignments paused" } else { "Assignments resumed" });
        Ok(())
    }
}

impl AssignedProcessArgs {
    async fn resolve(self, session: &ClientSession) -> anyhow::Result<ProcessIdArgs> {
        let Self { processid, prvkey } = self;
        if let Some(processid) = processid {
            return Ok(ProcessIdArgs { processid, prvkey });
        }
        let key = session.key(prvkey.as_deref(), Signer::Member)?;
        let message = json!({
            "colonyname": colony_name(None)?,
            "executorid": key_id(&key),
            "seconds": HISTORY_WINDOW_SECS,
            "state": state::RUNNING,
        });
        let mut running: Vec<objects::Process> = session.request("getprocesshistmsg", &key, message).await?;
        match running.pop() {
            Some(process) if running.is_empty() => Ok(ProcessIdArgs { processid: process.processid, prvkey }),
            Some(_) => bail!("this key's executor runs several processes; specify --processid"),
            None => bail!("this key's executor has no running process"),
        }
    }
}

impl ProcessIdArgs {
    fn key(&self, session: &ClientSession) -> anyhow::Result<PrivateKey> {
        session.key(self.prvkey.as_deref(), Signer::Member)
    }

    pub(super) async fn send(
        self,
        session: &ClientSession,
        kind: &str,
        mut message: Value,
        action: &str,
    ) -> anyhow::Result<()> {
        let key = self.key(session)?;
        message["processid"] = self.processid.clone().into();
        session.send(kind, &key, message).await?;
        info!(ProcessId = self.processid, "Process {action}");
        Ok(())
    }
}

async fn list(session: &ClientSession, filter: ProcessFilter, state: i64) -> anyhow::Result<()> {
    let key = session.key(filter.prvkey.as_deref(), Signer::Member)?;
    let message = json!({
        "colonyname": colony_name(None)?,
        "count": filter.count,
        "state": state,
        "executortype": filter.executortype,
        "label": filter.label,
        "initiator": filter.initiator,
    });
    let processes: Vec<objects::Process> = session.request("getprocessesmsg", &key, message).await?;
    if filter.ids {
        let ids: Vec<&str> = processes.iter().map(|process| process.processid.as_str()).collect();
        return session.print_json_or_text(&ids, ids.iter().map(|id| format!("{id}\n")).collect::<String>());
    }
    let headers = ["FUNCTION", "ARGS", "EXECUTOR TYPE", "INITIATOR", "LABEL", "TIME", "PROCESSID"];
    session.print_rows(&processes, &headers, |target| {
        let args: Vec<String> = target.spec.args.iter().map(format_unquoted).collect();
        let time = match state {
            state::WAITING => &target.submissiontime,
            state::RUNNING => &target.starttime,
            _ => &target.endtime,
        };
        vec![
            target.spec.funcname.clone(),
            args.join(" ").chars().take(40).collect(),
            target.spec.conditions.executortype.clone(),
            target.initiatorname.clone(),
            target.spec.label.clone(),
            time.clone(),
            target.processid.clone(),
        ]
    })
}

/// Formats a JSON value, omitting the quotes around a string.
fn format_unquoted(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

async fn get(session: &ClientSession, key: &PrivateKey, id: &str) -> anyhow::Result<objects::Process> {
    session.request("getprocessmsg", key, json!({ "processid": id })).await
}

fn print_output(session: &ClientSession, process: &objects::Process) -> anyhow::Result<()> {
    let out: Vec<String> = process.out.iter().map(format_unquoted).collect();
    session.print_json_or_text(&process.out, out.join(" ") + "\n")
}

/// Waits for a process to finish. Returns an error if it did not succeed.
pub async fn wait_until_finished(
    session: &ClientSession,
    key: &PrivateKey,
    id: &str,
    output: bool,
) -> anyhow::Result<()> {
    loop {
        let process = get(session, key, id).await?;
        match process.state {
            state::WAITING | state::RUNNING => tokio::time::sleep(POLL_INTERVAL).await,
            state::SUCCESS => {
                info!(ProcessId = id, "Process finished successfully");
                return if output {
                    print_output(session, &process)
                } else {
                    session.print_json_or_text(&process, "")
                };
            }
            other => {
                bail!("process {id} {}: {}", state_text(other).to_lowercase(), process.errors.join("; "))
            }
        }
    }
}

/// Prints the logs of a process until it finishes.
pub async fn follow(
    session: &ClientSession,
    key: &PrivateKey,
    id: &str,
    mut since: u64,
) -> anyhow::Result<()> {
    loop {
        let is_finished = get(session, key, id).await?.state >= state::SUCCESS;
        let message = json!({ "processid": id, "count": LOGS_MAX, "since": since });
        let logs: Vec<objects::Log> = session.request("getlogsmsg", key, message).await?;
        since = logs.last().map_or(since, |log| log.timestamp);
        session.print_logs(&logs, |log| log.message.clone())?;
        if is_finished && logs.len() < LOGS_MAX {
            return Ok(());
        }
        if logs.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Manage the attributes that executors attach to processes.
#[derive(Debug, Args)]
pub struct AttributeArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: AttributeCommand,
}

#[derive(Debug, Subcommand)]
enum AttributeCommand {
    /// Set an attribute on a process that is assigned to this key's executor.
    Add {
        #[command(flatten)]
        target: ProcessIdArgs,
        /// Attribute name.
        #[arg(long)]
        key: String,
        /// Attribute value.
        #[arg(long)]
        value: String,
    },
    /// Show an attribute.
    Get {
        /// Attribute ID.
        #[arg(long)]
        attributeid: String,
    },
}

impl AttributeArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        match self.command {
            AttributeCommand::Add { target, key, value } => {
                let attribute = json!({
                    "targetid": target.processid,
                    "attributetype": objects::attribute_type::OUT,
                    "key": key,
                    "value": value,
                });
                let message = json!({ "attribute": attribute });
                session.print_object(
                    &session
                        .request::<objects::Attribute>("addattributemsg", &target.key(&session)?, message)
                        .await?,
                )
            }
            AttributeCommand::Get { attributeid } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "attributeid": attributeid });
                session.print_object(
                    &session.request::<objects::Attribute>("getattributemsg", &key, message).await?,
                )
            }
        }
    }
}
