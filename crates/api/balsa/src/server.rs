//! A balsa node: a member that serves the balsa API on its HTTP port and either bootstraps its own cluster or
//! asks to join an existing one.
//!
//! The node is an ordinary [`Server`] with the balsa API and a console that prints cluster events for the
//! operator.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_api_etcd3::server::default_apis;
use quorate_member::{JoinConfig, MemberHandle, Observer, RunningMember, observer};
use quorate_net::listener::{Api, ApiSet};
use quorate_replica::joining::JoinPolicy;
use quorate_server::config::ServerConfig;
use quorate_server::data_dir::reject_etcd_data;
use quorate_server::ports::{ApiPort, PortServices, listen_config};
use quorate_server::server::{Server, ServerParts, SharedApis, StartError};
use quorate_server::tls;
use quorate_server::traces::TraceExporter;
use quorate_server::validation::{ConfigError, ValidatedConfig};
use quorate_tls::TlsSettings;

use crate::{BalsaApi, BalsaConsole, ConsoleSink};

/// The maximum number of events queued for the console.
const QUEUED_EVENTS_MAX: usize = 4096;
/// The maximum number of learners in a cluster. Nodes that join concurrently are all learners at first.
const LEARNERS_MAX: usize = 16;
/// How long a node retries its join request while no peer responds.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The file in the volume that holds the token that distinguishes this bootstrap from any other.
const TOKEN_FILE: &str = "bootstrap-token";

/// The settings of a balsa node. [`Settings::new`] provides the defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's name, which must be unique in the cluster.
    pub node_id: String,
    /// The data directory.
    pub volume_dir: PathBuf,
    /// The address to listen on for HTTP clients.
    pub http_addr: SocketAddr,
    /// The `host:port` advertised to clients.
    pub http_advertise: String,
    /// The address to listen on for the other nodes.
    pub raft_addr: SocketAddr,
    /// The `host:port` advertised to the other nodes.
    pub raft_advertise: String,
    /// The Raft addresses (`host:port`) of nodes in a running cluster. If the list is not empty, a node
    /// without data asks to join through them instead of bootstrapping its own cluster.
    pub join: Vec<String>,
    /// Whether a joining node becomes a voter. Otherwise it remains a learner.
    pub voter: bool,
    /// If set, the node rejects join requests and does not join a cluster that adds it to its member list. If
    /// [`Settings::token`] is set, a client that presents the token can still add nodes.
    pub closed: bool,
    /// Whether the operator chose this node to bootstrap the cluster. Without that, a node refuses to bootstrap
    /// with the restored data of several nodes, because each of them would lead a cluster of its own.
    pub is_first_node: bool,
    /// Forces a single-node cluster from this node's data, after a majority is permanently lost.
    pub force_new_cluster: bool,
    /// The prefix prepended to every key.
    pub key_prefix: String,
    /// The token that requests must present. If it is set, the HTTP port does not serve the etcd API, because
    /// etcd clients cannot send the token.
    pub token: Option<String>,
    /// TLS settings for the HTTP port. TLS is enabled if they include a certificate.
    pub http_tls: TlsSettings,
    /// TLS settings for the Raft port. TLS is enabled if they include a certificate.
    pub raft_tls: TlsSettings,
    /// The maximum number of log entries between two checkpoints.
    pub snapshot_entries: u64,
    /// The number of bytes of log retained for lagging nodes, beyond what the checkpoint requires.
    pub log_retained_bytes: usize,
    /// The address of the web console. See [`ServerConfig::console`].
    pub console: String,
    /// Where to export request traces. `None` disables tracing.
    pub traces: Option<quorate_server::traces::TraceSettings>,
}

impl Settings {
    /// Returns the default settings for a single-node cluster that advertises the addresses it listens on.
    #[must_use]
    pub fn new(node_id: &str, volume_dir: impl Into<PathBuf>, http: SocketAddr, raft: SocketAddr) -> Self {
        Self {
            node_id: node_id.to_owned(),
            volume_dir: volume_dir.into(),
            http_addr: http,
            http_advertise: http.to_string(),
            raft_addr: raft,
            raft_advertise: raft.to_string(),
            join: Vec::new(),
            voter: true,
            closed: false,
            is_first_node: false,
            force_new_cluster: false,
            key_prefix: crate::Config::default().prefix,
            token: None,
            http_tls: TlsSettings::default(),
            raft_tls: TlsSettings::default(),
            snapshot_entries: 100_000,
            log_retained_bytes: 16 << 20,
            console: String::new(),
            traces: None,
        }
    }

