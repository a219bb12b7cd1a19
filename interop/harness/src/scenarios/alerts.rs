//! Evaluates etcd's standard alerting rules with `promtool` on the metrics of running members. No alert may
//! fire for a healthy cluster, and each alert must fire when the same series are modified to indicate its
//! problem.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use quorate_interop::{Cluster, http_get, http_send, wait_until};

use super::CLUSTER_SIZE;
use crate::tools::{Tools, output};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../prometheus/alerts.yml");
/// The length of each simulated series, in minutes.
const MINUTES: u32 = 60;
const GIB: f64 = (1u64 << 30) as f64;

/// One series scraped from a member.
struct Series {
    name: String,
    /// The label set in braces, including the labels that Prometheus adds.
    labels: String,
    value: f64,
}

impl Series {
    fn parse(line: &str, member: &str) -> Option<Self> {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let labels = labels.strip_suffix('}')?;
        let separator = if labels.is_empty() { "" } else { "," };
        Some(Self {
            name: name.to_owned(),
            labels: format!("{{{labels}{separator}job=\"etcd\",instance=\"{member}\"}}"),
            value: value.parse().ok()?,
        })
    }

    /// Returns the upper bound of the histogram bucket, if this series is one.
    fn upper_bound(&self) -> Option<f64> {
        self.labels.split("le=\"").nth(1)?.split('"').next()?.replace("+Inf", "inf").parse().ok()
    }
}

/// A function that overrides a series with an initial value and an increase per minute. If it returns `None`,
/// the series keeps its scraped value.
type SeriesOverride = fn(&Series) -> Option<(f64, f64)>;

/// Simulates ten observations per minute of about one second each in `histogram`.
fn slow_histogram(series: &Series, histogram: &str) -> Option<(f64, f64)> {
    let upper_bound = series.upper_bound().filter(|_| series.name == format!("{histogram}_bucket"))?;
    Some((0.0, if upper_bound < 1.0 { 0.0 } else { 10.0 }))
}

fn override_if_named(series: &Series, name: &str, value: f64, per_minute: f64) -> Option<(f64, f64)> {
    (series.name == name).then_some((value, per_minute))
}

/// For each alert, the series override that must make it fire.
const ALERT_CASES: &[(&str, SeriesOverride)] = &[
    ("etcdMembersDown", |s| override_if_named(s, "up", 0.0, 0.0)),
    ("etcdInsufficientMembers", |s| override_if_named(s, "up", 0.0, 0.0)),
    ("etcdNoLeader", |s| override_if_named(s, "etcd_server_has_leader", 0.0, 0.0)),
    ("etcdHighNumberOfLeaderChanges", |s| {
        override_if_named(s, "etcd_server_leader_changes_seen_total", 1.0, 1.0)
    }),
    ("etcdHighNumberOfFailedGRPCRequests", |s| {
        let failed = s.labels.contains("grpc_code=\"") && !s.labels.contains("grpc_code=\"OK\"");
        override_if_named(s, "grpc_server_handled_total", 0.0, 60.0).filter(|_| failed)
    }),
    ("etcdGRPCRequestsSlow", |s| slow_histogram(s, "grpc_server_handling_seconds")),
    ("etcdMemberCommunicationSlow", |s| slow_histogram(s, "etcd_network_peer_round_trip_time_seconds")),
    ("etcdHighNumberOfFailedProposals", |s| {
        override_if_named(s, "etcd_server_proposals_failed_total", 0.0, 600.0)
    }),
    ("etcdHighFsyncDurations", |s| slow_histogram(s, "etcd_disk_wal_fsync_duration_seconds")),
    ("etcdHighCommitDurations", |s| slow_histogram(s, "etcd_disk_backend_commit_duration_seconds")),
    ("etcdDatabaseQuotaLowSpace", |s| {
        override_if_named(s, "etcd_mvcc_db_total_size_in_bytes", 1.96 * GIB, 0.0)
    }),
    ("etcdExcessiveDatabaseGrowth", |s| {
        override_if_named(s, "etcd_mvcc_db_total_size_in_bytes", 0.0, GIB / 60.0)
    }),
    ("etcdDatabaseHighFragmentationRatio", |s| {
        let total = override_if_named(s, "etcd_mvcc_db_total_size_in_bytes", GIB, 0.0);
        total.or(override_if_named(s, "etcd_mvcc_db_total_size_in_use_in_bytes", GIB / 4.0, 0.0))
    }),
];

