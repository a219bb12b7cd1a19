//! `quorate etcd2`: one machine of a cluster, with the command line, the variables and the files of etcd 0.4.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use quorate::Server;
use quorate::etcd2::{self, Config, wipe};
use quorate_api_etcd2::settings::{SYSTEM_FILE, FlagValues, log_settings, machine_config, page};
use quorate_command::process::{self, StopSignals};
use quorate_command::{logging, print};
use quorate_server::settings::Notice;
use tracing::{error, info, warn};

/// Runs the command. `chosen` says why it runs, where the program's name decided.
pub fn main(arguments: &[String], chosen: Option<Notice>) -> ExitCode {
    let values = match FlagValues::gather(arguments, process::variables(), Path::new(SYSTEM_FILE)) {
        Ok(values) => values,
        // As etcd 0.4: the page, then what is wrong.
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
    values.deprecation_warnings().iter().for_each(|older| eprintln!("{older}"));
    let config = match machine_config(&values) {
        Ok(config) => config,
        Err(error) => {
            eprintln!("quorate etcd2: {error}\nRun 'quorate etcd2 -help' for the flags.");
            return ExitCode::FAILURE;
        }
    };
    run(&values, &config, chosen).unwrap_or_else(|error| {
        error!("the machine stops: {}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

fn run(values: &FlagValues, config: &Config, chosen: Option<Notice>) -> anyhow::Result<ExitCode> {
    if let Err(error) = logging::install(&log_settings(values)) {
        eprintln!("quorate etcd2: {error}");
        return Ok(ExitCode::FAILURE);
    }
    logging::log_notices(chosen.iter().chain(values.notices()));
    let traces = quorate_server::settings::traces::from_environment().map_err(anyhow::Error::msg)?;
    if values.bool("f") || values.bool("force") {
        warn!("starting afresh, as asked: what {} holds is removed", config.data_dir.display());
        wipe(&config.data_dir)?;
    }
    process::serve(async |signals| {
        let machine = Config { traces, ..config.clone() };
        let starting = tokio::task::spawn_blocking(move || etcd2::start(&machine));
        let server = tokio::select! {
            started = starting => started.context("starting the machine")??,
            signal = signals.next() => {
                info!("received {signal} before the machine was part of a cluster; leaving");
                // Nothing was promised yet, and the thread that waits for the peers can't be told to stop.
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
        info!("this machine was removed from its cluster; started again, it joins as a new one");
        return Ok(ExitCode::SUCCESS);
    }
    error!("{stopped}");
    Ok(ExitCode::FAILURE)
}
