//! A server of Colonies: a member with that system's API on a port of its own, and etcd's clients on another.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::colonies::{Server, Settings};
//!
//! let mut settings = Settings::new("server1", "/var/lib/colonies/server1.etcd");
//! settings.terms.server_id = Some("039231c7644e04b6895471dd5335cf332681c54e27f81fac54f9067b3f2c0103".to_owned());
//! let server = Server::start(&settings)?;
//! server.ready().await?;
//! # server.shutdown().await;
//! # Ok(()) }
//! ```

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_api_colonies::{self as face, Colonies, FoundingError, found};
use quorate_member::Handle;
use quorate_tls::Settings as TlsSettings;

use crate::InitialState;
use crate::config::Config;
use crate::plan::ConfigError;
use crate::ports::FacePort;
use crate::server::{self, MemberStopped, StartError};

pub use quorate_api_colonies::{Census, History, HistoryError, Mark, Nonces, Page, ServerPorts, Terms};

/// The setting that the port of the API is called by.
const PORT: &str = "port";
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
    /// See [`Config::force_new_cluster`].
    pub force_new_cluster: bool,
    /// See [`Config::give_up_data`].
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
    /// Where the console for browsers is: see [`Config::console`].
    pub console: String,
    /// Where traces of calls go; `None`: nothing is traced.
    pub traces: Option<crate::TraceSettings>,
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
            request_bytes_max: face::Config::default().request_bytes_max,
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
        let config = face::Config {
            request_bytes_max: self.request_bytes_max,
            timezone: self.timezone.clone(),
            nonces: self.nonces,
            servers: self.servers.clone(),
            advertised: face::Advertised {
                host: self.api_host.clone(),
                port: self.api_port,
                tls: self.tls.has_certificate(),
            },
            ..face::Config::default()
        };
        FacePort::new(PORT, urls, move |handle, bodies| {
            Colonies::new(handle.clone(), face::Config { bodies: bodies.clone(), ..config.clone() })
        })
        .tls(self.tls.clone())
    }

    fn config(&self) -> Config {
        let scheme = if self.etcd_tls.has_certificate() { "https" } else { "http" };
        let url = |host: &str, port: u16| format!("{scheme}://{host}:{port}");
        let config = Config::new(&self.name)
            .data_dir(&self.data_dir)
            .listen_client_urls([url(&self.host, self.client_port)])
            .listen_peer_urls([url(&self.host, self.peer_port)])
            .initial_cluster_token("colonies")
            .initial_state(self.initial_state)
            .force_new_cluster(self.force_new_cluster)
            .give_up_data(self.give_up_data)
            .console(&self.console)
            .traces(self.traces.clone())
            .request_bytes_max(self.request_bytes_max)
            .client_tls(self.etcd_tls.clone())
            .peer_tls(self.etcd_tls.clone())
            .face_port(self.port());
        let own = self.servers.iter().find(|server| server.name == self.name);
        let Some(own) = own else { return config };
        let founders = self.servers.iter().map(|one| format!("{}={}", one.name, url(&one.host, one.peer)));
        config
            .advertise_peer_urls([url(&own.host, own.peer)])
            .advertise_client_urls([url(&own.host, self.client_port)])
            .initial_cluster(founders.collect::<Vec<_>>().join(","))
    }

    /// Checks everything that can be checked without opening a socket or changing a file.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.config().check().map(|_| ())
    }
}

/// A running server. Dropped without [`Server::shutdown`], it stops at once.
pub struct Server {
    member: server::Server,
    terms: Terms,
}

impl Server {
    /// Starts a server. Returns before a leader is known; see [`Server::ready`]. It may block for the disk.
    pub fn start(settings: &Settings) -> Result<Self, StartError> {
        let member = server::Server::start(settings.config())?;
        Ok(Self { member, terms: settings.terms.clone() })
    }

    /// Waits until the server serves: a leader is known, and the cluster is its owner's.
    pub async fn ready(&self) -> Result<(), NotReady> {
        self.member.ready().await?;
        own(&self.member, &self.terms).await
    }

    /// Waits until the server stops by itself; returns why.
    pub async fn stopped(&self) -> MemberStopped {
        self.member.stopped().await
    }

    /// Returns whenever this server came to lead: from then on it does what one alone may do.
    pub async fn came_to_lead(&self) {
        self.member.came_to_lead().await;
    }

    /// Where the API is listened for.
    #[must_use]
    pub fn api_addrs(&self) -> &[SocketAddr] {
        self.member.face_addrs(PORT)
    }

    /// What waits to be written to a history, where [`Terms::backlog_max`] asks for one.
    #[must_use]
    pub fn history(&self) -> History {
        History::new(self.member.handle())
    }

    /// The member that the server is.
    #[must_use]
    pub fn member(&self) -> &server::Server {
        &self.member
    }

    /// Stops cleanly: hands leadership on if this server leads, and lets running requests finish.
    pub async fn shutdown(self) {
        self.member.shutdown().await;
    }
}

/// Tells a cluster whose it is and what holds for all its servers, until it has heard.
pub async fn own(member: &server::Server, terms: &Terms) -> Result<(), NotReady> {
    loop {
        let handle: Handle = member.handle();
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
