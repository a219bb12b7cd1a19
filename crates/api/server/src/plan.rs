//! Settings that passed every check: what a server starts from.
//!
//! Invariants: a [`Plan`] is the only thing a server starts from, and only [`ServerConfig::check`] makes one; checking opens
//! no port and changes nothing on disk.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_member::{LOCK_FILE, PeerTls};
use quorate_models::tree::HISTORY_EVENTS_MAX;
use quorate_net::listener::{BODIES_BYTES_MAX, BodyBudget};
use quorate_tls::{PortKind, TlsError};

use crate::cluster::{self, Founder};
use crate::config::ServerConfig;
use crate::console::ConsoleAddress;
use crate::data_dir::BOOTSTRAP_VOTE_FILES;
use crate::ports::FacePort;
use crate::tls::{self, Listen, Places};
use crate::url::{Url, UrlError};

/// The longest election timeout.
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(50_000);
/// Heartbeats that an election timeout has to hold.
pub const HEARTBEATS_PER_ELECTION_MIN: u32 = 5;
/// The largest request that may be allowed: the longest command that there may be.
pub const REQUEST_BYTES_MAX: usize = quorate_models::staged::COMMAND_BYTES_MAX;
/// What requests that have not come whole may hold is so many times the largest: JSON and forms write a byte as up to three.
const BODIES_OF_LARGEST: usize = 4;

/// Why settings can't be used. Settings are named as the flags are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("{setting}: {text:?} is no usable URL: {reason}")]
    Url { setting: &'static str, text: String, reason: UrlError },
    #[error("{setting}: {text:?} is given twice")]
    UrlTwice { setting: &'static str, text: String },
    #[error("{setting}: at least one URL is needed")]
    NoUrl { setting: &'static str },
    #[error("{setting}: {url} needs a certificate: give {cert} and {key}, or {auto}")]
    NoCertificate { setting: &'static str, url: String, cert: String, key: String, auto: String },
    #[error(
        "initial-cluster: {url} has TLS, and nothing is there to check its certificate with: give \
         peer-trusted-ca-file, or peer-auto-tls"
    )]
    NoPeerCa { url: String },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{setting}: a port other than 0 is needed, because the other members have to know it beforehand")]
    PortZero { setting: &'static str },
    #[error("name: a name is needed")]
    NoName,
    #[error("name: {0:?} holds a character that initial-cluster can't carry (',' or '=')")]
    BadName(String),
    #[error("initial-cluster: {0}")]
    Cluster(#[from] cluster::ClusterError),
    #[error("initial-cluster: there is no member named {name:?}; the names are: {}", .names.join(", "))]
    NameMissing { name: String, names: Vec<String> },
    #[error(
        "initial-cluster gives {name:?} the peer URLs {cluster}, but initial-advertise-peer-urls are {advertised}; \
         they have to be the same"
    )]
    UrlMismatch { name: String, cluster: String, advertised: String },
    #[error("heartbeat-interval: at least 1 ms is needed")]
    HeartbeatTooShort,
    #[error(
        "election-timeout of {election_ms} ms should be at least five times the heartbeat-interval of {heartbeat_ms} ms"
    )]
    ElectionTooShort { election_ms: u128, heartbeat_ms: u128 },
    #[error("election-timeout of {election_ms} ms is too long; at most 50000 ms are allowed")]
    ElectionTooLong { election_ms: u128 },
    #[error(
        "max-request-bytes: must be from 1 to {REQUEST_BYTES_MAX}: larger requests can't be stored, whatever is allowed"
    )]
    RequestBytes,
    #[error("max-txn-ops: must be at least 1")]
    TxnOps,
    #[error("watch-progress-notify-interval: must be above zero")]
    WatchProgress,
    #[error("v2-history-window: at most {HISTORY_EVENTS_MAX} events are possible")]
    HistoryWindow,
    #[error("bcrypt-cost: must be from 4 to 31")]
    BcryptCost,
    #[error("auth-token-ttl: must be at least 1")]
    TokenTimeToLive,
    #[error("distributed-tracing-sampling-rate: must be from 0 to 1000000, the traces of a million calls")]
    SamplingRate,
    #[error("auth-token: {0}")]
    Token(String),
    #[error("snapshot-count: must be at least 1")]
    CheckpointEntries,
    #[error(
        "default-admin-password, default-ops-password: a password has from 1 to 72 bytes, and none of them is zero"
    )]
    FirstPasswords,
    #[error(
        "console: {0:?} is neither PORT nor HOST:PORT of this machine; it has TLS where the client ports have"
    )]
    ConsoleAddress(String),
    #[error(
        "console: at {console} it would serve those who can't reach the port for clients at {clients}: give both the same \
         host, or keep the console on loopback and reach it by a tunnel"
    )]
    ConsoleExposed { console: std::net::SocketAddr, clients: String },
    #[error("{setting}: this binary was built without the `{feature}` feature of the quorate crate")]
    MissingFeature { setting: &'static str, feature: &'static str },
    #[error("data-dir: {0}")]
    DataFormat(quorate_member::UnsupportedFormat),
}

