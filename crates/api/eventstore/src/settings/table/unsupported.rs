//! The options that are harmless to ignore, and those that stop the node.

use super::{OptionSpec, ValueKind, ignored, only, rejected};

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
