//! `quorate cluster`. `info` lists the members, their addresses and the leader; `skip-entry` ends a pause of
//! apply.

use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use clap::{Args, Parser, Subcommand};
use http_body_util::{BodyExt as _, Limited};
use quorate::client::{Client, Member, StatusResponse};
use quorate_admin::alarms::APPLY_PAUSED;
use quorate_command::remote::{self, RemoteCluster};
use quorate_command::{command_line, process};
use quorate_ctl::{self as ctl, ConnectionArgs, OutputArgs, OutputFormat, Printer, environment};
use serde_json::{Value, json};

/// The maximum length of a response to `skip-entry` that is read.
const RESPONSE_BYTES_MAX: usize = 4096;

/// Show an overview of a cluster, or skip a log entry that it cannot apply.
#[derive(Debug, Parser)]
#[command(name = "quorate-cluster", bin_name = "quorate cluster", disable_help_subcommand = true)]
pub struct ClusterArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    output_args: OutputArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the members with their names, hosts, ports and state, and show the leader.
    Info,
    /// Skip the log entry at which apply is paused, so that its command has no effect on any member.
    ///
    /// This is refused if a reachable member has applied the entry. If an unreachable member or an earlier run
    /// has, an acknowledged write is lost. Read 'Apply is paused' in docs/troubleshooting.md first.
    #[command(after_help = remote::HELP)]
    SkipEntry(SkipEntryArgs),
}

#[derive(Debug, Args)]
struct SkipEntryArgs {
    /// The index of the entry, from the member's log or the metric quorate_apply_paused_index
    index: u64,
    /// URL of a member's etcd v3 or Event Store client port; if authentication is enabled, include the
    /// credentials of a user with full access
    #[arg(long, value_name = "URL", env = "QUORATE_CLUSTER_URL", hide_env_values = true)]
    url: String,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate cluster", arguments, |cluster| run(&cluster))
}

fn run(cluster: &ClusterArgs) -> anyhow::Result<ExitCode> {
    match &cluster.command {
        Command::Info => show_info(cluster),
        Command::SkipEntry(args) => skip_entry(args),
    }
}

fn skip_entry(SkipEntryArgs { index, url }: &SkipEntryArgs) -> anyhow::Result<ExitCode> {
    let mut cluster = RemoteCluster::parse(url).context("--url")?;
    let request = async {
        let path = format!("{}?index={index}", quorate_admin::skip_entry::PATH);
        let (head, body) =
            cluster.connect().await?.post(&path).await.map_err(|error| anyhow!(error))?.into_parts();
        let message = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.unwrap_or_default().to_bytes();
        if !head.status.is_success() {
            bail!("{}: {}", head.status, String::from_utf8_lossy(&message).trim());
        }
        Ok(message)
    };
    let message =
        process::runtime()?.block_on(request).with_context(|| format!("cannot skip log entry {index}"))?;
    quorate_command::print::write(&message)?;
    Ok(ExitCode::SUCCESS)
}

fn show_info(cluster: &ClusterArgs) -> anyhow::Result<ExitCode> {
    let settings = cluster.connection.resolve(&environment)?;
    let mut out = cluster.output_args.printer(&environment, OutputFormat::Table)?;
    if matches!(out.output(), OutputFormat::Simple | OutputFormat::Fields) {
        bail!("this command supports only table and JSON output; use --output table or --output json");
    }
    process::runtime()?.block_on(async {
        let client = settings.client()?;
        let members = client.member_list_local().await?.members;
        let fetch_row = async |member: Member| {
            let status = tokio::time::timeout(settings.dial_timeout, status(&client, &member)).await;
            MemberRow { member, status: status.ok().and_then(Result::ok) }
        };
        let mut rows = ctl::query_concurrently(members, fetch_row).await;
        rows.sort_by(|left, right| left.member.name.cmp(&right.member.name));
        print(&rows, &mut out)?;
        Ok(ExitCode::SUCCESS)
    })
}

/// A member and its status, if it responded.
struct MemberRow {
    member: Member,
    status: Option<StatusResponse>,
}

