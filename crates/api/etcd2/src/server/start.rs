//! Starts a machine of an etcd 0.4 cluster: checks who owns the data directory and determines which cluster
//! to join.

use std::net::TcpListener;
use std::path::Path;

use quorate_member::{JoinConfig, ListenAddress};
use quorate_net::listener::ListenError;
use quorate_server::config::ServerConfig;
use quorate_server::data_dir::{DataDirError, reject_etcd_data};
use quorate_server::marker::{self, ETCD2_PROTOCOL, MarkerError, ProtocolMarker};
use quorate_server::ports::listen_config;
use quorate_server::server::{self, Server, ServerParts, SharedApis};
use quorate_server::tls;
use quorate_server::traces::TraceExporter;

use super::config::{Config, ConfigError, MachineOptions, ValidatedMachineConfig};
use super::discovery::{DiscoveryAction, DiscoveryClient, DiscoveryError};
use super::machines::MachineContext;
use super::ports::MachinePorts;

/// The subdirectory of the data directory in which every Quorate member stores its log.
const WAL_DIR: &str = "wal";

/// The reason why a machine failed to start. Nothing is left running after such an error.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The TLS configuration for `url` cannot be built.
    #[error("-peer-addr {url}: {source}")]
    Tls { url: String, source: quorate_tls::TlsError },
    /// The data directory's marker file cannot be read or written.
    #[error(transparent)]
    Marker(#[from] MarkerError),
    /// The data directory belongs to another `quorate` subcommand.
    #[error(
        "the data directory {dir} belongs to 'quorate {protocol}', not to 'quorate etcd2'; point \
         -data-dir at another directory"
    )]
    OtherProtocol { dir: String, protocol: String },
    /// The data directory contains etcd's own data, which must be migrated first.
    #[error(transparent)]
    Etcd(#[from] DataDirError),
    /// None of the peers could be reached.
    #[error("cannot connect to existing cluster: {last_error}")]
    CannotConnect { last_error: String },
    /// Discovery failed, and no peers are configured.
    #[error(
        "the new leader, must register itself to discovery service as required: {0}; or list existing \
         machines with -peers"
    )]
    Discovery(#[from] DiscoveryError),
    /// The underlying server failed to start.
    #[error(transparent)]
    Server(Box<server::StartError>),
    /// A local I/O operation failed.
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
}

impl From<server::StartError> for StartError {
    fn from(error: server::StartError) -> Self {
        match error {
            server::StartError::Member(quorate_member::StartError::NoPeers { last_error }) => {
                Self::CannotConnect { last_error }
            }
            error => Self::Server(Box::new(error)),
        }
    }
}

/// Starts a machine: validates the configuration, finds its cluster, opens its data and binds its ports.
///
/// On its first start, the call blocks until the cluster lists the machine. If the machine has data, it
/// returns before a leader is known.
///
/// # Errors
/// - [`StartError::CannotConnect`], [`StartError::Discovery`]: the cluster could not be reached. Check the
///   peers or the discovery URL and retry.
/// - Any other error: fix the setting, directory or port named in the message and call it again.
pub fn start(config: &Config, shared: SharedApis) -> Result<Server, StartError> {
    start_validated(config.check()?, shared)
}

/// Like [`start`], with the settings that every server has given separately.
pub fn start_machine(
    server: &ServerConfig,
    options: MachineOptions,
    shared: SharedApis,
) -> Result<Server, StartError> {
    start_validated(ValidatedMachineConfig::new(server, options)?, shared)
}

fn start_validated(validated: ValidatedMachineConfig, shared: SharedApis) -> Result<Server, StartError> {
    let tls_error = |url: &str, source| StartError::Tls { url: url.to_owned(), source };
    let client_tls =
        tls::client_acceptor(&validated.server).map_err(|source| tls_error(&validated.client_url, source))?;
    let peer_tls =
        tls::peer_tls(&validated.server).map_err(|source| tls_error(&validated.peer_url, source))?;
    let stored_peers = claim_data_dir(&validated.data_dir)?;
    check_ports_free(&validated)?;
    let mut member = validated.server.member_config(peer_tls);
    let is_new = !quorate_member::has_data(&member).map_err(server::StartError::from)?;
    let (mut peers, discovery) = discover(&validated, is_new)?;
    if !is_new {
        peers.extend(stored_peers);
    }
    if !peers.is_empty() && !member.force_new_cluster {
        member.join = Some(JoinConfig {
            // Join as a standby. The leader decides whether the active size allows another voter.
            auto_promote: false,
            timeout: validated.config.join_timeout,
            rejoin_if_removed: true,
            ..JoinConfig::new(peers.iter().cloned())
        });
    }
    let ports = MachinePorts::new(MachineContext { validated: validated.clone(), discovery }, is_new, shared);
    member.peer_http = Some(ports.peer_http());
    let mut listen = listen_config(&validated.server, client_tls.as_ref(), &ports.clients);
    listen.local = ports.local.clone();
    let exporter = TraceExporter::from_config(&validated.server)?;
    let parts = ServerParts {
        validated: validated.server,
        member,
        listen,
        api_binder: Box::new(ports),
        exporter,
        shared,
    };
    Ok(Server::compose(parts)?)
}

