//! The settings of a Colonies server, its API port, and the initialization of the cluster.

use std::path::PathBuf;
use std::time::Duration;

use quorate_admin::ColoniesPorts;
use quorate_member::{InitialState, MemberHandle};
use quorate_server::config::ServerConfig;
use quorate_server::ports::ApiPort;
use quorate_server::server::{self, MemberStopped};
use quorate_server::validation::ConfigError;
use quorate_tls::TlsSettings;

use crate::published_keys::published_identity;
use crate::{BootstrapError, ClusterSettings, Colonies, NoncePolicy, ServerPorts, bootstrap};

/// The name of the setting that identifies the API port.
pub const API_PORT_SETTING: &str = "port";
/// The delay between attempts to replicate this server's cluster-wide settings.
const BOOTSTRAP_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The settings of a Colonies server. [`Settings::new`] provides the defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The server's name, which must be unique in the cluster.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The host on which the Colonies API listens. It may be reachable from other machines.
    pub api_host: String,
    /// The port of the Colonies API (50080 by default).
    pub api_port: u16,
    /// The host on which all other ports listen.
    pub host: String,
    /// The port for etcd clients.
    pub client_port: u16,
    /// The port for the other servers.
    pub peer_port: u16,
    /// All servers of the cluster, including this one. An empty list means a single-server cluster.
    pub servers: Vec<ServerPorts>,
    /// Whether a server without data bootstraps the cluster with the others or joins a running cluster to
    /// which it has been added.
    pub initial_state: InitialState,
    /// See `Config::force_new_cluster`.
    pub force_new_cluster: bool,
    /// See `Config::discard_data`.
    pub discard_data: bool,
    /// TLS settings for the Colonies API. TLS is enabled if they include a certificate.
    pub tls: TlsSettings,
    /// TLS settings for the etcd client port and the peer port. TLS is enabled if they include a certificate.
    pub etcd_tls: TlsSettings,
    /// How request nonces are checked for replay protection.
    pub nonces: NoncePolicy,
    /// The time zone in which cron schedules are evaluated, as an IANA time zone name. An empty string means
    /// UTC.
    pub timezone: String,
    /// The maximum size of a request, in bytes.
    pub request_bytes_max: usize,
    /// The memory budget for the responses to all clients, in bytes.
    pub response_bytes_max: usize,
    /// The server's owner and the settings that apply to all servers of the cluster.
    pub policy: ClusterSettings,
    /// The address of the web console. See [`ServerConfig::console`].
    pub console: String,
    /// Where to export request traces. `None` disables tracing.
    pub traces: Option<quorate_server::traces::TraceSettings>,
}

/// The reason why a server will never become ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReadyError {
    /// The member stopped.
    #[error(transparent)]
    Stopped(#[from] MemberStopped),
    /// The cluster's owner or cluster-wide settings could not be recorded.
    #[error(transparent)]
    Bootstrap(BootstrapError),
}

impl Settings {
    /// Returns the default settings: a single-server cluster that listens on loopback only.
    #[must_use]
    pub fn new(name: impl Into<String>, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            name: name.into(),
            data_dir: data_dir.into(),
            api_host: "127.0.0.1".to_owned(),
            api_port: 50080,
            host: "127.0.0.1".to_owned(),
            client_port: 2379,
            peer_port: 2380,
            servers: Vec::new(),
            initial_state: InitialState::New,
            force_new_cluster: false,
            discard_data: false,
            tls: TlsSettings::default(),
            etcd_tls: TlsSettings::default(),
            nonces: NoncePolicy::default(),
            timezone: String::new(),
            request_bytes_max: crate::Config::default().request_bytes_max,
            response_bytes_max: crate::Config::default().response_bytes_max,
            policy: ClusterSettings::default(),
            console: String::new(),
            traces: None,
        }
    }

    /// Returns the Colonies API port, for adding to a member that also serves other APIs.
    #[must_use]
    pub fn port(&self) -> ApiPort {
        let scheme = if self.tls.has_certificate() { "https" } else { "http" };
        let urls = [format!("{scheme}://{}:{}", self.api_host, self.api_port)];
        api_port(urls.into(), self.api_config()).tls(self.tls.clone())
    }

    /// Returns the options of the API.
    #[doc(hidden)]
    #[must_use]
    pub fn api_config(&self) -> crate::Config {
        crate::Config {
            request_bytes_max: self.request_bytes_max,
            response_bytes_max: self.response_bytes_max,
            timezone: self.timezone.clone(),
            nonces: self.nonces,
            servers: self.servers.clone(),
            advertised: crate::AdvertisedAddress {
                host: self.api_host.clone(),
                port: self.api_port,
                tls: self.tls.has_certificate(),
            },
            ..crate::Config::default()
        }
    }

    /// Validates the settings without opening a socket or modifying a file.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] that names the invalid setting. Correct it and try again.
    pub fn check(&self) -> Result<(), ConfigError> {
        server_config(self).check().map(|_| ())
    }
}