/// Returns the status from the first client URL at which `member` responds, or the error from the last URL.
pub async fn status(client: &Client, member: &Member) -> anyhow::Result<StatusResponse> {
    let mut last_error = anyhow!("the member has not started yet");
    for url in &member.client_urls {
        last_error = match client.status(url).await {
            Ok(status) if status.header.is_some_and(|header| header.member_id == member.id) => {
                return Ok(status);
            }
            Ok(_) => anyhow!("a different member responds at {url}"),
            Err(error) => error.into(),
        };
    }
    Err(last_error)
}

impl MemberRow {
    fn state(&self) -> &'static str {
        match (&self.status, self.member.name.is_empty()) {
            (Some(status), _) if status.errors.iter().any(|error| error.contains(APPLY_PAUSED)) => "paused",
            (Some(_), _) if self.member.is_learner => "learner",
            (Some(_), _) => "serving",
            (None, true) => "not started",
            (None, false) => "unreachable",
        }
    }

    fn host(&self) -> String {
        let urls = self.member.client_urls.first().or(self.member.peer_urls.first());
        urls.map(|url| host_and_port(url).0).unwrap_or_default()
    }
}

/// Returns the leader reported by the responding member with the highest term.
fn leader(rows: &[MemberRow]) -> Option<u64> {
    let with_leader = rows.iter().filter_map(|row| row.status.as_ref()).filter(|status| status.leader != 0);
    with_leader.max_by_key(|status| status.raft_term).map(|status| status.leader)
}

/// Splits a URL into host and port. The port is empty if the URL has none.
pub fn host_and_port(url: &str) -> (String, String) {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let rest = rest.split('/').next().unwrap_or_default();
    match rest.rsplit_once(':') {
        Some((host, port)) if !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()) => {
            (host.to_owned(), port.to_owned())
        }
        _ => (rest.to_owned(), String::new()),
    }
}

fn ports(urls: &[String]) -> String {
    urls.iter().map(|url| host_and_port(url).1).collect::<Vec<_>>().join(",")
}

fn print(rows: &[MemberRow], out: &mut Printer) -> anyhow::Result<()> {
    let leader = leader(rows);
    let is_leader = |row: &MemberRow| leader == Some(row.member.id);
    if out.output() == OutputFormat::Json {
        let members: Vec<Value> = rows.iter().map(|row| to_json(row, is_leader(row))).collect();
        return out.json(&json!({ "members": members }));
    }
    let cells = |row: &MemberRow| {
        let (clients, peers) = (ports(&row.member.client_urls), ports(&row.member.peer_urls));
        let is_leader = if is_leader(row) { "True" } else { "False" };
        [row.member.name.clone(), row.host(), clients, peers, row.state().to_owned(), is_leader.to_owned()]
    };
    out.rows(["NAME", "HOST", "CLIENTPORT", "PEERPORT", "STATE", "LEADER"], rows.iter().map(cells))
}

fn to_json(row: &MemberRow, is_leader: bool) -> Value {
    let MemberRow { member, status } = row;
    let mut value = json!({
        "name": member.name,
        "id": format!("{:x}", member.id),
        "host": row.host(),
        "clientURLs": member.client_urls,
        "peerURLs": member.peer_urls,
        "state": row.state(),
        "learner": member.is_learner,
        "leader": is_leader,
    });
    if let Some(status) = status {
        value["version"] = status.version.clone().into();
        value["raftTerm"] = status.raft_term.into();
        value["raftAppliedIndex"] = status.raft_applied_index.into();
    }
    value
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        ClusterArgs::command().debug_assert();
    }

    #[test]
    fn urls_are_split_into_host_and_port() {
        for (url, host, port) in [
            ("http://127.0.0.1:2379", "127.0.0.1", "2379"),
            ("https://[::1]:7/", "[::1]", "7"),
            ("http://host", "host", ""),
            ("http://[::1]", "[::1]", ""),
        ] {
            assert_eq!(host_and_port(url), (host.to_owned(), port.to_owned()), "{url}");
        }
    }

    #[test]
    fn leader_is_taken_from_the_highest_term() {
        let row = |id, leader, raft_term| MemberRow {
            member: Member { id, ..Member::default() },
            status: Some(StatusResponse { leader, raft_term, ..StatusResponse::default() }),
        };
        let rows =
            [row(1, 1, 4), row(2, 3, 5), MemberRow { member: Member::default(), status: None }, row(3, 0, 6)];
        assert_eq!(leader(&rows), Some(3));
        assert_eq!(leader(&rows[2..]), None);
        assert_eq!(rows[2].state(), "not started");
    }
}
