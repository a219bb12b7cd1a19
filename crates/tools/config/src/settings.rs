//! Every setting of a member, with its type, default and help text.

use std::path::PathBuf;
use std::time::Duration;

use quorate::{InitialState, JoinPolicy, TlsVersion};
use quorate_api_colonies::NoncePolicy;
use quorate_api_etcd2::Dialect;
use quorate_colonies_postgres::SslMode;
use tracing::level_filters::LevelFilter;

pub use crate::value::LogOutput;
use crate::value::{ByteSize, Secret, choices, sections};

/// An API that a member can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    Etcd3,
    EventStore,
    Etcd2,
    Balsa,
    Colonies,
    Console,
}

/// Whether a port asks its clients for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    None,
    Optional,
    Required,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

choices! {
    Api {
        "etcd3" => Etcd3, "eventstore" => EventStore, "etcd2" => Etcd2, "balsa" => Balsa,
        "colonies" => Colonies, "console" => Console,
    }
    ClientCertificates { "none" => None, "optional" => Optional, "required" => Required }
    LogFormat { "text" => Text, "json" => Json }
    InitialState { "new" => New, "existing" => Existing }
    JoinPolicy { "added" => AddedOnly, "named" => Named, "anyone" => Anyone, "certified" => Authenticated }
    TlsVersion { "1.2" => Tls12, "1.3" => Tls13 }
    Dialect { "2.x" => V2, "0.4" => V04 }
    NoncePolicy { "optional" => Optional, "admin" => Admin, "all" => All }
    SslMode { "disable" => Disable, "require" => Require, "verify-full" => VerifyFull }
}

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

