//! `doctor cluster`: queries all members concurrently, then checks their responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::client::{Client, Member, StatusResponse};
use quorate_admin::alarms;
use quorate_command::print::error_chain;
use quorate_ctl::{self as ctl, ConnectionSettings};

use super::DoctorReport;
use super::Severity::{self, Problem, Warning};
use super::metrics::MetricsPage;
use crate::cluster::{host_and_port, status};

/// A member with this many unapplied entries stops accepting new ones.
const LAG_ENTRIES_MAX: u64 = 5000;
const USED_FRACTION_MAX: f64 = 0.8;
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);
/// The age of the history backlog above which a warning is reported. A working export lags by about 0.1 s.
const HISTORY_SECONDS_MAX: f64 = 30.0;
pub(super) const DISK_IS_FULL: &str = "the disk is full";
const NO_QUORUM_ADVICE: &str = "start the members that are down; if they are permanently lost, see \
     docs/disaster-recovery.md";

/// A member with its status and metrics, or the errors from fetching them.
pub(super) struct MemberReport {
    pub member: Member,
    pub status: anyhow::Result<StatusResponse>,
    pub metrics: anyhow::Result<MetricsPage>,
}

pub(super) async fn examine(settings: &ConnectionSettings) -> anyhow::Result<DoctorReport> {
    let client = settings.client()?;
    let mut findings = DoctorReport::default();
    let members = match client.member_list_local().await {
        Ok(list) => list.members,
        Err(error) => {
            let scheme = if settings.tls.is_some() { "https" } else { "http" };
            let url = |endpoint: String| {
                if endpoint.contains("://") { endpoint } else { format!("{scheme}://{endpoint}") }
            };
            let urls: Vec<String> = client.endpoints().into_iter().map(url).collect();
            if let Some(nodes) = super::nodes::query_nodes(&urls, settings).await {
                check_nodes(&nodes, &mut findings);
            } else if check_endpoints(urls, settings, &mut findings).await {
                // Authentication is impossible without a leader, which explains why listing the members
                // failed.
                findings.add(Problem, "quorum", "no leader is known".to_owned(), NO_QUORUM_ADVICE);
            } else {
                let advice = "--endpoints must name etcd or Event Store client ports, which may require --cacert, \
                     --cert or --user";
                findings.add(Problem, "members", error.to_string(), advice);
            }
            return Ok(findings);
        }
    };
    let mut reports =
        ctl::query_concurrently(members, |member| query_member(client.clone(), settings.clone(), member))
            .await;
    reports.sort_by_key(MemberReport::name);
    let quorum_error = client.member_list().await.err();
    let observed =
        quorum_error.as_ref().map_or("a majority follows a leader".to_owned(), ToString::to_string);
    findings.add(Problem.when(quorum_error.is_some()), "quorum", observed, NO_QUORUM_ADVICE);
    check_members(&reports, &mut findings);
    Ok(findings)
}

/// Checks a cluster of Event Store nodes, whose quorum is inferred from their metrics.
fn check_nodes(reports: &[MemberReport], findings: &mut DoctorReport) {
    let voters = || reports.iter().filter(|report| !report.member.is_learner);
    let following = voters().flat_map(|report| &report.status).filter(|status| status.leader != 0).count();
    let observed = format!("{following} of {} report a leader", voters().count());
    let advice =
        "start the nodes that are down; if they respond with status 401, set --user to a member of $ops";
    findings.add(Problem.when(2 * following <= voters().count()), "quorum", observed, advice);
    check_members(reports, findings);
}

/// Reports the endpoints that do not even serve metrics. Returns true if other endpoints do and none of them
/// has a leader.
async fn check_endpoints(
    urls: Vec<String>,
    settings: &ConnectionSettings,
    findings: &mut DoctorReport,
) -> bool {
    let responses = ctl::query_concurrently(urls, |url| {
        let settings = settings.clone();
        async move { MetricsPage::fetch_from_member(&url, &settings).await.map_err(|error| error.context(url)) }
    });
    let mut leaders = Vec::new();
    for response in responses.await {
        match response {
            Ok(metrics) => leaders.extend(metrics.value("etcd_server_has_leader")),
            Err(error) => findings.add(
                Problem,
                "endpoint",
                error_chain(&error),
                "check that the member is running, and read its log",
            ),
        }
    }
    leaders.contains(&0.0) && !leaders.contains(&1.0)
}

async fn query_member(client: Client, settings: ConnectionSettings, member: Member) -> MemberReport {
    let url = member.client_urls.first().map_or("", String::as_str);
    let (status, metrics) =
        tokio::join!(status(&client, &member), MetricsPage::fetch_from_member(url, &settings));
    MemberReport { member, status, metrics }
}

