//! `quorate eventstore`: one node for clients of Event Store and KurrentDB, with the options of their servers.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use quorate::Server;
use quorate::eventstore::{self, Settings};
use quorate_api_eventstore::settings::{Command, EventStoreStartup, page, read};
use quorate_command::logging::{self, Format};
use quorate_command::process::{self, StopSignals};
use quorate_command::{memory, print};
use quorate_server::settings::{Notice, Severity};
use tracing::{error, info, warn};

/// Names by which the servers are called that this one stands in for.
pub const NAMES: [&str; 5] =
    ["eventstore", "EventStore.ClusterNode", "EventStore.ClusterNode.exe", "eventstored", "kurrentd"];
/// What the log has besides standard output.
const LOG_FILE: &str = "eventstore.log";

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    let read_file = |path: &str| match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {path}: {error}")),
    };
    let mut start = match read(arguments, process::variables(), &read_file) {
        Ok(Command::Help) => return print::text(&page()),
        Ok(Command::Version) => return print::line(&quorate_command::version::quorate_line()),
        Ok(Command::WhatIf(text)) => return print::text(&text),
        Ok(Command::Start(start)) => start,
        Err(problem) => {
            eprintln!("quorate eventstore: {problem}\nquorate eventstore --help explains the options");
            return ExitCode::from(2);
        }
    };
    match run(&mut start) {
        Ok(status) => status,
        Err(error) => {
            error!("the node stops: {}", print::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn install_log(start: &EventStoreStartup) -> anyhow::Result<()> {
    let mut outputs = vec!["stdout".to_owned()];
    if let Some(folder) = &start.log_dir {
        std::fs::create_dir_all(folder)
            .with_context(|| format!("--log: cannot create the folder {}", folder.display()))?;
        outputs.push(Path::new(folder).join(LOG_FILE).display().to_string());
    }
    logging::install(&logging::Settings {
        level: start.log_level,
        format: Format::Console,
        outputs,
        rotation: None,
    })
}

fn run(start: &mut EventStoreStartup) -> anyhow::Result<ExitCode> {
    if let Err(error) = install_log(start) {
        eprintln!("quorate eventstore: {}", print::error_chain(&error));
        return Ok(ExitCode::FAILURE);
    }
    start.settings.traces =
        quorate_server::settings::traces::from_environment().map_err(anyhow::Error::msg)?;
    for Notice { severity, text } in &start.notices {
        match severity {
            Severity::Info => info!("{text}"),
            Severity::Warning => warn!("{text}"),
        }
    }
    process::raise_open_files();
    memory::start_trimming();
    process::runtime()?.block_on(serve(&start.settings))
}

async fn serve(settings: &Settings) -> anyhow::Result<ExitCode> {
    let mut signals = StopSignals::install()?;
    let node = tokio::select! {
        started = eventstore::start(settings) => started?,
        signal = signals.next() => {
            info!("received {signal} before the node was part of a cluster; leaving");
            // Nothing was promised yet, and a thread that asks other nodes can't be told to stop.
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
        stopped = guide(&node, settings) => stopped,
        signal = signals.next() => {
            info!("received {signal}; stopping");
            return Ok(signals.stop_with(node.shutdown()).await);
        }
        () = settings.stop.notified() => return Ok(signals.stop_with(node.shutdown()).await),
    };
    signals.stop_with(node.shutdown()).await;
    if stopped.removed {
        warn!(
            "this node was removed: by an operator, by one that took its place, or by one that was started with \
             --force-new-cluster. With an empty --db it joins as a new one; keep the old folder until you have seen that the \
             cluster lacks nothing"
        );
        return Ok(ExitCode::SUCCESS);
    }
    error!("{stopped}");
    Ok(ExitCode::FAILURE)
}

/// Says what happens until the node stops by itself.
async fn guide(node: &Server, settings: &Settings) -> quorate::MemberStopped {
    if let Err(stopped) = node.ready().await {
        return stopped;
    }
    // Nobody is served before there are accounts to ask him by.
    let (handle, asks) = (node.handle(), settings.accounts.is_some());
    let mut visible = handle.visible();
    while asks && !handle.feed().auth_check().enabled {
        tokio::select! {
            Ok(()) = visible.changed() => {}
            stopped = node.stopped() => return stopped,
        }
    }
    info!("ready to serve client requests");
    process::notify_ready();
    // Harnesses wait for this word.
    let leads = || info!("IS LEADER... SPARTA!");
    if node.handle().status().is_leader {
        leads();
    }
    let leading = async {
        loop {
            node.became_leader().await;
            leads();
        }
    };
    tokio::select! {
        stopped = node.stopped() => stopped,
        () = leading => unreachable!("it goes on"),
    }
}
