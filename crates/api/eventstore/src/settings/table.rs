//! The options of all generations, and what each does here.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    Number,
    Text,
}

/// What an option does here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Used,
    /// Accepted, and said to mean nothing.
    Nothing(&'static str),
    /// Where it is given, the node does not start.
    Refused(&'static str),
}

pub(super) struct Row {
    /// The name that it has in errors and on the page, then all others.
    pub names: &'static [&'static str],
    pub kind: Kind,
    pub default: &'static str,
    pub effect: Effect,
    pub help: &'static str,
}

const fn used(names: &'static [&'static str], kind: Kind, default: &'static str, help: &'static str) -> Row {
    Row { names, kind, default, effect: Effect::Used, help }
}

const fn nothing(names: &'static [&'static str], kind: Kind, why: &'static str) -> Row {
    Row { names, kind, default: "", effect: Effect::Nothing(why), help: "" }
}

const fn refused(names: &'static [&'static str], why: &'static str) -> Row {
    Row { names, kind: Kind::Text, default: "", effect: Effect::Refused(why), help: "" }
}

const OWN_KEYS: &str = "certificate and key are PEM files without a password: --certificate-file and --certificate-private-key-file";
const BY_ITSELF: &str = "memory and threads follow what there is to do";
const ELECTIONS: &str = "the nodes elect and replicate by Raft, with times of their own";
const SPACE: &str = "nothing has to be scavenged";

