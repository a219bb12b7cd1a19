//! Starts a machine of an etcd 0.4 cluster: finds out whose data folder it has, and which cluster it is to join.

use std::net::TcpListener;
use std::path::Path;

use quorate_member::{JoinConfig, ListenAddress};
use quorate_net::listener::ListenError;
use quorate_server::data_dir::{DataDirError, refuse};
use quorate_server::marker::{self, ETCD2_PROTOCOL, Marker, MarkerError};
use quorate_server::ports::listen_config;
use quorate_server::server::{self, Composition, Server, SharedApis};
use quorate_server::tls;
use quorate_server::traces::Exporter;

use super::config::{Config, ConfigError, Plan};
use super::discovery::{Discovery, DiscoveryError, Found};
use super::machines::Machine;
use super::ports::MachinePorts;

/// Where every member of ours keeps its log, in its data folder.
const LOG_FOLDER: &str = "wal";

/// Why a machine did not start. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("-peer-addr {url}: {source}")]
    Tls { url: String, source: quorate_tls::TlsError },
    #[error(transparent)]
    Marker(#[from] MarkerError),
    #[error(
        "the data folder {folder} is of 'quorate {found}', not of 'quorate etcd2': point -data-dir at another one"
    )]
    OtherProtocol { folder: String, found: String },
    #[error(transparent)]
    Etcd(#[from] DataDirError),
    #[error("cannot connect to existing cluster: {last}")]
    CannotConnect { last: String },
    #[error(
        "the new leader, must register itself to discovery service as required: {0}; or name machines with -peers"
    )]
    Discovery(#[from] DiscoveryError),
    #[error(transparent)]
    Server(Box<server::StartError>),
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
}

impl From<server::StartError> for StartError {
    fn from(error: server::StartError) -> Self {
        match error {
            server::StartError::Member(quorate_member::StartError::NoPeers { last_error }) => {
                Self::CannotConnect { last }
            }
            error => Self::Server(Box::new(error)),
        }
    }
}

/// Starts a machine: checks its settings, finds its cluster, opens its data, binds its ports. A machine that starts for the
/// first time blocks until its cluster knows it; with data it returns before a leader is known.
pub fn start(config: &Config, shared: SharedApis) -> Result<Server, StartError> {
    let plan = config.check()?;
    let tls_failed = |url: &str, source| StartError::Tls { url: url.to_owned(), source };
    let client_tls = tls::client(&plan.server).map_err(|source| tls_failed(&plan.client_url, source))?;
    let peer_tls = tls::peers(&plan.server).map_err(|source| tls_failed(&plan.peer_url, source))?;
    let remembered = marked(&config.data_dir)?;
    check_free(&plan)?;
    let connector = peer_tls.connector.clone();
    let mut member = plan.server.member(peer_tls);
    let is_new = !quorate_member::has_data(&member).map_err(server::StartError::from)?;
    let (mut peers, discovery) = discover(&plan, is_new)?;
    if !is_new {
        peers.extend(remembered);
    }
    if !peers.is_empty() {
        let attempts = u32::try_from(config.join_attempts).unwrap_or(u32::MAX);
        member.join = Some(JoinConfig {
            // Whether there is room for its vote is the leader's business.
            auto_promote: false,
            timeout: config.join_interval.saturating_mul(attempts),
            rejoin_if_removed: true,
            ..JoinConfig::new(peers.iter().cloned())
        });
    }
    let ports =
        MachinePorts::new(Machine { plan: plan.clone(), peers, tls: connector, discovery }, is_new, shared);
    member.peer_http = Some(ports.peer_http());
    let mut listen = listen_config(&plan.server, client_tls.as_ref(), &ports.clients);
    listen.local = ports.local.clone();
    let exporter = Exporter::of(&plan.server)?;
    let composition =
        Composition { plan: plan.server, member, listen, shows: Box::new(ports), exporter, shared };
    Ok(Server::compose(composition)?)
}

/// Checks whose data folder it is, and marks a new one. Returns the peers that are remembered there.
fn marked(folder: &Path) -> Result<Vec<String>, StartError> {
    let other = |found| Err(StartError::OtherProtocol { folder: folder.display().to_string(), found });
    if let Some(marker) = Marker::read(folder)? {
        return if marker.protocol == ETCD2_PROTOCOL { Ok(marker.peers) } else { other(marker.protocol) };
    }
    refuse(folder, ETCD2_PROTOCOL)?;
    // Ours has its marker before its data.
    if folder.join(LOG_FOLDER).is_dir() {
        return other("server".to_owned());
    }
    Marker::new(ETCD2_PROTOCOL).write(folder)?;
    Ok(Vec::new())
}

/// Removes what a machine of ours left in its data folder, so that the next start is its first.
pub fn wipe(folder: &Path) -> Result<(), StartError> {
    marked(folder)?;
    let failed = |source| StartError::Io { what: format!("clearing {}", folder.display()), source };
    for entry in std::fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        // Whoever runs on this folder holds the lock: it stays, and so it is noticed.
        // The marker stays, too: where this is cut short, what is left is still known for what it is.
        if name == quorate_member::LOCK_FILE || name == tls::MADE_FOLDER || name == marker::FILE {
            continue;
        }
        let path = entry.path();
        if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) }
            .map_err(failed)?;
    }
    Ok(())
}

/// A port that is taken has to be known before the cluster knows this machine.
fn check_free(plan: &Plan) -> Result<(), StartError> {
    let console = plan.server.console.as_ref().map(|console| ListenAddress::Tcp(console.addr));
    for place in plan.server.listen_client.places.iter().map(|(place, _)| place).chain(&console) {
        if let ListenAddress::Tcp(addr) = place {
            let taken = |error| server::StartError::from(ListenError::Bind { place: place.clone(), error });
            TcpListener::bind(addr).map_err(taken)?;
        }
    }
    Ok(())
}

/// The peers to join through: those that a discovery service knows, and those that were named.
fn discover(plan: &Plan, is_new: bool) -> Result<(Vec<String>, Option<Discovery>), StartError> {
    let named = plan.peers.clone();
    let Some(url) = &plan.config.discovery else { return Ok((named, None)) };
    let discovery = match Discovery::new(url, &plan.config.name, &plan.peer_url) {
        Ok(discovery) => discovery,
        Err(error) if named.is_empty() && is_new => return Err(error.into()),
        Err(error) => {
            tracing::warn!(%error, "going on without discovery");
            return Ok((named, None));
        }
    };
    if !is_new {
        return Ok((named, Some(discovery)));
    }
    match on_own_thread(discovery.find())? {
        Ok(Found::First) => Ok((named, Some(discovery))),
        Ok(Found::Peers(peers)) => Ok((peers.into_iter().chain(named).collect(), Some(discovery))),
        Err(error) if named.is_empty() => Err(error.into()),
        Err(error) => {
            tracing::warn!(%error, "going on with -peers alone");
            Ok((named, Some(discovery)))
        }
    }
}

/// Waits for `work` on a thread with a runtime of its own: the caller may be inside one.
fn on_own_thread<T: Send>(work: impl Future<Output = T> + Send) -> Result<T, StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| StartError::Io { what: "discovery".to_owned(), source })?;
    Ok(std::thread::scope(|scope| {
        let working = scope.spawn(|| {
            let outcome = runtime.block_on(work);
            runtime.shutdown_background();
            outcome
        });
        working.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }))
}
