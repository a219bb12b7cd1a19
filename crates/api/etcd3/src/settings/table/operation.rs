//! Flags of logging, observation, compaction, checks and feature gates.

use crate::settings::Flag;
use crate::settings::Group::{Features, Logging, Observability, Unsafe};
use crate::settings::Kind::{Bool, Choice, Duration, Gates, Int, List, Text, Uint};

const NO_DEFRAGMENTATION: &str = "space comes back by itself, nothing is ever defragmented";
const COMPACTION_PACE: &str = "compaction runs beside the writes and paces itself";

pub(super) const FLAGS: &[Flag] = &[
    Logging.flag(
        "log-level",
        Choice(&["debug", "info", "warn", "error", "panic", "fatal"]),
        "info",
        "Least severity that is logged.",
    ),
    Logging.flag(
        "log-format",
        Choice(&["json", "console"]),
        "json",
        "json: an object a line; console: text.",
    ),
    Logging.flag(
        "log-outputs",
        List,
        "default",
        "Where the log goes: stderr (the default), stdout, systemd/journal, paths of files.",
    ),
    Logging.flag("logger", Choice(&["zap"]), "zap", "Kind of logger.").ignored("there is one logger"),
    Logging.flag(
        "enable-log-rotation",
        Bool,
        "false",
        "Rotate the log file; log-outputs has to be the path of one file.",
    ),
    Logging.flag(
        "log-rotation-config-json",
        Text,
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
        "When to rotate the log file: megabytes, and how many days and how many old files are kept (0: \
         all).",
    ),
    Observability.flag(
        "listen-metrics-urls",
        List,
        "",
        "Where else to serve metrics and health (/metrics, /health, /livez, /readyz), and nothing else.",
    ),
    Observability.flag(
        "metrics",
        Choice(&["basic", "extensive"]),
        "basic",
        "extensive: latency histograms of every call too.",
    ),
    Observability
        .flag("enable-pprof", Bool, "false", "Serve Go profiles.")
        .ignored("the profiles are those of a Go runtime; use perf"),
    Observability.flag(
        "warning-apply-duration",
        Duration,
        "100ms",
        "Log what takes longer to apply; 0: nothing.",
    ),
    Observability.flag(
        "warning-unary-request-duration",
        Duration,
        "300ms",
        "Log a request that takes longer; 0: none.",
    ),
    Observability.flag(
        "enable-distributed-tracing",
        Bool,
        "false",
        "Send traces of gRPC calls to a collector of OpenTelemetry (OTLP over gRPC, without TLS).",
    ),
    Observability.flag("distributed-tracing-address", Text, "localhost:4317", "Collector of the traces."),
    Observability.flag("distributed-tracing-service-name", Text, "etcd", "Service name in the traces."),
    Observability.flag("distributed-tracing-instance-id", Text, "", "Instance id in the traces."),
    Observability.flag(
        "distributed-tracing-sampling-rate",
        Int,
        "0",
        "Traces begun here, of a million calls; those that a client began are sent as it says.",
    ),
    Features.flag(
        "auto-compaction-mode",
        Choice(&["periodic", "revision"]),
        "periodic",
        "What auto-compaction-retention counts.",
    ),
    Features.flag(
        "auto-compaction-retention",
        Text,
        "0",
        "History to keep: a time (a plain number: hours), or a number of revisions; 0: all.",
    ),
    Features
        .flag("compaction-batch-limit", Int, "1000", "Revisions dropped in one step of a compaction.")
        .ignored(COMPACTION_PACE),
    Features
        .flag("compaction-sleep-interval", Duration, "10ms", "Pause between two steps of a compaction.")
        .ignored(COMPACTION_PACE),
    Features.flag(
        "watch-progress-notify-interval",
        Duration,
        "10m0s",
        "Time between progress notices on idle watches.",
    ),
    Features
        .flag("corrupt-check-time", Duration, "0s", "Time between comparisons of the members' data.")
        .ignored("members compare the hashes of their tables at equal applied index all the time"),
    Features
        .flag(
            "compact-hash-check-time",
            Duration,
            "1m0s",
            "Time between comparisons of the members' hashes at compacted revisions.",
        )
        .ignored("members compare the hashes of their tables at equal applied index all the time"),
    Features
        .flag("downgrade-check-time", Duration, "5s", "Time between looks at a running downgrade.")
        .ignored("members of neighbouring versions run together without a downgrade to look after"),
    Features
        .flag("bootstrap-defrag-threshold-megabytes", Uint, "0", "Defragment at start if it frees so much.")
        .ignored(NO_DEFRAGMENTATION),
    Features.flag(
        "feature-gates",
        Gates,
        "",
        "Name=true or Name=false, comma-separated: etcd's gates are known, and the log says what each \
         means here.",
    ),
    Unsafe.flag(
        "force-new-cluster",
        Bool,
        "false",
        "Make this member's data a cluster of one: all other members are removed.",
    ),
    Unsafe.flag(
        "unsafe-no-fsync",
        Bool,
        "false",
        "Don't sync anything to disk: a crash of the machine loses acknowledged writes, and may cost \
         all data.",
    ),
];
