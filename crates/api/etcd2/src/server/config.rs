//! The configuration of a machine in an etcd 0.4 cluster, and the validation that runs before anything is
//! opened.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_models::tree::HISTORY_EVENTS_MAX;
use quorate_replica::joining::JoinPolicy;
use quorate_server::config::ServerConfig;
use quorate_server::validation;
use quorate_tls::TlsSettings;

use super::addresses::{AddressError, HostPort, peer_url};
use crate::peer::ClusterSettings;

/// The certificate files of one port. A certificate and its key enable TLS; a CA makes the port require
/// client certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA certificates against which the other side's certificate is verified.
    pub ca: Option<PathBuf>,
    /// The port's certificate.
    pub cert: Option<PathBuf>,
    /// The private key of the certificate.
    pub key: Option<PathBuf>,
}

impl TlsFiles {
    /// Returns whether these files enable TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.cert.is_some() && self.key.is_some()
    }

    fn settings(&self) -> TlsSettings {
        if !self.is_tls() {
            return TlsSettings::default();
        }
        TlsSettings {
            cert_file: self.cert.clone(),
            key_file: self.key.clone(),
            trusted_ca_file: self.ca.clone(),
            client_cert_auth: self.ca.is_some(),
            ..TlsSettings::default()
        }
    }
}

/// The configuration of a machine. [`Config::new`] provides etcd 0.4's defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// The machine's name, which must be unique in the cluster.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The `HOST:PORT` advertised to clients.
    pub addr: String,
    /// The address to listen on for clients. Defaults to all addresses, unless `addr` is a loopback address.
    pub bind_addr: Option<String>,
    /// The `HOST:PORT` advertised to the other machines.
    pub peer_addr: String,
    /// The address to listen on for the other machines. Defaults to all addresses, unless `peer_addr` is a
    /// loopback address.
    pub peer_bind_addr: Option<String>,
    /// The peer addresses of machines in the cluster to join. If the list is empty, the machine bootstraps a
    /// new cluster.
    pub peers: Vec<String>,
    /// The discovery URL, if a discovery service is used.
    pub discovery: Option<String>,
    /// The certificate files of the client port.
    pub client_tls: TlsFiles,
    /// The certificate files of the peer port.
    pub peer_tls: TlsFiles,
    /// The origins that CORS allows to call the client port.
    pub cors: Vec<String>,
    /// The number of rounds in which all peers are tried when joining.
    pub join_attempts: u64,
    /// The time between two rounds of join attempts.
    pub join_interval: Duration,
    /// The maximum number of log entries between two checkpoints.
    pub checkpoint_entries: u64,
    /// The interval between the leader's heartbeats. It is capped at one fifth of the election timeout.
    pub heartbeat_interval: Duration,
    /// How long a machine waits without hearing from a leader before it starts an election.
    pub election_timeout: Duration,
    /// The settings with which a new cluster is bootstrapped. Afterwards they are managed through
    /// `/v2/admin/config`.
    pub cluster: ClusterSettings,
    /// The time that a client may take to send a request.
    pub read_timeout: Duration,
    /// If set, the machine admits no other machines and accepts no cluster changes on its peer port.
    pub closed: bool,
    /// Forces a single-machine cluster from this machine's data, after a majority is permanently lost.
    pub force_new_cluster: bool,
    /// The address of the web console. See [`ServerConfig::console`].
    pub console: String,
    /// Where to export request traces. `None` disables tracing.
    pub traces: Option<quorate_server::traces::TraceSettings>,
    /// Whether to forward writes to the leader instead of redirecting clients to it.
    pub forward: bool,
    /// The number of past events that the whole cluster retains for watchers. `None` keeps the current value,
    /// which is 1,000 in a new cluster.
    pub history_events: Option<u64>,
    /// The amount of live data, in bytes, at which writes that add data are rejected. 0 means unlimited.
    pub quota_bytes: u64,
}

