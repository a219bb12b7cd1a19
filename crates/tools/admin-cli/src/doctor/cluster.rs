//! Whether a running cluster is well: all members are asked at once, then what they said is judged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::client::{Client, Member, StatusResponse};
use quorate_command::print::causes;
use quorate_ctl::{self as ctl, Settings};

use super::Findings;
use super::Severity::{self, Problem, Warning};
use super::metrics::Metrics;
use crate::cluster::{place, status};

/// A member that has so many entries to apply takes no further ones.
const LAG_ENTRIES_MAX: u64 = 5000;
const USED_SHARE_MAX: f64 = 0.8;
const CLOCK_OFF_MAX: Duration = Duration::from_secs(2);
/// A history that is written is a tenth of a second behind.
const HISTORY_SECONDS_MAX: f64 = 30.0;
pub(super) const DISK_IS_FULL: &str = "the disk is full";
const NO_QUORUM: &str =
    "start the members that are down; if they are lost, see 'When a majority is lost' in docs/operations.md";

/// A member, and what it said or why it did not.
pub(super) struct Seen {
    pub member: Member,
    pub status: anyhow::Result<StatusResponse>,
    pub metrics: anyhow::Result<Metrics>,
}

pub(super) async fn examine(settings: &Settings) -> anyhow::Result<Findings> {
    let client = settings.client()?;
    let mut findings = Findings::default();
    let members = match client.member_list_local().await {
        Ok(list) => list.members,
        Err(error) => {
            let scheme = if settings.tls.is_some() { "https" } else { "http" };
            let url = |at: String| if at.contains("://") { at } else { format!("{scheme}://{at}") };
            let urls: Vec<String> = client.endpoints().into_iter().map(url).collect();
            if let Some(nodes) = super::nodes::ask(&urls, settings).await {
                judge_nodes(&nodes, &mut findings);
            } else if judge_endpoints(urls, settings, &mut findings).await {
                // Without a leader nobody can sign in.
                findings.add(Problem, "quorum", "no leader is known".to_owned(), NO_QUORUM);
            } else {
                let advice = "--endpoints names ports for etcd's or Event Store's clients, which may want --cacert, --cert or --user";
                findings.add(Problem, "members", error.to_string(), advice);
            }
            return Ok(findings);
        }
    };
    let mut seen = ctl::each(members, |member| ask(client.clone(), settings.clone(), member)).await;
    seen.sort_by_key(Seen::name);
    let refusal = client.member_list().await.err();
    let said = refusal.as_ref().map_or("a majority follows a leader".to_owned(), ToString::to_string);
    findings.add(Problem.when(refusal.is_some()), "quorum", said, NO_QUORUM);
    judge(&seen, &mut findings);
    Ok(findings)
}

fn judge_nodes(all: &[Seen], findings: &mut Findings) {
    let voters = || all.iter().filter(|seen| !seen.member.is_learner);
    let following = voters().flat_map(|seen| &seen.status).filter(|status| status.leader != 0).count();
    let said = format!("{following} of {} say that they know a leader", voters().count());
    let advice = "start the nodes that are down; status 401 asks for --user of one in $ops";
    findings.add(Problem.when(2 * following <= voters().count()), "quorum", said, advice);
    judge(all, findings);
}

/// Names the endpoints that show not even their metrics. True where others do, and none of those knows a leader.
async fn judge_endpoints(urls: Vec<String>, settings: &Settings, findings: &mut Findings) -> bool {
    let answers = ctl::each(urls, |url| {
        let settings = settings.clone();
        async move { Metrics::of_member(&url, &settings).await.map_err(|error| error.context(url)) }
    });
    let mut leaders = Vec::new();
    for answer in answers.await {
        match answer {
            Ok(metrics) => leaders.extend(metrics.value("etcd_server_has_leader")),
            Err(error) => {
                findings.add(Problem, "endpoint", causes(&error), "see whether it runs, and read its log")
            }
        }
    }
    leaders.contains(&0.0) && !leaders.contains(&1.0)
}

async fn ask(client: Client, settings: Settings, member: Member) -> Seen {
    let url = member.client_ur_ls.first().map_or("", String::as_str);
    let (status, metrics) = tokio::join!(status(&client, &member), Metrics::of_member(url, &settings));
    Seen { member, status, metrics }
}