fn check_members(reports: &[MemberReport], findings: &mut DoctorReport) {
    check_placement(reports, findings);
    let versions: BTreeSet<&str> = reports.iter().filter_map(MemberReport::version).collect();
    if !versions.is_empty() {
        let advice = "finish the upgrade: features of the newer version are rejected until then";
        findings.add(
            Warning.when(versions.len() > 1),
            "versions",
            Vec::from_iter(versions).join(", "),
            advice,
        );
    }
    let highest_index =
        reports.iter().flat_map(|report| &report.status).map(|status| status.raft_index).max();
    for report in reports {
        let name = report.name();
        match &report.status {
            Ok(status) => check_status(&name, status, highest_index.unwrap_or_default(), findings),
            Err(error) => {
                let advice = "start the member and read its log; if it is permanently lost, remove it ('quorate \
                     ctl member remove', or DELETE /admin/node/HOST:PORT)";
                findings.add(Problem, "member", format!("{name}: {}", error_chain(error)), advice);
                continue;
            }
        }
        match &report.metrics {
            Ok(metrics) => {
                check_peers(report, metrics, reports, findings);
                check_metrics(&name, metrics, findings);
            }
            Err(error) => {
                let advice = "its sync latency, clock, peers and certificate were not checked: run 'quorate \
                     doctor machine' on its host";
                findings.add(Warning, "metrics", format!("{name}: {}", error_chain(error)), advice);
            }
        }
    }
}

impl MemberReport {
    fn name(&self) -> String {
        if self.member.name.is_empty() { format!("{:x}", self.member.id) } else { self.member.name.clone() }
    }

    fn version(&self) -> Option<&str> {
        let series = self.metrics.as_ref().ok()?.series_by_label("quorate_build_info", "version");
        Some(series.first().map_or("unknown", |(version, _)| version))
    }
}

/// Checks the number of voters and their distribution over hosts.
fn check_placement(reports: &[MemberReport], findings: &mut DoctorReport) {
    let mut hosts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for item in reports.iter().filter(|item| !item.member.is_learner) {
        let host = item.member.peer_urls.first().map(|url| host_and_port(url).0).unwrap_or_default();
        let is_local = host.starts_with("127.") || ["", "[::1]"].contains(&host.as_str());
        hosts.entry(if is_local { "localhost".to_owned() } else { host }).or_default().push(item.name());
    }
    let voters: usize = hosts.values().map(Vec::len).sum();
    let item = format!("{voters}, of which {} form a quorum", voters / 2 + 1);
    let advice =
        "run three or five voters: an even number tolerates no more failures than the odd number below it";
    findings.add(Warning.when(voters < 3 || voters.is_multiple_of(2)), "voters", item, advice);
    for (host, names) in hosts.iter().filter(|(_, names)| names.len() > 1) {
        let item = format!("{} share {host}", names.join(", "));
        findings.add(Warning, "hosts", item, "they would fail together: run each voter on its own host");
    }
}

fn check_status(name: &str, status: &StatusResponse, highest_index: u64, findings: &mut DoctorReport) {
    let lag = highest_index.saturating_sub(status.raft_applied_index);
    let advice = "if the lag does not decrease, check its disk and network";
    findings.add(
        Warning.when(lag > LAG_ENTRIES_MAX),
        "member",
        format!("{name} is {lag} entries behind"),
        advice,
    );
    for error in &status.errors {
        let advice = match error.as_str() {
            DISK_IS_FULL => super::FULL_DISK_ADVICE,
            // This is not an alarm; the quorum and port checks report it.
            "etcdserver: no leader" => continue,
            text if text.contains(alarms::APPLY_PAUSED) => "see 'Apply is paused' in docs/troubleshooting.md",
            text if text.contains(alarms::CHECKPOINT_FAILING) => {
                "see 'Other contained panics' in docs/troubleshooting.md"
            }
            _ => {
                "see its log for the cause; after fixing the cause of an alarm, run 'quorate ctl alarm \
                 disarm'"
            }
        };
        findings.add(Problem, "alarm", format!("{name}: {error}"), advice);
    }
    if status.db_size_quota > 0 {
        let used = status.db_size as f64 / status.db_size_quota as f64;
        let observed = format!("{name} uses {:.0} % of {} MiB", used * 100.0, status.db_size_quota >> 20);
        let advice = "compact the history (--auto-compaction-retention), or raise --quota-backend-bytes";
        findings.add(Warning.when(used > USED_FRACTION_MAX), "quota", observed, advice);
    }
}

/// Reports each running peer that this member cannot reach.
fn check_peers(
    report: &MemberReport,
    metrics: &MetricsPage,
    reports: &[MemberReport],
    findings: &mut DoctorReport,
) {
    let active_peers = metrics.series_by_label("etcd_network_active_peers", "Remote");
    let reaches =
        |peer| active_peers.iter().any(|(id, up)| *up > 0.0 && u64::from_str_radix(id, 16) == Ok(peer));
    for peer in reports.iter().filter(|peer| peer.status.is_ok() && peer.member.id != report.member.id) {
        if !reaches(peer.member.id) {
            let urls = peer.member.peer_urls.join(", ");
            let report = format!("{} cannot reach {} at {urls}", report.name(), peer.name());
            findings.add(
                Problem,
                "port",
                report,
                "open that port between the two hosts, and check their peer certificates",
            );
        }
    }
}