/// Evaluates the alerts on the metrics of running members.
pub fn run(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::configure(&tools.binary, scratch, CLUSTER_SIZE, &["--metrics=extensive"])?;
    cluster.start_all()?;
    let rules = std::fs::read_to_string(RULES).context(RULES)?;
    let mut scraped = Vec::new();
    for member in &cluster.members {
        // Make one request fail, so that a series for failed requests exists.
        let (status, _) = http_send(&member.client, "POST", "/v3/auth/enable", "{}")?;
        ensure!(
            status == 400,
            "enabling authentication without a root user returned status {status}, expected 400"
        );
        http_send(&member.client, "POST", "/v3/kv/put", "{\"key\":\"YQ==\"}")?;
        let page = || http_get(&member.client, "/metrics").map(|(_, page)| page);
        let round_trip_metric = "etcd_network_peer_round_trip_time_seconds_bucket";
        wait_until("the peer round-trip time metric is reported", || {
            page().is_ok_and(|page| page.contains(round_trip_metric))
        })?;
        scraped.push(Series {
            name: "up".to_owned(),
            ..Series::parse("up 1", &member.name).context("cannot parse the series")?
        });
        let lines = page()?;
        let lines = lines.lines().filter(|line| !line.starts_with('#'));
        scraped.extend(
            lines
                .filter_map(|line| Series::parse(line, &member.name))
                // One gRPC method is enough, because all methods have the same series.
                .filter(|series| {
                    !series.labels.contains("grpc_method=") || series.labels.contains("\"AuthEnable\"")
                })
                .filter(|series| rules.contains(&series.name)),
        );
    }
    cluster.terminate()?;
    let alerts: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    ensure!(
        alerts == ALERT_CASES.iter().map(|(alert, _)| *alert).collect::<Vec<_>>(),
        "every alert must have a test case"
    );
    let tests = scratch.join("alerts_test.yml");
    std::fs::write(&tests, build_test_file(&scraped))?;
    let promtool = tools.promtool.as_ref().context("promtool is not available")?;
    output(Command::new(promtool).args(["test", "rules"]).arg(&tests))?;
    Ok(())
}

/// Builds a test file for `promtool test rules`.
fn build_test_file(scraped: &[Series]) -> String {
    let mut text = format!("rule_files: [{RULES}]\nevaluation_interval: 1m\ntests:\n");
    let mut case = |name: &str, change: SeriesOverride, alerts: &str, count: u8| {
        let _ = writeln!(text, "  - name: {name}\n    interval: 1m\n    input_series:");
        for series in scraped {
            let (value, per_minute) = change(series).unwrap_or((series.value, 0.0));
            let _ = writeln!(text, "      - series: '{}{}'", series.name, series.labels);
            let _ = writeln!(text, "        values: '{value}+{per_minute}x{MINUTES}'");
        }
        let _ = writeln!(text, "    promql_expr_test:\n      - eval_time: {MINUTES}m");
        let firing = format!("ALERTS{{alertstate=\"firing\",alertname=~\"{alerts}\"}}");
        let _ = writeln!(text, "        expr: count(count by (alertname) ({firing})) or vector(0)");
        let _ = writeln!(text, "        exp_samples: [{{labels: '{{}}', value: {count}}}]");
    };
    case("healthy", |_| None, ".*", 0);
    for (alert, change) in ALERT_CASES {
        case(alert, *change, alert, 1);
    }
    text
}
