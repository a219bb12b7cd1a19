//! Validation of a server's configuration.
//!
//! Invariants:
//! - A server starts only from a [`ValidatedConfig`], and only [`ServerConfig::check`] creates one.
//! - Validation opens no port and changes nothing on disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::audit::AuditLog;
use quorate_member::{PeerTls, RESTORED_FILE};
use quorate_models::tree::HISTORY_EVENTS_MAX;
use quorate_net::listener::{BODIES_BYTES_MAX, BodyBudget};
use quorate_tls::{PortKind, TlsError};

use crate::config::ServerConfig;
use crate::console::ConsoleAddress;
use crate::data_dir;
use crate::initial_cluster::{self, InitialMember};
use crate::ports::ApiPort;
use crate::tls::{self, ListenAddresses, PortConfig};
use crate::url::{Url, UrlError};

/// The maximum election timeout.
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(50_000);
/// The minimum election timeout, in heartbeat intervals.
pub const HEARTBEATS_PER_ELECTION_MIN: u32 = 5;
/// The upper limit for `max-request-bytes`, which is the maximum size of a command.
pub const REQUEST_BYTES_MAX: usize = quorate_models::staged::COMMAND_BYTES_MAX;
/// The memory budget for partially received request bodies, as a multiple of the largest request. JSON and
/// form encoding can expand one byte to three.
const BODY_BUDGET_FACTOR: usize = 4;

/// An invalid configuration. Messages refer to settings by their command-line flag names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A URL is malformed or unsuitable for the setting.
    #[error("{setting}: {text:?} is not a valid URL: {reason}")]
    Url { setting: &'static str, text: String, reason: UrlError },
    /// A setting lists the same URL more than once.
    #[error("{setting}: {text:?} is listed more than once")]
    DuplicateUrl { setting: &'static str, text: String },
    /// A peer address is listed both with and without TLS.
    #[error(
        "listen-peer-urls: {address} is listed with both http:// and https://, which only client ports \
         support; give each scheme its own port"
    )]
    PeerPortWithBothSchemes { address: String },
    /// A setting that requires a URL has none.
    #[error("{setting}: at least one URL is required")]
    NoUrl { setting: &'static str },
    /// A TLS URL has no certificate. `cert`, `key` and `auto` name the flags that provide one.
    #[error("{setting}: {url} needs a certificate: set {cert} and {key}, or {auto}")]
    NoCertificate { setting: &'static str, url: String, cert: String, key: String, auto: String },
    /// A peer uses TLS, but no CA is configured to verify its certificate.
    #[error(
        "initial-cluster: {url} uses TLS, but no CA is configured to verify its certificate: set \
         peer-trusted-ca-file or peer-auto-tls"
    )]
    NoPeerCa { url: String },
    /// The TLS settings or files are invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// An advertised peer URL has port 0.
    #[error("{setting}: port 0 is not allowed, because the other members must know the port in advance")]
    PortZero { setting: &'static str },
    /// The member's name is empty.
    #[error("name: must not be empty")]
    NoName,
    /// The member's name contains `,` or `=`.
    #[error("name: {0:?} must not contain ',' or '=', which are separators in initial-cluster")]
    BadName(String),
    /// The list of initial members is invalid.
    #[error("initial-cluster: {0}")]
    Cluster(#[from] initial_cluster::ClusterError),
    /// This member is not among the initial members.
    #[error("initial-cluster: there is no member named {name:?}; the names are: {}", .names.join(", "))]
    NameMissing { name: String, names: Vec<String> },
    /// The initial members list this member with URLs that differ from its advertised peer URLs.
    #[error(
        "initial-cluster lists the peer URLs of {name:?} as {cluster}, but initial-advertise-peer-urls \
         is {advertised}; they must match"
    )]
    UrlMismatch { name: String, cluster: String, advertised: String },
    /// The heartbeat interval is below 1 ms.
    #[error("heartbeat-interval: must be at least 1 ms")]
    HeartbeatTooShort,
    /// The election timeout is below five heartbeat intervals.
    #[error(
        "election-timeout of {election_ms} ms should be at least five times the heartbeat-interval of {heartbeat_ms} ms"
    )]
    ElectionTooShort { election_ms: u128, heartbeat_ms: u128 },
    /// The election timeout is above 50 s.
    #[error("election-timeout of {election_ms} ms is too long; the maximum is 50000 ms")]
    ElectionTooLong { election_ms: u128 },
    /// The request size limit is out of range.
    #[error(
        "max-request-bytes: must be between 1 and {REQUEST_BYTES_MAX}, the size of the largest request \
         that can be stored"
    )]
    RequestBytes,
    /// The limit on operations per transaction is zero.
    #[error("max-txn-ops: must be at least 1")]
    TxnOps,
    /// The watch progress interval is zero.
    #[error("watch-progress-notify-interval: must be greater than zero")]
    WatchProgress,
    /// The v2 history window is too large.
    #[error("v2-history-window: must be at most {HISTORY_EVENTS_MAX} events")]
    HistoryWindow,
    /// The bcrypt cost is out of range.
    #[error("bcrypt-cost: must be between 4 and 31")]
    BcryptCost,
    /// The time to live of authentication tokens is zero.
    #[error("auth-token-ttl: must be at least 1")]
    TokenTimeToLive,
    /// The trace sampling rate is above one million per million.
    #[error("distributed-tracing-sampling-rate: must be between 0 and 1000000 (traces per million requests)")]
    SamplingRate,
    /// The JWT settings are invalid.
    #[error("auth-token: {0}")]
    Token(String),
    /// The number of entries between checkpoints is zero.
    #[error("snapshot-count: must be at least 1")]
    CheckpointEntries,
    /// A default Event Store password is empty, too long, or contains a NUL byte.
    #[error(
        "default-admin-password, default-ops-password: a password must be 1 to 72 bytes long and contain \
         no NUL byte"
    )]
    DefaultPasswords,
    /// The console address is malformed.
    #[error(
        "console: {0:?} must be PORT or HOST:PORT with an address of this machine; omit the scheme, \
         because the console uses TLS if the client ports do"
    )]
    ConsoleAddress(String),
    /// The console would be reachable from hosts that cannot reach a client port.
    #[error(
        "console: listening on {console} would expose the API to hosts that cannot reach the client port \
         at {clients}; use the same host for both, or keep the console on loopback and use a tunnel"
    )]
    ConsoleExposed { console: std::net::SocketAddr, clients: String },
    /// `setting` requires the cargo feature `feature`, which is not enabled.
    #[error("{setting}: this binary was built without the `{feature}` feature of the quorate crate")]
    MissingFeature { setting: &'static str, feature: &'static str },
    /// The data directory has a format that this version does not support.
    #[error("data-dir: {0}")]
    DataFormat(quorate_member::UnsupportedFormat),
}

