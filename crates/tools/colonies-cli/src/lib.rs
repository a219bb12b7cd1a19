//! `quorate colonies`, and the binary called `colonies`: servers of Colonies, and everything that is asked of them.
//!
//! Commands and flags are those that people and scripts know. What is told goes to standard error in lines as `INFO[0000] ...`,
//! what is asked for to standard output, as tables or with `--json`.

#![forbid(unsafe_code)]

mod blueprint;
mod channel;
mod cluster;
mod colony;
mod cron;
mod executor;
mod files;
mod generator;
mod log;
mod monitor;
mod process;
mod security;
mod server;
mod trial;
mod workflow;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorate_colonies_client::session::{self, Ways};
use quorate_command::command_line;
use quorate_command::logging::{self, Format};
use quorate_command::print;
use quorate_command::process as own;
use quorate_command::version;
use tracing::error;
use tracing::level_filters::LevelFilter;

pub use trial::Trial;

/// Run servers of Colonies, and look after colonies, their executors and what these run.
#[derive(Debug, Parser)]
#[command(name = "colonies", bin_name = "colonies")]
#[command(
    after_help = "Who asks, and whom, comes from the environment where no flag says so: COLONIES_SERVER_HOST, COLONIES_SERVER_PORT, \
    COLONIES_TLS, COLONIES_COLONY_NAME, COLONIES_PRVKEY, COLONIES_COLONY_PRVKEY, COLONIES_SERVER_PRVKEY."
)]
pub struct Colonies {
    #[command(flatten)]
    ways: Ways,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(subcommand)]
    Server(Box<server::Server>),
    Cluster(cluster::Cluster),
    Colony(colony::Colony),
    User(colony::User),
    Location(colony::Location),
    Executor(executor::Executor),
    Function(Box<executor::Function>),
    Process(process::Process),
    Attribute(process::Attribute),
    Log(log::Log),
    Channel(channel::Channel),
    Workflow(workflow::Workflow),
    Cron(cron::Cron),
    Generator(generator::Generator),
    Fs(files::Fs),
    Blueprint(blueprint::Blueprint),
    Monitor(monitor::Monitor),
    #[command(subcommand)]
    Security(security::Security),
    #[command(subcommand)]
    Database(security::Database),
    /// What commands take from the environment.
    Config,
    /// The version of this program.
    Version,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    let Colonies { ways, command } = match command_line::parse::<Colonies>("colonies", arguments) {
        Ok(colonies) => colonies,
        Err(status) => return status,
    };
    let verbose = ways.verbose || session::variable("COLONIES_VERBOSE").as_deref() == Some("true");
    let settings = logging::Settings {
        level: if verbose { LevelFilter::DEBUG } else { LevelFilter::INFO },
        format: Format::Elapsed,
        outputs: vec!["stderr".to_owned()],
        rotation: None,
    };
    if let Err(error) = logging::install(&settings) {
        eprintln!("colonies: {error}");
        return ExitCode::FAILURE;
    }
    match run(command, &ways) {
        Ok(status) => status,
        Err(error) => {
            error!("{}", print::causes(&error));
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command, ways: &Ways) -> anyhow::Result<ExitCode> {
    if let Command::Server(server) = command {
        return match *server {
            server::Server::Start(start) => start.run(ways),
            other => own::runtime()?.block_on(other.run(ways)).map(|()| ExitCode::SUCCESS),
        };
    }
    let done = own::runtime()?.block_on(async {
        match command {
            Command::Server(_) => unreachable!("taken before"),
            Command::Cluster(cluster) => cluster.run(ways).await,
            Command::Colony(colony) => colony.run(ways).await,
            Command::User(user) => user.run(ways).await,
            Command::Location(location) => location.run(ways).await,
            Command::Executor(executor) => executor.run(ways).await,
            Command::Function(function) => function.run(ways).await,
            Command::Process(process) => process.run(ways).await,
            Command::Attribute(attribute) => attribute.run(ways).await,
            Command::Log(log) => log.run(ways).await,
            Command::Channel(channel) => channel.run(ways).await,
            Command::Workflow(workflow) => workflow.run(ways).await,
            Command::Cron(cron) => cron.run(ways).await,
            Command::Generator(generator) => generator.run(ways).await,
            Command::Fs(files) => files.run(ways).await,
            Command::Blueprint(blueprint) => blueprint.run(ways).await,
            Command::Monitor(monitor) => monitor.run(ways).await,
            Command::Security(security) => security.run(ways),
            Command::Database(database) => database.run(),
            Command::Config => security::config(ways),
            Command::Version => {
                let version = serde_json::json!({ "version": env!("CARGO_PKG_VERSION") });
                session::either(ways.json, &version, version::own() + "\n")
            }
        }
    });
    done.map(|()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_definition_of_the_command_line_is_sound() {
        Colonies::command().debug_assert();
    }

    #[test]
    fn help_says_what_each_option_is() {
        let mut commands = vec![Colonies::command()];
        while let Some(command) = commands.pop() {
            for option in command.get_arguments().filter(|option| !option.is_hide_set()) {
                assert!(option.get_help().is_some(), "{} of {}", option.get_id(), command.get_name());
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn command_lines_as_people_have_them_are_understood() {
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
            let parsed = Colonies::try_parse_from(line.split_whitespace());
            assert!(parsed.is_ok(), "{line}: {}", parsed.expect_err("refused"));
        }
    }
}
