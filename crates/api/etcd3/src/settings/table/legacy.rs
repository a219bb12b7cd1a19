//! Flags that etcd 3.5 or 3.6 has and 3.7 removed, and flags that etcd itself accepts and ignores.

use crate::settings::Flag;
use crate::settings::FlagGroup::Legacy;
use crate::settings::FlagSupport::Renamed;
use crate::settings::ValueKind::{self, Bool, Choice, Duration, Int, List, Text, Uint};

const fn experimental(name: &'static str, kind: ValueKind, default: &'static str) -> Flag {
    let (_, current) = name.split_at("experimental-".len());
    let flag = Legacy.flag(name, kind, default, "Deprecated alias of the flag without experimental-.");
    Flag { support: Renamed(current), ..flag }
}

const IGNORED_BY_ETCD: &str = "etcd has also ignored it for years";

const FULL_TTL: &str = "a new leader resets every lease to its full TTL, so no lease expires early";

const fn proxy_flag(name: &'static str, default: &'static str) -> Flag {
    let help = "A setting of the v2 proxy (etcd 3.5).";
    Legacy.flag(name, Uint, default, help).ignored("Quorate has no v2 proxy")
}

const fn obsolete_flag(name: &'static str) -> Flag {
    Legacy.flag(name, Text, "", "Obsolete flag.").ignored(IGNORED_BY_ETCD)
}