pub(super) static ROWS: &[Row] = &[
    used(&["Config"], Kind::Text, "", "A file of YAML with more options"),
    used(&["Db"], Kind::Text, "data", "Folder for data"),
    used(
        &["MemDb"],
        Kind::Bool,
        "false",
        "Keep everything in memory. Started again, the node gets its data from the others",
    ),
    used(&["Log"], Kind::Text, "", "Folder for the log, which goes to standard output besides"),
    used(&["DisableLogFile"], Kind::Bool, "false", "Write no log to that folder"),
    used(&["LogLevel"], Kind::Text, "Information", "Verbose, Debug, Information, Warning, Error or Fatal"),
    used(&["IntIp", "ReplicationIp"], Kind::Text, "127.0.0.1", "Address on the network of the nodes"),
    used(&["ExtIp", "NodeIp"], Kind::Text, "127.0.0.1", "Address for clients"),
    used(
        &["IntTcpPort", "ReplicationPort", "ReplicationTcpPort"],
        Kind::Number,
        "1112",
        "Port for the other nodes",
    ),
    used(
        &["IntHttpPort"],
        Kind::Number,
        "",
        "A port on the network of the nodes that serves what the one for clients does",
    ),
    used(
        &["ExtTcpPort", "NodeTcpPort"],
        Kind::Number,
        "",
        "Port for clients of the first generations, which speak TCP without HTTP",
    ),
    used(
        &["ExtHttpPort", "HttpPort", "NodePort"],
        Kind::Number,
        "2113",
        "Port for clients, by HTTP and gRPC",
    ),
    used(
        &["IntHostAdvertiseAs", "IntIpAdvertiseAs", "ReplicationHostAdvertiseAs"],
        Kind::Text,
        "",
        "Where the other nodes reach this one, if not at its own address",
    ),
    used(
        &["ExtHostAdvertiseAs", "ExtIpAdvertiseAs", "NodeHostAdvertiseAs", "AdvertiseHostToClientAs"],
        Kind::Text,
        "",
        "Where clients reach this node, if not at its own address",
    ),
    used(
        &["IntTcpPortAdvertiseAs", "ReplicationTcpPortAdvertiseAs"],
        Kind::Number,
        "",
        "The same of the port for nodes",
    ),
    used(
        &[
            "ExtHttpPortAdvertiseAs",
            "HttpPortAdvertiseAs",
            "NodePortAdvertiseAs",
            "AdvertiseHttpPortToClientAs",
            "AdvertiseNodePortToClientAs",
        ],
        Kind::Number,
        "",
        "The same of the port for clients",
    ),
    used(&["ClusterSize"], Kind::Number, "1", "Nodes of a new cluster: a majority of them founds it"),
    used(&["GossipSeed"], Kind::Text, "", "HTTP addresses of all other nodes, HOST:PORT separated by commas"),
    used(
        &["DiscoverViaDns"],
        Kind::Bool,
        "true",
        "Find the nodes by --cluster-dns, where there is no --gossip-seed",
    ),
    used(
        &["ClusterDns"],
        Kind::Text,
        "",
        "A name that leads to the addresses of all nodes, or, where it begins with _, to SRV records",
    ),
    used(&["ClusterGossipPort"], Kind::Number, "2113", "HTTP port of the nodes behind that name"),
    used(
        &["GossipIntervalMs"],
        Kind::Number,
        "500",
        "Between two questions to the other nodes, until there is a cluster",
    ),
    used(&["ReadOnlyReplica"], Kind::Bool, "false", "Join as a copy that never votes nor leads"),
    used(&["Console"], Kind::Text, "", quorate_server::settings::CONSOLE_HELP),
    used(
        &["HostWhitelist"],
        Kind::Text,
        "",
        "More names by which browsers may call a node without TLS, with commas",
    ),
    used(&["NodePriority"], Kind::Number, "0", "The node of the greatest one leads, while it can"),
    used(
        &["ForceNewCluster"],
        Kind::Bool,
        "false",
        "For one start, where a majority is lost for good: go on alone with what this node has",
    ),
    used(&["MaxAppendEventSize"], Kind::Number, "16777216", "Bytes that one event may have"),
    used(&["MaxAppendSize"], Kind::Number, "268435456", "Bytes that the events of one append may have"),
    used(
        &["CertificateFile"],
        Kind::Text,
        "",
        "PEM file with the node's certificate: its ports have TLS then, and nodes know each other by certificates",
    ),
    used(&["CertificatePrivateKeyFile"], Kind::Text, "", "PEM file with the key of that certificate"),
    used(
        &["TrustedRootCertificatesPath"],
        Kind::Text,
        "",
        "Folder with the certificates of the CA that signs those of the nodes",
    ),
    used(
        &["CertificateReservedNodeCommonName"],
        Kind::Text,
        "",
        "Common name of the nodes' certificates, if not that of the node's own",
    ),
    used(
        &["Insecure"],
        Kind::Bool,
        "false",
        "No certificates, and clients are not asked who they are; without it a warning says so",
    ),
    used(
        &["DisableTls"],
        Kind::Bool,
        "false",
        "Ask clients who they are on ports without certificates: passwords can be read on their way",
    ),
    used(
        &["DefaultAdminPassword"],
        Kind::Text,
        "changeit",
        "Password that the user admin gets when the cluster is founded; best as a variable",
    ),
    used(&["DefaultOpsPassword"], Kind::Text, "changeit", "The same of the user ops"),
    used(
        &["AllowAnonymousStreamAccess"],
        Kind::Bool,
        "false",
        "Who does not say who he is may do with streams what everybody may",
    ),
    used(
        &["RunProjections"],
        Kind::Text,
        "All",
        "All; with System or None no scripts run. $ce-, $et- and the other lists are always there",
    ),
    used(&["ProjectionThreads"], Kind::Number, "3", "Projections that work at a time"),
    used(
        &["ProjectionCompilationTimeout"],
        Kind::Number,
        "500",
        "Milliseconds on a processor that a script may take to load",
    ),
    used(
        &["ProjectionExecutionTimeout"],
        Kind::Number,
        "250",
        "Milliseconds on a processor that a script may take for one event",
    ),
    used(
        &["ProjectionsQueryExpiry"],
        Kind::Number,
        "5",
        "Minutes for which a transient projection is kept after its end",
    ),
    used(&["AllowUnknownOptions"], Kind::Bool, "false", "Go on where an option is not known"),
    used(&["WhatIf"], Kind::Bool, "false", "Print what the node would be started with, and end"),
    nothing(
        &["EnableExternalTcp", "DisableExternalTcpTls", "DisableInternalTcpTls", "SslValidateServer"],
        Kind::Bool,
        "--ext-tcp-port serves the older protocol, with TLS where there are certificates",
    ),
    nothing(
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
        Kind::Number,
        "the port is told as it is, and heartbeats have times of their own",
    ),
    nothing(&["StartStandardProjections"], Kind::Bool, "they are always there"),
    nothing(
        &[
            "EnableAtomPubOverHttp",
            "DisableHttpCaching",
            "GossipOnSingleNode",
            "GossipOnExt",
            "AdminOnExt",
            "StatsOnExt",
            "OverrideAnonymousEndpointAccessForGossip",
        ],
        Kind::Bool,
        "it is always so",
    ),
    nothing(
        &["HttpPrefixes", "IntHttpPrefixes", "ExtHttpPrefixes", "AddInterfacePrefixes"],
        Kind::Text,
        "addresses are given by IP and port",
    ),
    nothing(&["MinFlushDelayMs"], Kind::Text, "all that is acknowledged is on the disks of a majority"),
    nothing(
        &["UnsafeDisableFlushToDisk", "WriteThrough", "Unbuffered"],
        Kind::Bool,
        "all that is acknowledged is on the disks of a majority",
    ),
    nothing(
        &[
            "ChunkSize",
            "DbLogFormat",
            "IndexBitnessVersion",
            "MaxAutoMergeIndexLevel",
            "MaxTruncation",
            "StreamExistenceFilterSize",
        ],
        Kind::Text,
        "the data have a format of their own",
    ),
    nothing(
        &[
            "LogConfig",
            "LogConsoleFormat",
            "LogFileSize",
            "LogFileInterval",
            "LogFileRetentionCount",
            "Defines",
        ],
        Kind::Text,
        "--log and --log-level say what is written where",
    ),
    nothing(
        &["UnsafeAllowSurplusNodes"],
        Kind::Bool,
        "a further node joins as one that votes, or with --read-only-replica",
    ),
    nothing(
        &["AllowAnonymousEndpointAccess", "DisableFirstLevelHttpAuthorization"],
        Kind::Bool,
        "gossip, /info, /ping and /health/live are open; all else is for users",
    ),
    nothing(&["PrepareAckCount", "CommitAckCount", "PrepareCount", "CommitCount"], Kind::Number, ELECTIONS),
    nothing(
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
        Kind::Number,
        ELECTIONS,
    ),
    nothing(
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
        Kind::Number,
        BY_ITSELF,
    ),
    nothing(
        &["StatsStorage"],
        Kind::Text,
        "figures are at /stats and /metrics; none are written into streams",
    ),
    nothing(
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
        Kind::Bool,
        "it makes no difference here",
    ),
    nothing(&["DisableScavengeMerging", "AlwaysKeepScavenged"], Kind::Bool, SPACE),
    nothing(
        &["ScavengeHistoryMaxAge", "ScavengeBackendPageSize", "ScavengeBackendCacheSize"],
        Kind::Number,
        SPACE,
    ),
    nothing(&["Index"], Kind::Text, "the index lies with the data"),
    refused(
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
        OWN_KEYS,
    ),
    refused(
        &[
            "IntSecureTcpPort",
            "ExtSecureTcpPort",
            "SslTargetHost",
            "IntSecureTcpPortAdvertiseAs",
            "ExtSecureTcpPortAdvertiseAs",
            "UseInternalSsl",
            "DisableInsecureTcp",
        ],
        "all ports have TLS where there are certificates: --int-tcp-port and --ext-tcp-port, too",
    ),
    refused(
        &["GiveUpData"],
        "start the node with an empty --db: it joins as a new one, and gets its data from the others",
    ),
    refused(
        &["Dev"],
        "'quorate dev' starts a cluster to try things out with; a node alone needs --mem-db and nothing else",
    ),
    refused(
        &[
            "AuthenticationType",
            "AuthenticationConfig",
            "AuthorizationType",
            "AuthorizationConfig",
            "EnableTrustedAuth",
        ],
        "users are those of the cluster itself, and may show a password or a certificate",
    ),
];
