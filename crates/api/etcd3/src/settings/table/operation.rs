//! Flags for logging, observability, compaction, consistency checks and feature gates.

use crate::settings::Flag;
use crate::settings::FlagGroup::{Features, Logging, Observability, Unsafe};
use crate::settings::ValueKind::{Bool, Choice, Duration, Gates, Int, List, Text, Uint};

const NO_DEFRAGMENTATION: &str = "space is reclaimed automatically, so Quorate never needs defragmentation";
const COMPACTION_PACE: &str = "compaction runs concurrently with writes and throttles itself";

pub(super) const FLAGS: &[Flag] = &[
    Logging.flag(
        "log-level",
        Choice(&["debug", "info", "warn", "error", "dpanic", "panic", "fatal"]),
        "info",
        "Minimum severity to log.",
    ),
    Logging.flag(
        "log-format",
        Choice(&["json", "console"]),
        "json",
        "Log format: json (one object per line) or console (text).",
    ),
    Logging.flag(
        "log-outputs",
        List,
        "default",
        "Log outputs: stderr (the default), stdout, systemd/journal, or file paths.",
    ),
    Logging
        .flag("logger", Choice(&["zap", "capnslog"]), "zap", "Logger implementation.")
        .ignored("Quorate has only one logger"),
    Logging.flag(
        "enable-log-rotation",
        Bool,
        "false",
        "Rotate the log file. log-outputs must include exactly one file.",
    ),
    Logging.flag(
        "log-rotation-config-json",
        Text,
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
        "Log rotation settings: maxsize in megabytes, maxage in days, and maxbackups in files. 0 for \
         maxage or maxbackups means no limit.",
    ),
    Observability.flag(
        "listen-metrics-urls",
        List,
        "",
        "Additional URLs that serve only metrics and health checks (/metrics, /health, /livez, /readyz).",
    ),
    Observability.flag(
        "metrics",
        Choice(&["basic", "extensive"]),
        "basic",
        "Level of detail of the metrics. extensive adds latency histograms for each gRPC method.",
    ),
    Observability
        .flag("enable-pprof", Bool, "false", "Serve Go profiles.")
        .ignored("Quorate has no Go runtime to profile; use perf"),
    Observability.flag(
        "warning-apply-duration",
        Duration,
        "100ms",
        "Log commands that take longer than this to apply. 0 disables it.",
    ),
    Observability.flag(
        "warning-unary-request-duration",
        Duration,
        "300ms",
        "Log requests that take longer than this. 0 disables it.",
    ),
    Observability.flag(
        "enable-distributed-tracing",
        Bool,
        "false",
        "Export traces of gRPC requests to an OpenTelemetry collector (OTLP over gRPC, without TLS).",
    ),
    Observability.flag(
        "distributed-tracing-address",
        Text,
        "localhost:4317",
        "Address of the trace collector.",
    ),
    Observability.flag("distributed-tracing-service-name", Text, "etcd", "Service name in the traces."),
    Observability.flag("distributed-tracing-instance-id", Text, "", "Instance ID in the traces."),
    Observability.flag(
        "distributed-tracing-sampling-rate",
        Int,
        "0",
        "Number of requests per million that start a new trace. Traces started by a client follow the \
         client's sampling decision.",
    ),
    Features.flag(
        "auto-compaction-mode",
        Choice(&["periodic", "revision"]),
        "periodic",
        "Whether auto-compaction-retention is a time (periodic) or a number of revisions (revision).",
    ),
    Features.flag(
        "auto-compaction-retention",
        Text,
        "0",
        "History to retain: a duration (a plain number means hours) or a number of revisions. 0 retains \
         everything.",
    ),
    Features
        .flag("compaction-batch-limit", Int, "1000", "Number of revisions removed in one compaction step.")
        .ignored(COMPACTION_PACE),
    Features
        .flag("compaction-sleep-interval", Duration, "10ms", "Pause between two compaction steps.")
        .ignored(COMPACTION_PACE),
    Features.flag(
        "watch-progress-notify-interval",
        Duration,
        "10m0s",
        "Interval between progress notifications on idle watches.",
    ),
    Features
        .flag("corrupt-check-time", Duration, "0s", "Interval between comparisons of the members' data.")
        .ignored("members continuously compare the hashes of their tables at the same applied index"),
    Features
        .flag(
            "compact-hash-check-time",
            Duration,
            "1m0s",
            "Interval between comparisons of the members' hashes at compacted revisions.",
        )
        .ignored("members continuously compare the hashes of their tables at the same applied index"),
    Features
        .flag(
            "downgrade-check-time",
            Duration,
            "5s",
            "Interval between status checks of a running downgrade.",
        )
        .ignored("members of adjacent versions run together without a downgrade procedure"),
    Features
        .flag(
            "bootstrap-defrag-threshold-megabytes",
            Uint,
            "0",
            "Defragment at startup if that frees at least this many megabytes.",
        )
        .ignored(NO_DEFRAGMENTATION),
    Features.flag(
        "feature-gates",
        Gates,
        "",
        "Comma-separated Name=true or Name=false. etcd's gates are accepted, and the log explains \
         Quorate's behavior for each.",
    ),
    Unsafe.flag(
        "force-new-cluster",
        Bool,
        "false",
        "Force a single-member cluster from this member's data. All other members are removed.",
    ),
    Unsafe.flag(
        "unsafe-no-fsync",
        Bool,
        "false",
        "Disable fsync. A machine crash loses acknowledged writes and may lose all data.",
    ),
];
