//! `quorate status`: the state of a cluster and of each member, with or without a quorum.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use quorate_admin_wire::{AdminError, ClusterStatus, ErrorCode, MemberReport, MemberState, MemberStatus};
use quorate_command::admin_client::AdminClient;
use quorate_command::connection::duration;
use quorate_ctl::format_bytes;

use crate::session::{self, SessionArgs, best_view, find_split, query_views, responder};

const WAIT_INTERVAL: Duration = Duration::from_millis(200);

/// Show whether a cluster has a quorum, which member leads, and the state of each member.
///
/// It works in every mode, and without a quorum. The exit status is 0 if there is a quorum, 5 if there is none,
/// and 8 if the endpoints belong to different clusters.
#[derive(Debug, Parser)]
#[command(name = "quorate-status", bin_name = "quorate status")]
pub struct StatusArgs {
    /// Wait up to this long until there is a quorum and all members are up; fail with status 5 otherwise.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    session: SessionArgs,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    session::run("quorate status", arguments, async |args: StatusArgs| {
        let client = args.session.client()?;
        let deadline = Instant::now() + args.wait.unwrap_or_default();
        let status = loop {
            let status = fetch(&client).await;
            let is_settled = match &status {
                Ok(status) => status.has_quorum && status.members.iter().all(is_serving),
                Err(error) => !matches!(
                    error.code,
                    ErrorCode::Unreachable | ErrorCode::Unavailable | ErrorCode::WrongEndpoint
                ),
            };
            if is_settled || Instant::now() >= deadline {
                break status?;
            }
            tokio::time::sleep(WAIT_INTERVAL).await;
        };
        args.session.output.print(&status, || to_text(&status))?;
        if !status.has_quorum {
            let advice =
                "start the members that are down; if their data is lost, see docs/disaster-recovery.md";
            return Err(ErrorCode::NoQuorum.error(format!("no quorum: {advice}")).into());
        }
        match status.members.iter().find(|member| args.wait.is_some() && !is_serving(member)) {
            Some(member) => {
                Err(ErrorCode::Unavailable.error(format!("the member {} is not up", member.label())).into())
            }
            None => Ok(()),
        }
    })
}

fn is_serving(member: &MemberStatus) -> bool {
    member.state == MemberState::Up && !member.client_urls.is_empty()
}

/// Returns the most current status that any endpoint gives.
///
/// # Errors
/// [`ErrorCode::ClusterMismatch`] if the endpoints are not of one cluster, or the cause why none responds.
pub(crate) async fn fetch(client: &AdminClient) -> Result<ClusterStatus, AdminError> {
    let views = query_views(client, &client.settings().endpoints).await;
    if let Some(split) = find_split(&views) {
        return Err(ErrorCode::ClusterMismatch.error(split));
    }
    match best_view(&views) {
        Some(status) => Ok(status.clone()),
        // This retries, and picks the most informative error.
        None => client.get("status").await,
    }
}

pub(crate) fn role(member: &MemberStatus) -> &'static str {
    match (member.is_leader, member.is_learner) {
        (true, _) => "leader",
        (false, true) => "learner",
        (false, false) => "voter",
    }
}

pub(crate) fn state(member: &MemberStatus) -> &'static str {
    match member.state {
        MemberState::Up if member.report.as_ref().is_some_and(|report| report.problem.is_some()) => "failing",
        MemberState::Up => "up",
        MemberState::NotStarted => "not started",
        MemberState::Unreachable => "unreachable",
    }
}

fn to_text(status: &ClusterStatus) -> String {
    let voters = || status.members.iter().filter(|member| !member.is_learner);
    let up = voters().filter(|voter| voter.state == MemberState::Up).count();
    let quorum = if status.has_quorum { "has a quorum" } else { "NO QUORUM" };
    let mut text = format!(
        "Cluster {}: {quorum}; {up} of {} voters are up; term {}; as seen by {}\n",
        status.cluster_id,
        voters().count(),
        status.term,
        responder(status).map_or(status.member_id.as_str(), MemberStatus::label),
    );
    let row = |member: &MemberStatus| {
        let reported =
            |cell: fn(&MemberReport) -> String| member.report.as_ref().map(cell).unwrap_or_default();
        [
            member.label().to_owned(),
            role(member).to_owned(),
            state(member).to_owned(),
            member.client_urls.join(","),
            reported(|report| report.commit_index.to_string()),
            reported(|report| report.applied_index.to_string()),
            reported(|report| format_bytes(report.data_bytes.cast_signed())),
            reported(|report| report.version.clone()),
        ]
    };
    let headers = ["NAME", "ROLE", "STATE", "CLIENT URLS", "COMMITTED", "APPLIED", "DATA", "VERSION"];
    text += &session::table(headers, status.members.iter().map(row));
    for member in &status.members {
        if let Some(problem) = member.report.as_ref().and_then(|report| report.problem.as_ref()) {
            let _ = writeln!(text, "Problem of {}: {problem}", member.label());
        }
    }
    for alarm in &status.alarms {
        let member = status.member(&alarm.member_id).map_or(alarm.member_id.as_str(), MemberStatus::label);
        let _ = writeln!(
            text,
            "{}",
            format!("Alarm of {member}: {} {}", alarm.kind, alarm.description).trim_end()
        );
    }
    text
}
