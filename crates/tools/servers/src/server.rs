//! `quorate server`: runs one member, configured by flags, environment variables or a file.

use std::process::ExitCode;

use quorate::Server;
use quorate_api_etcd3::settings::{self as flags, ParsedCommandLine, Settings};
use quorate_command::{logging, print, process, version};
use quorate_server::settings::Notice;
use tracing::{error, info};

use crate::snet;

/// Runs the command. `selection_notice` explains why this command was selected, if the binary's name decided
/// it.
pub fn main(arguments: &[String], selection_notice: Option<Notice>) -> ExitCode {
    let flag_values = match flags::read(arguments) {
        Ok(ParsedCommandLine::Help) => return print::text(&flags::page()),
        Ok(ParsedCommandLine::Values(values)) => values,
        Err(error) => {
            eprintln!("quorate server: {error}\n{}", flags::USAGE_HINT);
            return ExitCode::from(error.exit_status());
        }
    };
    if flag_values.bool("version") {
        return print::line(&version::text());
    }
    if let Some(file) = snet::config_path(&flag_values) {
        return snet::main(&file, &flag_values);
    }
    let settings = match Settings::gather(flag_values, process::variables()) {
        Ok(settings) => settings,
        Err(error) => {
            eprintln!("quorate server: {error}\n{}", flags::USAGE_HINT);
            return ExitCode::FAILURE;
        }
    };
    run(settings, selection_notice).unwrap_or_else(|error| {
        error!(fatal = true, "the member is stopping: {}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

fn run(settings: Settings, selection_notice: Option<Notice>) -> anyhow::Result<ExitCode> {
    if let Err(error) = logging::install(&settings.log) {
        eprintln!("quorate server: {error}");
        return Ok(ExitCode::FAILURE);
    }
    logging::log_notices(settings.notices.iter().chain(&selection_notice));
    let name = settings.config.name().to_owned();
    process::serve(async |signals| {
        if settings.lock_memory {
            process::lock_memory()?;
        }
        let config = match &settings.discovery {
            None => settings.config,
            Some(discovery) => tokio::select! {
                discovered = discovery.complete(settings.config) => discovered?,
                signal = signals.next() => {
                    info!("received {signal} during discovery of the initial members; stopping");
                    return Ok(ExitCode::SUCCESS);
                }
            },
        };
        let server = Server::start(config)?;
        info!(
            name,
            member = %server.member_id(),
            cluster = %server.cluster_id(),
            peers = ?server.peer_listen_addresses(),
            clients = ?server.client_addrs(),
            metrics = ?server.metrics_addrs(),
            "member started"
        );
        tokio::select! {
            ready = server.ready() => {
                ready?;
                info!("ready to serve client requests");
                process::notify_ready();
            }
            signal = signals.next() => {
                info!("received {signal} before a leader was known; stopping");
                return Ok(signals.stop_with(server.shutdown()).await);
            }
        }
        tokio::select! {
            signal = signals.next() => info!("received {signal}; stopping"),
            stopped = server.stopped() => {
                let status = process::report_stopped(&stopped);
                signals.stop_with(server.shutdown()).await;
                return Ok(status);
            }
        }
        let status = signals.stop_with(server.shutdown()).await;
        info!("stopped");
        Ok(status)
    })
}
