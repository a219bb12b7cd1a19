//! Flags of the member itself, of clustering, and of limits.

use crate::settings::Flag;
use crate::settings::Group::{Clustering, Discovery, Limits, Member};
use crate::settings::Kind::{Bool, Choice, Duration, Int, List, Text, Uint};

const CHECKPOINTS: &str = "checkpoints follow the amount of changed data, and the log is bounded in bytes";
const NO_BBOLT: &str =
    "the store has no batched backend transaction; every acknowledged write is in the synced log";
const PEER_CONNECTIONS: &str = "peer connections watch themselves by heartbeats";

const PINGS: &str = "the client pings by itself while it waits";

pub(super) const FLAGS: &[Flag] = &[
    Member.flag("name", Text, "default", "Name of this member; unique in the cluster."),
    Member.flag("data-dir", Text, "", "Folder of this member's data; ${name}.etcd if not given."),
    Member.flag("wal-dir", Text, "", "Folder of the write-ahead log, if it is to be on another disk."),
    Member.flag("listen-peer-urls", List, "http://localhost:2380", "Where to listen for the other members."),
    Member.flag("listen-client-urls", List, "http://localhost:2379", "Where to listen for clients."),
    Member.flag(
        "listen-client-http-urls",
        List,
        "",
        "Where to listen for HTTP without gRPC; listen-client-urls is for gRPC alone then.",
    ),
    Member.flag(
        "heartbeat-interval",
        Uint,
        "100",
        "Milliseconds between a leader's heartbeats; up to three times as long while nothing happens.",
    ),
    Member.flag(
        "election-timeout",
        Uint,
        "1000",
        "Milliseconds without a leader after which a member stands for election; at least five \
         heartbeats, at most 50000.",
    ),
    Member
        .flag("initial-election-tick-advance", Bool, "true", "Shortens the first election timeout.")
        .ignored("a member that starts waits one election timeout at most, there is nothing to fast-forward"),
    Member.flag(
        "pre-vote",
        Bool,
        "true",
        "Ask for votes tentatively first, so that a member that was cut off does not disturb the others.",
    ),
    Member.flag(
        "snapshot-count",
        Uint,
        "100000",
        "Entries after which a checkpoint is cut, if not earlier because much has changed (etcd 3.6: \
         10000).",
    ),
    Member
        .flag("snapshot-catchup-entries", Uint, "5000", "Entries kept in the log for slow members.")
        .ignored(CHECKPOINTS),
    Member.flag("max-wals", Uint, "5", "Log files to keep.").ignored("log segments are recycled"),
    Member.flag(
        "config-file",
        Text,
        "",
        "YAML file with these settings by name; all other flags and variables are ignored then.",
    ),
    Member.flag("version", Bool, "false", "Print the version and exit."),
    // Clustering.
    Clustering.flag(
        "initial-advertise-peer-urls",
        List,
        "http://localhost:2380",
        "This member's peer URLs as the others are to reach them.",
    ),
    Clustering.flag(
        "advertise-client-urls",
        List,
        "http://localhost:2379",
        "This member's client URLs as clients are to reach them; needed where listen-client-urls is \
         given.",
    ),
    Clustering.flag(
        "initial-cluster",
        Text,
        "",
        "The founding members: name=peer-url, comma-separated; a member with several URLs stands there \
         once for each.",
    ),
    Clustering.flag(
        "initial-cluster-state",
        Choice(&["new", "existing"]),
        "new",
        "new: found the cluster; existing: join one that this member was added to.",
    ),
    Clustering.flag(
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        "Keeps clusters apart that are founded with equal names and URLs.",
    ),
    Clustering.flag(
        "strict-reconfig-check",
        Bool,
        "true",
        "Refuse membership changes that would cost the majority.",
    ),
    Clustering.flag("max-learners", Int, "1", "Learners that the cluster may have at a time."),
    // Limits.
    Limits.flag("max-request-bytes", Uint, "1572864", "Bytes that one request may have; 256 MiB at most."),
    Limits.flag("max-txn-ops", Uint, "128", "Operations that one transaction may have."),
    Limits.flag(
        "max-concurrent-streams",
        Uint,
        "4294967295",
        "Requests that one client connection may have open; the default stands for 16384.",
    ),
    Limits.flag(
        "quota-backend-bytes",
        Int,
        "0",
        "Bytes of live data at which puts are refused until space is freed; 0: 2 GiB, etcd's default; \
         below 0: none.",
    ),
    Limits
        .flag("grpc-keepalive-min-time", Duration, "5s", "Least time between two pings of a client.")
        .ignored("no client is cut off for pinging"),
    Limits.flag(
        "grpc-keepalive-interval",
        Duration,
        "2h0m0s",
        "Time between pings to an idle client; 0: none.",
    ),
    Limits.flag("grpc-keepalive-timeout", Duration, "20s", "Time a pinged client has to answer."),
    Limits
        .flag("raft-read-timeout", Duration, "5s", "Read timeout of peer connections.")
        .ignored(PEER_CONNECTIONS),
    Limits
        .flag("raft-write-timeout", Duration, "5s", "Write timeout of peer connections.")
        .ignored(PEER_CONNECTIONS),
    Limits.flag("socket-reuse-port", Bool, "false", "Listen with SO_REUSEPORT."),
    Limits
        .flag("socket-reuse-address", Bool, "false", "Listen with SO_REUSEADDR.")
        .ignored("listeners always have SO_REUSEADDR"),
    Limits
        .flag("backend-batch-interval", Duration, "0s", "Time between commits of etcd's backend.")
        .ignored(NO_BBOLT),
    Limits
        .flag("backend-batch-limit", Int, "0", "Operations between commits of etcd's backend.")
        .ignored(NO_BBOLT),
    Limits
        .flag("backend-bbolt-freelist-type", Text, "map", "Free list of etcd's backend.")
        .ignored("there is no bbolt here"),
    Limits.flag(
        "memory-mlock",
        Bool,
        "false",
        "Keep the process's memory from being swapped out; needs CAP_IPC_LOCK or a high limit (ulimit \
         -l).",
    ),
    Limits.flag(
        "enable-grpc-gateway",
        Bool,
        "true",
        "Serve the JSON form of the gRPC interface, below /v3/.",
    ),
    // Discovery.
    Discovery.flag(
        "discovery-endpoints",
        List,
        "",
        "Members of a running cluster at which the founding members register; needs discovery-token.",
    ),
    Discovery.flag(
        "discovery-token",
        Text,
        "",
        "What the founders share: /_etcd/registry/TOKEN/_config/size has to hold how many they are.",
    ),
    Discovery.flag("discovery-dial-timeout", Duration, "2s", "Time to connect to the service."),
    Discovery.flag("discovery-request-timeout", Duration, "5s", "Time for one request to it."),
    Discovery
        .flag("discovery-keepalive-time", Duration, "2s", "Time between pings to the service.")
        .ignored(PINGS),
    Discovery
        .flag("discovery-keepalive-timeout", Duration, "6s", "Time that the service has to answer a ping.")
        .ignored(PINGS),
    Discovery.flag("discovery-insecure-transport", Bool, "true", "Endpoints without a scheme have no TLS."),
    Discovery.flag(
        "discovery-insecure-skip-tls-verify",
        Bool,
        "false",
        "Don't check the service's certificate.",
    ),
    Discovery.flag("discovery-cert", Text, "", "Client certificate for the service, PEM."),
    Discovery.flag("discovery-key", Text, "", "Key of the client certificate."),
    Discovery.flag(
        "discovery-cacert",
        Text,
        "",
        "CA certificates that the service is checked against; the system's if empty.",
    ),
    Discovery.flag("discovery-user", Text, "", "name[:password] at the service."),
    Discovery.flag("discovery-password", Text, "", "Password at the service."),
    Discovery.flag(
        "discovery-srv",
        Text,
        "",
        "DNS domain whose SRV records (_etcd-server-ssl._tcp, _etcd-server._tcp) name the founding \
         members.",
    ),
    Discovery.flag("discovery-srv-name", Text, "", "Suffix of the records' names: _etcd-server-SUFFIX._tcp."),
    Discovery
        .flag("discovery-fallback", Choice(&["exit", "proxy"]), "exit", "What to do when discovery fails.")
        .ignored("the proxy it chose is gone from etcd too; a failed discovery ends the start"),
];
