//! `quorate member`: lists and changes the members of a cluster in any mode.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use hyper::Method;
use quorate_admin_wire::{
    AdminError, ClusterStatus, ErrorCode, MemberState, MemberStatus, MembershipChange, NewMember,
};
use quorate_command::admin_client::{AdminClient, AdminRequest, path_segment};
use quorate_command::prompt::ConfirmArgs;

use crate::session::{self, SessionArgs};
use crate::status;

/// List, add, remove, promote and replace the members of a cluster, in any mode.
#[derive(Debug, Parser)]
#[command(name = "quorate-member", bin_name = "quorate member", disable_help_subcommand = true)]
pub struct MemberArgs {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    session: SessionArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the members. This works without a quorum.
    List,
    /// Add a member, and print the command that starts it.
    ///
    /// It becomes a learner if another voter would endanger the quorum. Event Store, etcd 0.4 and balsa nodes join
    /// by themselves, so for them this only prints the command.
    Add {
        /// The new member's name; for Event Store, its client address HOST:PORT.
        name: String,
        #[command(flatten)]
        addresses: Addresses,
    },
    /// Remove a member permanently. Its data directory cannot be used again.
    Remove {
        /// The member's name or ID.
        name: String,
        #[command(flatten)]
        confirmation: ConfirmArgs,
    },
    /// Make a learner a voter, waiting up to 10 seconds for it to catch up.
    Promote {
        /// The member's name or ID.
        name: String,
    },
    /// Remove a member that has lost its data, add it again, and print the command that starts it.
    Replace {
        /// The member's name or ID.
        name: String,
        /// The name of the replacement [default: the same].
        #[arg(long, value_name = "NAME")]
        new_name: Option<String>,
        #[command(flatten)]
        addresses: Addresses,
        #[command(flatten)]
        confirmation: ConfirmArgs,
    },
}

#[derive(Debug, Args)]
struct Addresses {
    /// The new member's host, if it uses the same ports as the others.
    #[arg(long, conflicts_with = "peer_urls")]
    host: Option<String>,
    /// The URLs at which the other members reach it.
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    peer_urls: Vec<String>,
    /// The URLs at which clients reach it [default: its host, with the port of the others].
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    client_urls: Vec<String>,
    /// The port of a Colonies server's own API [default: that of the others].
    #[arg(long, value_name = "PORT")]
    colonies_port: Option<u16>,
    /// Add it as a learner, which does not vote.
    #[arg(long)]
    learner: bool,
}

impl Addresses {
    fn into_request(self, name: String) -> NewMember {
        let Self { host, peer_urls, client_urls, colonies_port, learner } = self;
        NewMember { name, host, peer_urls, client_urls, colonies_port, is_learner: learner }
    }
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    session::run("quorate member", arguments, run)
}

async fn run(MemberArgs { command, session }: MemberArgs) -> anyhow::Result<()> {
    let mut client = session.client()?;
    // This also makes sure that a change cannot fail over to another cluster.
    let status = status::fetch(&client).await?;
    let is_promotion = matches!(command, Command::Promote { .. });
    let request = match command {
        Command::List => return session.output.print(&status.members, || to_table(&status)),
        Command::Add { name, addresses } => {
            AdminRequest::new(Method::POST, "members").json(&addresses.into_request(name))
        }
        Command::Promote { name } => {
            AdminRequest::new(Method::POST, &format!("members/{}/promote", path_segment(&name)))
        }
        Command::Remove { name, confirmation } => {
            let member = find(&status, &name)?;
            confirmation.confirm(&format!("permanently remove {}", describe(&status, member)))?;
            client = avoiding(&client, &status, member);
            AdminRequest::new(Method::DELETE, &format!("members/{}", member.id))
        }
        Command::Replace { name, new_name, addresses, confirmation } => {
            let member = find(&status, &name)?;
            confirmation.confirm(&format!(
                "permanently remove {} and add a replacement",
                describe(&status, member)
            ))?;
            client = avoiding(&client, &status, member);
            let new = addresses.into_request(new_name.unwrap_or_default());
            AdminRequest::new(Method::POST, &format!("members/{}/replace", member.id)).json(&new)
        }
    };
    let change: MembershipChange = client.call(&request).await?;
    session.output.print(&change, || to_text(&change, is_promotion))
}

fn find<'a>(status: &'a ClusterStatus, name: &str) -> Result<&'a MemberStatus, AdminError> {
    if status.members.iter().filter(|member| member.name == name).count() > 1 {
        return Err(ErrorCode::InvalidArgument
            .error(format!("several members are named {name:?}; use the ID of one")));
    }
    status.member(name).ok_or_else(|| {
        let names: Vec<&str> = status.members.iter().map(MemberStatus::label).collect();
        ErrorCode::NotFound
            .error(format!("no member is named {name:?}; the members are {}", names.join(", ")))
    })
}

fn describe(status: &ClusterStatus, member: &MemberStatus) -> String {
    let running = if member.state == MemberState::Up { ", which is running," } else { "" };
    format!("the member {}{running} from cluster {}", member.label(), status.cluster_id)
}

/// Returns a client that tries the other members first if `member` is the one that responds, because it stops when
/// it is removed.
fn avoiding(client: &AdminClient, status: &ClusterStatus, member: &MemberStatus) -> AdminClient {
    let mut settings = client.settings().clone();
    if member.id == status.member_id {
        let others =
            status.members.iter().filter(|other| other.id != member.id && other.state == MemberState::Up);
        settings.endpoints.splice(0..0, others.filter_map(|other| other.client_urls.first().cloned()));
    }
    AdminClient::new(settings)
}

fn to_table(status: &ClusterStatus) -> String {
    let row = |member: &MemberStatus| {
        let (role, state) = (status::role(member).to_owned(), status::state(member).to_owned());
        [
            member.name.clone(),
            member.id.clone(),
            role,
            state,
            member.peer_urls.join(","),
            member.client_urls.join(","),
        ]
    };
    let table = session::table(
        ["NAME", "ID", "ROLE", "STATE", "PEER URLS", "CLIENT URLS"],
        status.members.iter().map(row),
    );
    if status.has_quorum { table } else { table + "There is no quorum, so this list may be out of date." }
}

fn to_text(change: &MembershipChange, is_promotion: bool) -> String {
    let mut text = String::new();
    if let Some(removed) = &change.removed {
        let _ = writeln!(text, "Removed member {} ({}).", removed.label(), removed.id);
    }
    let _ = match (&change.member, &change.start_command) {
        (Some(member), _) if is_promotion => writeln!(text, "Member {} is now a voter.", member.label()),
        (Some(member), _) => {
            writeln!(text, "Added member {} ({}) as a {}.", member.label(), member.id, status::role(member))
        }
        (None, Some(_)) => writeln!(text, "The new member joins the cluster by itself when it starts."),
        (None, None) => Ok(()),
    };
    if let Some(command) = &change.start_command {
        let _ = writeln!(text, "Start it with:\n\n  {command}\n");
    }
    text + &change.notes.join("\n")
}
