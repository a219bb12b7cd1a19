//! The `process` and `attribute` commands.

use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use quorate_colonies_client::client::ColoniesServerError;
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name, state_text,
};
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::objects::{self, state};
use serde_json::{Value, json};

use super::security::key_id;
use crate::console::{Confirmation, report, split_list, write_status};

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
    #[arg(long, default_value = "", conflicts_with_all = ["label", "initiator"])]
    executortype: String,
    /// List only processes with this label.
    #[arg(long, default_value = "", conflicts_with = "initiator")]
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
    Removeall(StateSelection),
    /// Request a process assignment, as an executor does.
    Assign {
        /// Number of seconds to wait for a process.
        #[arg(long, default_value_t = 100, allow_negative_numbers = true)]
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
        #[arg(long)]
        out: Vec<String>,
    },
    /// Close a process as failed.
    Fail {
        #[command(flatten)]
        assigned: AssignedProcessArgs,
        /// Comma-separated error messages.
        #[arg(long)]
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
                target.send(&session, "cancelprocessmsg", json!({}), "Process cancelled").await
            }
            Command::Remove(target) => {
                target.send(&session, "removeprocessmsg", json!({}), "Process removed").await
            }
            Command::Removeall(selection) => {
                let key = session.key(None, Signer::Colony)?;
                selection.remove(&session, &key, "removeallprocessesmsg", "processes").await
            }
            Command::Assign { timeout, prvkey } => {
                assign(&session, &session.key(prvkey.as_deref(), Signer::Member)?, timeout).await
            }
            Command::Close { assigned, out } => {
                let target = assigned.resolve(&session).await?;
                target
                    .send(
                        &session,
                        "closesuccessfulmsg",
                        json!({ "out": split_list(&out) }),
                        "Process closed as successful",
                    )
                    .await
            }
            Command::Fail { assigned, errors } => {
                let target = assigned.resolve(&session).await?;
                let errors = if errors.is_empty() {
                    vec!["No errors specified".to_owned()]
                } else {
                    split_list(&errors)
                };
                target
                    .send(&session, "closefailedmsg", json!({ "errors": errors }), "Process closed as failed")
                    .await
            }
            Command::Pause(args) => args.set_paused(&session, true).await,
            Command::Resume(args) => args.set_paused(&session, false).await,
            Command::Status(args) => {
                let key = session.key(args.prvkey.as_deref(), Signer::Member)?;
                let colony = colony_name(args.colonyname.as_deref())?;
                let status: Value =
                    session.create("getpausestatusmsg", &key, json!({ "colonyname": colony })).await?;
                let state = if status["ispaused"] == true { "PAUSED" } else { "ACTIVE" };
                report!(format!("Colony process assignments are {state}"), Colony = colony);
                Ok(())
            }
        }
    }
}

async fn assign(session: &ClientSession, key: &PrivateKey, timeout: i64) -> anyhow::Result<()> {
    let message = json!({ "colonyname": colony_name(None)?, "timeout": timeout });
    let is_idle = |error: &anyhow::Error| {
        error.downcast_ref::<ColoniesServerError>().is_some_and(|error| error.status == 404)
    };
    match session.create::<objects::Process>("assignprocessmsg", key, message).await {
        Ok(process) => {
            report!("Assigned process to executor", ProcessId = process.processid, ExecutorId = key_id(key))
        }
        // An empty queue is no failure, unless the caller expects a process on standard output.
        Err(error) if is_idle(&error) && !session.json => {
            write_status("warning", &error.to_string(), Vec::new())
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Selects the processes or workflows to remove. Without a flag, all are selected.
#[derive(Debug, Args)]
pub(super) struct StateSelection {
    /// Remove only the waiting ones.
    #[arg(long, group = "state")]
    waiting: bool,
    /// Remove only the successful ones.
    #[arg(long, group = "state")]
    successful: bool,
    /// Remove only the failed ones.
    #[arg(long, group = "state")]
    failed: bool,
    /// Remove only the cancelled ones.
    #[arg(long, group = "state")]
    cancelled: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl StateSelection {
    /// Sends the message `kind` after a confirmation. `objects` names what it removes.
    pub(super) async fn remove(
        self,
        session: &ClientSession,
        key: &PrivateKey,
        kind: &str,
        objects: &str,
    ) -> anyhow::Result<()> {
        let (state, adjective) = match () {
            () if self.waiting => (state::WAITING, "waiting "),
            () if self.successful => (state::SUCCESS, "successful "),
            () if self.failed => (state::FAILED, "failed "),
            () if self.cancelled => (state::CANCELLED, "cancelled "),
            () => (state::ANY, ""),
        };
        let colony = colony_name(None)?;
        let selected = format!("all {adjective}{objects} in colony <{colony}>");
        if self.confirmation.confirms_removal(&selected)? {
            session.send(kind, key, json!({ "colonyname": colony, "state": state })).await?;
            report!(format!("Removing {selected}"), ColonyName = colony);
        }
        Ok(())
    }
}

impl AssignmentArgs {
    async fn set_paused(self, session: &ClientSession, paused: bool) -> anyhow::Result<()> {
        let key = session.key(self.prvkey.as_deref(), Signer::Colony)?;
        let kind = if paused { "pauseassignmentsmsg" } else { "resumeassignmentsmsg" };
        let colony = colony_name(self.colonyname.as_deref())?;
        session.send(kind, &key, json!({ "colonyname": colony })).await?;
        let change = if paused { "paused" } else { "resumed" };
        report!(format!("Colony process assignments have been {change}"), Colony = colony);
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
        status: &str,
    ) -> anyhow::Result<()> {
        let key = self.key(session)?;
        message["processid"] = self.processid.clone().into();
        session.send(kind, &key, message).await?;
        report!(status, ProcessId = self.processid);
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
    if processes.is_empty() && !session.json {
        report!(
            format!("No {} processes found", state_text(state).to_lowercase()),
            ColonyName = colony_name(None)?
        );
        return Ok(());
    }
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
                report!("Process finished successfully", ProcessId = id);
                return if output {
                    print_output(session, &process)
                } else {
                    session.print_json_or_text(&process, "")
                };
            }
            other => {
                bail!("Process {} ({id}): {}", state_text(other).to_lowercase(), process.errors.join("; "))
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
                    "targetcolonyname": colony_name(None).unwrap_or_default(),
                    "attributetype": objects::attribute_type::OUT,
                    "key": key,
                    "value": value,
                });
                let message = json!({ "attribute": attribute });
                let added: objects::Attribute =
                    session.create("addattributemsg", &target.key(&session)?, message).await?;
                report!("Attribute added", AttributeID = added.attributeid);
                Ok(())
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