/// Returns ports that serve the Colonies API at `urls`.
#[must_use]
pub fn api_port(urls: Vec<String>, config: crate::Config) -> ApiPort {
    ApiPort::new(API_PORT_SETTING, urls, move |handle, bodies| {
        Colonies::new(handle.clone(), crate::Config { bodies: bodies.clone(), ..config.clone() })
    })
}

/// Returns the settings of the member behind a Colonies server, including the port of the API.
#[must_use]
pub fn server_config(settings: &Settings) -> ServerConfig {
    let scheme = if settings.etcd_tls.has_certificate() { "https" } else { "http" };
    let url = |host: &str, port: u16| format!("{scheme}://{host}:{port}");
    let mut config = ServerConfig {
        listen_client_urls: vec![url(&settings.host, settings.client_port)],
        listen_peer_urls: vec![url(&settings.host, settings.peer_port)],
        console: settings.console.clone(),
        traces: settings.traces.clone(),
        client_tls: settings.etcd_tls.clone(),
        peer_tls: settings.etcd_tls.clone(),
        api_ports: vec![settings.port()],
        ..ServerConfig::new(&settings.name)
    };
    config.admin.mode = quorate_admin::Mode::Colonies;
    let ports = settings
        .servers
        .iter()
        .map(|server| (server.name.clone(), ColoniesPorts { relay: server.relay, api: server.api }));
    config.admin.colonies_ports = ports.collect();
    config
        .admin
        .colonies_ports
        .entry(settings.name.clone())
        .or_insert(ColoniesPorts { relay: 0, api: settings.api_port });
    config.member.data_dir = Some(settings.data_dir.clone());
    config.member.initial_cluster_token = "colonies".to_owned();
    config.member.initial_state = settings.initial_state;
    config.member.force_new_cluster = settings.force_new_cluster;
    config.member.discard_data = settings.discard_data;
    config.member.request_bytes_max = settings.request_bytes_max;
    if let Some(this_server) = settings.servers.iter().find(|server| server.name == settings.name) {
        let initial_members = settings
            .servers
            .iter()
            .map(|member| format!("{}={}", member.name, url(&member.host, member.peer)));
        config.advertise_peer_urls = Some(vec![url(&this_server.host, this_server.peer)]);
        config.advertise_client_urls = Some(vec![url(&this_server.host, settings.client_port)]);
        config.initial_cluster = Some(initial_members.collect::<Vec<_>>().join(","));
    }
    config
}

/// Records the cluster's owner and its cluster-wide settings, retrying until the cluster accepts them.
///
/// # Errors
/// Returns [`NotReadyError`] if the member stopped or the cluster rejected the settings. Retrying does not
/// help; fix the cause and restart the server.
pub async fn bootstrap_cluster(
    member: &server::Server,
    policy: &ClusterSettings,
) -> Result<(), NotReadyError> {
    loop {
        let handle: MemberHandle = member.handle();
        match bootstrap(&handle, policy).await {
            Ok(()) => {
                warn_of_published_key(member);
                return Ok(());
            }
            Err(BootstrapError::Request(_)) if handle.status().failed.is_none() => {
                tokio::time::sleep(BOOTSTRAP_RETRY_INTERVAL).await;
            }
            Err(BootstrapError::Request(_)) => return Err(member.stopped().await.into()),
            Err(error) => return Err(NotReadyError::Bootstrap(error)),
        }
    }
}

/// Warns if other machines can reach the API while a key from the documentation of Colonies has rights.
fn warn_of_published_key(member: &server::Server) {
    let exposed = member.api_addrs(API_PORT_SETTING).iter().find(|addr| !addr.ip().is_loopback());
    if let Some((address, id)) = exposed.zip(published_identity(&member.handle())) {
        tracing::warn!(
            %address,
            %id,
            "the private key of this ID is published in the documentation of Colonies, so anyone who reaches \
             the port can use it; create your own key with 'colonies security generate' and replace the ID"
        );
    }
}
