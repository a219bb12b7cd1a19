//! `doctor cluster`: queries all members concurrently, then checks their responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_admin::alarms::{APPLY_PAUSED, CHECKPOINT_FAILING};
use quorate_admin_wire::{ClusterStatus, ErrorCode, MemberReport, MemberState, MemberStatus};
use quorate_command::admin_client::AdminClient;
use quorate_command::print::error_chain;
use quorate_ctl::{ConnectionSettings, query_concurrently};

use super::DoctorReport;
use super::Severity::{self, Problem, Warning};
use super::metrics::MetricsPage;
use crate::cluster::{APPLY_IS_PAUSED, host_and_port};
use crate::session::{EndpointView, best_view, find_split, query_views};

/// A member with this many unapplied entries stops accepting new ones.
const LAG_ENTRIES_MAX: u64 = 5000;
const USED_FRACTION_MAX: f64 = 0.8;
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);
/// The age of the history backlog above which a warning is reported. A working export lags by about 0.1 s.
const HISTORY_SECONDS_MAX: f64 = 30.0;
const DISK_IS_FULL: &str = "the disk is full";
const NO_QUORUM_ADVICE: &str = "start the members that are down; if they are permanently lost, see \
     docs/disaster-recovery.md";

const SPLIT_ADVICE: &str = "if they are meant to be one cluster, stop the clients now, because their writes diverge: \
     see 'cluster-mismatch' in docs/troubleshooting.md";

/// What is known about one member.
struct ExaminedMember {
    /// The member as the cluster lists it.
    listed: MemberStatus,
    /// The member's own view of the cluster, if this host reaches it.
    view: Option<ClusterStatus>,
    metrics: anyhow::Result<MetricsPage>,
}

pub(super) async fn examine(settings: ConnectionSettings) -> DoctorReport {
    let (client, mut findings) = (AdminClient::new(settings.clone()), DoctorReport::default());
    let mut views = query_views(&client, &settings.endpoints).await;
    let Some(status) = best_view(&views).cloned() else {
        check_endpoints(&views, &mut findings);
        return findings;
    };
    let voters = || status.members.iter().filter(|member| !member.is_learner);
    let up = voters().filter(|voter| voter.state == MemberState::Up).count();
    let summary = if status.has_quorum { "a majority follows a leader" } else { "no quorum" };
    let observed = format!("{summary}: {up} of {} voters respond", voters().count());
    findings.add(Problem.when(!status.has_quorum), "quorum", observed, NO_QUORUM_ADVICE);
    check_endpoints(&views, &mut findings);
    // The members that no endpoint names are asked at the URLs that they advertise.
    let unasked = status.members.iter().filter(|member| view_of(&views, &status, member).is_none());
    let urls: Vec<String> = unasked.filter_map(|member| member.client_urls.first().cloned()).collect();
    views.extend(query_views(&client, &urls).await);
    let split = find_split(&views);
    let observed =
        split.clone().unwrap_or_else(|| format!("all that respond belong to cluster {}", status.cluster_id));
    findings.add(Problem.when(split.is_some()), "clusters", observed, SPLIT_ADVICE);
    let examine_member = async |member: &MemberStatus| {
        let own = view_of(&views, &status, member);
        let endpoint = own.map(|view| &view.endpoint).or(member.client_urls.first());
        let metrics = MetricsPage::fetch(&settings.url(endpoint.map_or("", String::as_str)), &settings).await;
        ExaminedMember {
            listed: member.clone(),
            view: own.and_then(|view| view.status.clone().ok()),
            metrics,
        }
    };
    check_members(&query_concurrently(&status.members, &examine_member).await, &mut findings);
    check_alarms(&status, &views, &mut findings);
    findings
}

/// Returns the response of `member` itself.
fn view_of<'a>(
    views: &'a [EndpointView],
    cluster: &ClusterStatus,
    member: &MemberStatus,
) -> Option<&'a EndpointView> {
    let is_own =
        |status: &ClusterStatus| status.cluster_id == cluster.cluster_id && status.member_id == member.id;
    views.iter().find(|view| view.status.as_ref().is_ok_and(is_own))
}

fn check_endpoints(views: &[EndpointView], findings: &mut DoctorReport) {
    for error in views.iter().filter_map(|view| view.status.as_ref().err()) {
        let advice = match error.code {
            ErrorCode::Unreachable => "check that the member is running, and read its log",
            _ => "see the entry for the code in brackets in docs/troubleshooting.md",
        };
        findings.add(Problem, "endpoint", format!("{error} [{}]", error.code.name()), advice);
    }
}

