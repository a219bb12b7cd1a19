//! The builder for the configuration of an etcd v3 server. [`Config::check`] validates it.

use std::path::PathBuf;
use std::time::Duration;

use quorate_member::{InitialState, JoinConfig};
use quorate_net::listener::WebRules;
use quorate_replica::joining::JoinPolicy;
use quorate_server::config::{ConnectionLimits, ServerConfig};
use quorate_server::ports::ApiPort;
use quorate_server::traces::TraceSettings;
use quorate_tls::TlsSettings;

use crate::{AutoCompaction, JwtSettings, QUOTA_BYTES_DEFAULT};

/// Limits and options for client connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// The interval between progress notifications to an idle watcher that requested them.
    pub watch_progress_interval: Duration,
    /// The interval between keep-alive pings on an idle connection. Zero disables pings.
    pub keepalive_interval: Duration,
    /// How long to wait for the response to a keep-alive ping before closing the connection.
    pub keepalive_timeout: Duration,
    /// The maximum number of concurrent requests per connection. `None` uses the listener's default.
    pub streams_max: Option<u32>,
    /// Whether to listen with `SO_REUSEPORT`.
    pub reuse_port: bool,
    /// Whether to serve the JSON gateway of the etcd v3 API under `/v3/`.
    pub json_gateway: bool,
    /// The origins allowed by CORS, and the host names accepted on ports without TLS.
    pub web: WebRules,
    /// How long an authentication token remains valid after its last use.
    pub token_time_to_live: Duration,
    /// The bcrypt cost of password hashes, from 4 to 31. Each increment doubles the hashing time.
    pub bcrypt_cost: u32,
    /// Requests that take longer than this are logged. `None` disables the slow-request log.
    pub slow_request: Option<Duration>,
    /// If set, authentication issues JSON Web Tokens instead of the members' built-in tokens.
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

/// The configuration of a member. Create it with [`Config::new`] and adjust it with the builder methods. It
/// is validated when the server starts.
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
    /// The options of the request handlers. Limits that follow from other settings are filled in at the
    /// start.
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

/// The settings that a [`Config`] holds.
pub struct ConfigParts {
    pub base: ServerConfig,
    pub etcd3: crate::Config,
    pub enable_v2: bool,
    pub v2_history_events: Option<u64>,
    pub clients: ClientLimits,
    pub balsa_prefix: Option<String>,
}

/// Takes a configuration apart, for translating it into another form.
#[must_use]
pub fn into_parts(config: Config) -> ConfigParts {
    let Config { base, etcd3, enable_v2, v2_history_events, clients, balsa_prefix } = config;
    ConfigParts { base, etcd3, enable_v2, v2_history_events, clients, balsa_prefix }
}

impl Config {
    /// Returns a configuration with etcd's defaults: client port 2379 and peer port 2380 on localhost, a
    /// single-member cluster, and the data directory `<name>.etcd`.
    pub fn new(name: impl Into<String>) -> Self {
        with_default_options(ServerConfig::new(name))
    }

