//! The builder for the configuration of an etcd v3 server. [`Config::check`] validates it.

use std::path::PathBuf;
use std::time::Duration;

use quorate_member::{InitialState, JoinConfig};
use quorate_net::listener::WebRules;
use quorate_replica::joining::JoinPolicy;
use quorate_server::config::{ConnectionLimits, ServerConfig};
use quorate_server::ports::FacePort;
use quorate_server::traces::TraceSettings;
use quorate_tls::Settings as TlsSettings;

use crate::{AutoCompaction, JwtSettings, QUOTA_BYTES_DEFAULT};

/// How clients are dealt with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// Time between two progress notices to a watcher that wants them and sees no events.
    pub watch_progress_interval: Duration,
    /// An idle connection is asked for a sign of life this often; zero: never.
    pub keepalive_interval: Duration,
    /// It is closed if none comes within this time.
    pub keepalive_timeout: Duration,
    /// Requests that one connection may have open at a time; `None`: the listener's own bound.
    pub streams_max: Option<u32>,
    /// Listen with SO_REUSEPORT.
    pub reuse_port: bool,
    /// Serve the JSON form of etcd v3's calls, below `/v3/`.
    pub json_gateway: bool,
    /// Which pages of the web may call, and by which names ports without TLS may be called.
    pub web: WebRules,
    /// How long what a client got for its password lives after its last use.
    pub token_time_to_live: Duration,
    /// Of passwords' hashes, 4 to 31: each step doubles the time that one takes.
    pub bcrypt_cost: u32,
    /// A request that takes longer is logged; `None`: none is.
    pub slow_request: Option<Duration>,
    /// Clients get JSON Web Tokens for their passwords, and not members' own.
    pub jwt: Option<JwtSettings>,
}

impl Default for ClientLimits {
    fn default() -> Self {
        let ConnectionLimits { keepalive_interval, keepalive_timeout, streams_max, reuse_port, web } =
            ConnectionLimits::default();
        Self {
            watch_progress_interval: Duration::from_secs(600),
            keepalive_interval,
            keepalive_timeout,
            streams_max,
            reuse_port,
            json_gateway: true,
            web,
            token_time_to_live: Duration::from_secs(300),
            bcrypt_cost: 10,
            slow_request: Some(Duration::from_millis(300)),
            jwt: None,
        }
    }
}

/// The settings of a member. Made by [`Config::new`], changed by its methods, checked at the start.
///
/// ```
/// let config = quorate::Config::new("m1")
///     .memory_only()
///     .listen_client_urls(["http://127.0.0.1:0"])
///     .listen_peer_urls(["http://127.0.0.1:0"]);
/// # let _ = config;
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Config {
    /// The settings that do not depend on the protocol.
    pub(crate) base: ServerConfig,
    /// The options of the request handlers. Limits that follow from other settings are filled in at the start.
    pub(super) etcd3: crate::Config,
    pub(crate) enable_v2: bool,
    pub(super) v2_history_events: Option<u64>,
    pub(super) clients: ClientLimits,
    pub(super) balsa_prefix: Option<String>,
}

/// Extends protocol-independent settings with the default options of the etcd v3 API.
pub fn with_default_options(base: ServerConfig) -> Config {
    Config {
        base,
        etcd3: crate::Config { quota_bytes: QUOTA_BYTES_DEFAULT, ..crate::Config::default() },
        enable_v2: false,
        v2_history_events: None,
        clients: ClientLimits::default(),
        balsa_prefix: None,
    }
}

impl Config {
    /// The settings of etcd's defaults: client port 2379 and peer port 2380 on localhost, a cluster of one, data in
    /// `<name>.etcd`.
    pub fn new(name: impl Into<String>) -> Self {
        with_default_options(ServerConfig::new(name))
    }