fn check_alarms(status: &ClusterStatus, views: &[EndpointView], findings: &mut DoctorReport) {
    let of_cluster =
        views.iter().flat_map(|view| &view.status).filter(|view| view.cluster_id == status.cluster_id);
    let alarms: BTreeSet<(&str, &str)> = of_cluster
        .flat_map(|view| &view.alarms)
        .map(|alarm| (alarm.member_id.as_str(), alarm.kind.as_str()))
        .collect();
    for (member, kind) in alarms {
        // The member reports these as its problem.
        if matches!(kind, APPLY_PAUSED | CHECKPOINT_FAILING) {
            continue;
        }
        let advice = "see its log for the cause; after fixing the cause, run 'quorate ctl alarm disarm'";
        let name = status.member(member).map_or(member, MemberStatus::label);
        findings.add(Problem, "alarm", format!("{name}: {kind}"), advice);
    }
}

fn check_members(members: &[ExaminedMember], findings: &mut DoctorReport) {
    check_placement(members, findings);
    let reports = || members.iter().filter_map(ExaminedMember::report);
    let versions: BTreeSet<&str> = reports().map(|report| report.version.as_str()).collect();
    let advice = "finish the upgrade: features of the newer version are rejected until then";
    findings.add(Warning.when(versions.len() > 1), "versions", Vec::from_iter(versions).join(", "), advice);
    let highest_index = reports().map(|report| report.commit_index).max().unwrap_or_default();
    for member in members {
        let name = member.listed.label();
        let Some(report) = member.report() else {
            let state = if member.listed.state == MemberState::NotStarted {
                "has not started"
            } else {
                "does not respond"
            };
            let advice =
                "start the member and read its log; if its data is lost, run 'quorate member replace'";
            findings.add(Problem, "member", format!("{name} {state}"), advice);
            continue;
        };
        check_report(name, report, highest_index, findings);
        check_peers(member, members, findings);
        match &member.metrics {
            Ok(metrics) => check_metrics(name, metrics, findings),
            Err(error) => {
                let advice = "its sync latency, clock and certificate were not checked: add its address to \
                     --endpoints, or run 'quorate doctor machine' on its host";
                findings.add(Warning, "metrics", format!("{name}: {}", error_chain(error)), advice);
            }
        }
    }
}

impl ExaminedMember {
    /// Returns the member's report, from itself or through another member.
    fn report(&self) -> Option<&MemberReport> {
        let own = self.view.as_ref().and_then(|view| crate::session::responder(view)?.report.as_ref());
        own.or(self.listed.report.as_ref())
    }
}

