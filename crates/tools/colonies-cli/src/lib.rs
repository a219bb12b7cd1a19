//! `quorate colonies`, also run when the binary is invoked as `colonies`: the Colonies server and client
//! commands.
//!
//! Commands and flags match the Colonies CLI. Status messages go to standard error in its format.
//! Requested data goes to standard output as tables, or as JSON with `--json`.

#![forbid(unsafe_code)]

mod blueprint;
mod channel;
mod cluster;
mod colony;
mod console;
mod cron;
mod demo;
mod executor;
mod files;
mod generator;
mod log;
mod monitor;
mod process;
mod security;
mod server;
mod workflow;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorate_colonies_client::session::{self, GlobalOptions};
use quorate_command::command_line;
use quorate_command::logging::{self, Format};
use quorate_command::print;
use quorate_command::process as os_process;
use quorate_command::version;
use tracing::error;
use tracing::level_filters::LevelFilter;

pub use demo::DemoColony;

/// Run Colonies servers, and manage colonies, executors and processes.
#[derive(Debug, Parser)]
// As in the original, a flag may be repeated, and its last value counts.
#[command(name = "colonies", bin_name = "colonies", args_override_self = true)]
#[command(
    after_help = "Unless flags override them, the server address and the credentials come from the environment: \
         COLONIES_SERVER_HOST, COLONIES_SERVER_PORT, COLONIES_TLS, COLONIES_COLONY_NAME, COLONIES_PRVKEY, \
         COLONIES_COLONY_PRVKEY, COLONIES_SERVER_PRVKEY."
)]
pub struct ColoniesArgs {
    #[command(flatten)]
    options: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(subcommand)]
    Server(Box<server::ServerCommand>),
    Cluster(cluster::ClusterArgs),
    Colony(colony::ColonyArgs),
    User(colony::UserArgs),
    Location(colony::LocationArgs),
    Executor(executor::ExecutorArgs),
    Function(Box<executor::FunctionArgs>),
    Process(process::ProcessArgs),
    Attribute(process::AttributeArgs),
    Log(log::LogArgs),
    Channel(channel::ChannelArgs),
    Workflow(workflow::WorkflowArgs),
    Cron(cron::CronArgs),
    Generator(generator::GeneratorArgs),
    Fs(files::FsArgs),
    Blueprint(blueprint::BlueprintArgs),
    Monitor(monitor::MonitorArgs),
    // The tutorials use the name that this command had in earlier versions of Colonies.
    #[command(subcommand, alias = "key")]
    Security(security::SecurityCommand),
    #[command(subcommand)]
    Database(security::DatabaseCommand),
    /// Show the settings that commands read from the environment.
    Config,
    /// Print the version.
    Version,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    let ColoniesArgs { options, command } = match command_line::parse::<ColoniesArgs>("colonies", arguments) {
        Ok(colonies) => colonies,
        Err(status) => return status,
    };
    let verbose = options.verbose || session::variable("COLONIES_VERBOSE").as_deref() == Some("true");
    let level = if verbose { LevelFilter::DEBUG } else { LevelFilter::INFO };
    let result = match command {
        Command::Server(server) => match *server {
            server::ServerCommand::Start(start) => return run_server(*start, &options, level),
            other => run(Command::Server(Box::new(other)), &options, level),
        },
        command => run(command, &options, level),
    };
    match result {
        Ok(status) => status,
        Err(error) => {
            console::write_status("error", &print::error_chain(&error), Vec::new());
            ExitCode::FAILURE
        }
    }
}

fn run_server(start: server::StartArgs, options: &GlobalOptions, level: LevelFilter) -> ExitCode {
    let log = logging::stderr_settings(level, Format::Console);
    start.run(options, log.clone()).unwrap_or_else(|error| {
        // This fails if the server got far enough to install its own log.
        let _ = logging::install(&server::with_terminal_format(log));
        error!("{}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

fn run(command: Command, options: &GlobalOptions, level: LevelFilter) -> anyhow::Result<ExitCode> {
    logging::install(&logging::stderr_settings(level, Format::Elapsed))?;
    let result = os_process::runtime()?.block_on(async {
        match command {
            Command::Server(server) => server.run(options).await,
            Command::Cluster(cluster) => cluster.run(options).await,
            Command::Colony(colony) => colony.run(options).await,
            Command::User(user) => user.run(options).await,
            Command::Location(location) => location.run(options).await,
            Command::Executor(executor) => executor.run(options).await,
            Command::Function(function) => function.run(options).await,
            Command::Process(process) => process.run(options).await,
            Command::Attribute(attribute) => attribute.run(options).await,
            Command::Log(log) => log.run(options).await,
            Command::Channel(channel) => channel.run(options).await,
            Command::Workflow(workflow) => workflow.run(options).await,
            Command::Cron(cron) => cron.run(options).await,
            Command::Generator(generator) => generator.run(options).await,
            Command::Fs(files) => files.run(options).await,
            Command::Blueprint(blueprint) => blueprint.run(options).await,
            Command::Monitor(monitor) => monitor.run(options).await,
            Command::Security(security) => security.run(options),
            Command::Database(database) => database.run(),
            Command::Config => security::print_config(options),
            Command::Version => {
                let version = serde_json::json!({ "version": env!("CARGO_PKG_VERSION") });
                session::print_json_or_text(options.json, &version, version::quorate_line() + "\n")
            }
        }
    });
    result.map(|()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        ColoniesArgs::command().debug_assert();
        let repeated = "colonies server start --port 1 --port 2 --insecure --insecure";
        ColoniesArgs::try_parse_from(repeated.split(' ')).expect("flags may be repeated");
    }

    #[test]
    fn every_option_has_help_text() {
        let mut commands = vec![ColoniesArgs::command()];
        while let Some(command) = commands.pop() {
            for option in command.get_arguments().filter(|option| !option.is_hide_set()) {
                assert!(
                    option.get_help().is_some(),
                    "option {} of {} has no help text",
                    option.get_id(),
                    command.get_name()
                );
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn existing_colonies_command_lines_are_accepted() {
        for line in [
            "colonies server start --port 50080 --relayport 25100 --etcdname server1 --etcdhost localhost \
             --etcdclientport 23100 --etcdpeerport 24100 --initial-cluster \
             server1=localhost:24100:25100:50080,server2=localhost:24101:25101:50081 --etcddatadir /tmp/etcd --insecure",
            "colonies cluster info --host localhost --port 50080 --insecure",
            "colonies colony add --name dev --colonyid 47",
            "colonies executor add --name e --type cli --approve --json",
            "colonies function exec --func sleep --args 100 --targettype cli --wait --out",
            "colonies process pss --count 10 --json",
            "colonies process get -p 12 --out",
            "colonies workflow submit --spec w.json",
            "colonies cron add --name c --cron '0/5' --spec w.json --waitprevious",
            "colonies log get --processid 12 --follow",
            "colonies process psw --port -1",
        ] {
            let parsed = ColoniesArgs::try_parse_from(line.split_whitespace());
            assert!(parsed.is_ok(), "{line}: {}", parsed.expect_err("parsing failed"));
        }
    }
}
