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
    /// Switching it off is accepted.
    Rejected(&'static str),
    /// Only the option's default is accepted, because it describes what Quorate does. The string says why.
    DefaultOnly(&'static str),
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

const fn only(names: &'static [&'static str], default: &'static str, reason: &'static str) -> OptionSpec {
    OptionSpec {
        names,
        kind: ValueKind::Text,
        default,
        support: OptionSupport::DefaultOnly(reason),
        help: "",
    }
}

const NO_CERTIFICATE_STORE: &str = "there is no certificate store; export the certificate, and use \
     --certificate-file and --trusted-root-certificates-path";
const NO_ENCRYPTION: &str = "Quorate does not encrypt data at rest; put --db on an encrypted volume, and \
     remove this option";
const NO_ARCHIVE: &str = "Quorate does not archive chunks; use 'quorate backup', and remove this option";
const BUILT_IN_USERS: &str = "only the cluster's built-in users and stream ACLs are supported";
const AUTO_SIZED: &str = "memory and threads are sized automatically";
const USES_RAFT: &str = "elections and replication use Raft, which has its own timing";
const NO_CHUNKS: &str = "a scavenge in Quorate has no chunks or databases of its own to tune";

pub(super) static OPTIONS: &[OptionSpec] = &[
    supported(&["Config"], ValueKind::Text, "", "YAML file with additional options"),
    supported(
        &["Db"],
        ValueKind::Text,
        "data",
        "Data directory. Under the name of the original server, the default is its directory in /var/lib",
    ),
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
        &["ExtTcpPort", "NodeTcpPort", "TcpPlugin:NodeTcpPort"],
        ValueKind::Number,
        "",
        "Port for legacy clients that use the TCP protocol. Setting it enables the protocol",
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
        &["ExtHostAdvertiseAs", "ExtIpAdvertiseAs", "NodeHostAdvertiseAs"],
        ValueKind::Text,
        "",
        "Host of the HTTP port, if it differs from the listen address",
    ),
    supported(
        &["IntTcpPortAdvertiseAs", "ReplicationTcpPortAdvertiseAs"],
        ValueKind::Number,
        "",
        "Port advertised to the other nodes, if it differs from the listen port",
    ),
    supported(
        &["ExtHttpPortAdvertiseAs", "HttpPortAdvertiseAs", "NodePortAdvertiseAs"],
        ValueKind::Number,
        "",
        "Advertised HTTP port, if it differs from the listen port",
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
        &["AutoScavenge", "AutoScavenge:Enabled"],
        ValueKind::Bool,
        "true",
        "Scavenge deleted, truncated and expired events after the grace period. If false, they stay until an \
         operator starts a scavenge",
    ),
    supported(
        &["ScavengeGracePeriod"],
        ValueKind::Text,
        "7d",
        "How long such events stay in $all and can be restored, such as 30d or 12h",
    ),
    supported(
        &["ScavengeHistoryMaxAge"],
        ValueKind::Number,
        "30",
        "Days for which $scavenges keeps the history",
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
        "PEM or PKCS #12 file with the node's certificate. Enables TLS on all ports and certificate \
         authentication between nodes",
    ),
    supported(
        &["CertificatePrivateKeyFile"],
        ValueKind::Text,
        "",
        "PEM file with the private key, unless it is in the certificate's file",
    ),
    supported(
        &["TrustedRootCertificatesPath"],
        ValueKind::Text,
        "",
        "Directory with the CA certificates that sign the nodes' certificates. Defaults to the system's",
    ),
    supported(
        &["CertificateReservedNodeCommonName"],
        ValueKind::Text,
        "",
        "Common name of the nodes' certificates, or *.DOMAIN. Defaults to that of this node's certificate",
    ),
    supported(&["Insecure"], ValueKind::Bool, "false", "Run without TLS and authentication"),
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
    supported(
        &["HealthCheck"],
        ValueKind::Bool,
        "false",
        "Exit with 0 if the node on this host is live, instead of starting one",
    ),
    supported(&["WhatIf"], ValueKind::Bool, "false", "Print the effective settings and exit"),
    supported(&["AdvertiseHostToClientAs"], ValueKind::Text, "", "Host advertised to clients only"),
    supported(
        &["AdvertiseNodePortToClientAs", "AdvertiseHttpPortToClientAs"],
        ValueKind::Number,
        "",
        "HTTP port advertised to clients only",
    ),
    supported(
        &["EnableExternalTcp", "TcpPlugin:EnableExternalTcp"],
        ValueKind::Bool,
        "false",
        "Serve the legacy TCP protocol, by default on port 1113",
    ),
    supported(
        &["ExtTcpPortAdvertiseAs", "NodeTcpPortAdvertiseAs", "TcpPlugin:NodeTcpPortAdvertiseAs"],
        ValueKind::Number,
        "",
        "Advertised TCP port, if it differs from the listen port",
    ),
    supported(
        &["AdvertiseTcpPortToClientAs"],
        ValueKind::Number,
        "",
        "Takes precedence over --ext-tcp-port-advertise-as",
    ),
    supported(
        &["DisableExternalTcpTls"],
        ValueKind::Bool,
        "false",
        "Serve the legacy TCP protocol without TLS, even with certificates",
    ),
    supported(
        &["ExtTcpHeartbeatInterval", "NodeHeartbeatInterval", "TcpPlugin:NodeHeartbeatInterval"],
        ValueKind::Number,
        "5000",
        "Milliseconds between heartbeats to a TCP client",
    ),
    supported(
        &["ExtTcpHeartbeatTimeout", "NodeHeartbeatTimeout", "TcpPlugin:NodeHeartbeatTimeout"],
        ValueKind::Number,
        "25000",
        "Milliseconds after which a TCP client that does not respond to a heartbeat is disconnected",
    ),
    supported(
        &["KeepAliveInterval"],
        ValueKind::Number,
        "10000",
        "Milliseconds between pings to a silent gRPC client. 0 or -1 disables them",
    ),
    supported(
        &["KeepAliveTimeout"],
        ValueKind::Number,
        "10000",
        "Milliseconds after which a gRPC client that does not respond to a ping is disconnected",
    ),
    supported(
        &["EnableUnixSocket"],
        ValueKind::Bool,
        "false",
        "Also serve clients on the socket kurrent.sock in --db. They must authenticate",
    ),
    supported(
        &["Dev"],
        ValueKind::Bool,
        "false",
        "Run a single node with TLS and a generated, self-signed certificate",
    ),
    supported(&["CertificatePassword"], ValueKind::Text, "", "Password of a PKCS #12 certificate file"),
    supported(
        &["CertificatePrivateKeyPassword"],
        ValueKind::Text,
        "",
        "Password of an encrypted private key file",
    ),
    supported(
        &["DisableClientAuthEkuValidation"],
        ValueKind::Bool,
        "false",
        "Accept node certificates that are valid only for servers, as those of public CAs are",
    ),
    supported(
        &["UserCertificates:Enabled"],
        ValueKind::Bool,
        "false",
        "Let users authenticate with a certificate from the nodes' CA",
    ),
    supported(
        &["ClusterSecret"],
        ValueKind::Text,
        "",
        "Accepted for a single node. A cluster needs certificates instead",
    ),
    supported(
        &["AllowAnonymousEndpointAccess"],
        ValueKind::Bool,
        "false",
        "Let unauthenticated clients read /stats, /metrics and gossip",
    ),
    supported(
        &["OverrideAnonymousEndpointAccessForGossip"],
        ValueKind::Bool,
        "true",
        "Let unauthenticated clients read gossip",
    ),
    supported(
        &["DisableAdminUi"],
        ValueKind::Bool,
        "false",
        "Do not serve the console and /admin on the HTTP port",
    ),
    supported(&["DisableStatsOnHttp"], ValueKind::Bool, "false", "Do not serve /stats on the HTTP port"),
    supported(&["DisableGossipOnHttp"], ValueKind::Bool, "false", "Do not serve /gossip on the HTTP port"),
    supported(&["EnableAtomPubOverHttp"], ValueKind::Bool, "true", "Serve /streams on the HTTP port"),
    supported(&["LogConsoleFormat"], ValueKind::Text, "Plain", "Plain or Json"),
    supported(
        &["LogFileSize"],
        ValueKind::Number,
        "1073741824",
        "Size in bytes at which the log file is rotated",
    ),
    supported(&["LogFileRetentionCount"], ValueKind::Number, "31", "Number of rotated log files to retain"),
    supported(&["LogHttpRequests"], ValueKind::Bool, "false", "Log every HTTP and gRPC request"),
    supported(
        &["LogFailedAuthenticationAttempts"],
        ValueKind::Bool,
        "false",
        "Log failed authentication attempts",
    ),
    supported(
        &["AdminOnExt"],
        ValueKind::Bool,
        "true",
        "Version 5: serve the console and /admin on the external HTTP port",
    ),
    supported(&["StatsOnExt"], ValueKind::Bool, "true", "Version 5: serve /stats on the external HTTP port"),
    supported(
        &["GossipOnExt"],
        ValueKind::Bool,
        "true",
        "Version 5: serve /gossip on the external HTTP port",
    ),
    supported(
        &["ExtSecureTcpPort"],
        ValueKind::Number,
        "",
        "Version 5: port for TCP clients with TLS. The HTTP ports then have no TLS",
    ),
    supported(
        &["ExtSecureTcpPortAdvertiseAs"],
        ValueKind::Number,
        "",
        "Version 5: advertised secure TCP port",
    ),
    supported(
        &["DisableInsecureTcp"],
        ValueKind::Bool,
        "false",
        "Version 5: serve TCP clients only on --ext-secure-tcp-port",
    ),
    supported(
        &["UseInternalSsl"],
        ValueKind::Bool,
        "false",
        "Version 5: use TLS between nodes, on --int-secure-tcp-port",
    ),
    supported(
        &["IntSecureTcpPort"],
        ValueKind::Number,
        "",
        "Version 5: port for the other nodes with --use-internal-ssl",
    ),
    supported(
        &["IntSecureTcpPortAdvertiseAs"],
        ValueKind::Number,
        "",
        "Version 5: advertised secure port for the other nodes",
    ),
    supported(
        &["SslValidateServer"],
        ValueKind::Bool,
        "true",
        "Version 5: if false, trust the certificates in --certificate-file instead of the system's CAs",
    ),
    ignored(
        &["SslTargetHost"],
        ValueKind::Text,
        "nodes recognize each other by the common name of their certificates",
    ),
    ignored(
        &["DisableInternalTcpTls"],
        ValueKind::Bool,
        "nodes with certificates always use TLS between them",
    ),
    ignored(
        &["IntHttpPortAdvertiseAs"],
        ValueKind::Number,
        "nodes use that port only to find each other, at the addresses of their gossip seeds",
    ),
    ignored(
        &["TcpReadTimeoutMs", "TcpPlugin:TcpReadTimeoutMs"],
        ValueKind::Number,
        "reads do not wait in a queue",
    ),
    ignored(
        &["MaxProjectionStateSize", "MaxPartitionStateCacheSize", "ProjectionRuntime"],
        ValueKind::Text,
        "the state of a projection is limited by its engine's memory and by --max-append-event-size",
    ),
    ignored(
        &["AuthenticationConfig", "AuthorizationConfig"],
        ValueKind::Text,
        "the built-in authentication has no configuration file",
    ),
    ignored(&["Licensing:LicenseKey"], ValueKind::Text, "Quorate needs no licence key"),
    ignored(&["StartStandardProjections"], ValueKind::Bool, "the standard projections are always available"),
    ignored(
        &["DisableHttpCaching", "GossipOnSingleNode"],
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
        &["LogConfig", "LogFileInterval", "Defines"],
        ValueKind::Text,
        "logging is configured with --log, --log-level and --log-file-size",
    ),
    ignored(
        &["UnsafeAllowSurplusNodes"],
        ValueKind::Bool,
        "an additional node joins as a voter, or as a replica with --read-only-replica",
    ),
    ignored(
        &["DisableFirstLevelHttpAuthorization"],
        ValueKind::Bool,
        "every request is authorized; see --allow-anonymous-stream-access",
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
            "SkipIndexVerify",
            "OptimizeIndexMerge",
            "UseIndexBloomFilters",
            "WriteStatsToDb",
        ],
        ValueKind::Bool,
        "it does not apply to Quorate",
    ),
    ignored(&["DisableScavengeMerging", "AlwaysKeepScavenged"], ValueKind::Bool, NO_CHUNKS),
    ignored(
        &["ScavengeBackendPageSize", "ScavengeBackendCacheSize", "ScavengeHashUsersCacheCapacity"],
        ValueKind::Number,
        NO_CHUNKS,
    ),
    ignored(&["UnsafeIgnoreHardDelete"], ValueKind::Bool, "a tombstoned stream can never be created again"),
    ignored(&["Index"], ValueKind::Text, "the index is stored in the data directory"),
    rejected(
        &[
            "CertificateStoreLocation",
            "CertificateStoreName",
            "CertificateSubjectName",
            "CertificateThumbprint",
            "TrustedRootCertificateStoreLocation",
            "TrustedRootCertificateStoreName",
            "TrustedRootCertificateSubjectName",
            "TrustedRootCertificateThumbprint",
        ],
        NO_CERTIFICATE_STORE,
    ),
    rejected(
        &["DiscardData"],
        "start the node with an empty --db; it joins as a new node and fetches its data from the others",
    ),
    rejected(
        &["RemoveDevCerts"],
        "nothing is installed; the generated certificate is in fixtures/client in --db",
    ),
    rejected(
        &["EnableTrustedAuth"],
        "the header ES-TrustedAuth is not supported; the proxy must pass on the credentials",
    ),
    rejected(&["Archiver", "Archive:Enabled"], NO_ARCHIVE),
    rejected(&["EncryptionAtRest:Enabled", "EncryptionAtRest:Encryption:AesGcm:Enabled"], NO_ENCRYPTION),
    only(&["Transform"], "identity", NO_ENCRYPTION),
    only(&["AuthenticationType"], "internal", BUILT_IN_USERS),
    only(&["AuthorizationType"], "internal", BUILT_IN_USERS),
    only(&["Authorization:DefaultPolicyType"], "acl", BUILT_IN_USERS),
];

/// Returns whether only version 5 and earlier know this name of an option.
pub(super) fn is_version_5_name(normalized: &str) -> bool {
    const PARTS: [&str; 7] = ["exthttp", "inthttp", "prefixes", "onext", "securetcp", "ssl", "ipadvertiseas"];
    PARTS.iter().any(|part| normalized.contains(part))
}

/// Returns whether an option with this name shows that a configuration is meant for version 20 or later.
pub(super) fn is_version_20_name(normalized: &str) -> bool {
    const STARTS: [&str; 12] = [
        "advertise",
        "allowanonymous",
        "default",
        "enableatompub",
        "enableexternaltcp",
        "exthost",
        "httpport",
        "insecure",
        "inthost",
        "node",
        "replication",
        "trustedroot",
    ];
    normalized != "nodepriority" && STARTS.iter().any(|start| normalized.starts_with(start))
}
