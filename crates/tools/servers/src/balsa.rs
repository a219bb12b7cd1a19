//! `quorate balsa`: runs one node of a balsa cluster, configured by environment variables.

use std::process::ExitCode;
use std::sync::Arc;

use quorate_api_balsa::settings::BalsaEnvironment;
use quorate_command::logging::{self, Format};
use quorate_command::{print, process, version};
use quorate_config::{Config, Mode, translate};
use tracing::{error, info};

pub const USAGE: &str = "Run one node of a balsa cluster. The node is configured by these environment variables:

  HTTP_SERVER_PORT    client port (required)
  RAFT_SERVER_PORT    peer port (required)
  RAFT_NODE_ID        node name, unique within the cluster (required)
  RAFT_VOLUME_DIR     data directory (required)

With only these set, a node without data bootstraps and leads its own cluster until it is joined to another:
  curl \"http://localhost:8000/join?nodeId=n2&raftPort=9001\"

  HTTP_BIND_ADDR      IP address to listen on for clients (default 127.0.0.1)
  HTTP_ADVERTISE_ADDR host advertised to clients (default: the bind address)
  RAFT_BIND_ADDR      IP address to listen on for peers (default 127.0.0.1)
  RAFT_ADVERTISE_ADDR host advertised to peers (default: the bind address)
  RAFT_JOIN           comma-separated raft addresses (host:port) of a running cluster; a node without data
                      sends its join request to these
  RAFT_BOOTSTRAP      true: bootstrap a cluster (default without RAFT_JOIN); false: only join one
  RAFT_FORCE_NEW_CLUSTER  true: after a permanent loss of quorum, remove all other nodes and continue with this
                      node's data; set it for one start only
  RAFT_VOTER          with RAFT_JOIN: false keeps the node a learner (default true)
  RAFT_CLOSED         true: reject join requests from nodes and merge requests from other clusters; /join then
                      requires HTTP_TOKEN (default false). See docs/tls.md on restricting access to the raft port
  KEY_PREFIX          prefix under which etcd clients see the keys (default balsa/; may be empty)
  HTTP_TOKEN          token that requests must send as 'Authorization: Bearer TOKEN' or in the token parameter;
                      setting it disables the etcd API
  HTTP_CERT_FILE, HTTP_KEY_FILE   enable TLS on the client port
  HTTP_CA_FILE                    require client certificates signed by this CA
  RAFT_CERT_FILE, RAFT_KEY_FILE, RAFT_CA_FILE   enable mutual TLS between nodes
  RAFT_SNAPSHOT_ENTRIES    number of log entries between snapshots (default 100000)
  RAFT_LOG_RETAINED_BYTES  amount of log retained for lagging nodes (default 16777216)
  LOG_LEVEL           debug, info, warn or error; does not affect raft's own log lines (default error)
  CONSOLE_ADDR        same as --console; true selects the default address

Flags:
  --console [[HOST:]PORT]  serve the web console, using the client port's TLS settings and token
                           (default 127.0.0.1:2384)
  --print-config           print the equivalent file for 'quorate start' instead of starting
  --help, --version
";

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    let (arguments, prints_config) = translate::take_print_flag(arguments);
    let words: Vec<&str> = arguments.iter().flat_map(|argument| argument.splitn(2, '=')).collect();
    let console = match words[..] {
        [] => None,
        ["--console"] => Some("true"),
        ["--console", address] => Some(address),
        ["-h" | "-help" | "--help", ..] => return print::text(USAGE),
        ["-version" | "--version", ..] => return print::line(&version::text()),
        _ => {
            let command_line = arguments.join(" ");
            eprintln!(
                "quorate balsa: unknown arguments {command_line:?}: this command is configured by \
                 environment variables, see --help"
            );
            return ExitCode::from(2);
        }
    };
    let variable = |name: &str| {
        console.filter(|_| name == "CONSOLE_ADDR").map(Into::into).or_else(|| std::env::var_os(name))
    };
    let BalsaEnvironment { settings, log_level } = match BalsaEnvironment::read(variable) {
        Ok(environment) => environment,
        Err(problems) => {
            for problem in problems {
                eprintln!("quorate balsa: {problem}");
            }
            eprintln!("Run 'quorate balsa --help' for the list of variables.");
            return ExitCode::FAILURE;
        }
    };
    let config = translate::balsa(&settings, logging::stderr_settings(log_level, Format::Console));
    let config = match translate::complete(config, "quorate balsa", prints_config) {
        Ok(config) => config,
        Err(status) => return status,
    };
    run(&config).unwrap_or_else(|error| {
        eprintln!("quorate balsa: {}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

fn run(config: &Config) -> anyhow::Result<ExitCode> {
    logging::install(&config.log_settings())?;
    process::serve(async |signals| {
        // Startup may block for a while on a join request to other nodes, so a signal must be able to
        // interrupt it.
        let stop = Arc::default();
        let node = tokio::select! {
            started = quorate_config::launch(config, Mode::Balsa, &stop) => started?,
            signal = signals.next() => {
                info!("received {signal} before the node had started");
                // Exit without joining the thread, which may be blocked on other nodes.
                std::process::exit(0);
            }
        };
        info!(http = ?node.client_addrs(), "node started");
        process::notify_ready();
        let running = async {
            match node.ready().await {
                Ok(()) => node.stopped().await,
                Err(stopped) => stopped,
            }
        };
        let stopped = tokio::select! {
            stopped = running => stopped,
            signal = signals.next() => {
                info!("received {signal}; stopping");
                return Ok(signals.stop_with(node.shutdown()).await);
            }
        };
        signals.stop_with(node.shutdown()).await;
        if stopped.removed {
            let name = &config.name;
            eprintln!("{name} was removed from its cluster. To rejoin, start it with an empty volume.");
            return Ok(ExitCode::SUCCESS);
        }
        error!("the node stopped: {}", stopped.reason);
        Ok(ExitCode::FAILURE)
    })
}