sections! {
    /// The configuration of a member.
    Config {
        /// The member's name, which is unique in its cluster.
        name: String = "default".to_owned(),
        /// The directory in which the member stores its data. Required.
        data_dir: Option<PathBuf>,
        /// The APIs to serve.
        apis: Vec<Api> = vec![Api::Etcd3],
        /// The IP address on which ports listen unless their `listen` setting names another.
        bind: String = "127.0.0.1".to_owned(),
        /// The host name or IP address under which others reach this member. Defaults to its host in
        /// `cluster.members`, and otherwise to the listen addresses.
        host: Option<String>,
        /// Disaster recovery: remove all other members and continue with this member's data. Use it for one
        /// start only.
        force_new_cluster: bool,
        /// Discard this member's data if it is corrupt. The member must then be replaced. Use it for one
        /// start only.
        discard_data: bool,
        cluster: Cluster,
        peer: Peer,
        tls: Tls,
        auth: Auth,
        insecure: Insecure,
        log: Log,
        admin: Admin,
        metrics: Metrics,
        tracing: Tracing,
        raft: Raft,
        storage: Storage,
        clients: Clients,
        etcd3: Etcd3,
        eventstore: EventStore,
        etcd2: Etcd2,
        balsa: Balsa,
        colonies: Colonies,
        console: Console,
    }

    /// How a member without data finds its cluster, and which changes of the membership are allowed.
    Cluster {
        /// The members, each as `NAME=HOST[:PORT]` or `NAME=URL` with its peer address. The list is used only
        /// while this member has no data. An empty list means a cluster of one.
        members: Vec<String>,
        /// Whether a member without data bootstraps the cluster with the others, or joins a running cluster
        /// after `quorate member add` or `quorate member replace`.
        state: InitialState,
        /// A value that distinguishes clusters with the same members. It must be equal on all initial members.
        token: Option<String>,
        /// Peer addresses of a running cluster that a member without data asks to admit it. That cluster's
        /// `admit` must allow it.
        join: Vec<String>,
        /// With `join`: remain a learner instead of becoming a voter.
        join_as_learner: bool,
        /// With `join`: how long to keep trying.
        join_timeout: Duration = Duration::from_secs(30),
        /// Which members are admitted: those that an operator added; also those named to balsa's `/join`;
        /// anyone on the peer port while authentication is disabled; or anyone with a peer certificate.
        admit: JoinPolicy,
        /// The maximum number of learners.
        max_learners: usize = 1,
        /// Promote every learner to voter once it has caught up.
        promote_learners: bool,
        /// Reject membership changes that would cause a loss of quorum.
        strict_membership: bool = true,
        /// Run a cluster of one even on the data of a larger cluster, which then becomes a new cluster.
        standalone: bool,
        /// After the first start, keep the peer address that the cluster has recorded instead of `peer.advertise`.
        keep_peer_address: bool,
        /// The name changes with the address, as in Event Store, so it does not identify the data directory.
        name_follows_address: bool,
    }

    /// The port for the other members.
    Peer {
        /// The addresses to listen on for the other members. Defaults to port 2380.
        listen: Vec<String>,
        /// The addresses under which the other members reach this one.
        advertise: Vec<String>,
        tls: Tls,
    }

    /// Certificates and TLS options.
    Tls {
        /// The certificate chain, as PEM or PKCS #12. Setting it enables TLS. It is reloaded when it changes.
        cert_file: Option<PathBuf>,
        /// The private key of the certificate.
        key_file: Option<PathBuf>,
        /// The password of an encrypted key or a PKCS #12 archive.
        key_password: Option<Secret>,
        /// The file or directory with the CA certificates that other certificates are verified against.
        ca_file: Option<PathBuf>,
        /// For peers without `ca_file`: the CAs that verify only the members that this one connects to.
        outgoing_ca_file: Option<PathBuf>,
        /// Whether clients must present a certificate. Defaults to `none`; peers always must.
        client_certificates: Option<ClientCertificates>,
        /// Authenticate a client as the user that the common name of its certificate names.
        certificate_users: bool,
        /// If not empty, the other side's certificate must have one of these common names.
        allowed_common_names: Vec<String>,
        /// For peers: trust `allowed_common_names` alone, which may begin with `*.`, and ignore host names.
        identify_by_common_name: bool,
        /// Accept a client's or peer's certificate that is valid only for servers, as those of public CAs are.
        accept_server_certificates: bool,
        /// If not empty, the other side's certificate must be valid for one of these host names.
        allowed_hostnames: Vec<String>,
        /// For peers: require the address that a peer connects from to match its certificate.
        check_addresses: bool,
        /// For peers: a separate certificate for outgoing connections.
        outgoing_cert_file: Option<PathBuf>,
        /// The PEM private key of `outgoing_cert_file`.
        outgoing_key_file: Option<PathBuf>,
        /// A certificate revocation list.
        crl_file: Option<PathBuf>,
        /// The lowest TLS version.
        min_version: TlsVersion = TlsVersion::Tls12,
        /// The highest TLS version.
        max_version: TlsVersion = TlsVersion::Tls13,
        /// If not empty, the IANA names of the cipher suites to offer.
        cipher_suites: Vec<String>,
        /// Generate a self-signed certificate. It encrypts the traffic, but authenticates nobody.
        self_signed: bool,
        /// The validity of a self-signed certificate, in years.
        self_signed_years: u32 = 1,
    }

    /// Authentication of clients.
    Auth {
        /// The initial password of the user `root`. Setting it makes the cluster require authentication before
        /// this member serves a request. It does not change the password of an existing cluster.
        root_password: Option<Secret>,
        /// Serve no clients unless the cluster requires authentication, also without `root_password`.
        required: bool,
        /// The bcrypt cost of the hashes of the root password and of passwords set through the etcd v3 API.
        bcrypt_cost: u32 = 10,
    }

    /// Exceptions to the protection that addresses other than loopback require.
    Insecure {
        /// Allow ports without TLS on any address. Anyone who reaches the peer port then has full access.
        allow_plaintext: bool,
        /// Allow clients or peers that are not authenticated on any address.
        allow_unauthenticated: bool,
    }

    /// The log.
    Log {
        /// The most verbose level that is logged.
        level: LevelFilter = LevelFilter::INFO,
        /// The format of a line. Both formats have a UTC timestamp and a level.
        format: LogFormat = LogFormat::Text,
        /// The destinations: `stderr`, `stdout`, `systemd/journal` or the path of a file.
        outputs: Vec<LogOutput> = vec![LogOutput("stderr".to_owned())],
        /// The size at which the log file is rotated. Exactly one of the outputs must be a file.
        rotate_size: Option<ByteSize>,
        /// The age at which rotated files are removed.
        rotate_max_age: Option<Duration>,
        /// The number of rotated files to retain.
        rotate_max_files: Option<usize>,
    }

    /// The admin API, which the client ports also serve.
    Admin {
        /// Additional addresses that serve only the admin API, metrics and health checks.
        listen: Vec<String>,
    }

    /// Metrics and health checks, which the client ports also serve.
    Metrics {
        /// Additional addresses that serve only `/metrics`, `/livez` and `/readyz`, without authentication.
        listen: Vec<String>,
    }

    /// Export of traces to OpenTelemetry.
    Tracing {
        /// The `HOST:PORT` of an OTLP collector. Setting it enables tracing.
        address: Option<String>,
        /// The number of requests per million that are traced if the client has not decided.
        sampling_rate: u32,
        /// The `service.name` attribute.
        service_name: String = "quorate".to_owned(),
        /// The `service.instance.id` attribute.
        instance_id: String,
    }

    /// Elections.
    Raft {
        /// The interval between the leader's heartbeats.
        heartbeat_interval: Duration = Duration::from_millis(100),
        /// How long a member waits for the leader before it starts an election: at least five heartbeat
        /// intervals, and at most 50 s.
        election_timeout: Duration = Duration::from_secs(1),
        /// Ask the other members before starting an election, so that an isolated member disturbs nobody.
        pre_vote: bool = true,
        /// At startup, campaign as soon as a majority is reachable.
        early_first_election: bool = true,
    }

    /// The write-ahead log and the store.
    Storage {
        /// A separate directory for the write-ahead log.
        wal_dir: Option<PathBuf>,
        /// Keep all data in memory instead of in `data_dir`. It is lost when the member stops.
        in_memory: bool,
        /// The maximum number of log entries between two checkpoints.
        checkpoint_entries: u64 = 100_000,
        /// The amount of log that is retained for lagging members.
        retained_log_size: ByteSize = ByteSize(16 * MIB),
        /// Log commands that take longer than this to apply. Zero disables that.
        slow_apply: Duration = Duration::from_millis(100),
        /// Never sync to disk. A crash of the machine can then lose all data.
        unsafe_no_sync: bool,
        /// Lock the process's memory, so that it is never swapped out.
        lock_memory: bool,
    }

    /// Limits for the clients of all APIs.
    Clients {
        /// The maximum size of a request. Defaults to the most that a served API needs: 1536 KiB for etcd and
        /// balsa, 16 MiB for Colonies, and for Event Store 1 MiB more than `eventstore.max_append_size`.
        max_request_size: Option<ByteSize>,
        /// The maximum number of concurrent requests on one connection.
        max_concurrent_streams: Option<u32>,
        /// The interval between pings on an idle connection. Zero disables pings.
        keepalive_interval: Duration = Duration::from_secs(7200),
        /// How long to wait for the response to a ping.
        keepalive_timeout: Duration = Duration::from_secs(20),
        /// Listen with `SO_REUSEPORT`.
        reuse_port: bool,
        /// The host names that are accepted on ports without TLS.
        allowed_hosts: Vec<String>,
    }

    /// The etcd v3 API.
    Etcd3 {
        /// The addresses to listen on. Defaults to port 2379.
        listen: Vec<String>,
        /// The addresses under which clients reach the API.
        advertise: Vec<String>,
        /// Separate addresses for HTTP clients. `listen` then serves only gRPC.
        listen_http: Vec<String>,
        /// The amount of live data at which puts are rejected. Zero means unlimited.
        quota: ByteSize = ByteSize(2 * GIB),
        /// Compact versions that were superseded longer ago than this.
        compact_after: Option<Duration>,
        /// Compact versions that were superseded more than this many revisions ago.
        compact_after_revisions: Option<u64>,
        /// The maximum number of operations in a transaction.
        max_txn_ops: usize = 128,
        /// The interval between progress notifications to idle watchers.
        watch_progress_interval: Duration = Duration::from_secs(600),
        /// Serve the JSON gateway under `/v3/`.
        json_gateway: bool = true,
        /// The origins that CORS allows.
        cors_origins: Vec<String>,
        /// Log requests that take longer than this. Zero disables that.
        slow_request: Duration = Duration::from_millis(300),
        /// Record a latency histogram for each method.
        latency_histograms: bool,
        /// How long an authentication token remains valid after its last use.
        token_ttl: Duration = Duration::from_secs(300),
        jwt: Jwt,
    }

    /// JSON Web Tokens for etcd v3 clients.
    Jwt {
        /// The signature algorithm, such as `RS256`. Setting it replaces the built-in tokens with JWTs.
        algorithm: Option<String>,
        /// The private key, or the shared secret of an HMAC algorithm.
        private_key_file: Option<PathBuf>,
        /// The public key.
        public_key_file: Option<PathBuf>,
        /// How long a token is valid.
        ttl: Duration = Duration::from_secs(300),
    }

    /// The Event Store and KurrentDB API.
    EventStore {
        /// The addresses to listen on for gRPC and HTTP. Defaults to port 2113.
        listen: Vec<String>,
        /// The addresses under which clients reach the API.
        advertise: Vec<String>,
        /// The `IP:PORT` to listen on for the legacy TCP protocol.
        tcp_listen: Option<String>,
        /// The `HOST:PORT` under which clients reach the legacy TCP protocol.
        tcp_advertise: Option<String>,
        /// Serve `tcp_listen` without TLS even though the other ports have it.
        tcp_plaintext: bool,
        /// A second `IP:PORT` for the legacy TCP protocol, which always uses TLS.
        secure_tcp_listen: Option<String>,
        /// The `HOST:PORT` under which clients reach `secure_tcp_listen`.
        secure_tcp_advertise: Option<String>,
        /// The interval between heartbeats to an idle client of the legacy TCP protocol.
        tcp_keepalive_interval: Duration = Duration::from_secs(5),
        /// How long to wait for the response to such a heartbeat.
        tcp_keepalive_timeout: Duration = Duration::from_secs(25),
        /// Also serve the API, without TLS, on the socket `kurrent.sock` in the data directory.
        unix_socket: bool,
        /// Serve the web console under `/ui/` on the first address.
        serve_console: bool,
        /// Pages that the first address does not serve. An entry that ends with a slash hides all below it.
        hidden_pages: Vec<String>,
        /// The available member with the highest priority leads.
        priority: i32,
        /// The maximum size of one event.
        max_event_size: ByteSize = ByteSize(16 * MIB),
        /// The maximum size of the events in one append.
        max_append_size: ByteSize = ByteSize(16 * MIB),
        /// Let unauthenticated clients read and write ordinary streams.
        anonymous_streams: bool,
        /// Let unauthenticated clients read `/stats` and `/metrics`.
        anonymous_statistics: bool,
        /// Let unauthenticated clients read gossip.
        anonymous_gossip: bool = true,
        /// Log each request.
        log_requests: bool,
        /// Log failed authentication attempts.
        log_failed_logins: bool,
        /// The initial password of the user `admin`, as an alternative to `auth.root_password` for a member
        /// that serves only this API.
        admin_password: Option<Secret>,
        /// The initial password of the user `ops`. Required with `admin_password`.
        ops_password: Option<Secret>,
        projections: Projections,
        scavenge: Scavenge,
        gossip: Gossip,
    }

    /// Scavenges, which erase deleted, truncated and expired events. The leader's settings apply.
    Scavenge {
        /// Scavenge events after `grace_period`. If false, they stay until an operator starts a scavenge.
        automatic: bool = true,
        /// How long such events stay in `$all`, and can be restored by correcting the stream's metadata.
        grace_period: Duration = Duration::from_secs(7 * 86_400),
        /// The maximum age of the events in the `$scavenges` streams.
        history_max_age: Duration = Duration::from_secs(30 * 86_400),
    }

    /// Event Store projections.
    Projections {
        /// Run projections and serve their API.
        enabled: bool = true,
        /// The CPU time for the initial evaluation of a script.
        compilation_timeout: Duration = Duration::from_millis(500),
        /// The CPU time that a handler may use for one event.
        execution_timeout: Duration = Duration::from_millis(250),
        /// The number of projections that process events concurrently.
        concurrency: u16 = 3,
        /// The time after which a stopped transient projection is deleted.
        query_expiry: Duration = Duration::from_secs(300),
    }

    /// Event Store's way of finding the cluster, as an alternative to `cluster.members`.
    Gossip {
        /// The `HOST:PORT` of the other members' Event Store ports.
        seeds: Vec<String>,
        /// Instead of `seeds`: a DNS name that resolves to all members, or that has SRV records.
        domain: Option<String>,
        /// With `domain`: the port of the members.
        port: u16 = 2113,
        /// The number of members in a new cluster.
        cluster_size: usize = 1,
        /// The interval at which the others are polled until a cluster exists.
        interval: Duration = Duration::from_millis(500),
        /// Join as a read-only replica, which never votes.
        read_only: bool,
    }

    /// The etcd v2 API.
    Etcd2 {
        /// The addresses to listen on. By default the 2.x dialect shares the ports of the etcd v3 API if that
        /// is served, and otherwise the port is 4001.
        listen: Vec<String>,
        /// The addresses under which clients reach the API.
        advertise: Vec<String>,
        /// The version of etcd whose responses the clients expect.
        dialect: Dialect = Dialect::V2,
        /// The number of past events that the cluster retains for watchers.
        history_events: Option<u64>,
        /// The amount of live data at which writes are rejected. Zero means unlimited.
        quota: ByteSize = ByteSize(2 * GIB),
        /// In the 0.4 dialect: redirect writes to the leader instead of forwarding them.
        redirect: bool,
        /// The origins that CORS allows.
        cors_origins: Vec<String>,
        /// The time that a client may take to send a request.
        read_timeout: Duration = Duration::from_secs(300),
        machine: Machine,
    }

    /// etcd 0.4's way of forming a cluster, as an alternative to `cluster.members`.
    Machine {
        /// Act as a machine of an etcd 0.4 cluster, with standbys and with `/v2/admin` on the peer port.
        enabled: bool,
        /// The peer addresses of machines to join through.
        peers: Vec<String>,
        /// The URL of a discovery service.
        discovery_url: Option<String>,
        /// How long to keep trying to join.
        join_timeout: Duration = Duration::from_secs(30),
        /// The number of voting machines in a new cluster.
        active_size: u64 = 9,
        /// In a new cluster: the time after which a standby replaces an unresponsive voter.
        promote_delay: Duration = Duration::from_secs(1800),
        /// In a new cluster: the sync interval that is reported to clients.
        sync_interval: Duration = Duration::from_secs(5),
    }

    /// The balsa API.
    Balsa {
        /// The addresses to listen on. Defaults to port 8000.
        listen: Vec<String>,
        /// The addresses under which clients reach the API.
        advertise: Vec<String>,
        /// The prefix under which etcd clients see the keys.
        key_prefix: String = "balsa/".to_owned(),
        /// The token that requests must present, unless they have the password of a user with the root role.
        token: Option<Secret>,
        /// Also serve the etcd v3 API, with its default options, on the same port.
        serve_etcd3: bool,
        /// Bootstrap a cluster of one even from data that was restored from a larger cluster.
        first_node: bool,
        /// Print elections and membership changes in balsa's format, besides the log.
        print_events: bool,
    }

    /// The Colonies API. Its limits apply to the whole cluster, and zero means unlimited.
    Colonies {
        /// The addresses to listen on. Defaults to port 50080.
        listen: Vec<String>,
        /// The addresses under which clients reach the API.
        advertise: Vec<String>,
        /// The ID of the owner's key. A new cluster requires it.
        server_id: Option<String>,
        /// The servers that `colonies cluster info` shows, each as `NAME=HOST:PEERPORT:RELAYPORT:APIPORT`.
        /// Defaults to what the members advertise.
        servers: Vec<String>,
        /// Which requests must have a nonce.
        nonces: NoncePolicy,
        /// The time zone of cron schedules. Defaults to UTC.
        timezone: String,
        /// The memory for the responses to all clients.
        response_memory: ByteSize = ByteSize(256 * MIB),
        /// The time after which an idle executor that has not been seen is unregistered.
        stale_executor_timeout: Duration = Duration::from_secs(600),
        /// The time after which an executor that has not been seen loses its running processes.
        executor_lease: Duration,
        /// Let an executor replace an existing one with the same name.
        allow_reregistration: bool,
        /// How long logs and successful processes and workflows are retained.
        retention: Duration,
        /// The number of closed processes that are retained per colony and final state.
        max_closed_processes: u32 = 1_000_000,
        /// The number of waiting or running processes per colony.
        max_open_processes: u32 = 1_000_000,
        /// The number of named objects of each kind per colony.
        max_objects: u32 = 1_000_000,
        /// The number of log messages that are retained per colony.
        max_logs: u32 = 1_000_000,
        /// The size of the closed processes and logs that are retained per colony.
        max_history_size: ByteSize,
        /// The memory for the rows of all colonies.
        max_memory: ByteSize = ByteSize(2 * GIB),
        /// The number of entries that may wait for export to PostgreSQL. Zero disables the history. Defaults to
        /// 5,000,000 with `postgres.host`, and otherwise to the cluster's current value.
        history_backlog: Option<u32>,
        postgres: Postgres,
        tls: Tls,
    }

    /// The database to which the history of Colonies is exported.
    Postgres {
        /// The database's host. Setting it enables the export.
        host: Option<String>,
        /// The database's port.
        port: u16 = 5432,
        /// The name of the database.
        database: String = "postgres".to_owned(),
        /// The database user.
        user: String = "postgres".to_owned(),
        /// The user's password.
        password: Option<Secret>,
        /// The TLS mode of the connection.
        ssl_mode: SslMode = SslMode::Disable,
        /// The CA certificates for `verify-full`. Defaults to those of the system.
        ca_file: Option<PathBuf>,
        /// Create the log table as a TimescaleDB hypertable.
        timescale: bool,
    }

    /// The web console.
    Console {
        /// The `IP:PORT` to listen on. Defaults to port 2384. The console uses the TLS settings and the users
        /// of the client ports.
        listen: Option<String>,
    }
}
