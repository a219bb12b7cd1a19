//! `quorate cluster`. `info` lists the members, their addresses and the leader; `skip-entry` ends a pause of
//! apply.

use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::{Parser, Subcommand};
use hyper::Method;
use quorate_admin_wire::{MemberState, MemberStatus};
use quorate_command::admin_client::{AdminClient, AdminRequest};
use quorate_command::prompt::ConfirmArgs;
use quorate_ctl::{ConnectionArgs, OutputArgs, OutputFormat, Printer, environment};
use serde_json::{Value, json};

use crate::{session, status};

/// The start of the problem that a member reports while it cannot apply an entry.
pub(crate) const APPLY_IS_PAUSED: &str = "apply is paused";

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
    /// List the members with their names, hosts, ports and state, and show the leader. 'quorate status' shows more.
    Info,
    /// Skip the log entry at which apply is paused, so that its command has no effect on any member.
    ///
    /// This is refused if a reachable member has applied the entry. If an unreachable member or an earlier run
    /// has, an acknowledged write is lost. Read 'Apply is paused' in docs/troubleshooting.md first.
    SkipEntry {
        /// The index of the entry, from 'quorate status' or the member's log.
        index: u64,
        #[command(flatten)]
        confirmation: ConfirmArgs,
    },
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    session::run("quorate cluster", arguments, run)
}

async fn run(cluster: ClusterArgs) -> anyhow::Result<()> {
    let client = AdminClient::new(cluster.connection.resolve(&environment)?);
    let mut out = cluster.output_args.printer(&environment, OutputFormat::Table)?;
    if matches!(out.output(), OutputFormat::Simple | OutputFormat::Fields) {
        bail!("this command supports only table and JSON output; use --output table or --output json");
    }
    let Command::SkipEntry { index, confirmation } = cluster.command else {
        return print(&status::fetch(&client).await?.members, &mut out);
    };
    confirmation.confirm(&format!("discard the command in log entry {index} on all members"))?;
    let request = AdminRequest::new(Method::POST, &format!("skip-entry?index={index}"));
    let response: Value =
        client.call(&request).await.with_context(|| format!("cannot skip log entry {index}"))?;
    if out.output() == OutputFormat::Json {
        out.json(&response)
    } else {
        out.line(format!("skipped log entry {index}"))
    }
}

fn state(member: &MemberStatus) -> &'static str {
    let problem = member.report.as_ref().and_then(|report| report.problem.as_deref()).unwrap_or_default();
    match member.state {
        MemberState::Up if problem.starts_with(APPLY_IS_PAUSED) => "paused",
        MemberState::Up if member.is_learner => "learner",
        MemberState::Up => "serving",
        MemberState::NotStarted => "not started",
        MemberState::Unreachable => "unreachable",
    }
}

fn host(member: &MemberStatus) -> String {
    member
        .client_urls
        .first()
        .or(member.peer_urls.first())
        .map(|url| host_and_port(url).0)
        .unwrap_or_default()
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

fn print(members: &[MemberStatus], out: &mut Printer) -> anyhow::Result<()> {
    if out.output() == OutputFormat::Json {
        return out.json(&json!({ "members": members.iter().map(to_json).collect::<Vec<_>>() }));
    }
    let cells = |member: &MemberStatus| {
        let (clients, peers) = (ports(&member.client_urls), ports(&member.peer_urls));
        let is_leader = if member.is_leader { "True" } else { "False" };
        [member.name.clone(), host(member), clients, peers, state(member).to_owned(), is_leader.to_owned()]
    };
    out.rows(["NAME", "HOST", "CLIENTPORT", "PEERPORT", "STATE", "LEADER"], members.iter().map(cells))
}

fn to_json(member: &MemberStatus) -> Value {
    let mut value = json!({
        "name": member.name,
        "id": member.id,
        "host": host(member),
        "clientURLs": member.client_urls,
        "peerURLs": member.peer_urls,
        "state": state(member),
        "learner": member.is_learner,
        "leader": member.is_leader,
    });
    if let Some(report) = &member.report {
        value["version"] = report.version.clone().into();
        value["raftAppliedIndex"] = report.applied_index.into();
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
}
