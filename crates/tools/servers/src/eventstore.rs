//! `quorate eventstore`: runs one node for Event Store and KurrentDB clients, and accepts the options of
//! those servers.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use quorate::Server;
use quorate_api_eventstore::server::is_live;
use quorate_api_eventstore::settings::{Command, EventStoreStartup, Installation, page, read};
use quorate_command::logging::{self, Format, LogRotation};
use quorate_command::print;
use quorate_command::process::{self, StopSignals};
use quorate_config::{Config, Mode, translate};
use tokio::sync::Notify;
use tracing::{error, info, warn};

/// The executable names of the servers that this command replaces.
pub const NAMES: [&str; 6] = [
    "eventstore",
    "KurrentDB",
    "EventStore.ClusterNode",
    "EventStore.ClusterNode.exe",
    "eventstored",
    "kurrentd",
];
/// The name of the log file that is written in addition to standard output.
const LOG_FILE: &str = "eventstore.log";

/// Returns whether the binary was invoked under the name of one of the original servers.
fn has_original_name() -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name().is_some_and(|name| NAMES.iter().any(|original| name == *original))
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    let installation = Installation::detect(has_original_name());
    let read_file = |path: &str| match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {path}: {error}")),
    };
    let (arguments, prints_config) = translate::take_print_flag(arguments);
    let startup = match read(&arguments, process::variables(), &installation, &read_file) {
        Ok(Command::Help) => return print::text(&page()),
        Ok(Command::Version) => return print::line(&quorate_command::version::quorate_line()),
        Ok(Command::WhatIf(text)) => return print::text(&text),
        Ok(Command::HealthCheck(urls)) => return check_health(&urls),
        Ok(Command::Start(startup)) => startup,
        Err(problem) => {
            eprintln!("quorate eventstore: {problem}\nRun 'quorate eventstore --help' for the options.");
            return ExitCode::from(2);
        }
    };
    let EventStoreStartup {
        settings,
        log_level,
        log_dir,
        logs_json,
        log_file_bytes_max,
        log_files_max,
        notices,
    } = &*startup;
    let log_file = log_dir.as_ref().map(|dir| dir.join(LOG_FILE).display().to_string());
    let log = logging::Settings {
        level: *log_level,
        format: if *logs_json { Format::Json } else { Format::Console },
        outputs: std::iter::once("stdout".to_owned()).chain(log_file).collect(),
        rotation: Some(LogRotation::by_size(*log_file_bytes_max, *log_files_max)),
    };
    let translated = translate::eventstore(settings, log);
    let config =
        match translated.map(|config| translate::complete(config, "quorate eventstore", prints_config)) {
            Ok(Ok(config)) => config,
            Ok(Err(status)) => return status,
            Err(error) => {
                eprintln!("quorate eventstore: {error}");
                return ExitCode::FAILURE;
            }
        };
    if let Err(error) = install_log(&config, log_dir.as_deref()) {
        eprintln!("quorate eventstore: {}", print::error_chain(&error));
        return ExitCode::FAILURE;
    }
    logging::log_notices(notices);
    process::serve(async |signals| serve(&config, signals).await).unwrap_or_else(|error| {
        error!("the node is stopping: {}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

/// Runs the container image's health check, for which the image has neither a shell nor curl.
fn check_health(urls: &[String]) -> ExitCode {
    match process::runtime().map(|runtime| runtime.block_on(is_live(urls))) {
        Ok(true) => ExitCode::SUCCESS,
        _ => {
            eprintln!("quorate eventstore: the node at {} is not live", urls[0]);
            ExitCode::FAILURE
        }
    }
}

fn install_log(config: &Config, log_dir: Option<&Path>) -> anyhow::Result<()> {
    if let Some(dir) = log_dir {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("--log: cannot create the directory {}", dir.display()))?;
    }
    logging::install(&config.log_settings())
}

async fn serve(config: &Config, signals: &mut StopSignals) -> anyhow::Result<ExitCode> {
    let stop = Arc::new(Notify::new());
    let node = tokio::select! {
        started = quorate_config::launch(config, Mode::EventStore, &stop) => started?,
        signal = signals.next() => {
            info!("received {signal} before the node joined a cluster; exiting");
            // Nothing has been acknowledged yet, and the thread that contacts the other nodes cannot be
            // cancelled.
            std::process::exit(0);
        }
    };
    info!(
        member = %node.member_id(),
        cluster = %node.cluster_id(),
        http = ?node.client_addrs(),
        nodes = ?node.peer_addrs(),
        "node started"
    );
    let stopped = tokio::select! {
        stopped = report_progress(&node, config) => stopped,
        signal = signals.next() => {
            info!("received {signal}; stopping");
            return Ok(signals.stop_with(node.shutdown()).await);
        }
        () = stop.notified() => return Ok(signals.stop_with(node.shutdown()).await),
    };
    signals.stop_with(node.shutdown()).await;
    if stopped.removed {
        warn!(
            "this node was removed from the cluster by an operator, by a node that replaced it, or by a \
             node started with --force-new-cluster. With an empty --db it joins as a new node; keep the \
             old directory until you have verified that the cluster has all data"
        );
        return Ok(ExitCode::SUCCESS);
    }
    error!("{stopped}");
    Ok(ExitCode::FAILURE)
}

/// Logs readiness and leadership changes until the node stops on its own.
async fn report_progress(node: &Server, config: &Config) -> quorate::MemberStopped {
    // Without Colonies, this fails only if the node has stopped.
    if quorate_config::ready(config, node).await.is_err() {
        return node.stopped().await;
    }
    info!("ready to serve client requests");
    process::notify_ready();
    // Test harnesses wait for this exact log line.
    let log_leadership = || info!("IS LEADER... SPARTA!");
    if node.handle().status().is_leader {
        log_leadership();
    }
    let leading = async {
        loop {
            node.became_leader().await;
            log_leadership();
        }
    };
    tokio::select! {
        stopped = node.stopped() => stopped,
        () = leading => unreachable!("the leadership loop never ends"),
    }
}