fn judge(all: &[Seen], findings: &mut Findings) {
    placement(all, findings);
    let versions: BTreeSet<&str> = all.iter().filter_map(Seen::version).collect();
    if !versions.is_empty() {
        let advice = "finish the upgrade: what only the newer version knows is refused until then";
        findings.add(
            Warning.when(versions.len() > 1),
            "versions",
            Vec::from_iter(versions).join(", "),
            advice,
        );
    }
    let newest = all.iter().flat_map(|seen| &seen.status).map(|status| status.raft_index).max();
    for seen in all {
        let name = seen.name();
        match &seen.status {
            Ok(status) => judge_status(&name, status, newest.unwrap_or_default(), findings),
            Err(error) => {
                let advice = "start it and read its log; if it is gone for good, remove it ('quorate ctl member remove', or DELETE /admin/node/HOST:PORT)";
                findings.add(Problem, "member", format!("{name}: {}", causes(error)), advice);
                continue;
            }
        }
        match &seen.metrics {
            Ok(metrics) => {
                judge_peers(seen, metrics, all, findings);
                judge_metrics(&name, metrics, findings);
            }
            Err(error) => {
                let advice = "its syncs, clock, peers and certificate were not looked at: run 'quorate doctor machine' there";
                findings.add(Warning, "metrics", format!("{name}: {}", causes(error)), advice);
            }
        }
    }
}

impl Seen {
    fn name(&self) -> String {
        if self.member.name.is_empty() { format!("{:x}", self.member.id) } else { self.member.name.clone() }
    }

    fn version(&self) -> Option<&str> {
        let told = self.metrics.as_ref().ok()?.by("quorate_build_info", "version");
        Some(told.first().map_or("one that does not tell", |(version, _)| version))
    }
}

/// How many vote, and where they are.
fn placement(all: &[Seen], findings: &mut Findings) {
    let mut hosts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for seen in all.iter().filter(|seen| !seen.member.is_learner) {
        let host = seen.member.peer_ur_ls.first().map(|url| place(url).0).unwrap_or_default();
        let is_local = host.starts_with("127.") || ["", "[::1]"].contains(&host.as_str());
        hosts.entry(if is_local { "localhost".to_owned() } else { host }).or_default().push(seen.name());
    }
    let voters: usize = hosts.values().map(Vec::len).sum();
    let seen = format!("{voters}, of which {} are needed", voters / 2 + 1);
    let advice = "run three or five: an even number outlasts no more failures than one fewer";
    findings.add(Warning.when(voters < 3 || voters.is_multiple_of(2)), "voters", seen, advice);
    for (host, names) in hosts.iter().filter(|(_, names)| names.len() > 1) {
        let seen = format!("{} share {host}", names.join(", "));
        findings.add(Warning, "hosts", seen, "they fail together: give each voter a machine of its own");
    }
}

fn judge_status(name: &str, status: &StatusResponse, newest: u64, findings: &mut Findings) {
    let lag = newest.saturating_sub(status.raft_applied_index);
    let advice = "if that does not get less, look at its disk and its network";
    findings.add(
        Warning.when(lag > LAG_ENTRIES_MAX),
        "member",
        format!("{name} is {lag} entries behind"),
        advice,
    );
    for error in &status.errors {
        let advice = match error.as_str() {
            DISK_IS_FULL => super::FULL_DISK,
            // That is no alarm, and is told of the quorum or of its ports.
            "etcdserver: no leader" => continue,
            _ => "its log says why; once the cause of an alarm is gone, run 'quorate ctl alarm disarm'",
        };
        findings.add(Problem, "alarm", format!("{name}: {error}"), advice);
    }
    if status.db_size_quota > 0 {
        let used = status.db_size as f64 / status.db_size_quota as f64;
        let seen = format!("{name} uses {:.0} % of {} MiB", used * 100.0, status.db_size_quota >> 20);
        let advice = "compact the history (--auto-compaction-retention), or raise --quota-backend-bytes";
        findings.add(Warning.when(used > USED_SHARE_MAX), "quota", seen, advice);
    }
}

/// Members that both run, and of which one does not reach the other.
fn judge_peers(seen: &Seen, metrics: &Metrics, all: &[Seen], findings: &mut Findings) {
    let active = metrics.by("etcd_network_active_peers", "Remote");
    let reaches = |peer| active.iter().any(|(id, up)| *up > 0.0 && u64::from_str_radix(id, 16) == Ok(peer));
    for peer in all.iter().filter(|peer| peer.status.is_ok() && peer.member.id != seen.member.id) {
        if !reaches(peer.member.id) {
            let urls = peer.member.peer_ur_ls.join(", ");
            let seen = format!("{} does not reach {} at {urls}", seen.name(), peer.name());
            findings.add(
                Problem,
                "port",
                seen,
                "open that port between the two, and check their certificates for peers",
            );
        }
    }
}