pub(super) const FLAGS: &[Flag] = &[
    Legacy.flag(
        "discovery",
        Text,
        "",
        "URL of a directory in the etcd v2 API in which the initial members register.",
    ),
    Legacy.flag("discovery-proxy", Text, "", "HTTP proxy for requests to the discovery URL."),
    Legacy.flag(
        "enable-v2",
        Bool,
        "false",
        "Also serve the etcd v2 API under /v2 on the client ports. It has its own key tree.",
    ),
    Legacy
        .flag("max-snapshots", Uint, "5", "Number of snapshot files to retain.")
        .ignored("each checkpoint replaces the previous one"),
    Legacy
        .flag(
            "v2-deprecation",
            Choice(&["not-yet", "write-only", "write-only-drop-data", "write-only-skip-check", "gone"]),
            "write-only",
            "Deprecation stage of etcd's v2 store.",
        )
        .ignored("Quorate has no v2 store to deprecate"),
    experimental("experimental-bootstrap-defrag-threshold-megabytes", Uint, "0"),
    Legacy
        .flag(
            "experimental-compact-hash-check-enabled",
            Bool,
            "false",
            "Compare hashes at compacted revisions.",
        )
        .ignored("members continuously compare the hashes of their tables at the same applied index"),
    experimental("experimental-backend-bbolt-freelist-type", Text, "map"),
    experimental("experimental-compact-hash-check-time", Duration, "1m0s"),
    experimental("experimental-compaction-batch-limit", Int, "1000"),
    experimental("experimental-compaction-sleep-interval", Duration, "10ms"),
    experimental("experimental-corrupt-check-time", Duration, "0s"),
    experimental("experimental-distributed-tracing-address", Text, "localhost:4317"),
    experimental("experimental-distributed-tracing-instance-id", Text, ""),
    experimental("experimental-distributed-tracing-sampling-rate", Int, "0"),
    experimental("experimental-distributed-tracing-service-name", Text, "etcd"),
    experimental("experimental-downgrade-check-time", Duration, "5s"),
    experimental("experimental-enable-distributed-tracing", Bool, "false"),
    Legacy
        .flag(
            "experimental-enable-lease-checkpoint",
            Bool,
            "false",
            "Preserve the remaining TTL of leases across leader changes.",
        )
        .ignored(FULL_TTL),
    Legacy
        .flag(
            "experimental-enable-lease-checkpoint-persist",
            Bool,
            "false",
            "Persist the remaining TTL of leases.",
        )
        .ignored(FULL_TTL),
    Legacy
        .flag(
            "experimental-initial-corrupt-check",
            Bool,
            "false",
            "Compare the data with the other members before serving.",
        )
        .ignored("every record is verified when it is read, and members compare their hashes continuously"),
    experimental("experimental-max-learners", Int, "1"),
    experimental("experimental-memory-mlock", Bool, "false"),
    experimental("experimental-peer-skip-client-san-verification", Bool, "false"),
    experimental("experimental-snapshot-catchup-entries", Uint, "5000"),
    Legacy
        .flag(
            "experimental-stop-grpc-service-on-defrag",
            Bool,
            "false",
            "Stop serving during defragmentation.",
        )
        .ignored("Quorate never needs defragmentation"),
    Legacy
        .flag(
            "experimental-txn-mode-write-with-shared-buffer",
            Bool,
            "true",
            "Share the read buffer within write transactions.",
        )
        .ignored("transactions do not copy a read buffer"),
    experimental("experimental-warning-apply-duration", Duration, "100ms"),
    experimental("experimental-warning-unary-request-duration", Duration, "300ms"),
    experimental("experimental-watch-progress-notify-interval", Duration, "10m0s"),
    Legacy
        .flag("proxy", Choice(&["off", "readonly", "on"]), "off", "Run as etcd's v2 proxy (etcd 3.5).")
        .unsupported("etcd's v2 proxy has been removed; use 'quorate gateway start' to forward connections"),
    proxy_flag("proxy-failure-wait", "5000"),
    proxy_flag("proxy-refresh-interval", "30000"),
    proxy_flag("proxy-dial-timeout", "1000"),
    proxy_flag("proxy-write-timeout", "5000"),
    proxy_flag("proxy-read-timeout", "0"),
    Legacy
        .flag(
            "experimental-enable-v2v3",
            Text,
            "",
            "Serve the v2 API from v3 keys under a prefix (etcd 3.5).",
        )
        .unsupported("etcd has removed it; --enable-v2 serves the v2 API with its own keys"),
    Legacy
        .flag(
            "experimental-wait-cluster-ready-timeout",
            Duration,
            "5s",
            "How long to wait for the cluster before serving clients (etcd 3.5).",
        )
        .ignored("the client ports open immediately, and requests wait for a leader"),
    Legacy
        .flag("log-package-levels", Text, "", "Log levels of individual packages (etcd 3.4).")
        .ignored("--log-level sets one level for the whole log"),
    Flag {
        support: Renamed("log-outputs"),
        ..Legacy.flag("log-output", List, "default", "Deprecated alias of --log-outputs (etcd 3.4).")
    },
    Legacy.flag("debug", Bool, "false", "Log at the debug level, whatever --log-level is (etcd 3.4)."),
    Legacy
        .flag(
            "next-cluster-version-compatible",
            Bool,
            "false",
            "Run in a cluster of the next version, during a downgrade (etcd 3.4).",
        )
        .ignored("members of adjacent versions run together without a downgrade procedure"),
    obsolete_flag("cluster-active-size"),
    obsolete_flag("cluster-remove-delay"),
    obsolete_flag("cluster-sync-interval"),
    obsolete_flag("config"),
    Legacy.flag("force", Bool, "false", "Obsolete flag.").ignored(IGNORED_BY_ETCD),
    obsolete_flag("max-result-buffer"),
    obsolete_flag("max-retry-attempts"),
    obsolete_flag("peer-heartbeat-interval"),
    obsolete_flag("peer-election-timeout"),
    obsolete_flag("retry-interval"),
    Legacy.flag("snapshot", Bool, "false", "Obsolete flag.").ignored(IGNORED_BY_ETCD),
    Legacy.flag("v", Bool, "false", "Obsolete flag.").ignored(IGNORED_BY_ETCD),
    Legacy.flag("vv", Bool, "false", "Obsolete flag.").ignored(IGNORED_BY_ETCD),
    obsolete_flag("test.coverprofile"),
    obsolete_flag("test.outputdir"),
];
