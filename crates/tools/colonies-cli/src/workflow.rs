//! Workflows: processes that wait for one another.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony, read_json, state_text};
use quorate_colonies_wire::normalize_json;
use quorate_colonies_wire::objects::{self, WorkflowSpec, state};
use serde_json::{Value, json};
use tracing::info;

use super::process::chosen;

/// Processes that wait for one another.
#[derive(Debug, Args)]
pub struct Workflow {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct Which {
    /// So many at most.
    #[arg(long, default_value_t = 20)]
    count: i64,
    /// The key that signs, in place of that of the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Args)]
struct One {
    /// Id of the workflow.
    #[arg(long)]
    workflowid: String,
    /// The key that signs, in place of that of the environment.
    #[arg(long)]
    prvkey: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a workflow: a file with a list of specifications of functions.
    Submit {
        /// A file with a list of specifications of functions.
        #[arg(long)]
        spec: PathBuf,
        /// Wait for its end.
        #[arg(long)]
        wait: bool,
        /// The key that signs, in place of that of the environment.
        #[arg(long)]
        prvkey: Option<String>,
    },
    /// Those that wait.
    Psw(Which),
    /// Those that run.
    Ps(Which),
    /// Those that succeeded.
    Pss(Which),
    /// Those that failed.
    Psf(Which),
    /// Those that were cancelled.
    Psc(Which),
    /// One workflow, with its processes.
    Get(One),
    /// End a workflow before its time.
    Cancel(One),
    /// Remove a workflow with its processes.
    Remove(One),
    /// Remove all workflows, or those in a state.
    Removeall {
        /// That of the colony's owner.
        #[arg(long)]
        prvkey: Option<String>,
        /// Only those that wait.
        #[arg(long)]
        waiting: bool,
        /// Only those that succeeded.
        #[arg(long)]
        successful: bool,
        /// Only those that failed.
        #[arg(long)]
        failed: bool,
        /// Only those that were cancelled.
        #[arg(long)]
        cancelled: bool,
    },
}

/// A workflow from a file: a list of functions, or an object that has one.
pub fn read_workflow(path: &Path) -> anyhow::Result<WorkflowSpec> {
    let value = normalize_json(read_json(path)?, &[]);
    let value = if value.is_array() { json!({ "functionspecs": value }) } else { value };
    let mut workflow: WorkflowSpec = serde_json::from_value(value)
        .with_context(|| format!("{} is no list of specifications of functions", path.display()))?;
    if workflow.functionspecs.is_empty() {
        anyhow::bail!(
            "{} has no functions; for a single one there is 'colonies function submit'",
            path.display()
        );
    }
    if workflow.colonyname.is_empty() {
        workflow.colonyname = colony(None)?;
    }
    Ok(workflow)
}

impl Workflow {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        match self.command {
            Command::Submit { spec, wait, prvkey } => {
                let key = session.key(prvkey.as_deref(), Signer::Member)?;
                let message = json!({ "spec": read_workflow(&spec)? });
                let mut graph: objects::ProcessGraph =
                    session.ask("submitworkflowspecmsg", &key, message).await?;
                info!(WorkflowID = graph.processgraphid, "Workflow submitted");
                while wait && graph.state < state::SUCCESS {
                    tokio::time::sleep(std::time::Duration::from_millis(250)).await;
                    graph = get(&session, &key, &graph.processgraphid).await?;
                }
                session.either(&graph, "")?;
                if wait && graph.state != state::SUCCESS {
                    anyhow::bail!("the workflow {}", state_text(graph.state).to_lowercase());
                }
                Ok(())
            }
            Command::Psw(which) => list(&session, which, state::WAITING).await,
            Command::Ps(which) => list(&session, which, state::RUNNING).await,
            Command::Pss(which) => list(&session, which, state::SUCCESS).await,
            Command::Psf(which) => list(&session, which, state::FAILED).await,
            Command::Psc(which) => list(&session, which, state::CANCELLED).await,
            Command::Get(one) => {
                let key = session.key(one.prvkey.as_deref(), Signer::Member)?;
                let graph = get(&session, &key, &one.workflowid).await?;
                if session.json {
                    return session.one(&graph);
                }
                let name = |id: &String| {
                    let node = graph.nodes.iter().find(|node| node.id == *id);
                    node.map(|node| node.data.label.clone()).unwrap_or_default()
                };
                info!(State = state_text(graph.state), ProcessBody = graph.submissiontime, "Workflow");
                let mut processes: Vec<objects::Process> = Vec::new();
                for id in &graph.processids {
                    processes.push(session.ask("getprocessmsg", &key, json!({ "processid": id })).await?);
                }
                session.rows(&processes, &["NODE", "FUNCTION", "STATE", "AFTER", "PROCESSID"], |process| {
                    vec![
                        process.spec.nodename.clone(),
                        process.spec.funcname.clone(),
                        state_text(process.state),
                        process.parents.iter().map(name).collect::<Vec<_>>().join(","),
                        process.processid.clone(),
                    ]
                })
            }
            Command::Cancel(one) => tell(&session, one, "cancelprocessgraphmsg", "cancelled").await,
            Command::Remove(one) => tell(&session, one, "removeprocessgraphmsg", "removed").await,
            Command::Removeall { prvkey, waiting, successful, failed, cancelled } => {
                let state = chosen(waiting, successful, failed, cancelled)?;
                let key = session.key(prvkey.as_deref(), Signer::Colony)?;
                let message = json!({ "colonyname": colony(None)?, "state": state });
                session.tell("removeallprocessgraphsmsg", &key, message).await?;
                info!("Workflows removed");
                Ok(())
            }
        }
    }
}

async fn get(
    session: &Session,
    key: &quorate_colonies_wire::PrivateKey,
    id: &str,
) -> anyhow::Result<objects::ProcessGraph> {
    session.ask("getprocessgraphmsg", key, json!({ "processgraphid": id })).await
}

async fn tell(session: &Session, one: One, kind: &str, done: &str) -> anyhow::Result<()> {
    let key = session.key(one.prvkey.as_deref(), Signer::Member)?;
    session.tell(kind, &key, json!({ "processgraphid": one.workflowid })).await?;
    info!(WorkflowID = one.workflowid, "Workflow {done}");
    Ok(())
}

async fn list(session: &Session, which: Which, state: i64) -> anyhow::Result<()> {
    let key = session.key(which.prvkey.as_deref(), Signer::Member)?;
    let message: Value = json!({ "colonyname": colony(None)?, "count": which.count, "state": state });
    let graphs: Vec<objects::ProcessGraph> = session.ask("getprocessgraphsmsg", &key, message).await?;
    session.rows(&graphs, &["WORKFLOWID", "PROCESSES", "INITIATOR", "SUBMITTED", "ENDED"], |one| {
        vec![
            one.processgraphid.clone(),
            one.processids.len().to_string(),
            one.initiatorname.clone(),
            one.submissiontime.clone(),
            one.endtime.clone(),
        ]
    })
}
