//! The settings of a Colonies server, its API port, and the initialization of the cluster.

use std::path::PathBuf;
use std::time::Duration;

use quorate_member::{MemberHandle, InitialState};
use quorate_server::config::ServerConfig;
use quorate_server::plan::ConfigError;
use quorate_server::ports::FacePort;
use quorate_server::server::{self, MemberStopped};
use quorate_tls::Settings as TlsSettings;

use crate::{Colonies, FoundingError, Nonces, ServerPorts, Terms, found};

/// The setting that the port of the API is called by.
pub const PORT: &str = "port";
/// Between two tries to tell the cluster what this server was started with.
const FOUND_RETRY: Duration = Duration::from_millis(100);

/// What a server is started with. [`Settings::new`] has the defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// No two servers of a cluster have the same.
    pub name: String,
    pub data_dir: PathBuf,
    /// Where the API is listened for; beyond this machine, too.
    pub api_host: String,
    pub api_port: u16,
    /// Where all other ports are listened on.
    pub host: String,
    /// For clients of etcd.
    pub client_port: u16,
    pub peer_port: u16,
    /// All servers of the cluster, this one among them; none: this one alone.
    pub servers: Vec<ServerPorts>,
    /// Whether a server without data founds the cluster with the others, or was added to one that runs.
    pub initial_state: InitialState,
    /// See `Config::force_new_cluster`.
    pub force_new_cluster: bool,
    /// See `Config::give_up_data`.
    pub give_up_data: bool,
    /// With a certificate, the API has TLS.
    pub tls: TlsSettings,
    /// With a certificate, the ports for etcd's clients and for the other servers have TLS.
    pub etcd_tls: TlsSettings,
    pub nonces: Nonces,
    /// Where crons have their times, by its name in the time zone database; empty: UTC.
    pub timezone: String,
    /// What a call may bring, in bytes.
    pub request_bytes_max: usize,
    pub terms: Terms,
    /// Where the console for browsers is: see [`ServerConfig::console`].
    pub console: String,
    /// Where traces of calls go; `None`: nothing is traced.
    pub traces: Option<quorate_server::traces::TraceSettings>,
}

/// Why a server will never be ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error(transparent)]
    Stopped(#[from] MemberStopped),
    #[error(transparent)]
    Founding(FoundingError),
}

impl Settings {
    /// A cluster of one on this machine.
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
            give_up_data: false,
            tls: TlsSettings::default(),
            etcd_tls: TlsSettings::default(),
            nonces: Nonces::default(),
            timezone: String::new(),
            request_bytes_max: crate::Config::default().request_bytes_max,
            terms: Terms::default(),
            console: String::new(),
            traces: None,
        }
    }

    /// The port of the API for a member that has others, too.
    #[must_use]
    pub fn port(&self) -> FacePort {
        let scheme = if self.tls.has_certificate() { "https" } else { "http" };
        let urls = [format!("{scheme}://{}:{}", self.api_host, self.api_port)];
        let config = crate::Config {
            request_bytes_max: self.request_bytes_max,
            timezone: self.timezone.clone(),
            nonces: self.nonces,
            servers: self.servers.clone(),
            advertised: crate::Advertised {
                host: self.api_host.clone(),
                port: self.api_port,
                tls: self.tls.has_certificate(),
            },
            ..crate::Config::default()
        };
        FacePort::new(PORT, urls, move |handle, bodies| {
            Colonies::new(handle.clone(), crate::Config { bodies: bodies.clone(), ..config.clone() })
        })
        .tls(self.tls.clone())
    }

    /// Checks everything that can be checked without opening a socket or changing a file.
    pub fn check(&self) -> Result<(), ConfigError> {
        server_config(self).check().map(|_| ())
    }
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
        face_ports: vec![settings.port()],
        ..ServerConfig::new(&settings.name)
    };
    config.member.data_dir = Some(settings.data_dir.clone());
    config.member.initial_cluster_token = "colonies".to_owned();
    config.member.initial_state = settings.initial_state;
    config.member.force_new_cluster = settings.force_new_cluster;
    config.member.discard_data = settings.give_up_data;
    config.member.request_bytes_max = settings.request_bytes_max;
    if let Some(own) = settings.servers.iter().find(|server| server.name == settings.name) {
        let founders =
            settings.servers.iter().map(|one| format!("{}={}", one.name, url(&one.host, one.peer)));
        config.advertise_peer_urls = Some(vec![url(&own.host, own.peer)]);
        config.advertise_client_urls = Some(vec![url(&own.host, settings.client_port)]);
        config.initial_cluster = Some(founders.collect::<Vec<_>>().join(","));
    }
    config
}

/// Tells a cluster whose it is and what holds for all its servers, until it has heard.
pub async fn own(member: &server::Server, terms: &Terms) -> Result<(), NotReady> {
    loop {
        let handle: MemberHandle = member.handle();
        match found(&handle, terms).await {
            Ok(()) => return Ok(()),
            Err(FoundingError::Request(_)) if handle.status().failed.is_none() => {
                tokio::time::sleep(FOUND_RETRY).await;
            }
            Err(FoundingError::Request(_)) => return Err(member.stopped().await.into()),
            Err(error) => return Err(NotReady::Founding(error)),
        }
    }
}
