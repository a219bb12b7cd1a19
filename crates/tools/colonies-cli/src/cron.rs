//! `colonies cron`: manages workflows that start on a schedule.

use std::path::PathBuf;

use anyhow::bail;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name,
};
use quorate_colonies_wire::objects;
use serde_json::json;

use super::workflow::read_workflow;
use crate::console::report;

/// Manage workflows that start on a schedule.
#[derive(Debug, Args)]
pub struct CronArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add a cron.
    Add {
        /// Cron name.
        #[arg(long)]
        name: String,
        /// Path to a file with a list of function specifications.
        #[arg(long)]
        spec: PathBuf,
        /// Cron expression: second, minute, hour, day of the month, month, day of the week.
        #[arg(long)]
        cron: Option<String>,
        /// Seconds between runs.
        #[arg(long, allow_negative_numbers = true)]
        interval: Option<i64>,
        /// Run at a random time within each interval.
        #[arg(long)]
        random: bool,
        /// Wait until the previous workflow has finished.
        #[arg(long)]
        waitprevious: bool,
    },
    /// List crons.
    Ls {
        /// Maximum number of crons.
        #[arg(long, default_value_t = 100)]
        count: i64,
    },
    /// Show a cron.
    Get(CronIdArg),
    /// Start a cron's workflow immediately.
    Run(CronIdArg),
    /// Remove a cron.
    #[command(alias = "delete")]
    Remove(CronIdArg),
}

#[derive(Debug, Args)]
struct CronIdArg {
    /// Cron ID.
    #[arg(long)]
    cronid: String,
}

impl CronArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        let key = session.key(None, Signer::Member)?;
        match self.command {
            Command::Add { name, spec, cron, interval, random, waitprevious } => {
                if cron.is_some() == interval.is_some_and(|interval| interval >= 0) {
                    bail!("specify exactly one of --cron and --interval");
                }
                let new = objects::Cron {
                    colonyname: colony_name(None)?,
                    name,
                    cronexpression: cron.unwrap_or_default(),
                    interval: interval.unwrap_or(-1),
                    random,
                    waitforprevprocessgraph: waitprevious,
                    workflowspec: serde_json::to_string(&read_workflow(&spec)?)?,
                    ..objects::Cron::default()
                };
                let added: objects::Cron = session.create("addcronmsg", &key, json!({ "cron": new })).await?;
                report!("Cron added", CronID = added.cronid);
                Ok(())
            }
            Command::Ls { count } => {
                let message = json!({ "colonyname": colony_name(None)?, "count": count });
                let crons: Vec<objects::Cron> = session.request("getcronsmsg", &key, message).await?;
                session.print_rows(&crons, &["NAME", "WHEN", "NEXT RUN", "LAST RUN", "CRONID"], |item| {
                    let when = if item.interval > 0 {
                        format!("every {} s", item.interval)
                    } else {
                        item.cronexpression.clone()
                    };
                    vec![
                        item.name.clone(),
                        when,
                        item.nextrun.clone(),
                        item.lastrun.clone(),
                        item.cronid.clone(),
                    ]
                })
            }
            Command::Get(item) => session.print_object(
                &session
                    .request::<objects::Cron>("getcronmsg", &key, json!({ "cronid": item.cronid }))
                    .await?,
            ),
            Command::Run(item) => {
                session.send("runcronmsg", &key, json!({ "cronid": item.cronid })).await?;
                report!("Running cron", CronID = item.cronid);
                Ok(())
            }
            Command::Remove(item) => {
                session.send("removecronmsg", &key, json!({ "cronid": item.cronid })).await?;
                report!("Removing cron", CronId = item.cronid);
                Ok(())
            }
        }
    }
}
