//! The settings that every server has, whichever API it serves. [`crate::validation`] validates them.

use std::path::PathBuf;
use std::time::Duration;

pub use quorate_admin::{AdminConfig, ColoniesPorts, Mode};
use quorate_net::listener::WebRules;
use quorate_tls::TlsSettings;

use crate::authentication::RequiredAuthentication;
use crate::ports::ApiPort;
use crate::traces::TraceSettings;

/// Limits and socket options for client connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// How often the server pings an idle connection. Zero disables pings.
    pub keepalive_interval: Duration,
    /// How long the server waits for the response to a ping before it closes the connection.
    pub keepalive_timeout: Duration,
    /// The maximum number of concurrent requests on one connection. `None` selects the listener's default.
    pub streams_max: Option<u32>,
    /// Whether to listen with `SO_REUSEPORT`.
    pub reuse_port: bool,
    /// The allowed CORS origins, and the allowed host names on ports without TLS.
    pub web: WebRules,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            keepalive_interval: Duration::from_secs(7200),
            keepalive_timeout: Duration::from_secs(20),
            streams_max: None,
            reuse_port: false,
            web: WebRules::default(),
        }
    }
}

/// The protocol-independent settings of a server. Each API crate derives them from its own settings.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The settings that are passed to the member unchanged. Addresses, initial members and TLS are added
    /// after validation.
    pub member: quorate_member::Config,
    pub listen_client_urls: Vec<String>,
    /// Ports for HTTP without gRPC. If there are any, `listen_client_urls` serve only gRPC.
    pub listen_client_http_urls: Vec<String>,
    /// Ports that serve only metrics and health checks.
    pub listen_metrics_urls: Vec<String>,
    pub listen_peer_urls: Vec<String>,
    /// `None` advertises the addresses that the server listens on.
    pub advertise_client_urls: Option<Vec<String>>,
    /// `None` advertises the addresses that the server listens on.
    pub advertise_peer_urls: Option<Vec<String>>,
    /// The initial members, as comma-separated `name=peer-url` pairs. `None` means a cluster of one.
    pub initial_cluster: Option<String>,
    /// One peer URL for each initial member, if their names are unknown. Takes precedence over
    /// `initial_cluster`.
    pub initial_peer_urls: Vec<String>,
    pub clients: ConnectionLimits,
    pub client_tls: TlsSettings,
    pub peer_tls: TlsSettings,
    /// If set, the member serves no clients until its cluster requires authentication.
    pub authentication: Option<RequiredAuthentication>,
    /// Where to export traces. `None` disables tracing.
    pub traces: Option<TraceSettings>,
    /// Additional ports, each with an API of its own.
    pub api_ports: Vec<ApiPort>,
    /// The address of the web console: `HOST:PORT`, `PORT`, or `true` for the default. Empty or `false`
    /// disables the console.
    pub console: String,
    /// Whether the first client port also serves the web console, under `/ui/`.
    pub console_on_client_port: bool,
    /// The settings of the admin API, which all client ports serve.
    pub admin: AdminConfig,
}

impl ServerConfig {
    /// Returns the defaults: a cluster of one with client port 2379 and peer port 2380 on localhost, and data
    /// in `<name>.etcd`.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        let mut member = quorate_member::Config::new(name);
        member.data_dir = Some(PathBuf::from(format!("{}.etcd", member.name)));
        Self {
            member,
            listen_client_urls: vec!["http://localhost:2379".to_owned()],
            listen_client_http_urls: Vec::new(),
            listen_metrics_urls: Vec::new(),
            listen_peer_urls: vec!["http://localhost:2380".to_owned()],
            advertise_client_urls: None,
            advertise_peer_urls: None,
            initial_cluster: None,
            initial_peer_urls: Vec::new(),
            clients: ConnectionLimits::default(),
            client_tls: TlsSettings::default(),
            peer_tls: TlsSettings::default(),
            authentication: None,
            traces: None,
            api_ports: Vec::new(),
            console: String::new(),
            console_on_client_port: false,
            admin: AdminConfig::default(),
        }
    }

    /// Returns the peer URLs advertised to the other members.
    #[must_use]
    pub fn effective_peer_urls(&self) -> &[String] {
        self.advertise_peer_urls.as_ref().unwrap_or(&self.listen_peer_urls)
    }
}
