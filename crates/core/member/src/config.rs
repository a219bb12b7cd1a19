//! The configuration of a member.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_disk::MemoryDisk;
use quorate_replica::joining::JoinPolicy;
use quorate_replica::pipeline::containment::FaultHook;
use quorate_store::StoreConfig;
use quorate_tls::{TlsAcceptor, TlsConnector};

use crate::observer::Observer;
use crate::runtime::PeerHttp;
use crate::socket::ListenAddress;
use crate::watchdog::EventLoops;

/// The default disk reserve. It covers two WAL segments, both memtables, and the most space that rewriting a
/// store segment can need.
const RESERVE_BYTES_DEFAULT: u64 = (16 + 2 * 16 + 32) << 20;

/// The cluster token used when the initial members are configured without one.
pub const CLUSTER_TOKEN_DEFAULT: &str = "etcd-cluster";

/// Whether a member without data bootstraps a new cluster or joins an existing one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InitialState {
    /// Bootstrap a new cluster.
    #[default]
    New,
    /// Join an existing cluster.
    Existing,
}

/// Settings with which a member without data asks to join a running cluster. See
/// [`quorate_replica::joining`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinConfig {
    /// Peer URLs of cluster members, tried in this order. The member's own URLs are skipped.
    pub peers: Vec<String>,
    /// Whether the member is promoted to voter once it has caught up. Otherwise it stays a learner.
    pub auto_promote: bool,
    /// How long to keep retrying while no peer responds. With zero, each peer is tried once.
    pub timeout: Duration,
    /// Whether a member that has data but was removed from its cluster discards the data and joins as a new
    /// member.
    pub rejoin_if_removed: bool,
}

impl JoinConfig {
    /// Returns settings for joining as a voter through the given peers.
    #[must_use]
    pub fn new(peers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            peers: peers.into_iter().map(Into::into).collect(),
            auto_promote: true,
            timeout: Duration::from_secs(30),
            rejoin_if_removed: false,
        }
    }
}

/// TLS settings for connections between members. The default is plaintext.
#[derive(Clone, Debug, Default)]
pub struct PeerTls {
    /// Addresses to listen on with TLS, in addition to [`Config::listen_peer`]. Requires `acceptor`.
    pub listen: Vec<ListenAddress>,
    pub acceptor: Option<Arc<TlsAcceptor>>,
    /// The connector for peers whose URLs start with `https://`.
    pub connector: Option<Arc<TlsConnector>>,
}

