//! Flags for the member, clustering, limits and discovery.

use crate::settings::Flag;
use crate::settings::FlagGroup::{Clustering, Discovery, Limits, Member};
use crate::settings::ValueKind::{Bool, Choice, Duration, Int, List, Text, Uint};

const CHECKPOINTS: &str =
    "checkpoints depend on the amount of changed data, and the retained log is limited in bytes";
const NO_BBOLT: &str =
    "the store has no batched backend transaction; every acknowledged write is in the synced log";
const PEER_CONNECTIONS: &str = "peer connections are monitored with heartbeats";

const PINGS: &str = "the client sends its own keep-alive pings while it waits";

pub(super) const FLAGS: &[Flag] = &[
    Member.flag("name", Text, "default", "Name of this member. It must be unique in the cluster."),
    Member.flag("data-dir", Text, "", "Data directory. Defaults to ${name}.etcd."),
    Member.flag(
        "wal-dir",
        Text,
        "",
        "Separate directory for the write-ahead log, for example on another disk.",
    ),
    Member.flag(
        "listen-peer-urls",
        List,
        "http://localhost:2380",
        "URLs to listen on for the other members.",
    ),
    Member.flag("listen-client-urls", List, "http://localhost:2379", "URLs to listen on for clients."),
    Member.flag(
        "listen-client-http-urls",
        List,
        "",
        "URLs to listen on for HTTP requests other than gRPC. If set, listen-client-urls serves only gRPC.",
    ),
    Member.flag(
        "heartbeat-interval",
        Uint,
        "100",
        "Milliseconds between the leader's heartbeats. The interval grows up to threefold while the \
         cluster is idle.",
    ),
    Member.flag(
        "election-timeout",
        Uint,
        "1000",
        "Milliseconds without contact from a leader after which a member starts an election. At least \
         five heartbeat intervals, at most 50000.",
    ),
    Member
        .flag("initial-election-tick-advance", Bool, "true", "Shorten the first election timeout.")
        .ignored("a starting member waits at most one election timeout, so there is nothing to fast-forward"),
    Member.flag(
        "pre-vote",
        Bool,
        "true",
        "Use Raft's pre-vote phase, so that a partitioned member does not disrupt the cluster when it \
         returns.",
    ),
    Member.flag(
        "snapshot-count",
        Uint,
        "100000",
        "Number of log entries after which a checkpoint is written, or earlier if much data has changed \
         (etcd 3.6: 10000).",
    ),
    Member
        .flag("snapshot-catchup-entries", Uint, "5000", "Number of log entries retained for slow members.")
        .ignored(CHECKPOINTS),
    Member.flag("max-wals", Uint, "5", "Number of WAL files to retain.").ignored("log segments are recycled"),
    Member.flag(
        "config-file",
        Text,
        "",
        "YAML file with these settings. If set, all other flags and variables are ignored.",
    ),
    Member.flag("version", Bool, "false", "Print the version and exit."),
    // Clustering.
    Clustering.flag(
        "initial-advertise-peer-urls",
        List,
        "http://localhost:2380",
        "Peer URLs advertised to the other members.",
    ),
    Clustering.flag(
        "advertise-client-urls",
        List,
        "http://localhost:2379",
        "Client URLs advertised to clients. Required if listen-client-urls is set.",
    ),
    Clustering.flag(
        "initial-cluster",
        Text,
        "",
        "Initial members, as comma-separated name=peer-url. A member with several URLs is listed once \
         per URL.",
    ),
    Clustering.flag(
        "initial-cluster-state",
        Choice(&["new", "existing"]),
        "new",
        "new bootstraps a cluster; existing joins a cluster to which this member has been added.",
    ),
    Clustering.flag(
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        "Token that distinguishes clusters bootstrapped with the same names and URLs.",
    ),
    Clustering.flag(
        "strict-reconfig-check",
        Bool,
        "true",
        "Reject membership changes that would cause a loss of quorum.",
    ),
    Clustering.flag("max-learners", Int, "1", "Maximum number of learners in the cluster."),
    // Limits.
    Limits.flag("max-request-bytes", Uint, "1572864", "Maximum size of a request in bytes, up to 256 MiB."),
    Limits.flag("max-txn-ops", Uint, "128", "Maximum number of operations in a transaction."),
    Limits.flag(
        "max-concurrent-streams",
        Uint,
        "4294967295",
        "Maximum number of concurrent requests per client connection. The default value means 16384.",
    ),
    Limits.flag(
        "quota-backend-bytes",
        Int,
        "0",
        "Bytes of live data at which puts are rejected until space is freed. 0 means 2 GiB, as in etcd; \
         a negative value means unlimited.",
    ),
    Limits
        .flag("grpc-keepalive-min-time", Duration, "5s", "Minimum interval between a client's pings.")
        .ignored("clients are never disconnected for pinging"),
    Limits.flag(
        "grpc-keepalive-interval",
        Duration,
        "2h0m0s",
        "Interval between keep-alive pings to an idle client. 0 disables them.",
    ),
    Limits.flag(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        "Time to wait for the response to a keep-alive ping.",
    ),
    Limits
        .flag("raft-read-timeout", Duration, "5s", "Read timeout of peer connections.")
        .ignored(PEER_CONNECTIONS),
    Limits
        .flag("raft-write-timeout", Duration, "5s", "Write timeout of peer connections.")
        .ignored(PEER_CONNECTIONS),
    Limits.flag("socket-reuse-port", Bool, "false", "Listen with SO_REUSEPORT."),
    Limits
        .flag("socket-reuse-address", Bool, "false", "Listen with SO_REUSEADDR.")
        .ignored("listeners always use SO_REUSEADDR"),
    Limits
        .flag("backend-batch-interval", Duration, "0s", "Interval between commits of etcd's backend.")
        .ignored(NO_BBOLT),
    Limits
        .flag("backend-batch-limit", Int, "0", "Number of operations between commits of etcd's backend.")
        .ignored(NO_BBOLT),
    Limits
        .flag("backend-bbolt-freelist-type", Text, "map", "Freelist type of etcd's backend.")
        .ignored("Quorate does not use bbolt"),
    Limits.flag(
        "memory-mlock",
        Bool,
        "false",
        "Lock the process's memory so that it is never swapped out. Requires CAP_IPC_LOCK or a high \
         limit (ulimit -l).",
    ),
    Limits.flag("enable-grpc-gateway", Bool, "true", "Serve the JSON gateway of the gRPC API under /v3/."),
    // Discovery.
    Discovery.flag(
        "discovery-endpoints",
        List,
        "",
        "Endpoints of a running cluster in which the initial members register. Requires discovery-token.",
    ),
    Discovery.flag(
        "discovery-token",
        Text,
        "",
        "Token shared by the initial members. /_etcd/registry/TOKEN/_config/size must contain their number.",
    ),
    Discovery.flag(
        "discovery-dial-timeout",
        Duration,
        "2s",
        "Timeout for connecting to the discovery service.",
    ),
    Discovery.flag(
        "discovery-request-timeout",
        Duration,
        "5s",
        "Timeout for each request to the discovery service.",
    ),
    Discovery
        .flag("discovery-keepalive-time", Duration, "2s", "Interval between pings to the discovery service.")
        .ignored(PINGS),
    Discovery
        .flag(
            "discovery-keepalive-timeout",
            Duration,
            "6s",
            "Time to wait for the discovery service's response to a ping.",
        )
        .ignored(PINGS),
    Discovery.flag(
        "discovery-insecure-transport",
        Bool,
        "true",
        "Connect without TLS to discovery endpoints that have no scheme.",
    ),
    Discovery.flag(
        "discovery-insecure-skip-tls-verify",
        Bool,
        "false",
        "Do not verify the discovery service's certificate.",
    ),
    Discovery.flag("discovery-cert", Text, "", "PEM client certificate for the discovery service."),
    Discovery.flag("discovery-key", Text, "", "Private key of discovery-cert."),
    Discovery.flag(
        "discovery-cacert",
        Text,
        "",
        "CA certificates for verifying the discovery service. Defaults to the system's.",
    ),
    Discovery.flag("discovery-user", Text, "", "name[:password] for the discovery service."),
    Discovery.flag("discovery-password", Text, "", "Password for the discovery service."),
    Discovery.flag(
        "discovery-srv",
        Text,
        "",
        "DNS domain whose SRV records (_etcd-server-ssl._tcp, _etcd-server._tcp) list the initial members.",
    ),
    Discovery.flag(
        "discovery-srv-name",
        Text,
        "",
        "Suffix of the SRV service name: _etcd-server-SUFFIX._tcp.",
    ),
    Discovery
        .flag("discovery-fallback", Choice(&["exit", "proxy"]), "exit", "Action to take if discovery fails.")
        .ignored("etcd has also removed the fallback proxy; if discovery fails, the member exits"),
];
