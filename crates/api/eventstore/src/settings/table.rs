//! The options of all Event Store versions, and how Quorate treats each of them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueKind {
    Bool,
    Number,
    Text,
}

/// How Quorate treats an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OptionSupport {
    Supported,
    /// The option is accepted, and a warning with this reason says that it has no effect.
    Ignored(&'static str),
    /// The node does not start if the option is set. The string says what to do instead.
    Rejected(&'static str),
}

/// The definition of one option.
pub(super) struct OptionSpec {
    /// The canonical name, used in errors and help, followed by its aliases.
    pub names: &'static [&'static str],
    pub kind: ValueKind,
    pub default: &'static str,
    pub support: OptionSupport,
    pub help: &'static str,
}

const fn supported(
    names: &'static [&'static str],
    kind: ValueKind,
    default: &'static str,
    help: &'static str,
) -> OptionSpec {
    OptionSpec { names, kind, default, support: OptionSupport::Supported, help }
}

const fn ignored(names: &'static [&'static str], kind: ValueKind, reason: &'static str) -> OptionSpec {
    OptionSpec { names, kind, default: "", support: OptionSupport::Ignored(reason), help: "" }
}

const fn rejected(names: &'static [&'static str], reason: &'static str) -> OptionSpec {
    OptionSpec {
        names,
        kind: ValueKind::Text,
        default: "",
        support: OptionSupport::Rejected(reason),
        help: "",
    }
}

const PEM_ONLY: &str = "the certificate and key must be PEM files without a password; use --certificate-file and \
     --certificate-private-key-file";
const AUTO_SIZED: &str = "memory and threads are sized automatically";
const USES_RAFT: &str = "elections and replication use Raft, which has its own timing";
const NO_SCAVENGING: &str = "no scavenging is needed";

