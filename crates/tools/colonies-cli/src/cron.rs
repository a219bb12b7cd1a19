//! Crons: workflows that start by the clock.

use std::path::PathBuf;

use anyhow::bail;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony};
use quorate_colonies_wire::objects;
use serde_json::json;
use tracing::info;

use super::workflow::read_workflow;

/// Workflows that start by the clock.
#[derive(Debug, Args)]
pub struct Cron {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add a cron.
    Add {
        /// Its name.
        #[arg(long)]
        name: String,
        /// A file with a list of specifications of functions.
        #[arg(long)]
        spec: PathBuf,
        /// Second, minute, hour, day of the month, month, day of the week.
        #[arg(long)]
        cron: Option<String>,
        /// Seconds between two runs.
        #[arg(long, allow_negative_numbers = true)]
        interval: Option<i64>,
        /// Some time within each interval.
        #[arg(long)]
        random: bool,
        /// Wait until the workflow before has ended.
        #[arg(long)]
        waitprevious: bool,
    },
    /// All crons.
    Ls {
        /// So many at most.
        #[arg(long, default_value_t = 100)]
        count: i64,
    },
    /// One cron.
    Get(One),
    /// Start its workflow now.
    Run(One),
    /// Remove a cron.
    Remove(One),
}

#[derive(Debug, Args)]
struct One {
    /// Id of the cron.
    #[arg(long)]
    cronid: String,
}

impl Cron {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        let key = session.key(None, Signer::Member)?;
        match self.command {
            Command::Add { name, spec, cron, interval, random, waitprevious } => {
                if cron.is_some() == interval.is_some_and(|interval| interval >= 0) {
                    bail!("when? Give either --cron or --interval");
                }
                let new = objects::Cron {
                    colonyname: colony(None)?,
                    name,
                    cronexpression: cron.unwrap_or_default(),
                    interval: interval.unwrap_or(-1),
                    random,
                    waitforprevprocessgraph: waitprevious,
                    workflowspec: serde_json::to_string(&read_workflow(&spec)?)?,
                    ..objects::Cron::default()
                };
                let added: objects::Cron = session.make("addcronmsg", &key, json!({ "cron": new })).await?;
                info!(CronID = added.cronid, NextRun = added.nextrun, "Cron added");
                Ok(())
            }
            Command::Ls { count } => {
                let message = json!({ "colonyname": colony(None)?, "count": count });
                let crons: Vec<objects::Cron> = session.ask("getcronsmsg", &key, message).await?;
                session.rows(&crons, &["NAME", "WHEN", "NEXT RUN", "LAST RUN", "CRONID"], |one| {
                    let when = if one.interval > 0 {
                        format!("every {} s", one.interval)
                    } else {
                        one.cronexpression.clone()
                    };
                    vec![one.name.clone(), when, one.nextrun.clone(), one.lastrun.clone(), one.cronid.clone()]
                })
            }
            Command::Get(one) => session.one(
                &session.ask::<objects::Cron>("getcronmsg", &key, json!({ "cronid": one.cronid })).await?,
            ),
            Command::Run(one) => {
                session.tell("runcronmsg", &key, json!({ "cronid": one.cronid })).await?;
                info!(CronID = one.cronid, "Running cron");
                Ok(())
            }
            Command::Remove(one) => {
                session.tell("removecronmsg", &key, json!({ "cronid": one.cronid })).await?;
                info!(CronID = one.cronid, "Cron removed");
                Ok(())
            }
        }
    }
}