    /// Returns the settings that every server has.
    #[doc(hidden)]
    #[must_use]
    pub fn server_config(&self) -> ServerConfig {
        let scheme = |tls: &TlsSettings| if tls.has_certificate() { "https" } else { "http" };
        let (http, raft) = (scheme(&self.http_tls), scheme(&self.raft_tls));
        let mut config = ServerConfig {
            listen_client_urls: vec![format!("{http}://{}", self.http_addr)],
            advertise_client_urls: Some(vec![format!("{http}://{}", self.http_advertise)]),
            listen_peer_urls: vec![format!("{raft}://{}", self.raft_addr)],
            advertise_peer_urls: Some(vec![format!("{raft}://{}", self.raft_advertise)]),
            console: self.console.clone(),
            traces: self.traces.clone(),
            client_tls: self.http_tls.clone(),
            peer_tls: self.raft_tls.clone(),
            ..ServerConfig::new(&self.node_id)
        };
        config.admin.mode = quorate_server::config::Mode::Balsa;
        config.member.data_dir = Some(self.volume_dir.clone());
        config.member.initial_cluster_token.clear();
        config.member.checkpoint_entries = self.snapshot_entries;
        config.member.learners_max = LEARNERS_MAX;
        config.member.force_new_cluster = self.force_new_cluster;
        config.member.join_policy = match self.closed {
            false => JoinPolicy::Anyone,
            true if self.token.is_some() => JoinPolicy::Named,
            true => JoinPolicy::AddedOnly,
        };
        // Show the operator a textbook Raft election, which begins with a full election timeout.
        config.member.early_first_election = false;
        config.member.log_retained_bytes = self.log_retained_bytes;
        if !self.join.is_empty() && !self.force_new_cluster {
            let join = JoinConfig::new(self.join.iter().map(|address| format!("{raft}://{address}")));
            config.member.join = Some(JoinConfig { auto_promote: self.voter, timeout: JOIN_TIMEOUT, ..join });
        }
        config
    }

    /// Validates the settings without opening a socket or modifying a file.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] that names the invalid setting. Correct it and try again.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.server_config().check().map(|_| ())
    }
}

/// Starts a node: opens its data, or bootstraps or joins a cluster, and binds its ports. Console output goes
/// to `sink`.
///
/// Returns before a leader is known. The call may block on disk I/O and, when joining, on other nodes.
///
/// # Errors
/// Returns a [`StartError`] if the settings are invalid, the volume cannot be used, a port cannot be bound,
/// or the join fails. Fix the cause named in the message and call it again.
pub fn start(
    settings: &Settings,
    sink: Arc<dyn ConsoleSink>,
    shared: SharedApis,
) -> Result<Server, StartError> {
    let options = NodeOptions {
        key_prefix: settings.key_prefix.clone(),
        token: settings.token.clone(),
        // etcd clients cannot send the token, so they are served only if none is required.
        serves_etcd3: settings.token.is_none(),
        is_first_node: settings.is_first_node,
        sink,
    };
    start_node(settings.server_config(), options, shared)
}

/// The settings of a node besides those that every server has.
pub struct NodeOptions {
    /// See [`Settings::key_prefix`].
    pub key_prefix: String,
    /// See [`Settings::token`].
    pub token: Option<String>,
    /// Whether the HTTP port also serves the etcd v3 API.
    pub serves_etcd3: bool,
    /// See [`Settings::is_first_node`].
    pub is_first_node: bool,
    /// The destination of the console output.
    pub sink: Arc<dyn ConsoleSink>,
}

/// Like [`start`], with the settings that every server has given separately. An empty cluster token is
/// replaced by one that is unique to the volume.
pub fn start_node(
    mut config: ServerConfig,
    options: NodeOptions,
    shared: SharedApis,
) -> Result<Server, StartError> {
    config.check()?;
    if let Some(volume) = config.member.data_dir.clone() {
        reject_etcd_data(&volume, "balsa")?;
        if !options.is_first_node {
            check_bootstrap_is_decided(&config, &volume)?;
        }
        if config.member.initial_cluster_token.is_empty() {
            config.member.initial_cluster_token = bootstrap_token(&volume).map_err(|source| {
                let what = format!("the directory {}", volume.display());
                quorate_member::StartError::Io { context: what, source }
            })?;
        }
    }
    let validated = config.check()?;
    let client_tls = tls::client_acceptor(&validated).map_err(ConfigError::from)?;
    let peer_tls = tls::peer_tls(&validated).map_err(ConfigError::from)?;
    let peer_url = &config.effective_peer_urls()[0];
    let raft_address = peer_url.split_once("://").map_or("", |(_, address)| address);
    let console = Arc::new(BalsaConsole::new(options.sink, raft_address.to_owned()));
    let mut member = validated.member_config(peer_tls);
    member.observer = Some(spawn_console_thread(Arc::clone(&console))?);
    let api_settings =
        crate::Config { token: options.token, console, ..api_config(&validated, &options.key_prefix) };
    let serves_etcd3 = options.serves_etcd3;
    // The APIs served on the HTTP port, and those served to in-process clients.
    let (port, local) = (ApiSet::default(), ApiSet::default());
    let mut listen = listen_config(&validated, client_tls.as_ref(), &port);
    listen.local = local.clone();
    let server_config = validated.clone();
    let api_binder = Box::new(move |member: &RunningMember| {
        let etcd = default_apis(&member.handle(), &server_config);
        let mut apis: Vec<Arc<dyn Api>> =
            vec![Arc::new(BalsaApi::new(member.handle(), api_settings.clone()))];
        if serves_etcd3 {
            apis.extend(etcd.iter().cloned());
        }
        port.replace(apis);
        local.replace(etcd);
        Ok(())
    });
    let exporter = TraceExporter::from_config(&validated)?;
    Server::compose(ServerParts { validated, member, listen, api_binder, exporter, shared })
}

