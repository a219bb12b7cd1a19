//! `colonies workflow`: manages graphs of processes that depend on each other.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name, read_json, state_text,
};
use quorate_colonies_wire::normalize_json;
use quorate_colonies_wire::objects::{self, WorkflowSpec, state};
use serde_json::{Value, json};

use super::process::StateSelection;
use crate::console::report;

/// Manage workflows: graphs of processes that depend on each other.
#[derive(Debug, Args)]
pub struct WorkflowArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    /// Ignored, as in Colonies: a colony is selected by its name.
    #[arg(long = "colonyid", global = true, hide = true)]
    _colony_id: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct WorkflowFilter {
    /// Maximum number of workflows.
    #[arg(long, default_value_t = 20)]
    count: i64,
    /// Private key to sign with; overrides the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Args)]
struct WorkflowIdArgs {
    /// Workflow ID.
    #[arg(long)]
    workflowid: String,
    /// Private key to sign with; overrides the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Submit a workflow from a file.
    Submit {
        /// Path to a file with a list of function specifications.
        #[arg(long)]
        spec: PathBuf,
        /// Wait for the workflow to finish.
        #[arg(long)]
        wait: bool,
        /// Private key to sign with; overrides the environment.
        #[arg(long)]
        prvkey: Option<String>,
    },
    /// List waiting workflows.
    Psw(WorkflowFilter),
    /// List running workflows.
    Ps(WorkflowFilter),
    /// List successful workflows.
    Pss(WorkflowFilter),
    /// List failed workflows.
    Psf(WorkflowFilter),
    /// List cancelled workflows.
    Psc(WorkflowFilter),
    /// Show a workflow and its processes.
    Get(WorkflowIdArgs),
    /// Cancel a workflow.
    Cancel(WorkflowIdArgs),
    /// Remove a workflow and its processes.
    Remove(WorkflowIdArgs),
    /// Remove all workflows, or all workflows in one state.
    Removeall {
        /// The colony owner's private key.
        #[arg(long)]
        prvkey: Option<String>,
        #[command(flatten)]
        selection: StateSelection,
    },
}

/// Reads a workflow from a file that holds a list of function specifications, or an object with such a list.
pub fn read_workflow(path: &Path) -> anyhow::Result<WorkflowSpec> {
    let value = normalize_json(read_json(path)?, &[]);
    let value = if value.is_array() { json!({ "functionspecs": value }) } else { value };
    let mut workflow: WorkflowSpec = serde_json::from_value(value)
        .with_context(|| format!("{} is not a valid list of function specifications", path.display()))?;
    if workflow.functionspecs.is_empty() {
        anyhow::bail!(
            "{} contains no functions; to submit a single function, use 'colonies function submit'",
            path.display()
        );
    }
    if workflow.colonyname.is_empty() {
        workflow.colonyname = colony_name(None)?;
    }
    Ok(workflow)
}

impl WorkflowArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        match self.command {
            Command::Submit { spec, wait, prvkey } => {
                let key = session.key(prvkey.as_deref(), Signer::Member)?;
                let message = json!({ "spec": read_workflow(&spec)? });
                let mut graph: objects::ProcessGraph =
                    session.request("submitworkflowspecmsg", &key, message).await?;
                report!(
                    "Workflow submitted",
                    ColonyName = graph.colonyname,
                    WorkflowID = graph.processgraphid
                );
                while wait && graph.state < state::SUCCESS {
                    tokio::time::sleep(std::time::Duration::from_millis(250)).await;
                    graph = get(&session, &key, &graph.processgraphid).await?;
                }
                session.print_json_or_text(&graph, "")?;
                if wait && graph.state != state::SUCCESS {
                    anyhow::bail!("the workflow {}", state_text(graph.state).to_lowercase());
                }
                Ok(())
            }
            Command::Psw(filter) => list(&session, filter, state::WAITING).await,
            Command::Ps(filter) => list(&session, filter, state::RUNNING).await,
            Command::Pss(filter) => list(&session, filter, state::SUCCESS).await,
            Command::Psf(filter) => list(&session, filter, state::FAILED).await,
            Command::Psc(filter) => list(&session, filter, state::CANCELLED).await,
            Command::Get(target) => {
                let key = session.key(target.prvkey.as_deref(), Signer::Member)?;
                let graph = get(&session, &key, &target.workflowid).await?;
                if session.json {
                    return session.print_object(&graph);
                }
                let name = |id: &String| {
                    let node = graph.nodes.iter().find(|node| node.id == *id);
                    node.map(|node| node.data.label.clone()).unwrap_or_default()
                };
                report!("Workflow", State = state_text(graph.state), Submitted = graph.submissiontime);
                let mut processes: Vec<objects::Process> = Vec::new();
                for id in &graph.processids {
                    processes.push(session.request("getprocessmsg", &key, json!({ "processid": id })).await?);
                }
                session.print_rows(
                    &processes,
                    &["NODE", "FUNCTION", "STATE", "AFTER", "PROCESSID"],
                    |process| {
                        vec![
                            process.spec.nodename.clone(),
                            process.spec.funcname.clone(),
                            state_text(process.state),
                            process.parents.iter().map(name).collect::<Vec<_>>().join(","),
                            process.processid.clone(),
                        ]
                    },
                )
            }
            Command::Cancel(target) => send(&session, target, "cancelprocessgraphmsg", "cancelled").await,
            Command::Remove(target) => send(&session, target, "removeprocessgraphmsg", "removed").await,
            Command::Removeall { prvkey, selection } => {
                let key = session.key(prvkey.as_deref(), Signer::Colony)?;
                selection.remove(&session, &key, "removeallprocessgraphsmsg", "workflows").await
            }
        }
    }
}

async fn get(
    session: &ClientSession,
    key: &quorate_colonies_wire::PrivateKey,
    id: &str,
) -> anyhow::Result<objects::ProcessGraph> {
    session.request("getprocessgraphmsg", key, json!({ "processgraphid": id })).await
}

async fn send(
    session: &ClientSession,
    target: WorkflowIdArgs,
    kind: &str,
    action: &str,
) -> anyhow::Result<()> {
    let key = session.key(target.prvkey.as_deref(), Signer::Member)?;
    session.send(kind, &key, json!({ "processgraphid": target.workflowid })).await?;
    report!(format!("Workflow {action}"), WorkflowID = target.workflowid);
    Ok(())
}

async fn list(session: &ClientSession, filter: WorkflowFilter, state: i64) -> anyhow::Result<()> {
    let key = session.key(filter.prvkey.as_deref(), Signer::Member)?;
    let message: Value = json!({ "colonyname": colony_name(None)?, "count": filter.count, "state": state });
    let graphs: Vec<objects::ProcessGraph> = session.request("getprocessgraphsmsg", &key, message).await?;
    if graphs.is_empty() && !session.json {
        report!(format!("No {} workflows found", state_text(state).to_lowercase()));
        return Ok(());
    }
    session.print_rows(&graphs, &["WORKFLOWID", "PROCESSES", "INITIATOR", "SUBMITTED", "ENDED"], |target| {
        vec![
            target.processgraphid.clone(),
            target.processids.len().to_string(),
            target.initiatorname.clone(),
            target.submissiontime.clone(),
            target.endtime.clone(),
        ]
    })
}
