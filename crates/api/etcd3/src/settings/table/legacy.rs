//! Flags that etcd 3.5 or 3.6 has and 3.7 dropped, and those that etcd itself accepts and ignores.

use crate::settings::Flag;
use crate::settings::Group::Legacy;
use crate::settings::Kind::{self, Bool, Choice, Duration, Int, Text, Uint};
use crate::settings::Status::Renamed;

const fn experimental(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    let (_, now) = name.split_at("experimental-".len());
    let flag = Legacy.flag(name, kind, default, "Older name of the flag without experimental-.");
    Flag { status: Renamed(now), ..flag }
}

const LONG_GONE: &str = "etcd has ignored it for years as well";

const WHOLE_TTL: &str = "a new leader grants every lease its whole TTL again, so none ends early";

const fn of_proxy(name: &'static str, default: &'static str) -> Flag {
    let help = "A setting of the version 2 proxy (etcd 3.5).";
    Legacy.flag(name, Uint, default, help).ignored("there is no version 2 proxy")
}

const fn gone(name: &'static str) -> Flag {
    Legacy.flag(name, Text, "", "Accepted for old command lines.").ignored(LONG_GONE)
}

pub(super) const FLAGS: &[Flag] = &[
    Legacy.flag(
        "discovery",
        Text,
        "",
        "URL of a directory in etcd's version 2 API at which the founding members register.",
    ),
    Legacy.flag("discovery-proxy", Text, "", "HTTP proxy on the way to it."),
    Legacy.flag(
        "enable-v2",
        Bool,
        "false",
        "Speak version 2 of the interface, too, on the client ports: /v2, with a tree of its own.",
    ),
    Legacy
        .flag("max-snapshots", Uint, "5", "Snapshot files to keep.")
        .ignored("checkpoints replace each other"),
    Legacy
        .flag(
            "v2-deprecation",
            Choice(&["write-only", "write-only-drop-data", "gone"]),
            "write-only",
            "Stage of the retirement of etcd's version 2 store.",
        )
        .ignored("there is no version 2 store to retire"),
    experimental("experimental-bootstrap-defrag-threshold-megabytes", Uint, "0"),
    Legacy
        .flag(
            "experimental-compact-hash-check-enabled",
            Bool,
            "false",
            "Compare hashes at compacted revisions.",
        )
        .ignored("members compare the hashes of their tables at equal applied index all the time"),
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
            "Carry the remaining time of leases over a change of leader.",
        )
        .ignored(WHOLE_TTL),
    Legacy
        .flag(
            "experimental-enable-lease-checkpoint-persist",
            Bool,
            "false",
            "Keep the remaining time of leases on disk.",
        )
        .ignored(WHOLE_TTL),
    Legacy
        .flag(
            "experimental-initial-corrupt-check",
            Bool,
            "false",
            "Compare the data with the other members before serving.",
        )
        .ignored("every record read is checked, and the members' hashes are compared all the time"),
    experimental("experimental-max-learners", Int, "1"),
    experimental("experimental-memory-mlock", Bool, "false"),
    experimental("experimental-peer-skip-client-san-verification", Bool, "false"),
    experimental("experimental-snapshot-catchup-entries", Uint, "5000"),
    Legacy
        .flag("experimental-stop-grpc-service-on-defrag", Bool, "false", "Don't serve while defragmenting.")
        .ignored("nothing is ever defragmented"),
    Legacy
        .flag(
            "experimental-txn-mode-write-with-shared-buffer",
            Bool,
            "true",
            "Share the read buffer within write transactions.",
        )
        .ignored("transactions don't copy a read buffer"),
    experimental("experimental-warning-apply-duration", Duration, "100ms"),
    experimental("experimental-warning-unary-request-duration", Duration, "300ms"),
    experimental("experimental-watch-progress-notify-interval", Duration, "10m0s"),
    Legacy
        .flag("proxy", Choice(&["off", "readonly", "on"]), "off", "Run as etcd's version 2 proxy (etcd 3.5).")
        .refused("etcd's version 2 proxy is gone; 'quorate gateway start' passes connections on"),
    of_proxy("proxy-failure-wait", "5000"),
    of_proxy("proxy-refresh-interval", "30000"),
    of_proxy("proxy-dial-timeout", "1000"),
    of_proxy("proxy-write-timeout", "5000"),
    of_proxy("proxy-read-timeout", "0"),
    Legacy
        .flag(
            "experimental-enable-v2v3",
            Text,
            "",
            "Serve version 2 from version 3's keys below a prefix (etcd 3.5).",
        )
        .refused("etcd has given it up; --enable-v2 serves version 2 with keys of its own"),
    Legacy
        .flag(
            "experimental-wait-cluster-ready-timeout",
            Duration,
            "5s",
            "How long to wait for the cluster before clients are served (etcd 3.5).",
        )
        .ignored("the client ports open at once, and requests wait for a leader"),
    Legacy
        .flag("log-package-levels", Text, "", "Levels of parts of the log (etcd 3.4).")
        .ignored("there is one level for the whole log: --log-level"),
    gone("cluster-active-size"),
    gone("cluster-remove-delay"),
    gone("cluster-sync-interval"),
    gone("config"),
    Legacy.flag("force", Bool, "false", "Accepted for old command lines.").ignored(LONG_GONE),
    gone("max-result-buffer"),
    gone("max-retry-attempts"),
    gone("peer-heartbeat-interval"),
    gone("peer-election-timeout"),
    gone("retry-interval"),
    Legacy.flag("snapshot", Bool, "false", "Accepted for old command lines.").ignored(LONG_GONE),
    Legacy.flag("v", Bool, "false", "Accepted for old command lines.").ignored(LONG_GONE),
    Legacy.flag("vv", Bool, "false", "Accepted for old command lines.").ignored(LONG_GONE),
    gone("test.coverprofile"),
    gone("test.outputdir"),
];