/// The settings of one member. [`Config::new`] supplies the defaults.
#[derive(Clone, Debug)]
pub struct Config {
    pub name: String,
    /// The data directory. With `None`, the member keeps its data in memory only.
    pub data_dir: Option<PathBuf>,
    /// The in-memory disk to use if there is no `data_dir`. Set it to keep the data across restarts or to
    /// limit the capacity. The disk reserve applies to it as well.
    pub memory_disk: Option<MemoryDisk>,
    /// The WAL directory. With `None`, the WAL is stored in `data_dir`.
    pub wal_dir: Option<PathBuf>,
    /// Addresses to listen on for plaintext peer connections. Port 0 selects a free port; see
    /// [`crate::RunningMember::peer_addrs`].
    pub listen_peer: Vec<ListenAddress>,
    pub peer_tls: PeerTls,
    /// The handler for HTTP/1 requests on the peer ports. Without it, those ports serve only the peer
    /// protocol.
    pub peer_http: Option<PeerHttp>,
    pub advertise_peer_urls: Vec<String>,
    pub advertise_client_urls: Vec<String>,
    /// The name and peer URL of each initial member. A name may appear more than once. An empty name denotes
    /// a member with only this URL, which publishes its name after it starts.
    pub initial_cluster: Vec<(String, String)>,
    pub initial_cluster_token: String,
    /// The number of nodes that the cluster is configured to have, if `initial_cluster` does not list them. Supply
    /// their addresses with [`crate::MemberHandle::set_peer_hints`].
    pub cluster_size: Option<usize>,
    /// Whether `name` is derived from the address, and so does not say whose data directory is expected.
    pub is_named_after_address: bool,
    /// Whether the operator has explicitly asked for a single-member cluster. A data directory from a larger
    /// cluster then becomes a new cluster with new IDs.
    pub standalone: bool,
    /// Whether `advertise_peer_urls` is only a default for the first start. A member that has data under the same
    /// name then keeps the peer URLs in its member list, instead of moving to these.
    pub keeps_stored_peer_urls: bool,
    pub initial_state: InitialState,
    /// The policy for which members this member helps to admit, and whose offers to join another cluster it
    /// accepts.
    pub join_policy: JoinPolicy,
    /// Makes a member without data ask a running cluster for admission instead of bootstrapping one.
    pub join: Option<JoinConfig>,
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub pre_vote: bool,
    /// Whether a starting member that can reach a majority campaigns before its first election timeout
    /// expires. Requires `pre_vote`.
    pub early_first_election: bool,
    pub strict_membership: bool,
    pub learners_max: usize,
    /// Whether every learner is promoted to voter once it has caught up.
    pub promote_learners: bool,
    /// The maximum size of a command. It is capped at
    /// [`COMMAND_BYTES_MAX`](quorate_models::staged::COMMAND_BYTES_MAX).
    pub request_bytes_max: usize,
    /// The number of entries after which a checkpoint starts. A checkpoint also starts when the memtable is
    /// full.
    pub checkpoint_entries: u64,
    /// The amount of log retained for lagging followers, beyond what recovery from a checkpoint needs.
    pub log_retained_bytes: usize,
    pub wal_segment_bytes: u64,
    pub store: StoreConfig,
    /// The maximum disk space held in reserve. The reserve is released when the disk fills up, so that data
    /// can still be deleted. If `request_bytes_max` exceeds the size of a log entry, twice that value is
    /// added. Zero disables the reserve.
    pub reserve_bytes: u64,
    /// The number of bytes of recent changes kept in memory for watchers.
    pub feed_bytes_max: usize,
    /// The rate limit for background writes, in bytes per second.
    pub background_bytes_per_second: u64,
    /// The apply duration above which an entry is logged as slow. `None` disables this logging.
    pub slow_apply_threshold: Option<Duration>,
    /// Whether to skip fsync and leave write-back to the operating system. A crash of the host can then lose
    /// acknowledged writes.
    pub unsafe_no_sync: bool,
    /// An operator override that discards this member's log and store and starts it as a new incarnation.
    pub discard_data: bool,
    /// An operator override for recovering from the permanent loss of a majority. It turns this member's data
    /// into a single-member cluster. All other members are removed on every start while this is set.
    pub force_new_cluster: bool,
    /// An observer that receives the member's events. Events are dropped if it falls behind.
    pub observer: Option<Observer>,
    /// A hook with which tests plant panics. No server setting maps to it.
    #[doc(hidden)]
    pub fault_hook: Option<Arc<dyn FaultHook>>,
    /// The network threads that the member's watchdog watches. The member adds its own.
    pub event_loops: EventLoops,
}

impl Config {
    /// Returns the default configuration for a member called `name`: data in memory, a free peer port, and a
    /// new single-member cluster.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            data_dir: None,
            memory_disk: None,
            wal_dir: None,
            listen_peer: vec![ListenAddress::Tcp(SocketAddr::from(([127, 0, 0, 1], 0)))],
            peer_tls: PeerTls::default(),
            peer_http: None,
            advertise_peer_urls: Vec::new(),
            advertise_client_urls: Vec::new(),
            initial_cluster: Vec::new(),
            initial_cluster_token: CLUSTER_TOKEN_DEFAULT.to_owned(),
            cluster_size: None,
            is_named_after_address: false,
            standalone: false,
            keeps_stored_peer_urls: false,
            initial_state: InitialState::New,
            join_policy: JoinPolicy::AddedOnly,
            join: None,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(1000),
            pre_vote: true,
            early_first_election: true,
            strict_membership: true,
            learners_max: 1,
            promote_learners: false,
            request_bytes_max: 1536 * 1024,
            checkpoint_entries: 100_000,
            log_retained_bytes: 16 * 1024 * 1024,
            wal_segment_bytes: quorate_wal::SEGMENT_SIZE_BYTES_DEFAULT,
            store: StoreConfig::default(),
            reserve_bytes: RESERVE_BYTES_DEFAULT,
            feed_bytes_max: 16 * 1024 * 1024,
            background_bytes_per_second: 50_000_000,
            slow_apply_threshold: Some(Duration::from_millis(100)),
            unsafe_no_sync: false,
            discard_data: false,
            force_new_cluster: false,
            observer: None,
            fault_hook: None,
            event_loops: EventLoops::default(),
        }
    }

    /// Returns how long a request may take before its outcome is reported as unknown. As in etcd, this is 5 s
    /// plus two election timeouts.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// Returns how long a part of the member may make no progress before the member counts as stalled: five
    /// election timeouts, and at least 5 s.
    #[must_use]
    pub fn stall_timeout(&self) -> Duration {
        Duration::from_secs(5).max(5 * self.election_timeout)
    }
}
