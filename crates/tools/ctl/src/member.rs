//! The `ctl member` and `ctl move-leader` commands.

use anyhow::Context as _;
use clap::{Args, Subcommand};
use quorate::client::{Client, Member, MemberUpdated};
use serde_json::json;

use super::json;
use super::printer::{OutputFormat, Printer};

/// Parses a hexadecimal member ID.
fn id(text: &str) -> Result<u64, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    u64::from_str_radix(digits, 16).map_err(|_| "must be a member ID in hexadecimal".to_owned())
}

#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List all members.
    List,
    /// Add a member, and print the settings to start it with.
    Add(AddMemberArgs),
    /// Permanently remove a member.
    Remove {
        #[arg(value_parser = id)]
        id: u64,
    },
    /// Change the peer URLs of a member.
    Update {
        #[arg(value_parser = id)]
        id: u64,
        /// Peer URLs at which the other members reach this member.
        #[arg(long, required = true, value_delimiter = ',', value_name = "URL,...")]
        peer_urls: Vec<String>,
    },
    /// Promote a learner that has caught up to a voter.
    Promote {
        #[arg(value_parser = id)]
        id: u64,
    },
}

#[derive(Debug, Args)]
pub struct AddMemberArgs {
    name: String,
    /// Peer URLs at which the other members will reach the new member.
    #[arg(long, required = true, value_delimiter = ',', value_name = "URL,...")]
    peer_urls: Vec<String>,
    /// Add the member as a learner, which replicates the log but does not vote.
    #[arg(long)]
    learner: bool,
}

impl MemberCommand {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::List => list(client, out).await,
            Self::Add(add) => add.run(client, out).await,
            Self::Remove { id } => print_change(id, "removed from", &client.member_remove(id).await?, out),
            Self::Update { id, peer_urls } => {
                print_change(id, "updated in", &client.member_update(id, peer_urls).await?, out)
            }
            Self::Promote { id } => print_change(id, "promoted in", &client.member_promote(id).await?, out),
        }
    }
}

fn print_change(id: u64, action: &str, response: &MemberUpdated, out: &mut Printer) -> anyhow::Result<()> {
    let cluster = response.header.map_or(0, |header| header.cluster_id);
    let json = json::members(response.header.as_ref(), &response.members).finish();
    out.line_or_json(format!("Member {id:16x} {action} cluster {cluster:16x}"), &json)
}

fn columns(member: &Member) -> [String; 6] {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    [
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_urls.join(","),
        member.client_urls.join(","),
        member.is_learner.to_string(),
    ]
}

async fn list(client: &Client, out: &mut Printer) -> anyhow::Result<()> {
    let response = client.member_list().await?;
    match out.output() {
        OutputFormat::Json => out.json(&json::members(response.header.as_ref(), &response.members).finish()),
        OutputFormat::Fields => out.fields(|fields| fields.members(&response)),
        OutputFormat::Table | OutputFormat::Simple => {
            let headers = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
            out.rows(headers, response.members.iter().map(columns))
        }
    }
}

impl AddMemberArgs {
    async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let response = client.member_add(self.peer_urls.clone(), self.learner).await?;
        let added = response.member.context("the response does not include the added member")?;
        if out.output() == OutputFormat::Json {
            let members = json::members(response.header.as_ref(), &response.members);
            return out.json(&members.field("member", json::member(&added)).finish());
        }
        let cluster = response.header.map_or(0, |header| header.cluster_id);
        out.line(format!("Member {:16x} added to cluster {cluster:16x}\n", added.id))?;
        let name =
            |member: &Member| if member.id == added.id { self.name.clone() } else { member.name.clone() };
        let initial_cluster: Vec<String> = response
            .members
            .iter()
            .flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", name(member))))
            .collect();
        for (variable, text) in [
            ("ETCD_NAME", self.name.as_str()),
            ("ETCD_INITIAL_CLUSTER", &initial_cluster.join(",")),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &self.peer_urls.join(",")),
            ("ETCD_INITIAL_CLUSTER_STATE", "existing"),
        ] {
            out.line(format!("{variable}=\"{text}\""))?;
        }
        Ok(())
    }
}

/// Transfer leadership to another member.
#[derive(Debug, Args)]
pub struct MoveLeaderArgs {
    /// ID of the new leader.
    #[arg(value_parser = id)]
    id: u64,
}

impl MoveLeaderArgs {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let from = client.status(&client.leader_endpoint().await?).await?.leader;
        client.move_leader(self.id).await?;
        let line = format!("Leadership transferred from {from:x} to {:x}", self.id);
        out.line_or_json(line, &json!({ "from": from, "to": self.id }))
    }
}