/// An invalid machine configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// An address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// Only one of a certificate and its key is set.
    #[error("-{prefix}cert-file and -{prefix}key-file must be set together")]
    IncompleteKeyPair { prefix: &'static str },
    /// A CA is set for a port that has no certificate.
    #[error(
        "-{prefix}ca-file needs -{prefix}cert-file and -{prefix}key-file; without them the port does not \
         use TLS"
    )]
    CaWithoutCertificate { prefix: &'static str },
    /// The peer port uses TLS but has no CA.
    #[error(
        "-peer-ca-file is required with -peer-cert-file; without it a machine cannot verify that a peer \
         belongs to its cluster"
    )]
    NoPeerCa,
    /// The election timeout is out of range. The limits are in milliseconds.
    #[error("-peer-election-timeout: must be between {min} ms and {max} ms")]
    ElectionTimeout { min: u128, max: u128 },
    /// The name contains a character that is not allowed.
    #[error("-name: {0:?} must not contain '/', ',' or '=', or start with '.'")]
    Name(String),
    /// The name is empty.
    #[error("-name: must not be empty")]
    NoName,
    /// The member keeps its data in memory.
    #[error("a machine of an etcd 0.4 cluster needs a data directory")]
    NoDataDir,
    /// The history window is out of range.
    #[error("-history-window: must be between 1 and {max} events")]
    HistoryWindow { max: u64 },
    /// The number of join attempts is zero.
    #[error("-max-retry-attempts: must be at least 1")]
    NoAttempts,
    /// The resulting member configuration is invalid.
    #[error("{0}")]
    Member(#[from] validation::ConfigError),
}

/// The minimum election timeout. One fifth of it, the heartbeat interval, is still a whole number of
/// milliseconds.
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(10);

