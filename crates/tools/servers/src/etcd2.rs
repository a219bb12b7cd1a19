//! `quorate etcd2`: runs one member with the flags, environment variables and configuration files of etcd
//! 0.4.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use quorate::Server;
use quorate::etcd2::{self, Config, wipe};
use quorate_api_etcd2::settings::{FlagValues, SYSTEM_FILE, log_settings, machine_config, page};
use quorate_command::process::{self, StopSignals};
use quorate_command::{logging, print};
use quorate_server::settings::Notice;
use tracing::{error, info, warn};

/// Runs the command. `selection_notice` explains why this command was selected, if the binary's name decided
/// it.
pub fn main(arguments: &[String], selection_notice: Option<Notice>) -> ExitCode {
    let values = match FlagValues::gather(arguments, process::variables(), Path::new(SYSTEM_FILE)) {
        Ok(values) => values,
        // Like etcd 0.4, print the usage first and then the error.
        Err(error) => {
            eprintln!("{}\n{error}", page());
            return ExitCode::FAILURE;
        }
    };
    if values.bool("help") || values.bool("h") {
        return print::text(&page());
    }
    if values.bool("version") {
        return print::line(&quorate_command::version::text());
    }
    values.deprecation_warnings().iter().for_each(|deprecation| eprintln!("{deprecation}"));
    let config = match machine_config(&values) {
        Ok(config) => config,
        Err(error) => {
            eprintln!("quorate etcd2: {error}\nRun 'quorate etcd2 -help' for the flags.");
            return ExitCode::FAILURE;
        }
    };
    run(&values, &config, selection_notice).unwrap_or_else(|error| {
        error!("the machine is stopping: {}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

fn run(values: &FlagValues, config: &Config, selection_notice: Option<Notice>) -> anyhow::Result<ExitCode> {
    if let Err(error) = logging::install(&log_settings(values)) {
        eprintln!("quorate etcd2: {error}");
        return Ok(ExitCode::FAILURE);
    }
    logging::log_notices(selection_notice.iter().chain(values.notices()));
    let traces = quorate_server::settings::traces::from_environment().map_err(anyhow::Error::msg)?;
    if values.bool("f") || values.bool("force") {
        warn!("-force is set: removing the data in {}", config.data_dir.display());
        wipe(&config.data_dir)?;
    }
    process::serve(async |signals| {
        let machine = Config { traces, ..config.clone() };
        let starting = tokio::task::spawn_blocking(move || etcd2::start(&machine));
        let server = tokio::select! {
            started = starting => started.context("cannot start the machine")??,
            signal = signals.next() => {
                info!("received {signal} before the machine joined a cluster; exiting");
                // Nothing has been acknowledged yet, and the thread that waits for the peers cannot be
                // cancelled.
                std::process::exit(0);
            }
        };
        info!(
            name = config.name,
            member = %server.member_id(),
            cluster = %server.cluster_id(),
            peers = ?server.peer_listen_addresses(),
            clients = ?server.client_addrs(),
            "machine started"
        );
        serve(server, signals).await
    })
}

async fn serve(server: Server, signals: &mut StopSignals) -> anyhow::Result<ExitCode> {
    let running = async {
        if let Err(stopped) = server.ready().await {
            return stopped;
        }
        info!("ready to serve client requests");
        process::notify_ready();
        server.stopped().await
    };
    let stopped = tokio::select! {
        stopped = running => stopped,
        signal = signals.next() => {
            info!("received {signal}; stopping");
            let status = signals.stop_with(server.shutdown()).await;
            info!("stopped");
            return Ok(status);
        }
    };
    signals.stop_with(server.shutdown()).await;
    if stopped.removed {
        info!("this machine was removed from its cluster; if restarted, it joins as a new machine");
        return Ok(ExitCode::SUCCESS);
    }
    error!("{stopped}");
    Ok(ExitCode::FAILURE)
}