fn judge_metrics(name: &str, metrics: &Metrics, findings: &mut Findings) {
    match metrics.p99("etcd_disk_wal_fsync_duration_seconds") {
        Some(p99) => findings.syncs(name, p99),
        None => findings.add(Severity::Ok, "syncs", format!("{name}: too few since its start to tell"), ""),
    }
    if let Some(off) = metrics.clock_off {
        let seen = format!("{name} differs from this machine by {} s", off.as_secs());
        let advice = "crons, tokens and certificates go by it: run NTP on both";
        findings.add(Warning.when(off > CLOCK_OFF_MAX), "clock", seen, advice);
    }
    if let Some(ends) = metrics.certificate_ends {
        findings.certificate(&format!("that of {name} for clients (others: 'doctor machine')"), ends);
    }
    if let Some((open, most)) = metrics.value("process_open_fds").zip(metrics.value("process_max_fds"))
        && open > most * USED_SHARE_MAX
    {
        let seen = format!("{name} has {open} of {most}");
        findings.add(Warning, "open files", seen, "raise its limit (ulimit -n, LimitNOFILE)");
    }
    if let Some(waited) = metrics.value("quorate_colonies_history_backlog_age_seconds") {
        let seen = format!("{name}: what has ended waits for PostgreSQL since {waited} s");
        let advice = "see to the database; the leader's log says what it answered";
        findings.add(Warning.when(waited > HISTORY_SECONDS_MAX), "history", seen, advice);
    }
    for (severity, what) in [(Warning, "mended"), (Problem, "lost")] {
        let count = metrics.value(&format!("quorate_store_records_{what}_total")).unwrap_or_default();
        if count > 0.0 {
            let seen = format!("{name}: {count} damaged records were {what}");
            findings.add(
                severity,
                "disk",
                seen,
                "replace its disk: see 'Damaged disks' in docs/operations.md",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn well(id: u64) -> Seen {
        let peers =
            (1..=3).map(|peer| format!("etcd_network_active_peers{{Local=\"{id}\",Remote=\"{peer}\"}} 1\n"));
        let text = peers.collect::<String>()
            + "quorate_build_info{version=\"1\"} 1\nquorate_store_records_lost_total 0\n\
               process_open_fds 10\nprocess_max_fds 100\nquorate_colonies_history_backlog_age_seconds 0\n\
               etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.004\"} 995\n\
               etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.064\"} 1000\n";
        Seen {
            member: Member { id, peer_ur_ls: vec![format!("http://host{id}:2380")], ..Member::default() },
            status: Ok(StatusResponse { db_size_quota: 100, ..StatusResponse::default() }),
            metrics: Ok(Metrics { text, ..Metrics::default() }),
        }
    }

    fn ails(change: impl FnOnce(&mut Seen)) -> Vec<&'static str> {
        let (mut all, mut findings) = ([1, 2, 3].map(well), Findings::default());
        change(&mut all[0]);
        judge(&all, &mut findings);
        findings.0.iter().filter(|finding| finding.advice.is_some()).map(|finding| finding.topic).collect()
    }

    #[test]
    fn each_ailment_is_found_and_nothing_else() {
        assert_eq!(ails(|_| ()), [""; 0]);
        assert_eq!(ails(|seen| seen.member.is_learner = true), ["voters"]);
        assert_eq!(ails(|seen| seen.member.peer_ur_ls[0] = "http://host2:1".to_owned()), ["hosts"]);
        assert_eq!(ails(|seen| seen.status.as_mut().expect("well").db_size = 90), ["quota"]);
        assert_eq!(
            ails(|seen| seen.metrics.as_mut().expect("well").clock_off = Some(2 * CLOCK_OFF_MAX)),
            ["clock"]
        );
        assert_eq!(ails(|seen| seen.metrics = Err(anyhow::anyhow!("404"))), ["metrics"]);
        for (well, ill, topic) in [
            ("} 995", "} 980", "syncs"),
            ("version=\"1\"", "version=\"2\"", "versions"),
            ("Remote=\"2\"} 1", "Remote=\"2\"} 0", "port"),
            ("age_seconds 0", "age_seconds 99", "history"),
            ("lost_total 0", "lost_total 1", "disk"),
            ("open_fds 10", "open_fds 90", "open files"),
        ] {
            let found =
                ails(|seen| seen.metrics.iter_mut().for_each(|of| of.text = of.text.replace(well, ill)));
            assert_eq!(found, [topic]);
        }
    }
}
