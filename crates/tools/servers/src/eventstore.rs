//! `quorate eventstore`: runs one node for Event Store and KurrentDB clients, and accepts the options of
//! those servers.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use quorate::Server;
use quorate::eventstore::{self, Settings};
use quorate_api_eventstore::server::is_live;
use quorate_api_eventstore::settings::{Command, EventStoreStartup, Installation, page, read};
use quorate_command::logging::{self, Format, LogRotation};
use quorate_command::process::{self, StopSignals};
use quorate_command::{memory, print};
use quorate_server::settings::{Notice, Severity};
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
    let mut startup = match read(arguments, process::variables(), &installation, &read_file) {
        Ok(Command::Help) => return print::text(&page()),
        Ok(Command::Version) => return print::line(&quorate_command::version::quorate_line()),
        Ok(Command::WhatIf(text)) => return print::text(&text),
        Ok(Command::HealthCheck(address)) => return check_health(&address),
        Ok(Command::Start(startup)) => startup,
        Err(problem) => {
            eprintln!("quorate eventstore: {problem}\nRun 'quorate eventstore --help' for the options.");
            return ExitCode::from(2);
        }
    };
    match run(&mut startup) {
        Ok(status) => status,
        Err(error) => {
            error!("the node is stopping: {}", print::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

/// Runs the container image's health check, for which the image has neither a shell nor curl.
fn check_health(address: &str) -> ExitCode {
    match process::runtime().map(|runtime| runtime.block_on(is_live(address))) {
        Ok(true) => ExitCode::SUCCESS,
        _ => {
            eprintln!("quorate eventstore: the node at {address} is not live");
            ExitCode::FAILURE
        }
    }
}

fn install_log(startup: &EventStoreStartup) -> anyhow::Result<()> {
    let mut outputs = vec!["stdout".to_owned()];
    if let Some(dir) = &startup.log_dir {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("--log: cannot create the directory {}", dir.display()))?;
        outputs.push(Path::new(dir).join(LOG_FILE).display().to_string());
    }
    logging::install(&logging::Settings {
        level: startup.log_level,
        format: if startup.logs_json { Format::Json } else { Format::Console },
        outputs,
        rotation: Some(LogRotation::by_size(startup.log_file_bytes_max, startup.log_files_max)),
    })
}

fn run(startup: &mut EventStoreStartup) -> anyhow::Result<ExitCode> {
    if let Err(error) = install_log(startup) {
        eprintln!("quorate eventstore: {}", print::error_chain(&error));
        return Ok(ExitCode::FAILURE);
    }
    startup.settings.traces =
        quorate_server::settings::traces::from_environment().map_err(anyhow::Error::msg)?;
    for Notice { severity, text } in &startup.notices {
        match severity {
            Severity::Info => info!("{text}"),
            Severity::Warning => warn!("{text}"),
        }
    }
    process::raise_open_file_limit();
    memory::start_trimming();
    process::runtime()?.block_on(serve(&startup.settings))
}

async fn serve(settings: &Settings) -> anyhow::Result<ExitCode> {
    let mut signals = StopSignals::install_for_server()?;
    let node = tokio::select! {
        started = eventstore::start(settings) => started?,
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
        stopped = report_progress(&node, settings) => stopped,
        signal = signals.next() => {
            info!("received {signal}; stopping");
            return Ok(signals.stop_with(node.shutdown()).await);
        }
        () = settings.stop.notified() => return Ok(signals.stop_with(node.shutdown()).await),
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
async fn report_progress(node: &Server, settings: &Settings) -> quorate::MemberStopped {
    if let Err(stopped) = node.ready().await {
        return stopped;
    }
    // Clients are not served until the accounts needed to authenticate them exist.
    let (handle, requires_auth) = (node.handle(), settings.accounts.is_some());
    let mut visible = handle.visible();
    while requires_auth && !handle.feed().auth_check().enabled {
        tokio::select! {
            Ok(()) = visible.changed() => {}
            stopped = node.stopped() => return stopped,
        }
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