fn check_metrics(name: &str, metrics: &MetricsPage, findings: &mut DoctorReport) {
    match metrics.p99("etcd_disk_wal_fsync_duration_seconds") {
        Some(p99) => findings.check_sync_latency(name, p99),
        None => findings.add(Severity::Ok, "syncs", format!("{name}: too few samples since it started"), ""),
    }
    if let Some(skew) = metrics.clock_skew {
        let observed = format!("{name} differs from this host by {} s", skew.as_secs());
        let advice = "crons, tokens and certificates depend on the clock: run NTP on both hosts";
        findings.add(Warning.when(skew > CLOCK_SKEW_MAX), "clock", observed, advice);
    }
    if let Some(expires_at) = metrics.certificate_expiry {
        findings.check_certificate(
            &format!("the client port certificate of {name} (check others with 'doctor machine')"),
            expires_at,
        );
    }
    if let Some((open, limit)) = metrics.value("process_open_fds").zip(metrics.value("process_max_fds"))
        && open > limit * USED_FRACTION_MAX
    {
        let observed = format!("{name} uses {open} of {limit}");
        findings.add(Warning, "open files", observed, "raise its limit (ulimit -n, LimitNOFILE)");
    }
    if let Some(waited) = metrics.value("quorate_colonies_history_backlog_age_seconds") {
        let observed =
            format!("{name}: the oldest history entry has waited {waited} s for export to PostgreSQL");
        let advice = "check the database; the leader's log shows its error";
        findings.add(Warning.when(waited > HISTORY_SECONDS_MAX), "history", observed, advice);
    }
    for (severity, state) in [(Warning, "repaired"), (Problem, "lost")] {
        let count = metrics.value(&format!("quorate_store_records_{state}_total")).unwrap_or_default();
        if count > 0.0 {
            let observed = format!("{name}: {count} corrupt records were {state}");
            findings.add(
                severity,
                "disk",
                observed,
                "replace its disk: see 'Disk corruption' in docs/troubleshooting.md",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(id: u64) -> MemberReport {
        let peers =
            (1..=3).map(|peer| format!("etcd_network_active_peers{{Local=\"{id}\",Remote=\"{peer}\"}} 1\n"));
        let text = peers.collect::<String>()
            + "quorate_build_info{version=\"1\"} 1\nquorate_store_records_lost_total 0\n\
               process_open_fds 10\nprocess_max_fds 100\nquorate_colonies_history_backlog_age_seconds 0\n\
               etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.004\"} 995\n\
               etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.064\"} 1000\n";
        MemberReport {
            member: Member { id, peer_urls: vec![format!("http://host{id}:2380")], ..Member::default() },
            status: Ok(StatusResponse { db_size_quota: 100, ..StatusResponse::default() }),
            metrics: Ok(MetricsPage { text, ..MetricsPage::default() }),
        }
    }

    fn flagged_topics(change: impl FnOnce(&mut MemberReport)) -> Vec<&'static str> {
        let (mut reports, mut findings) = ([1, 2, 3].map(healthy), DoctorReport::default());
        change(&mut reports[0]);
        check_members(&reports, &mut findings);
        findings.0.iter().filter(|finding| finding.advice.is_some()).map(|finding| finding.topic).collect()
    }

    #[test]
    fn each_fault_is_reported_without_false_positives() {
        assert_eq!(flagged_topics(|_| ()), [""; 0]);
        assert_eq!(flagged_topics(|report| report.member.is_learner = true), ["voters"]);
        assert_eq!(
            flagged_topics(|report| report.member.peer_urls[0] = "http://host2:1".to_owned()),
            ["hosts"]
        );
        assert_eq!(
            flagged_topics(|report| report.status.as_mut().expect("the member responded").db_size = 90),
            ["quota"]
        );
        assert_eq!(
            flagged_topics(|report| report.metrics.as_mut().expect("the member responded").clock_skew =
                Some(2 * CLOCK_SKEW_MAX)),
            ["clock"]
        );
        assert_eq!(flagged_topics(|report| report.metrics = Err(anyhow::anyhow!("404"))), ["metrics"]);
        for (healthy, unhealthy, topic) in [
            ("} 995", "} 980", "syncs"),
            ("version=\"1\"", "version=\"2\"", "versions"),
            ("Remote=\"2\"} 1", "Remote=\"2\"} 0", "port"),
            ("age_seconds 0", "age_seconds 99", "history"),
            ("lost_total 0", "lost_total 1", "disk"),
            ("open_fds 10", "open_fds 90", "open files"),
        ] {
            let topics = flagged_topics(|report| {
                report
                    .metrics
                    .iter_mut()
                    .for_each(|metrics| metrics.text = metrics.text.replace(healthy, unhealthy))
            });
            assert_eq!(topics, [topic]);
        }
    }
}