    /// Sets the data directory. The write-ahead log is stored there too, unless [`Config::wal_dir`] is set.
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.base.member.data_dir = Some(dir.into());
        self
    }

    /// Stores the write-ahead log in a separate directory. Has no effect on a memory-only member.
    pub fn wal_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.base.member.wal_dir = self.base.member.data_dir.is_some().then(|| dir.into());
        self
    }

    /// Keeps all data in memory. Nothing is written to disk, so the member's data is lost when it stops.
    pub fn memory_only(mut self) -> Self {
        self.base.member.data_dir = None;
        self.base.member.wal_dir = None;
        self
    }

    /// Sets the URLs to listen on for clients. Port 0 selects a free port.
    pub fn listen_client_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.listen_client_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the URLs to listen on for HTTP clients that do not use gRPC. If any are set, the URLs of
    /// [`Config::listen_client_urls`] serve only gRPC.
    pub fn listen_client_http_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.listen_client_http_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets additional URLs that serve only metrics and health checks.
    pub fn listen_metrics_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.listen_metrics_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the URLs to listen on for the other members. Port 0 selects a free port and is allowed only in a
    /// single-member cluster.
    pub fn listen_peer_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.listen_peer_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the client URLs advertised to clients. Defaults to the listen URLs.
    pub fn advertise_client_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.advertise_client_urls = Some(urls.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the peer URLs advertised to the other members. Defaults to the listen URLs.
    pub fn advertise_peer_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.advertise_peer_urls = Some(urls.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the initial members as comma-separated `name=peer-url` pairs. Defaults to this member alone.
    pub fn initial_cluster(mut self, members: impl Into<String>) -> Self {
        self.base.initial_cluster = Some(members.into());
        self
    }

    /// Sets the initial members by peer URL, for when their names are unknown. This replaces
    /// [`Config::initial_cluster`].
    ///
    /// Each member must advertise exactly the one URL listed here. It publishes its name once it is running.
    pub fn initial_peer_urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.base.initial_peer_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the token that distinguishes clusters bootstrapped with the same names and URLs.
    pub fn initial_cluster_token(mut self, token: impl Into<String>) -> Self {
        self.base.member.initial_cluster_token = token.into();
        self
    }

    /// Sets whether a member without data bootstraps a new cluster or joins an existing one.
    pub fn initial_state(mut self, state: InitialState) -> Self {
        self.base.member.initial_state = state;
        self
    }

    /// Sets the interval between the leader's heartbeats. It must be at least 1 ms.
    pub fn heartbeat_interval(mut self, interval: Duration) -> Self {
        self.base.member.heartbeat_interval = interval;
        self
    }

    /// Sets how long a member waits without hearing from a leader before it starts an election. It must be at
    /// least five heartbeat intervals and at most 50 s.
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.base.member.election_timeout = timeout;
        self
    }

    /// Enables or disables Raft's pre-vote phase.
    pub fn pre_vote(mut self, enabled: bool) -> Self {
        self.base.member.pre_vote = enabled;
        self
    }

    /// Sets the maximum size of a request, in bytes.
    pub fn request_bytes_max(mut self, bytes: usize) -> Self {
        self.base.member.request_bytes_max = bytes;
        self
    }

    /// Sets the maximum number of operations in a transaction.
    pub fn txn_ops_max(mut self, ops: usize) -> Self {
        self.etcd3.txn_ops_max = ops;
        self
    }

    /// Sets whether membership changes that would cause a loss of quorum are rejected.
    pub fn strict_reconfig_check(mut self, enabled: bool) -> Self {
        self.base.member.strict_membership = enabled;
        self
    }

    /// Sets the maximum number of learners that the cluster may have at one time.
    pub fn learners_max(mut self, learners: usize) -> Self {
        self.base.member.learners_max = learners;
        self
    }

    /// Sets whether this member, while it is the leader, automatically promotes learners that have caught up.
    pub fn promote_learners(mut self, enabled: bool) -> Self {
        self.base.member.promote_learners = enabled;
        self
    }

    /// Sets the join policy: which nodes this member admits besides those added to the member list, and
    /// whether another cluster can make it merge into that cluster. By default it admits no other nodes and
    /// never merges.
    pub fn join_policy(mut self, join_policy: JoinPolicy) -> Self {
        self.base.member.join_policy = join_policy;
        self
    }

    /// Makes a member without data ask a running cluster to admit it, instead of bootstrapping a new cluster.
    pub fn join(mut self, join: JoinConfig) -> Self {
        self.base.member.join = Some(join);
        self
    }

    /// Sets the number of log entries after which a checkpoint is written. A checkpoint is written earlier if
    /// much data has changed.
    pub fn checkpoint_entries(mut self, entries: u64) -> Self {
        self.base.member.checkpoint_entries = entries;
        self
    }

    /// Sets the storage quota in bytes. Puts are rejected while the live data is at or above the quota.
    /// `None` means unlimited. Defaults to 2 GiB, as in etcd.
    pub fn quota_bytes(mut self, bytes: Option<u64>) -> Self {
        self.etcd3.quota_bytes = bytes.unwrap_or(0);
        self
    }

    /// Sets the rule for automatic compaction of the key history. Disabled by default.
    pub fn auto_compaction(mut self, rule: AutoCompaction) -> Self {
        self.etcd3.auto_compaction = rule;
        self
    }

    /// Sets whether metrics include latency histograms for each gRPC method. This adds many time series.
    pub fn metrics_extensive(mut self, enabled: bool) -> Self {
        self.etcd3.metrics_extensive = enabled;
        self
    }

    /// Sets whether the client ports also serve the etcd v2 API, in the dialect of etcd 2.x.
    ///
    /// Requires the cargo feature `etcd2`; without it, the server fails to start.
    pub fn enable_v2(self, enabled: bool) -> Self {
        Self { enable_v2: enabled, ..self }
    }

    /// Sets the number of past events that the whole cluster retains for v2 watchers. 0 keeps the current
    /// value, which is 1,000 in a new cluster.
    pub fn v2_history_events(self, events: u64) -> Self {
        Self { v2_history_events: Some(events).filter(|events| *events > 0), ..self }
    }

    /// Sets the limits and options for client connections.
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

    /// Sets the TLS settings for client URLs that start with `https://`.
    pub fn client_tls(mut self, settings: TlsSettings) -> Self {
        self.base.client_tls = settings;
        self
    }

    /// Sets the TLS settings for peer URLs that start with `https://`, both for listening and for connecting
    /// to peers.
    pub fn peer_tls(mut self, settings: TlsSettings) -> Self {
        self.base.peer_tls = settings;
        self
    }

    /// Exports traces of client requests to an OpenTelemetry collector.
    pub fn traces(mut self, settings: impl Into<Option<TraceSettings>>) -> Self {
        self.base.traces = settings.into();
        self
    }

    /// Logs commands that take longer than `limit` to apply. `None` disables this log. Defaults to 100 ms.
    pub fn slow_apply(mut self, limit: Option<Duration>) -> Self {
        self.base.member.slow_apply_threshold = limit;
        self
    }

    /// Disables `fsync`. Writes are faster, but a machine crash can lose acknowledged writes or all data. Use
    /// this only in tests.
    pub fn unsafe_no_sync(mut self, enabled: bool) -> Self {
        self.base.member.unsafe_no_sync = enabled;
        self
    }

    /// Allows the member to discard its data if it is corrupt. The member then restarts as a new incarnation.
    pub fn discard_data(mut self, enabled: bool) -> Self {
        self.base.member.discard_data = enabled;
        self
    }

    /// Forces a single-member cluster from this member's data, for disaster recovery after a majority of the
    /// members is permanently lost.
    ///
    /// All other members are removed on every start with this option set. The start fails if the member has
    /// no data.
    pub fn force_new_cluster(mut self, enabled: bool) -> Self {
        self.base.member.force_new_cluster = enabled;
        self
    }

    /// Sets whether the client ports also serve balsa's endpoints, and the prefix under which its keys are
    /// stored. `/readyz` keeps etcd's behaviour.
    ///
    /// Requires the cargo feature `balsa`; without it, the server fails to start.
    pub fn balsa(self, key_prefix: impl Into<String>) -> Self {
        Self { balsa_prefix: Some(key_prefix.into()), ..self }
    }

    /// Adds a port that serves an additional API.
    pub fn api_port(mut self, port: ApiPort) -> Self {
        self.base.api_ports.push(port);
        self
    }

    /// Serves the web console, with the same TLS settings and users as the client ports. The value is
    /// `HOST:PORT`, a `PORT` on 127.0.0.1, or `true` for 127.0.0.1:2384. An empty value or `false` disables
    /// the console, which is the default.
    ///
    /// Requires the cargo feature `console`; without it, the server fails to start.
    pub fn console(mut self, address: impl Into<String>) -> Self {
        self.base.console = address.into();
        self
    }

    /// Returns the member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.base.member.name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_keeps_an_earlier_wal_dir() {
        let member = Config::new("m1").wal_dir("wal").data_dir("data").base.member;
        assert_eq!(member.data_dir, Some(PathBuf::from("data")));
        assert_eq!(member.wal_dir, Some(PathBuf::from("wal")));
    }
}