impl ServerConfig {
    /// Validates the configuration without opening a socket or modifying a file. Certificate files are read.
    ///
    /// The initial members are checked only while the member has no data. After that, the log determines the
    /// membership.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] for the first invalid setting. Correct it and try again.
    pub fn check(&self) -> Result<ValidatedConfig, ConfigError> {
        self.check_name_times_and_sizes()?;
        // Starting a server may write certificates and marker files before the member opens its data.
        if let Some(data_dir) = &self.member.data_dir {
            quorate_member::check_data_format(data_dir, self.member.wal_dir.as_deref())
                .map_err(ConfigError::DataFormat)?;
        }
        let listen_client = parse_all("listen-client-urls", &self.listen_client_urls)?;
        let listen_peer = parse_all("listen-peer-urls", &self.listen_peer_urls)?;
        let advertise_client = advertised("advertise-client-urls", self.advertise_client_urls.as_deref())?;
        let advertise_peer = advertised("initial-advertise-peer-urls", self.advertise_peer_urls.as_deref())?;
        let cluster = match self.initial_cluster.as_deref().filter(|text| !text.trim().is_empty()) {
            _ if !self.initial_peer_urls.is_empty() => {
                Some(initial_cluster::from_peer_urls(&self.initial_peer_urls)?)
            }
            Some(text) => Some(initial_cluster::parse(text)?),
            None => None,
        };
        if let Some(initial_members) = cluster.as_ref().filter(|_| !self.has_data()) {
            let own_urls = advertise_peer.as_ref().unwrap_or(&listen_peer);
            self.check_listed_in(initial_members, own_urls)?;
            let others = initial_members.iter().filter(|initial| initial.name != self.member.name);
            let others: Vec<&Url> = others.flat_map(|initial| &initial.peer_urls).collect();
            tls::check_peers_verifiable(&self.peer_tls, &others)?;
        }
        let validated = ValidatedConfig {
            config: self.clone(),
            listen_client: PortConfig::check(
                PortKind::Client,
                "listen-client-urls",
                &listen_client,
                &self.client_tls,
            )?,
            listen_http: self
                .extra_client_addresses("listen-client-http-urls", &self.listen_client_http_urls)?,
            listen_metrics: self.extra_client_addresses("listen-metrics-urls", &self.listen_metrics_urls)?,
            listen_peer: PortConfig::check(PortKind::Peer, "listen-peer-urls", &listen_peer, &self.peer_tls)?,
            advertise_client,
            advertise_peer,
            cluster,
            bodies: BodyBudget::new(BODIES_BYTES_MAX.max(BODY_BUDGET_FACTOR * self.member.request_bytes_max)),
            listen_apis: self.check_api_ports()?,
            console: None,
            audit: Arc::new(AuditLog::new(self.member.data_dir.as_deref(), &self.member.name)),
        };
        Ok(ValidatedConfig { console: ConsoleAddress::check(&validated)?, ..validated })
    }