    /// Keeps the data in this folder.
    pub fn data_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        self.base.member.data_dir = Some(folder.into());
        self.base.member.wal_dir = None;
        self
    }

    /// Keeps the write-ahead log in a folder of its own. Without effect on a memory-only member.
    pub fn wal_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        self.base.member.wal_dir = self.base.member.data_dir.is_some().then(|| folder.into());
        self
    }

    /// Keeps nothing on disk.
    pub fn memory_only(mut self) -> Self {
        self.base.member.data_dir = None;
        self.base.member.wal_dir = None;
        self
    }

    /// Where to listen for clients. Port 0 takes a free one.
    pub fn listen_client_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.listen_client_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Where to listen for clients that speak HTTP without gRPC. Those of [`Config::listen_client_urls`] are for gRPC alone
    /// then.
    pub fn listen_client_http_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.listen_client_http_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Where else to serve metrics and health, and nothing else.
    pub fn listen_metrics_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.listen_metrics_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Where to listen for the other members. Port 0 takes a free one; only for a cluster of one.
    pub fn listen_peer_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.listen_peer_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// The client URLs that clients are told; those listened on, if not set.
    pub fn advertise_client_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.advertise_client_urls = Some(urls.into_iter().map(Into::into).collect());
        self
    }

    /// The peer URLs that the other members are told; those listened on, if not set.
    pub fn advertise_peer_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.advertise_peer_urls = Some(urls.into_iter().map(Into::into).collect());
        self
    }

    /// The founding members, `name=peer-url` separated by commas; this member alone, if not set.
    pub fn initial_cluster(mut self, members: impl Into<String>) -> Self {
        self.base.initial_cluster = Some(members.into());
        self
    }

    /// The founding members by a peer URL of each, where their names are not known; in place of [`Config::initial_cluster`].
    /// Each has to have that URL alone, and tells its name once it runs.
    pub fn founding_peer_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.founding_peer_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Keeps clusters apart that are founded with equal names and URLs.
    pub fn initial_cluster_token(mut self, token: impl Into<String>) -> Self {
        self.base.member.initial_cluster_token = token.into();
        self
    }

    /// Whether a member without data founds the cluster or joins one.
    pub fn initial_state(mut self, state: InitialState) -> Self {
        self.base.member.initial_state = state;
        self
    }

    /// Time between a leader's heartbeats.
    pub fn heartbeat_interval(mut self, interval: Duration) -> Self {
        self.base.member.heartbeat_interval = interval;
        self
    }

    /// Time without a leader after which a member stands for election.
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.base.member.election_timeout = timeout;
        self
    }

    /// Whether members ask for votes tentatively first.
    pub fn pre_vote(mut self, on: bool) -> Self {
        self.base.member.pre_vote = on;
        self
    }

    /// Bytes that one request may have.
    pub fn request_bytes_max(mut self, bytes: usize) -> Self {
        self.base.member.request_bytes_max = bytes;
        self
    }

    /// Operations that one transaction may have.
    pub fn txn_ops_max(mut self, ops: usize) -> Self {
        self.etcd3.txn_ops_max = ops;
        self
    }

    /// Whether membership changes that would cost the majority are refused.
    pub fn strict_reconfig_check(mut self, on: bool) -> Self {
        self.base.member.strict_membership = on;
        self
    }

    /// Learners that the cluster may have at a time.
    pub fn learners_max(mut self, learners: usize) -> Self {
        self.base.member.learners_max = learners;
        self
    }

    /// Whether learners become voters by themselves once they have caught up, while this member leads.
    pub fn promote_learners(mut self, on: bool) -> Self {
        self.base.member.promote_learners = on;
        self
    }

    /// Whom this member has a part in admitting besides those that were added to the member list, and whether another
    /// cluster's word moves it: nobody, and none, if not set.
    pub fn admits(mut self, admits: JoinPolicy) -> Self {
        self.base.member.join_policy = admits;
        self
    }

    /// Asks a running cluster to admit this member, where it has no data; it founds nothing then.
    pub fn join(mut self, join: JoinConfig) -> Self {
        self.base.member.join = Some(join);
        self
    }

    /// Entries after which a checkpoint is cut; it is cut earlier where much data has changed.
    pub fn checkpoint_entries(mut self, entries: u64) -> Self {
        self.base.member.checkpoint_entries = entries;
        self
    }

    /// Puts are refused while the data that something still needs has so many bytes; `None`: no limit. etcd's default,
    /// 2 GiB, if not set.
    pub fn quota_bytes(mut self, bytes: Option<u64>) -> Self {
        self.etcd3.quota_bytes = bytes.unwrap_or(0);
        self
    }

    /// What history is compacted without being asked for; nothing, if not set.
    pub fn auto_compaction(mut self, rule: AutoCompaction) -> Self {
        self.etcd3.auto_compaction = rule;
        self
    }

    /// Whether the metrics tell how long each kind of call takes: many time series.
    pub fn metrics_extensive(mut self, on: bool) -> Self {
        self.etcd3.metrics_extensive = on;
        self
    }

    /// Whether the client ports speak etcd's v2 API, too, as 2.x does.
    ///
    /// Requires the cargo feature `etcd2`; without it, the server fails to start.
    pub fn enable_v2(self, on: bool) -> Self {
        Self { enable_v2: on, ..self }
    }

    /// Events that the whole cluster keeps for watchers of the v2 API that begin in the past; 0: as many as so far,
    /// 1,000 in a new cluster.
    pub fn v2_history_events(self, events: u64) -> Self {
        Self { v2_history_events: Some(events).filter(|events| *events > 0), ..self }
    }

    /// How clients are dealt with.
    pub fn client_limits(mut self, limits: ClientLimits) -> Self {
        self.base.clients = ConnectionLimits {
            keepalive_interval: limits.keepalive_interval,
            keepalive_timeout: limits.keepalive_timeout,
            streams_max: limits.streams_max,
            reuse_port: limits.reuse_port,
            web: limits.web.clone(),
        };
        Self { clients: limits, ..self }
    }

    /// TLS on the client URLs that start with `https://`.
    pub fn client_tls(mut self, settings: TlsSettings) -> Self {
        self.base.client_tls = settings;
        self
    }

    /// TLS on the peer URLs that start with `https://`, and to the peers that have such.
    pub fn peer_tls(mut self, settings: TlsSettings) -> Self {
        self.base.peer_tls = settings;
        self
    }

    /// Sends traces of clients' calls to a collector of OpenTelemetry.
    pub fn traces(mut self, settings: impl Into<Option<TraceSettings>>) -> Self {
        self.base.traces = settings.into();
        self
    }

    /// What takes longer to apply is logged; `None`: nothing is. 100 ms, if not set.
    pub fn slow_apply(mut self, limit: Option<Duration>) -> Self {
        self.base.member.slow_apply_threshold = limit;
        self
    }

    /// Leaves it to the system when it writes to disk: quick, and a crash of the machine loses acknowledged writes, or all
    /// data. For tests.
    pub fn unsafe_no_sync(mut self, yes: bool) -> Self {
        self.base.member.unsafe_no_sync = yes;
        self
    }

    /// The operator's word that damaged data may be given up; the member returns as a new incarnation.
    pub fn give_up_data(mut self, yes: bool) -> Self {
        self.base.member.discard_data = yes;
        self
    }

    /// The operator's word, after a majority of the members was lost for good, that this member's data is a cluster of one
    /// from now on: all others are removed, at every start that says so. Without data the start fails.
    pub fn force_new_cluster(mut self, yes: bool) -> Self {
        self.base.member.force_new_cluster = yes;
        self
    }

    /// Whether the client ports serve balsa's endpoints, too, and with which prefix of its keys. `/readyz` stays etcd's.
    ///
    /// Requires the cargo feature `balsa`; without it, the server fails to start.
    pub fn balsa(self, key_prefix: impl Into<String>) -> Self {
        Self { balsa_prefix: Some(key_prefix.into()), ..self }
    }

    /// Further ports, which show a face of their own.
    pub fn face_port(mut self, port: FacePort) -> Self {
        self.base.face_ports.push(port);
        self
    }

    /// Serves the console for browsers, with the TLS and the users of the client ports: at `HOST:PORT`, at a `PORT` of
    /// 127.0.0.1, or with `true` at 127.0.0.1:2384. Empty or `false`: nowhere, as if not set.
    ///
    /// Requires the cargo feature `console`; without it, the server fails to start.
    pub fn console(mut self, address: impl Into<String>) -> Self {
        self.base.console = address.into();
        self
    }

    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.base.member.name
    }
}