impl Config {
    /// Returns etcd 0.4's defaults, except for the election timeout. That is 500 ms, because etcd's 200 ms is
    /// too short for a busy disk.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        let name = name.into();
        Self {
            data_dir: PathBuf::from(format!("{name}.etcd")),
            name,
            addr: "127.0.0.1:4001".to_owned(),
            bind_addr: None,
            peer_addr: "127.0.0.1:7001".to_owned(),
            peer_bind_addr: None,
            peers: Vec::new(),
            discovery: None,
            client_tls: TlsFiles::default(),
            peer_tls: TlsFiles::default(),
            cors: Vec::new(),
            join_attempts: 3,
            join_interval: Duration::from_secs(10),
            checkpoint_entries: 10_000,
            heartbeat_interval: Duration::from_millis(50),
            election_timeout: Duration::from_millis(500),
            cluster: ClusterSettings::default(),
            read_timeout: Duration::from_secs(300),
            closed: false,
            force_new_cluster: false,
            console: String::new(),
            traces: None,
            forward: false,
            history_events: None,
            quota_bytes: crate::quota::QUOTA_BYTES_DEFAULT,
        }
    }

    /// Validates the configuration without opening a socket or modifying a file. Certificate files are read.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] for the first invalid setting. Correct it and try again.
    pub fn check(&self) -> Result<ValidatedMachineConfig, ConfigError> {
        let is_bad_name = self.name.contains(['/', ',', '=']) || self.name.starts_with('.');
        let is_bad_window =
            self.history_events.is_some_and(|events| !(1..=HISTORY_EVENTS_MAX).contains(&events));
        let (min, max) = (ELECTION_TIMEOUT_MIN, validation::ELECTION_TIMEOUT_MAX);
        let bad_timeout = ConfigError::ElectionTimeout { min: min.as_millis(), max: max.as_millis() };
        validation::first_error([
            (self.name.is_empty(), ConfigError::NoName),
            (is_bad_name, ConfigError::Name(self.name.clone())),
            (self.join_attempts == 0, ConfigError::NoAttempts),
            (is_bad_window, ConfigError::HistoryWindow { max: HISTORY_EVENTS_MAX }),
            (!(min..=max).contains(&self.election_timeout), bad_timeout),
        ])?;
        check_files("", &self.client_tls)?;
        check_files("peer-", &self.peer_tls)?;
        if self.peer_tls.is_tls() && self.peer_tls.ca.is_none() {
            return Err(ConfigError::NoPeerCa);
        }
        let tls = self.peer_tls.is_tls();
        let client = HostPort::advertised("addr", &self.addr)?;
        let peer = HostPort::advertised("peer-addr", &self.peer_addr)?;
        let listen_client = HostPort::listen("bind-addr", self.bind_addr.as_deref(), &client)?;
        let listen_peer = HostPort::listen("peer-bind-addr", self.peer_bind_addr.as_deref(), &peer)?;
        let (client_url, own_peer_url) = (client.url(self.client_tls.is_tls()), peer.url(tls));
        let peers =
            self.peers.iter().map(|text| peer_url("peers", text, tls)).collect::<Result<Vec<_>, _>>()?;
        let server = self.server_config(&client_url, &own_peer_url, listen_client, listen_peer);
        ValidatedMachineConfig::new(&server, self.options(peers))
    }

    /// Returns the settings that [`Self::server_config`] does not cover. The pattern is exhaustive, so that a
    /// new setting cannot be forgotten.
    fn options(&self, peers: Vec<String>) -> MachineOptions {
        let Self {
            name: _,
            data_dir: _,
            addr: _,
            bind_addr: _,
            peer_addr: _,
            peer_bind_addr: _,
            peers: _,
            client_tls: _,
            peer_tls: _,
            checkpoint_entries: _,
            heartbeat_interval: _,
            election_timeout: _,
            closed: _,
            force_new_cluster: _,
            console: _,
            traces: _,
            discovery,
            cors,
            join_attempts,
            join_interval,
            cluster,
            read_timeout,
            forward,
            history_events,
            quota_bytes,
        } = self.clone();
        MachineOptions {
            peers,
            discovery,
            join_timeout: join_interval.saturating_mul(u32::try_from(join_attempts).unwrap_or(u32::MAX)),
            cluster,
            api: crate::Config {
                forward,
                history_events,
                quota_bytes,
                cors_origins: cors,
                request_timeout: read_timeout,
                ..crate::Config::new(crate::Dialect::V04, "")
            },
        }
    }

    fn server_config(
        &self,
        client_url: &str,
        peer_url: &str,
        listen_client: SocketAddr,
        listen_peer: SocketAddr,
    ) -> ServerConfig {
        let url = |tls: bool, addr: SocketAddr| format!("{}://{addr}", if tls { "https" } else { "http" });
        // Shorten the interval if necessary. Extra heartbeats are harmless, but fewer than five per election
        // timeout cause needless elections.
        let heartbeat =
            self.heartbeat_interval.min(self.election_timeout / validation::HEARTBEATS_PER_ELECTION_MIN);
        let mut config = ServerConfig {
            listen_client_urls: vec![url(self.client_tls.is_tls(), listen_client)],
            listen_peer_urls: vec![url(self.peer_tls.is_tls(), listen_peer)],
            advertise_client_urls: Some(vec![client_url.to_owned()]),
            advertise_peer_urls: Some(vec![peer_url.to_owned()]),
            console: self.console.clone(),
            traces: self.traces.clone(),
            client_tls: self.client_tls.settings(),
            peer_tls: self.peer_tls.settings(),
            ..ServerConfig::new(&self.name)
        };
        config.admin.mode = quorate_server::config::Mode::Etcd2;
        config.admin.trusts_local_clients = !self.closed && !config.peer_tls.requires_client_certs();
        config.member.data_dir = Some(self.data_dir.clone());
        config.member.heartbeat_interval = heartbeat.max(Duration::from_millis(1));
        config.member.election_timeout = self.election_timeout;
        config.member.checkpoint_entries = self.checkpoint_entries;
        config.member.learners_max = STANDBYS_MAX;
        config.member.force_new_cluster = self.force_new_cluster;
        config.member.join_policy = if self.closed { JoinPolicy::AddedOnly } else { JoinPolicy::Anyone };
        config.member.initial_cluster_token.clear();
        config
    }
}

/// The maximum number of standbys (non-voting machines), including machines that are joining.
const STANDBYS_MAX: usize = 64;

/// Returns a token that distinguishes successive clusters bootstrapped at the same addresses. It is used only
/// at bootstrap.
fn random_token() -> String {
    format!("{:016x}", quorate_tls::random() as u64)
}

fn check_files(prefix: &'static str, files: &TlsFiles) -> Result<(), ConfigError> {
    validation::first_error([
        (files.cert.is_some() != files.key.is_some(), ConfigError::IncompleteKeyPair { prefix }),
        (files.ca.is_some() && !files.is_tls(), ConfigError::CaWithoutCertificate { prefix }),
    ])
}

