//! `quorate etcd2`: runs one member with the flags, environment variables and configuration files of etcd
//! 0.4.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use quorate::Server;
use quorate::etcd2::wipe;
use quorate_api_etcd2::settings::{FlagValues, SYSTEM_FILE, log_settings, machine_config, page};
use quorate_command::process::{self, StopSignals};
use quorate_command::{logging, print};
use quorate_config::{Config, Mode, translate};
use quorate_server::settings::Notice;
use tracing::{error, info, warn};

/// Runs the command. `selection_notice` explains why this command was selected, if the binary's name decided
/// it.
pub fn main(arguments: &[String], selection_notice: Option<Notice>) -> ExitCode {
    let (arguments, prints_config) = translate::take_print_flag(arguments);
    let variables = process::variables().filter(|(name, _)| !translate::is_shared_variable(name));
    let values = match FlagValues::gather(&arguments, variables, Path::new(SYSTEM_FILE)) {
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
    let translated = machine_config(&values).map_err(|error| error.to_string()).and_then(|machine| {
        translate::etcd2(&machine, log_settings(&values)).map_err(|error| error.to_string())
    });
    let config = match translated.map(|config| translate::complete(config, "quorate etcd2", prints_config)) {
        Ok(Ok(config)) => config,
        Ok(Err(status)) => return status,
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
    if let Err(error) = logging::install(&config.log_settings()) {
        eprintln!("quorate etcd2: {error}");
        return Ok(ExitCode::FAILURE);
    }
    logging::log_notices(selection_notice.iter().chain(values.notices()));
    if let Some(dir) = config.data_dir.as_deref().filter(|_| values.bool("f") || values.bool("force")) {
        warn!("-force is set: removing the data in {}", dir.display());
        wipe(dir)?;
    }
    process::serve(async |signals| {
        let stop = Arc::default();
        let server = tokio::select! {
            started = quorate_config::launch(config, Mode::Etcd2, &stop) => started?,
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