    /// Parses an optional list of client URLs in addition to `listen-client-urls`.
    pub(crate) fn extra_client_addresses(
        &self,
        setting: &'static str,
        texts: &[String],
    ) -> Result<ListenAddresses, ConfigError> {
        if texts.is_empty() {
            return Ok(ListenAddresses::new());
        }
        tls::listen_addresses(PortKind::Client, setting, &parse_all(setting, texts)?, &self.client_tls)
    }

    fn check_api_ports(&self) -> Result<Vec<ListenAddresses>, ConfigError> {
        let addresses = |ApiPort { setting, urls, tls, .. }: &ApiPort| match tls {
            Some(port_tls) => {
                tls::listen_addresses(PortKind::Client, setting, &parse_all(setting, urls)?, port_tls)
            }
            None => self.extra_client_addresses(setting, urls),
        };
        self.api_ports.iter().map(addresses).collect()
    }

    /// Returns whether the data directory contains member data.
    pub fn has_data(&self) -> bool {
        let Some(data_dir) = &self.member.data_dir else { return false };
        // Restored data belongs to no member yet, so the server finds its cluster as a new one does.
        if data_dir.join(RESTORED_FILE).exists() {
            return false;
        }
        // Other entries are common in a new directory: `lost+found` on a volume, the files that k3s puts
        // there, and the certificates and lock file of a failed start.
        let is_data = |entry: std::io::Result<std::fs::DirEntry>| {
            entry.map_or(true, |entry| data_dir::is_member_data(&entry.file_name().to_string_lossy()))
        };
        std::fs::read_dir(data_dir).is_ok_and(|mut entries| entries.any(is_data))
    }

    fn check_name_times_and_sizes(&self) -> Result<(), ConfigError> {
        let member = &self.member;
        let (election_ms, heartbeat_ms) =
            (member.election_timeout.as_millis(), member.heartbeat_interval.as_millis());
        let election_ms_min = heartbeat_ms * u128::from(HEARTBEATS_PER_ELECTION_MIN);
        let sampled = self.traces.as_ref().map_or(0, |traces| traces.sampled_per_million);
        first_error([
            (member.name.is_empty(), ConfigError::NoName),
            (member.name.contains([',', '=']), ConfigError::BadName(member.name.clone())),
            (heartbeat_ms == 0, ConfigError::HeartbeatTooShort),
            (election_ms < election_ms_min, ConfigError::ElectionTooShort { election_ms, heartbeat_ms }),
            (member.election_timeout > ELECTION_TIMEOUT_MAX, ConfigError::ElectionTooLong { election_ms }),
            (!(1..=REQUEST_BYTES_MAX).contains(&member.request_bytes_max), ConfigError::RequestBytes),
            (sampled > 1_000_000, ConfigError::SamplingRate),
            (member.checkpoint_entries == 0, ConfigError::CheckpointEntries),
        ])
    }