/// The settings of a machine besides those that every server has.
#[derive(Clone, Debug)]
pub struct MachineOptions {
    /// The peer URLs of machines in the cluster to join.
    pub peers: Vec<String>,
    /// The discovery URL, if a discovery service is used.
    pub discovery: Option<String>,
    /// How long to keep trying to join while no peer responds.
    pub join_timeout: Duration,
    /// The settings with which a new cluster is bootstrapped.
    pub cluster: ClusterSettings,
    /// The options of the client API. Those that follow from the server's settings are filled in at the start.
    pub api: crate::Config,
}

/// A machine configuration that has passed validation.
#[derive(Clone, Debug)]
pub struct ValidatedMachineConfig {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) config: MachineOptions,
    pub(crate) client_url: String,
    pub(crate) peer_url: String,
    /// The URLs of the peers to join through, excluding this machine's own.
    pub(crate) peers: Vec<String>,
    pub(crate) server: validation::ValidatedConfig,
}

impl ValidatedMachineConfig {
    /// Validates a machine's settings. An empty cluster token is replaced by a random one.
    pub(crate) fn new(server: &ServerConfig, options: MachineOptions) -> Result<Self, ConfigError> {
        let mut server = server.clone();
        if server.member.initial_cluster_token.is_empty() {
            server.member.initial_cluster_token = random_token();
        }
        let validated = server.check()?;
        // Validation has shown that these lists are not empty.
        let client_url =
            server.advertise_client_urls.as_ref().unwrap_or(&server.listen_client_urls)[0].clone();
        let peer_url = server.effective_peer_urls()[0].clone();
        Ok(Self {
            name: server.member.name,
            data_dir: server.member.data_dir.ok_or(ConfigError::NoDataDir)?,
            peers: options.peers.iter().filter(|url| **url != peer_url).cloned().collect(),
            config: options,
            client_url,
            peer_url,
            server: validated,
        })
    }

    /// Takes the configuration apart, for translating it into another form.
    #[must_use]
    pub fn into_parts(self) -> (ServerConfig, MachineOptions) {
        let mut server = self.server.config;
        server.member.initial_cluster_token.clear();
        (server, self.config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(change: impl FnOnce(&mut Config)) -> String {
        let mut config = Config::new("m");
        change(&mut config);
        config.check().expect_err("the configuration is rejected").to_string()
    }

    #[test]
    fn defaults_match_etcd() {
        let validated = Config::new("m").check().expect("the defaults are valid");
        assert_eq!(validated.client_url, "http://127.0.0.1:4001");
        assert_eq!(validated.peer_url, "http://127.0.0.1:7001");
        assert_eq!(validated.data_dir, PathBuf::from("m.etcd"));
    }

    #[test]
    fn own_address_is_dropped_from_the_peer_list() {
        let mut config = Config::new("m");
        config.peers = vec!["127.0.0.1:7001".to_owned(), "127.0.0.1:7002".to_owned()];
        assert_eq!(config.check().expect("the configuration is valid").peers, ["http://127.0.0.1:7002"]);
    }

    #[test]
    fn heartbeat_interval_is_at_most_a_fifth_of_the_election_timeout() {
        let mut config = Config::new("m");
        config.election_timeout = Duration::from_millis(200);
        assert_eq!(
            config.check().expect("the configuration is valid").server.config.member.heartbeat_interval,
            Duration::from_millis(40)
        );
    }

    #[test]
    fn inconsistent_settings_are_rejected() {
        let file = || Some(PathBuf::from("f"));
        assert_eq!(
            error(|c| c.name = "a/b".to_owned()),
            "-name: \"a/b\" must not contain '/', ',' or '=', or start with '.'"
        );
        assert!(
            error(|c| c.client_tls.cert = file())
                .starts_with("-cert-file and -key-file must be set together")
        );
        assert!(error(|c| c.peer_tls.key = file()).starts_with("-peer-cert-file and -peer-key-file"));
        assert!(error(|c| c.client_tls.ca = file()).starts_with("-ca-file needs -cert-file"));
        assert!(
            error(|c| c.peer_tls = TlsFiles { ca: None, cert: file(), key: file() })
                .starts_with("-peer-ca-file is required")
        );
        assert!(
            error(|c| c.election_timeout = Duration::from_millis(1)).starts_with("-peer-election-timeout")
        );
        assert!(error(|c| c.join_attempts = 0).starts_with("-max-retry-attempts"));
        assert!(error(|c| c.history_events = Some(HISTORY_EVENTS_MAX + 1)).starts_with("-history-window"));
    }
}
