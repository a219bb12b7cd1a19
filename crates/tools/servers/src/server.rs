//! `quorate server`: runs one member, configured by flags, environment variables or a file.

use std::process::ExitCode;
use std::sync::Arc;

use quorate::InitialState;
use quorate::discovery::Discovery;
use quorate_api_etcd3::settings::{self as flags, ParsedCommandLine, Settings};
use quorate_command::{logging, print, process, version};
use quorate_config::{Config, Mode, translate};
use quorate_server::settings::Notice;
use tracing::{error, info};

use crate::snet;

/// Runs the command. `selection_notice` explains why this command was selected, if the binary's name decided
/// it.
pub fn main(arguments: &[String], selection_notice: Option<Notice>) -> ExitCode {
    let (arguments, prints_config) = translate::take_print_flag(arguments);
    let flag_values = match flags::read(&arguments) {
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
        if prints_config {
            eprintln!(
                "quorate server: {} cannot translate the configuration of snet-daemon",
                translate::PRINT_FLAG
            );
            return ExitCode::from(2);
        }
        return snet::main(&file, &flag_values);
    }
    let variables = process::variables().filter(|(name, _)| !translate::is_shared_variable(name));
    let settings = match Settings::gather(flag_values, variables) {
        Ok(settings) => settings,
        Err(error) => {
            eprintln!("quorate server: {error}\n{}", flags::USAGE_HINT);
            return ExitCode::FAILURE;
        }
    };
    let Settings { config, discovery, log, lock_memory, notices } = settings;
    let mut native = translate::etcd3(config.clone(), log);
    native.storage.lock_memory = lock_memory;
    if prints_config && discovery.is_some() {
        // The file has no discovery settings, so on an empty directory it would bootstrap a cluster of one.
        native.cluster.state = InitialState::Existing;
    }
    let native = match translate::complete(native, "quorate server", prints_config) {
        Ok(native) => native,
        Err(status) => return status,
    };
    if let Err(error) = logging::install(&native.log_settings()) {
        eprintln!("quorate server: {error}");
        return ExitCode::FAILURE;
    }
    logging::log_notices(notices.iter().chain(&selection_notice));
    run(native, discovery.map(|discovery| (discovery, config))).unwrap_or_else(|error| {
        error!(fatal = true, "the member is stopping: {}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

/// Runs the member. `discovery` is the method that finds its cluster, with the settings that it completes.
fn run(mut config: Config, discovery: Option<(Discovery, quorate::Config)>) -> anyhow::Result<ExitCode> {
    process::serve(async |signals| {
        if let Some((discovery, settings)) = discovery {
            let discovered = tokio::select! {
                discovered = discovery.complete(settings) => discovered?,
                signal = signals.next() => {
                    info!("received {signal} during discovery of the initial members; stopping");
                    return Ok(ExitCode::SUCCESS);
                }
            };
            let Config { cluster, peer, .. } = translate::etcd3(discovered, config.log_settings());
            (config.cluster, config.peer) = (cluster, peer);
        }
        let server = quorate_config::launch(&config, Mode::Server, &Arc::default()).await?;
        info!(
            name = config.name,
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
