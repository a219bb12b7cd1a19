//! `colonies generator`: manages workflows that start once enough arguments have been packed.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name,
};
use quorate_colonies_wire::objects;
use serde_json::json;

use super::workflow::read_workflow;
use crate::console::report;

/// Manage generators, which start a workflow once enough arguments have been packed.
#[derive(Debug, Args)]
pub struct GeneratorArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    /// Ignored, as in Colonies: a colony is selected by its name.
    #[arg(long = "colonyid", global = true, hide = true)]
    _colony_id: Option<String>,
    /// Private key to sign with; overrides the environment.
    #[arg(long, global = true)]
    prvkey: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add a generator.
    Add {
        /// Generator name.
        #[arg(long)]
        name: String,
        /// Path to a file with a list of function specifications.
        #[arg(long)]
        spec: PathBuf,
        /// Number of packed arguments that starts a workflow.
        #[arg(long)]
        trigger: i64,
        /// Also start a workflow this many seconds after the first argument was packed.
        #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
        timeout: i64,
    },
    /// Add an argument to a generator.
    Pack {
        #[command(flatten)]
        generator: GeneratorIdArg,
        /// Argument for the generator's workflow.
        #[arg(long)]
        arg: String,
    },
    /// List generators.
    Ls {
        /// Maximum number of generators.
        #[arg(long, default_value_t = 100)]
        count: i64,
    },
    /// Show a generator.
    Get(GeneratorIdArg),
    /// Remove a generator.
    Remove(GeneratorIdArg),
}

#[derive(Debug, Args)]
struct GeneratorIdArg {
    /// Generator ID.
    #[arg(long)]
    generatorid: String,
}

impl GeneratorArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        let key = session.key(self.prvkey.as_deref(), Signer::Member)?;
        match self.command {
            Command::Add { name, spec, trigger, timeout } => {
                let new = objects::Generator {
                    colonyname: colony_name(None)?,
                    name,
                    trigger,
                    timeout,
                    workflowspec: serde_json::to_string(&read_workflow(&spec)?)?,
                    ..objects::Generator::default()
                };
                let added: objects::Generator =
                    session.create("addgeneratormsg", &key, json!({ "generator": new })).await?;
                report!(
                    "Generator added",
                    GeneratorID = added.generatorid,
                    GeneratorName = added.name,
                    Timeout = timeout,
                    Trigger = trigger
                );
                Ok(())
            }
            Command::Pack { generator, arg } => {
                let message = json!({ "generatorid": generator.generatorid, "arg": arg });
                session.send("packgeneratormsg", &key, message).await?;
                report!("Packing arg to generator", Arg = arg, GeneratorID = generator.generatorid);
                Ok(())
            }
            Command::Ls { count } => {
                let message = json!({ "colonyname": colony_name(None)?, "count": count });
                let all: Vec<objects::Generator> = session.request("getgeneratorsmsg", &key, message).await?;
                session.print_rows(
                    &all,
                    &["NAME", "TRIGGER", "PACKED", "LAST RUN", "GENERATORID"],
                    |generator| {
                        vec![
                            generator.name.clone(),
                            generator.trigger.to_string(),
                            generator.queuesize.to_string(),
                            generator.lastrun.clone(),
                            generator.generatorid.clone(),
                        ]
                    },
                )
            }
            Command::Get(generator) => {
                let message = json!({ "generatorid": generator.generatorid });
                session.print_object(
                    &session.request::<objects::Generator>("getgeneratormsg", &key, message).await?,
                )
            }
            Command::Remove(generator) => {
                session
                    .send("removegeneratormsg", &key, json!({ "generatorid": generator.generatorid }))
                    .await?;
                report!("Removing generator", GeneratorID = generator.generatorid);
                Ok(())
            }
        }
    }
}
