//! Generators: workflows that start once enough has been packed for them.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony};
use quorate_colonies_wire::objects;
use serde_json::json;
use tracing::info;

use super::workflow::read_workflow;

/// Workflows that start once enough arguments have been packed for them.
#[derive(Debug, Args)]
pub struct Generator {
    #[command(flatten)]
    at: At,
    /// The key that signs, in place of that of the environment.
    #[arg(long, global = true)]
    prvkey: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add a generator.
    Add {
        /// Its name.
        #[arg(long)]
        name: String,
        /// A file with a list of specifications of functions.
        #[arg(long)]
        spec: PathBuf,
        /// So many arguments start a workflow.
        #[arg(long)]
        trigger: i64,
        /// Or so many seconds after the first.
        #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
        timeout: i64,
    },
    /// Give a generator an argument.
    Pack {
        #[command(flatten)]
        one: One,
        /// One argument for the generator's workflow.
        #[arg(long)]
        arg: String,
    },
    /// All generators.
    Ls {
        /// So many at most.
        #[arg(long, default_value_t = 100)]
        count: i64,
    },
    /// One generator.
    Get(One),
    /// Remove a generator.
    Remove(One),
}

#[derive(Debug, Args)]
struct One {
    /// Id of the generator.
    #[arg(long)]
    generatorid: String,
}

impl Generator {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        let key = session.key(self.prvkey.as_deref(), Signer::Member)?;
        match self.command {
            Command::Add { name, spec, trigger, timeout } => {
                let new = objects::Generator {
                    colonyname: colony(None)?,
                    name,
                    trigger,
                    timeout,
                    workflowspec: serde_json::to_string(&read_workflow(&spec)?)?,
                    ..objects::Generator::default()
                };
                let added: objects::Generator =
                    session.make("addgeneratormsg", &key, json!({ "generator": new })).await?;
                info!(GeneratorID = added.generatorid, "Generator added");
                Ok(())
            }
            Command::Pack { one, arg } => {
                let message = json!({ "generatorid": one.generatorid, "arg": arg });
                session.tell("packgeneratormsg", &key, message).await?;
                info!(GeneratorID = one.generatorid, "Packing arg to generator");
                Ok(())
            }
            Command::Ls { count } => {
                let message = json!({ "colonyname": colony(None)?, "count": count });
                let all: Vec<objects::Generator> = session.ask("getgeneratorsmsg", &key, message).await?;
                session.rows(&all, &["NAME", "TRIGGER", "PACKED", "LAST RUN", "GENERATORID"], |one| {
                    vec![
                        one.name.clone(),
                        one.trigger.to_string(),
                        one.queuesize.to_string(),
                        one.lastrun.clone(),
                        one.generatorid.clone(),
                    ]
                })
            }
            Command::Get(one) => {
                let message = json!({ "generatorid": one.generatorid });
                session.one(&session.ask::<objects::Generator>("getgeneratormsg", &key, message).await?)
            }
            Command::Remove(one) => {
                session.tell("removegeneratormsg", &key, json!({ "generatorid": one.generatorid })).await?;
                info!(GeneratorID = one.generatorid, "Generator removed");
                Ok(())
            }
        }
    }
}