pub(super) static OPTIONS: &[OptionSpec] = &[
    supported(&["Config"], ValueKind::Text, "", "YAML file with additional options"),
    supported(&["Db"], ValueKind::Text, "data", "Data directory"),
    supported(
        &["MemDb"],
        ValueKind::Bool,
        "false",
        "Keep all data in memory. After a restart, the node fetches its data from the other nodes",
    ),
    supported(
        &["Log"],
        ValueKind::Text,
        "",
        "Directory for the log file. The log is also written to standard output",
    ),
    supported(&["DisableLogFile"], ValueKind::Bool, "false", "Do not write a log file"),
    supported(
        &["LogLevel"],
        ValueKind::Text,
        "Information",
        "Verbose, Debug, Information, Warning, Error or Fatal",
    ),
    supported(
        &["IntIp", "ReplicationIp"],
        ValueKind::Text,
        "127.0.0.1",
        "IP address to listen on for the other nodes",
    ),
    supported(&["ExtIp", "NodeIp"], ValueKind::Text, "127.0.0.1", "IP address to listen on for clients"),
    supported(
        &["IntTcpPort", "ReplicationPort", "ReplicationTcpPort"],
        ValueKind::Number,
        "1112",
        "Port for the other nodes",
    ),
    supported(
        &["IntHttpPort"],
        ValueKind::Number,
        "",
        "Port on the internal network that serves the same API as the client port",
    ),
    supported(
        &["ExtTcpPort", "NodeTcpPort"],
        ValueKind::Number,
        "",
        "Port for legacy clients that use the TCP protocol",
    ),
    supported(
        &["ExtHttpPort", "HttpPort", "NodePort"],
        ValueKind::Number,
        "2113",
        "Port for HTTP and gRPC clients",
    ),
    supported(
        &["IntHostAdvertiseAs", "IntIpAdvertiseAs", "ReplicationHostAdvertiseAs"],
        ValueKind::Text,
        "",
        "Host advertised to the other nodes, if it differs from the listen address",
    ),
    supported(
        &["ExtHostAdvertiseAs", "ExtIpAdvertiseAs", "NodeHostAdvertiseAs", "AdvertiseHostToClientAs"],
        ValueKind::Text,
        "",
        "Host advertised to clients, if it differs from the listen address",
    ),
    supported(
        &["IntTcpPortAdvertiseAs", "ReplicationTcpPortAdvertiseAs"],
        ValueKind::Number,
        "",
        "Port advertised to the other nodes, if it differs from the listen port",
    ),
    supported(
        &[
            "ExtHttpPortAdvertiseAs",
            "HttpPortAdvertiseAs",
            "NodePortAdvertiseAs",
            "AdvertiseHttpPortToClientAs",
            "AdvertiseNodePortToClientAs",
        ],
        ValueKind::Number,
        "",
        "Port advertised to clients, if it differs from the listen port",
    ),
    supported(
        &["ClusterSize"],
        ValueKind::Number,
        "1",
        "Number of nodes in a new cluster. A majority of them is required to bootstrap it",
    ),
    supported(
        &["GossipSeed"],
        ValueKind::Text,
        "",
        "HTTP addresses of all other nodes, as comma-separated HOST:PORT",
    ),
    supported(
        &["DiscoverViaDns"],
        ValueKind::Bool,
        "true",
        "Discover the nodes through --cluster-dns if --gossip-seed is not set",
    ),
    supported(
        &["ClusterDns"],
        ValueKind::Text,
        "",
        "DNS name that resolves to all nodes. A name that begins with _ is looked up as SRV records",
    ),
    supported(
        &["ClusterGossipPort"],
        ValueKind::Number,
        "2113",
        "HTTP port of the nodes found through --cluster-dns",
    ),
    supported(
        &["GossipIntervalMs"],
        ValueKind::Number,
        "500",
        "Milliseconds between polls of the other nodes, until a cluster exists",
    ),
    supported(
        &["ReadOnlyReplica"],
        ValueKind::Bool,
        "false",
        "Join as a read-only replica, which never votes or leads",
    ),
    supported(&["Console"], ValueKind::Text, "", quorate_server::settings::CONSOLE_HELP),
    supported(
        &["HostWhitelist"],
        ValueKind::Text,
        "",
        "Additional host names that browsers may use to reach a node without TLS, comma-separated",
    ),
    supported(
        &["NodePriority"],
        ValueKind::Number,
        "0",
        "Leader election priority. The available node with the highest priority leads",
    ),
    supported(
        &["ForceNewCluster"],
        ValueKind::Bool,
        "false",
        "Force a single-node cluster from this node's data. Use it for one start after a majority is \
         permanently lost",
    ),
    supported(&["MaxAppendEventSize"], ValueKind::Number, "16777216", "Maximum size of one event, in bytes"),
    supported(
        &["MaxAppendSize"],
        ValueKind::Number,
        "268435456",
        "Maximum total size of the events in one append, in bytes",
    ),
    supported(
        &["CertificateFile"],
        ValueKind::Text,
        "",
        "PEM file with the node's certificate. Enables TLS on all ports and certificate authentication \
         between nodes",
    ),
    supported(
        &["CertificatePrivateKeyFile"],
        ValueKind::Text,
        "",
        "PEM file with the certificate's private key",
    ),
    supported(
        &["TrustedRootCertificatesPath"],
        ValueKind::Text,
        "",
        "Directory with the CA certificates that sign the nodes' certificates",
    ),
    supported(
        &["CertificateReservedNodeCommonName"],
        ValueKind::Text,
        "",
        "Common name of the nodes' certificates. Defaults to that of this node's certificate",
    ),
    supported(
        &["Insecure"],
        ValueKind::Bool,
        "false",
        "Run without TLS and authentication, and suppress the warning about it",
    ),
    supported(
        &["DisableTls"],
        ValueKind::Bool,
        "false",
        "Require authentication without TLS. Passwords are then sent in plaintext",
    ),
    supported(
        &["DefaultAdminPassword"],
        ValueKind::Text,
        "changeit",
        "Initial password of the user admin, set at bootstrap. Prefer the environment variable",
    ),
    supported(
        &["DefaultOpsPassword"],
        ValueKind::Text,
        "changeit",
        "Initial password of the user ops, set at bootstrap",
    ),
    supported(
        &["AllowAnonymousStreamAccess"],
        ValueKind::Bool,
        "false",
        "Give unauthenticated clients the stream access that is granted to all users",
    ),
    supported(
        &["RunProjections"],
        ValueKind::Text,
        "All",
        "All runs projection scripts; System and None do not. $ce-, $et- and the other virtual streams \
         always exist",
    ),
    supported(&["ProjectionThreads"], ValueKind::Number, "3", "Number of projections that run concurrently"),
    supported(
        &["ProjectionCompilationTimeout"],
        ValueKind::Number,
        "500",
        "CPU time limit for loading a script, in milliseconds",
    ),
    supported(
        &["ProjectionExecutionTimeout"],
        ValueKind::Number,
        "250",
        "CPU time limit for a script to process one event, in milliseconds",
    ),
    supported(
        &["ProjectionsQueryExpiry"],
        ValueKind::Number,
        "5",
        "Minutes for which a transient projection is retained after it finishes",
    ),
    supported(&["AllowUnknownOptions"], ValueKind::Bool, "false", "Start even if some options are unknown"),
    supported(&["WhatIf"], ValueKind::Bool, "false", "Print the effective settings and exit"),
    ignored(
        &["EnableExternalTcp", "DisableExternalTcpTls", "DisableInternalTcpTls", "SslValidateServer"],
        ValueKind::Bool,
        "--ext-tcp-port serves the legacy protocol, with TLS if certificates are configured",
    ),
    ignored(
        &[
            "ExtTcpPortAdvertiseAs",
            "IntHttpPortAdvertiseAs",
            "AdvertiseTcpPortToClientAs",
            "NodeHeartbeatTimeout",
            "NodeHeartbeatInterval",
            "KeepAliveInterval",
            "KeepAliveTimeout",
            "ExtTcpHeartbeatTimeout",
            "ExtTcpHeartbeatInterval",
        ],
        ValueKind::Number,
        "the listen port is advertised unchanged, and heartbeat timing is not configurable",
    ),
    ignored(&["StartStandardProjections"], ValueKind::Bool, "the standard projections are always available"),
    ignored(
        &[
            "EnableAtomPubOverHttp",
            "DisableHttpCaching",
            "GossipOnSingleNode",
            "GossipOnExt",
            "AdminOnExt",
            "StatsOnExt",
            "OverrideAnonymousEndpointAccessForGossip",
        ],
        ValueKind::Bool,
        "this behavior is not configurable",
    ),
    ignored(
        &["HttpPrefixes", "IntHttpPrefixes", "ExtHttpPrefixes", "AddInterfacePrefixes"],
        ValueKind::Text,
        "addresses are configured by IP address and port",
    ),
    ignored(
        &["MinFlushDelayMs"],
        ValueKind::Text,
        "every acknowledged write is on disk on a majority of the nodes",
    ),
    ignored(
        &["UnsafeDisableFlushToDisk", "WriteThrough", "Unbuffered"],
        ValueKind::Bool,
        "every acknowledged write is on disk on a majority of the nodes",
    ),
    ignored(
        &[
            "ChunkSize",
            "DbLogFormat",
            "IndexBitnessVersion",
            "MaxAutoMergeIndexLevel",
            "MaxTruncation",
            "StreamExistenceFilterSize",
        ],
        ValueKind::Text,
        "Quorate uses its own storage format",
    ),
    ignored(
        &[
            "LogConfig",
            "LogConsoleFormat",
            "LogFileSize",
            "LogFileInterval",
            "LogFileRetentionCount",
            "Defines",
        ],
        ValueKind::Text,
        "logging is configured with --log and --log-level",
    ),
    ignored(
        &["UnsafeAllowSurplusNodes"],
        ValueKind::Bool,
        "an additional node joins as a voter, or as a replica with --read-only-replica",
    ),
    ignored(
        &["AllowAnonymousEndpointAccess", "DisableFirstLevelHttpAuthorization"],
        ValueKind::Bool,
        "gossip, /info, /ping and /health/live are public; all other endpoints require authentication",
    ),
    ignored(
        &["PrepareAckCount", "CommitAckCount", "PrepareCount", "CommitCount"],
        ValueKind::Number,
        USES_RAFT,
    ),
    ignored(
        &[
            "PrepareTimeoutMs",
            "CommitTimeoutMs",
            "WriteTimeoutMs",
            "LeaderElectionTimeoutMs",
            "GossipTimeoutMs",
            "GossipAllowedDifferenceMs",
            "IntTcpHeartbeatTimeout",
            "IntTcpHeartbeatInterval",
            "ReplicationHeartbeatTimeout",
            "ReplicationHeartbeatInterval",
            "DeadMemberRemovalPeriodSec",
            "ConnectionPendingSendBytesThreshold",
            "ConnectionQueueSizeThreshold",
        ],
        ValueKind::Number,
        USES_RAFT,
    ),
    ignored(
        &[
            "CachedChunks",
            "MonoMinThreadpoolSize",
            "ChunksCacheSize",
            "ReaderThreadsCount",
            "WorkerThreads",
            "MaxMemTableSize",
            "IndexCacheDepth",
            "IndexCacheSize",
            "HashCollisionReadLimit",
            "InitializationThreads",
            "StatsPeriodSec",
            "StreamInfoCacheCapacity",
            "ChunkInitialReaderCount",
        ],
        ValueKind::Number,
        AUTO_SIZED,
    ),
    ignored(
        &["StatsStorage"],
        ValueKind::Text,
        "statistics are served at /stats and /metrics, and are never written to streams",
    ),
    ignored(
        &[
            "SkipDbVerify",
            "Force",
            "BetterOrdering",
            "EnableHistograms",
            "ReduceFileCachePressure",
            "SkipIndexScanOnReads",
            "StructuredLog",
            "FaultOutOfOrderProjections",
            "TelemetryOptout",
            "DisableAdminUi",
            "SkipIndexVerify",
            "OptimizeIndexMerge",
            "UseIndexBloomFilters",
            "LogHttpRequests",
            "LogFailedAuthenticationAttempts",
            "UnsafeIgnoreHardDelete",
            "WriteStatsToDb",
        ],
        ValueKind::Bool,
        "it does not apply to Quorate",
    ),
    ignored(&["DisableScavengeMerging", "AlwaysKeepScavenged"], ValueKind::Bool, NO_SCAVENGING),
    ignored(
        &["ScavengeHistoryMaxAge", "ScavengeBackendPageSize", "ScavengeBackendCacheSize"],
        ValueKind::Number,
        NO_SCAVENGING,
    ),
    ignored(&["Index"], ValueKind::Text, "the index is stored in the data directory"),
    rejected(
        &[
            "CertificatePassword",
            "CertificatePrivateKeyPassword",
            "CertificateStoreLocation",
            "CertificateStoreName",
            "CertificateSubjectName",
            "CertificateThumbprint",
            "TrustedRootCertificateStoreLocation",
            "TrustedRootCertificateStoreName",
            "TrustedRootCertificateSubjectName",
            "TrustedRootCertificateThumbprint",
        ],
        PEM_ONLY,
    ),
    rejected(
        &[
            "IntSecureTcpPort",
            "ExtSecureTcpPort",
            "SslTargetHost",
            "IntSecureTcpPortAdvertiseAs",
            "ExtSecureTcpPortAdvertiseAs",
            "UseInternalSsl",
            "DisableInsecureTcp",
        ],
        "all ports use TLS if certificates are configured, including --int-tcp-port and --ext-tcp-port",
    ),
    rejected(
        &["DiscardData"],
        "start the node with an empty --db; it joins as a new node and fetches its data from the others",
    ),
    rejected(&["Dev"], "'quorate dev' starts a development cluster; a single node needs only --mem-db"),
    rejected(
        &[
            "AuthenticationType",
            "AuthenticationConfig",
            "AuthorizationType",
            "AuthorizationConfig",
            "EnableTrustedAuth",
        ],
        "only the cluster's built-in users are supported; they authenticate with a password or a certificate",
    ),
];