/// Checks who owns the data directory, and marks it if it is new. Returns the peers stored in the marker.
fn claim_data_dir(dir: &Path) -> Result<Vec<String>, StartError> {
    let other_protocol =
        |protocol| Err(StartError::OtherProtocol { dir: dir.display().to_string(), protocol });
    if let Some(marker) = ProtocolMarker::read(dir)? {
        return if marker.protocol == ETCD2_PROTOCOL {
            Ok(marker.peers)
        } else {
            other_protocol(marker.protocol)
        };
    }
    reject_etcd_data(dir, ETCD2_PROTOCOL)?;
    // `quorate etcd2` writes its marker before any data, so a log without a marker belongs to
    // `quorate server`.
    if dir.join(WAL_DIR).is_dir() {
        return other_protocol("server".to_owned());
    }
    ProtocolMarker::new(ETCD2_PROTOCOL).write(dir)?;
    Ok(Vec::new())
}

/// Deletes a machine's data from its data directory, so that its next start is a first start.
///
/// # Errors
/// - [`StartError::OtherProtocol`], [`StartError::Etcd`], [`StartError::Marker`]: the directory is not known
///   to belong to `quorate etcd2`, and nothing was deleted. Check the path.
/// - [`StartError::Server`]: a running machine uses the directory, or its format is that of another version.
///   Nothing was deleted.
/// - [`StartError::Io`]: some files may remain. Fix the cause and call it again.
pub fn wipe(dir: &Path) -> Result<(), StartError> {
    quorate_member::check_data_format(dir, None).map_err(|error| server::StartError::Member(error.into()))?;
    claim_data_dir(dir)?;
    let _lock = quorate_member::lock_dir(dir).map_err(server::StartError::Member)?;
    let io_error = |source| StartError::Io { what: format!("clearing {}", dir.display()), source };
    for entry in std::fs::read_dir(dir).map_err(io_error)? {
        let entry = entry.map_err(io_error)?;
        let name = entry.file_name();
        // Keep the lock file, so that a process still running on this directory is detected. Keep the marker,
        // so that the directory is still recognized if the wipe is interrupted.
        if name == quorate_member::LOCK_FILE
            || name == tls::GENERATED_CERTS_DIR
            || name == marker::MARKER_FILE
        {
            continue;
        }
        let path = entry.path();
        if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) }
            .map_err(io_error)?;
    }
    Ok(())
}

/// Checks that the client and console ports are free. A port conflict must be detected before the machine
/// joins the cluster.
fn check_ports_free(validated: &ValidatedMachineConfig) -> Result<(), StartError> {
    let console = validated.server.console.as_ref().map(|console| ListenAddress::Tcp(console.addr));
    for address in validated.server.listen_client.addresses.iter().map(|(address, _)| address).chain(&console)
    {
        if let ListenAddress::Tcp(addr) = address {
            let bind_error =
                |error| server::StartError::from(ListenError::Bind { address: address.clone(), error });
            TcpListener::bind(addr).map_err(bind_error)?;
        }
    }
    Ok(())
}

/// Returns the peers to join through, both discovered and configured, and the discovery client if there is
/// one.
fn discover(
    validated: &ValidatedMachineConfig,
    is_new: bool,
) -> Result<(Vec<String>, Option<DiscoveryClient>), StartError> {
    let configured = validated.peers.clone();
    let Some(url) = &validated.config.discovery else { return Ok((configured, None)) };
    let discovery = match DiscoveryClient::new(url, &validated.name, &validated.peer_url) {
        Ok(discovery) => discovery,
        Err(error) if configured.is_empty() && is_new => return Err(error.into()),
        Err(error) => {
            tracing::warn!(%error, "continuing without discovery");
            return Ok((configured, None));
        }
    };
    if !is_new {
        return Ok((configured, Some(discovery)));
    }
    match block_on_thread(discovery.discover())? {
        Ok(DiscoveryAction::Bootstrap) => Ok((configured, Some(discovery))),
        Ok(DiscoveryAction::Join(peers)) => {
            Ok((peers.into_iter().chain(configured).collect(), Some(discovery)))
        }
        Err(error) if configured.is_empty() => Err(error.into()),
        Err(error) => {
            tracing::warn!(%error, "discovery failed; continuing with -peers only");
            Ok((configured, Some(discovery)))
        }
    }
}

/// Runs `work` to completion on a separate thread with its own runtime, because the caller may already be
/// inside a runtime.
fn block_on_thread<T: Send>(work: impl Future<Output = T> + Send) -> Result<T, StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| StartError::Io { what: "discovery".to_owned(), source })?;
    Ok(std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let result = runtime.block_on(work);
            runtime.shutdown_background();
            result
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_of_a_running_machine_is_not_wiped() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        claim_data_dir(dir.path()).expect("an empty directory can be claimed");
        let data = dir.path().join("data");
        std::fs::write(&data, "x").expect("the file can be written");
        let _lock = quorate_member::lock_dir(dir.path()).expect("nobody else has the lock");
        assert!(matches!(wipe(dir.path()), Err(StartError::Server(_))));
        assert!(data.exists());
    }
}
