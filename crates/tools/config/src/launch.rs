//! Starts a member from its configuration.

use std::io::Write as _;
use std::sync::Arc;

use anyhow::Context as _;
use quorate::colonies::{self, HistoryBacklog};
use quorate::{SHARED_APIS, Server};
use quorate_api_balsa::{ConsoleSink, NullSink};
use quorate_colonies_postgres::history;
use quorate_server::config::{Mode, ServerConfig};
use quorate_server::data_dir::reject_etcd_data;
use tokio::sync::Notify;

use crate::settings::{Api, Config};
use crate::value::Secret;

/// Opens the data directory, binds the ports and starts the member. Returns before a leader is known, but may
/// wait indefinitely for the other members of a cluster that is being discovered.
///
/// `mode` is the command that runs the member. `stop` is notified when an operator asks the member through an API to shut down.
///
/// # Errors
/// The data directory cannot be used, a port cannot be bound, or the member cannot join its cluster. Nothing is
/// left running.
pub async fn launch(config: &Config, mode: Mode, stop: &Arc<Notify>) -> anyhow::Result<Server> {
    let primary = *config.port_apis().first().context("no API is enabled")?;
    if config.storage.lock_memory {
        quorate_command::process::lock_memory()?;
    }
    let server = config.server_config(mode, stop);
    if primary == Api::EventStore {
        let options = config.eventstore_options(stop);
        return Ok(Server(quorate_api_eventstore::server::start_node(server, &options, SHARED_APIS).await?));
    }
    let (config, stop) = (config.clone(), Arc::clone(stop));
    let starting = tokio::task::spawn_blocking(move || start_blocking(&config, primary, server, &stop));
    starting.await.context("the startup thread exited unexpectedly")?
}

fn start_blocking(
    config: &Config,
    primary: Api,
    server: ServerConfig,
    stop: &Arc<Notify>,
) -> anyhow::Result<Server> {
    Ok(match primary {
        Api::Etcd3 => Server::start(config.etcd3_config(server))?,
        Api::Etcd2 if config.etcd2.machine.enabled => {
            Server(quorate_api_etcd2::server::start_machine(&server, config.machine_options(), SHARED_APIS)?)
        }
        Api::Balsa => {
            let options = quorate_api_balsa::server::NodeOptions {
                key_prefix: config.balsa.key_prefix.clone(),
                token: config.balsa.token.as_ref().map(Secret::reveal),
                serves_etcd3: config.balsa.serve_etcd3,
                is_first_node: config.balsa.first_node,
                sink: if config.balsa.print_events { Arc::new(Terminal) } else { Arc::new(NullSink) },
            };
            Server(quorate_api_balsa::server::start_node(server, options, SHARED_APIS)?)
        }
        _ => {
            config.data_dir.as_deref().map(|dir| reject_etcd_data(dir, "start")).transpose()?;
            let port = config.api_port(primary, stop);
            Server(quorate_server::server::Server::start_with_api(&server, port, SHARED_APIS)?)
        }
    })
}

/// Waits until every API of the member can serve requests, and starts the work that depends on that.
///
/// # Errors
/// The member stopped, in which case the error is a [`quorate::MemberStopped`], or the cluster rejected the
/// settings of Colonies.
pub async fn ready(config: &Config, server: &Server) -> anyhow::Result<()> {
    server.ready().await?;
    if config.serves(Api::Colonies) {
        match colonies::bootstrap_cluster(server, &config.colonies_policy()).await {
            Err(colonies::NotReadyError::Stopped(stopped)) => return Err(stopped.into()),
            result => result?,
        }
        if let Some(target) = config.history_target() {
            tokio::spawn(history::export_loop(HistoryBacklog::new(server.handle()), target));
        }
    }
    // Event Store's own accounts are created in the background.
    let (handle, awaits_accounts) = (server.handle(), config.eventstore.admin_password.is_some());
    let mut visible = handle.visible();
    while awaits_accounts && !handle.feed().auth_check().enabled {
        tokio::select! {
            Ok(()) = visible.changed() => {}
            stopped = server.stopped() => return Err(stopped.into()),
        }
    }
    Ok(())
}

/// Writes balsa's console output to stdout and stderr. Write errors are ignored, because they must not stop the
/// member.
struct Terminal;

impl ConsoleSink for Terminal {
    fn out(&self, line: &str) {
        let _ = writeln!(std::io::stdout().lock(), "{line}");
    }

    fn log(&self, line: &str) {
        let _ = writeln!(std::io::stderr().lock(), "{line}");
    }
}