/// Checks the number of voters and their distribution over hosts.
fn check_placement(members: &[ExaminedMember], findings: &mut DoctorReport) {
    let mut hosts: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for voter in members.iter().map(|member| &member.listed).filter(|member| !member.is_learner) {
        let host = voter.peer_urls.first().map(|url| host_and_port(url).0).unwrap_or_default();
        let is_local = host.starts_with("127.") || ["", "[::1]"].contains(&host.as_str());
        hosts.entry(if is_local { "localhost".to_owned() } else { host }).or_default().push(voter.label());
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

fn check_report(name: &str, report: &MemberReport, highest_index: u64, findings: &mut DoctorReport) {
    let lag = highest_index.saturating_sub(report.applied_index);
    let advice = "if the lag does not decrease, check its disk and network";
    findings.add(
        Warning.when(lag > LAG_ENTRIES_MAX),
        "member",
        format!("{name} is {lag} entries behind"),
        advice,
    );
    if let Some(problem) = &report.problem {
        let advice = match problem.as_str() {
            DISK_IS_FULL => super::FULL_DISK_ADVICE,
            text if text.starts_with(APPLY_IS_PAUSED) => "see 'Apply is paused' in docs/troubleshooting.md",
            _ => "see its log for the cause, and docs/troubleshooting.md",
        };
        findings.add(Problem, "alarm", format!("{name}: {problem}"), advice);
    }
}

/// Reports each running peer that this member cannot reach.
fn check_peers(member: &ExaminedMember, members: &[ExaminedMember], findings: &mut DoctorReport) {
    let Some(view) = &member.view else { return };
    for peer in members.iter().filter(|peer| peer.report().is_some()).map(|peer| &peer.listed) {
        if view.members.iter().any(|seen| seen.id == peer.id && seen.state != MemberState::Up) {
            let observed = format!(
                "{} cannot reach {} at {}",
                member.listed.label(),
                peer.label(),
                peer.peer_urls.join(", ")
            );
            let advice = "open that port between the two hosts, and check their peer certificates";
            findings.add(Problem, "port", observed, advice);
        }
    }
}

fn check_metrics(name: &str, metrics: &MetricsPage, findings: &mut DoctorReport) {
    match metrics.p99("etcd_disk_wal_fsync_duration_seconds") {
        Some(p99) => findings.check_sync_latency(name, p99),
        None => findings.add(Severity::Ok, "syncs", format!("{name}: too few samples since it started"), ""),
    }
    let quota = metrics.value("etcd_server_quota_backend_bytes").filter(|quota| *quota > 0.0);
    if let Some((live, quota)) = metrics.value("quorate_store_live_bytes").zip(quota) {
        let observed = format!("{name} uses {:.0} % of {} MiB", 100.0 * live / quota, (quota as u64) >> 20);
        let advice = "compact the history (--auto-compaction-retention), or raise --quota-backend-bytes";
        findings.add(Warning.when(live > quota * USED_FRACTION_MAX), "quota", observed, advice);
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

    fn listed(id: u64) -> MemberStatus {
        let (peer_urls, report) = (vec![format!("http://host{id}:2380")], Some(MemberReport::default()));
        MemberStatus {
            id: id.to_string(),
            peer_urls,
            state: MemberState::Up,
            report,
            ..MemberStatus::default()
        }
    }

    fn healthy(id: u64) -> ExaminedMember {
        let text = "quorate_store_records_lost_total 0\nquorate_store_live_bytes 10\n\
             etcd_server_quota_backend_bytes 100\n\
             process_open_fds 10\nprocess_max_fds 100\nquorate_colonies_history_backlog_age_seconds 0\n\
             etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.004\"} 995\n\
             etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.064\"} 1000\n";
        let view = ClusterStatus { members: (1..=3).map(listed).collect(), ..ClusterStatus::default() };
        let metrics = Ok(MetricsPage { text: text.to_owned(), ..MetricsPage::default() });
        ExaminedMember { listed: listed(id), view: Some(view), metrics }
    }

    fn flagged_topics(change: impl FnOnce(&mut ExaminedMember)) -> Vec<&'static str> {
        let (mut members, mut findings) = ([1, 2, 3].map(healthy), DoctorReport::default());
        change(&mut members[0]);
        check_members(&members, &mut findings);
        findings.0.iter().filter(|finding| finding.advice.is_some()).map(|finding| finding.topic).collect()
    }

    #[test]
    fn each_fault_is_reported_without_false_positives() {
        assert_eq!(flagged_topics(|_| ()), [""; 0]);
        assert_eq!(flagged_topics(|member| member.listed.is_learner = true), ["voters"]);
        assert_eq!(
            flagged_topics(|member| member.listed.peer_urls[0] = "http://host2:1".to_owned()),
            ["hosts"]
        );
        assert_eq!(flagged_topics(|member| member.listed.report = None), ["member"]);
        let reporting = |report| flagged_topics(|member| member.listed.report = Some(report));
        assert_eq!(
            reporting(MemberReport { version: "2".to_owned(), ..MemberReport::default() }),
            ["versions"]
        );
        assert_eq!(
            reporting(MemberReport { problem: Some(DISK_IS_FULL.to_owned()), ..MemberReport::default() }),
            ["alarm"]
        );
        let cut_off = |member: &mut ExaminedMember| {
            member.view.as_mut().expect("the member responded").members[1].state = MemberState::Unreachable;
        };
        assert_eq!(flagged_topics(cut_off), ["port"]);
        let skewed = |member: &mut ExaminedMember| {
            member.metrics.as_mut().expect("the member responded").clock_skew = Some(2 * CLOCK_SKEW_MAX);
        };
        assert_eq!(flagged_topics(skewed), ["clock"]);
        assert_eq!(flagged_topics(|member| member.metrics = Err(anyhow::anyhow!("404"))), ["metrics"]);
        for (healthy, unhealthy, topic) in [
            ("} 995", "} 980", "syncs"),
            ("live_bytes 10", "live_bytes 90", "quota"),
            ("age_seconds 0", "age_seconds 99", "history"),
            ("lost_total 0", "lost_total 1", "disk"),
            ("open_fds 10", "open_fds 90", "open files"),
        ] {
            let topics = flagged_topics(|member| {
                member
                    .metrics
                    .iter_mut()
                    .for_each(|metrics| metrics.text = metrics.text.replace(healthy, unhealthy))
            });
            assert_eq!(topics, [topic]);
        }
    }
}