/// Refuses to bootstrap with the restored data of several nodes, unless the operator chose this node.
fn check_bootstrap_is_decided(
    config: &ServerConfig,
    volume: &Path,
) -> Result<(), quorate_member::StartError> {
    let Some(restored) = quorate_member::read_restored_data(volume)? else { return Ok(()) };
    let is_decided =
        config.member.force_new_cluster || config.member.join.is_some() || config.initial_cluster.is_some();
    if is_decided || !restored.members.is_empty() || restored.former_peers.len() <= 1 {
        return Ok(());
    }
    let advice =
        "set RAFT_BOOTSTRAP=true on one node, and RAFT_JOIN=<that node's raft address> on the others";
    Err(quorate_member::RestoredDataError::FirstMemberNotChosen { advice }.into())
}

/// Creates the balsa API for the client ports of an etcd v3 server. `prefix` is prepended to every key.
#[must_use]
pub fn api_with_prefix(handle: &MemberHandle, validated: &ValidatedConfig, prefix: &str) -> Arc<dyn Api> {
    Arc::new(BalsaApi::new(handle.clone(), api_config(validated, prefix)))
}

/// Returns ports that serve the balsa API at `urls`, for a member that also serves other APIs.
#[must_use]
pub fn api_port(urls: Vec<String>, prefix: String, token: Option<String>) -> ApiPort {
    ApiPort::with_services("balsa.listen", urls, move |handle, validated| {
        let config = crate::Config { token: token.clone(), ..api_config(validated, &prefix) };
        PortServices { api: Arc::new(BalsaApi::new(handle.clone(), config)), protocol: None }
    })
}

fn api_config(validated: &ValidatedConfig, prefix: &str) -> crate::Config {
    crate::Config {
        prefix: prefix.to_owned(),
        serves_authenticated_cluster: validated.config.authentication.is_some(),
        request_bytes_max: validated.config.member.request_bytes_max,
        election_timeout: validated.config.member.election_timeout,
        raft_https: validated.listen_peer.has_tls(),
        bodies: validated.bodies.clone(),
        ..crate::Config::default()
    }
}

/// Spawns a thread that feeds the member's events to `console`, and returns the observer to install in the
/// member.
///
/// The thread exits when the last observer is dropped. It is not joined, so a blocked console cannot delay
/// process exit.
fn spawn_console_thread(console: Arc<BalsaConsole>) -> Result<Observer, quorate_member::StartError> {
    let (observer, events) = observer(QUEUED_EVENTS_MAX);
    let thread = std::thread::Builder::new().name("quorate-console".to_owned());
    let to_start_error =
        |source| quorate_member::StartError::Io { context: "starting the console".to_owned(), source };
    thread.spawn(move || console.print_events(&events)).map_err(to_start_error)?;
    Ok(observer)
}

/// Returns the cluster token with which this volume bootstraps, creating it if necessary.
///
/// Each empty volume gets a new token, so a wiped node never bootstraps a second cluster with the identity of
/// its former one. The token is stored durably and survives a crash during bootstrap.
fn bootstrap_token(volume: &Path) -> std::io::Result<String> {
    match std::fs::read_to_string(volume.join(TOKEN_FILE)) {
        Ok(token) if !token.is_empty() => return Ok(token),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let token = format!("{:032x}", quorate_tls::random());
    quorate_server::marker::replace(volume, TOKEN_FILE, &token)?;
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_volume_gets_a_unique_persistent_token() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let (first, second) = (dir.path().join("a/b"), dir.path().join("c"));
        let token = bootstrap_token(&first).expect("a token is created");
        assert_eq!(bootstrap_token(&first).expect("the stored token is readable"), token);
        assert_ne!(bootstrap_token(&second).expect("a token is created"), token);
        std::fs::remove_dir_all(&first).expect("the volume can be wiped");
        assert_ne!(bootstrap_token(&first).expect("a new token is created"), token);
    }
}