impl ServerConfig {
    /// Checks everything that can be checked without opening a socket or changing a file; it reads certificates. The
    /// founding members only count as long as the member has no data: afterwards its log knows the cluster.
    pub fn check(&self) -> Result<Plan, ConfigError> {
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
            _ if !self.founding_peer_urls.is_empty() => Some(cluster::unnamed(&self.founding_peer_urls)?),
            Some(text) => Some(cluster::parse(text)?),
            None => None,
        };
        if let Some(founders) = cluster.as_ref().filter(|_| !self.has_data()) {
            let own = advertise_peer.as_ref().unwrap_or(&listen_peer);
            self.check_place_in(founders, own)?;
            let others = founders.iter().filter(|founder| founder.name != self.member.name);
            let others: Vec<&Url> = others.flat_map(|founder| &founder.peer_urls).collect();
            tls::check_dialling(&self.peer_tls, &others)?;
        }
        let plan = Plan {
            config: self.clone(),
            listen_client: Listen::check(
                PortKind::Client,
                "listen-client-urls",
                &listen_client,
                &self.client_tls,
            )?,
            listen_http: self.further("listen-client-http-urls", &self.listen_client_http_urls)?,
            listen_metrics: self.further("listen-metrics-urls", &self.listen_metrics_urls)?,
            listen_peer: Listen::check(PortKind::Peer, "listen-peer-urls", &listen_peer, &self.peer_tls)?,
            advertise_client,
            advertise_peer,
            cluster,
            bodies: BodyBudget::new(BODIES_BYTES_MAX.max(BODIES_OF_LARGEST * self.member.request_bytes_max)),
            listen_faces: self.check_face_ports()?,
            console: None,
        };
        Ok(Plan { console: ConsoleAddress::check(&plan)?, ..plan })
    }

    /// Places that clients have besides those of `listen-client-urls`, if any.
    fn further(&self, setting: &'static str, texts: &[String]) -> Result<Places, ConfigError> {
        if texts.is_empty() {
            return Ok(Places::new());
        }
        tls::places(PortKind::Client, setting, &parse_all(setting, texts)?, &self.client_tls)
    }

    fn check_face_ports(&self) -> Result<Vec<Places>, ConfigError> {
        let places = |FacePort { setting, urls, tls, .. }: &FacePort| match tls {
            Some(own) => tls::places(PortKind::Client, setting, &parse_all(setting, urls)?, own),
            None => self.further(setting, urls),
        };
        self.face_ports.iter().map(places).collect()
    }

    /// Whether this member has a data folder with something in it.
    pub fn has_data(&self) -> bool {
        let Some(data_dir) = &self.member.data_dir else { return false };
        // A start that failed leaves certificates that it made, its lock, and whom it was to found with.
        let is_data = |entry: std::io::Result<std::fs::DirEntry>| {
            let mut left = [tls::MADE_FOLDER, LOCK_FILE].into_iter().chain(BOOTSTRAP_VOTE_FILES);
            entry.map_or(true, |entry| left.all(|name| entry.file_name() != name))
        };
        std::fs::read_dir(data_dir).is_ok_and(|mut entries| entries.any(is_data))
    }

    fn check_name_times_and_sizes(&self) -> Result<(), ConfigError> {
        let member = &self.member;
        let (election_ms, heartbeat_ms) =
            (member.election_timeout.as_millis(), member.heartbeat_interval.as_millis());
        let election_ms_min = heartbeat_ms * u128::from(HEARTBEATS_PER_ELECTION_MIN);
        let sampled = self.traces.as_ref().map_or(0, |traces| traces.sampled_per_million);
        first_fault([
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

    /// The founding members have to know this one by its name and by the URLs that it advertises.
    fn check_place_in(&self, founders: &[Founder], own: &[Url]) -> Result<(), ConfigError> {
        let is_me = |founder: &&Founder| match founder.name.is_empty() {
            true => founder.peer_urls == own,
            false => founder.name == self.member.name,
        };
        let me = founders.iter().find(is_me).ok_or_else(|| ConfigError::NameMissing {
            name: self.member.name.clone(),
            names: founders.iter().map(|founder| founder.name.clone()).collect(),
        })?;
        let listed: BTreeSet<&Url> = me.peer_urls.iter().collect();
        if listed != own.iter().collect::<BTreeSet<&Url>>() {
            return Err(ConfigError::UrlMismatch {
                name: self.member.name.clone(),
                cluster: join(&me.peer_urls),
                advertised: join(own),
            });
        }
        if own.iter().any(|url| matches!(url, Url::Tcp { port: 0, .. })) {
            return Err(ConfigError::PortZero { setting: "initial-advertise-peer-urls" });
        }
        Ok(())
    }
}

/// Settings that passed every check.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The settings as they were given. What had to be read or looked up stands beside them.
    pub config: ServerConfig,
    pub listen_client: Listen,
    /// Where there are such, gRPC alone is served on `listen_client`, and everything else here.
    pub listen_http: Places,
    /// For metrics and health alone.
    pub listen_metrics: Places,
    pub listen_peer: Listen,
    /// `None`: the addresses listened on.
    pub advertise_client: Option<Vec<Url>>,
    /// `None`: the addresses listened on.
    pub advertise_peer: Option<Vec<Url>>,
    /// `None`: this member alone.
    pub cluster: Option<Vec<Founder>>,
    /// What clients hold that have not finished a request: one for the ports and all faces.
    pub bodies: BodyBudget,
    /// For each of [`ServerConfig::face_ports`].
    pub listen_faces: Vec<Places>,
    pub console: Option<ConsoleAddress>,
}

impl Plan {
    /// All that the member is started with.
    pub fn member(&self, peer_tls: PeerTls) -> quorate_member::Config {
        let text = |urls: &Option<Vec<Url>>| urls.iter().flatten().map(ToString::to_string).collect();
        let founders = self.cluster.iter().flatten();
        let founders = founders
            .flat_map(|founder| founder.peer_urls.iter().map(|url| (founder.name.clone(), url.to_string())));
        quorate_member::Config {
            listen_peer: self.listen_peer.places_with(false),
            peer_tls,
            advertise_peer_urls: text(&self.advertise_peer),
            advertise_client_urls: text(&self.advertise_client),
            initial_cluster: founders.collect(),
            ..self.config.member.clone()
        }
    }
}

/// The first of these errors whose condition holds.
pub fn first_fault<E>(faults: impl IntoIterator<Item = (bool, E)>) -> Result<(), E> {
    faults.into_iter().try_for_each(|(holds, error)| if holds { Err(error) } else { Ok(()) })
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
            return Err(ConfigError::UrlTwice { setting, text: text.clone() });
        }
        urls.push(url);
    }
    Ok(urls)
}

fn advertised(setting: &'static str, texts: Option<&[String]>) -> Result<Option<Vec<Url>>, ConfigError> {
    let Some(texts) = texts else { return Ok(None) };
    let urls = parse_all(setting, texts)?;
    for url in &urls {
        let bad = |reason| ConfigError::Url { setting, text: url.to_string(), reason };
        url.check_advertised().map_err(bad)?;
    }
    Ok(Some(urls))
}

fn join(urls: &[Url]) -> String {
    urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