    /// Checks that the initial members include this member, with its name and the URLs that it advertises.
    fn check_listed_in(
        &self,
        initial_members: &[InitialMember],
        own_urls: &[Url],
    ) -> Result<(), ConfigError> {
        let is_me = |initial: &&InitialMember| match initial.name.is_empty() {
            true => initial.peer_urls == own_urls,
            false => initial.name == self.member.name,
        };
        let me = initial_members.iter().find(is_me).ok_or_else(|| ConfigError::NameMissing {
            name: self.member.name.clone(),
            names: initial_members.iter().map(|initial| initial.name.clone()).collect(),
        })?;
        let listed: BTreeSet<&Url> = me.peer_urls.iter().collect();
        if listed != own_urls.iter().collect::<BTreeSet<&Url>>() {
            return Err(ConfigError::UrlMismatch {
                name: self.member.name.clone(),
                cluster: join(&me.peer_urls),
                advertised: join(own_urls),
            });
        }
        if own_urls.iter().any(|url| matches!(url, Url::Tcp { port: 0, .. })) {
            return Err(ConfigError::PortZero { setting: "initial-advertise-peer-urls" });
        }
        Ok(())
    }
}

/// A configuration that has passed validation. [`ServerConfig::check`] creates it.
#[derive(Clone, Debug)]
pub struct ValidatedConfig {
    /// The original configuration. The other fields hold the values parsed or resolved from it.
    pub config: ServerConfig,
    pub listen_client: PortConfig,
    /// Addresses for everything except gRPC. If there are any, `listen_client` serves only gRPC.
    pub listen_http: ListenAddresses,
    /// Addresses that serve only metrics and health checks.
    pub listen_metrics: ListenAddresses,
    pub listen_peer: PortConfig,
    /// The advertised client URLs. `None` means the listen addresses.
    pub advertise_client: Option<Vec<Url>>,
    /// The advertised peer URLs. `None` means the listen addresses.
    pub advertise_peer: Option<Vec<Url>>,
    /// The initial members. `None` means this member alone.
    pub cluster: Option<Vec<InitialMember>>,
    /// The memory budget for partially received requests, shared by all ports and APIs.
    pub bodies: BodyBudget,
    /// The listen addresses of each of [`ServerConfig::api_ports`], in the same order.
    pub listen_apis: Vec<ListenAddresses>,
    pub console: Option<ConsoleAddress>,
    /// The audit log, which all ports share.
    pub audit: Arc<AuditLog>,
}

impl ValidatedConfig {
    /// Builds the complete configuration of the member.
    pub fn member_config(&self, peer_tls: PeerTls) -> quorate_member::Config {
        let text = |urls: &Option<Vec<Url>>| urls.iter().flatten().map(ToString::to_string).collect();
        let initial_members = self.cluster.iter().flatten();
        let initial_members = initial_members
            .flat_map(|initial| initial.peer_urls.iter().map(|url| (initial.name.clone(), url.to_string())));
        quorate_member::Config {
            listen_peer: self.listen_peer.addresses_with_tls(false),
            peer_tls,
            advertise_peer_urls: text(&self.advertise_peer),
            advertise_client_urls: text(&self.advertise_client),
            initial_cluster: initial_members.collect(),
            ..self.config.member.clone()
        }
    }
}

/// Returns the first error whose condition is true.
pub fn first_error<E>(checks: impl IntoIterator<Item = (bool, E)>) -> Result<(), E> {
    checks.into_iter().try_for_each(|(failed, error)| if failed { Err(error) } else { Ok(()) })
}

fn parse_all(setting: &'static str, texts: &[String]) -> Result<Vec<Url>, ConfigError> {
    if texts.is_empty() {
        return Err(ConfigError::NoUrl { setting });
    }
    let mut urls = Vec::new();
    for text in texts {
        let url =
            Url::parse(text).map_err(|reason| ConfigError::Url { setting, text: text.clone(), reason })?;
        if urls.contains(&url) && !matches!(url, Url::Tcp { port: 0, .. }) {
            return Err(ConfigError::DuplicateUrl { setting, text: text.clone() });
        }
        urls.push(url);
    }
    Ok(urls)
}

fn advertised(setting: &'static str, texts: Option<&[String]>) -> Result<Option<Vec<Url>>, ConfigError> {
    let Some(texts) = texts else { return Ok(None) };
    let urls = parse_all(setting, texts)?;
    for url in &urls {
        let invalid_url = |reason| ConfigError::Url { setting, text: url.to_string(), reason };
        url.check_advertised().map_err(invalid_url)?;
    }
    Ok(Some(urls))
}

fn join(urls: &[Url]) -> String {
    urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
