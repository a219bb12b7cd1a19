//! `quorate cluster info`: lists the members, their addresses and the leader.

use std::process::ExitCode;

use anyhow::{anyhow, bail};
use clap::{Parser, Subcommand};
use quorate::client::{Client, Member, StatusResponse};
use quorate_command::{command_line, process};
use quorate_ctl::{self as ctl, ConnectionArgs, OutputArgs, OutputFormat, Printer, environment};
use serde_json::{Value, json};

/// Show an overview of a cluster.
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
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate cluster", arguments, |cluster| run(&cluster))
}

fn run(cluster: &ClusterArgs) -> anyhow::Result<ExitCode> {
    let Command::Info = cluster.command;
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
