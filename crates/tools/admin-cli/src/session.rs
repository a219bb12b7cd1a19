//! What the commands that use the admin API have in common: their flags, and asking several members at once.

use std::process::ExitCode;

use clap::{Args, Parser};
use quorate_admin_wire::{AdminError, ClusterStatus, MemberStatus};
use quorate_command::admin_client::AdminClient;
use quorate_command::connection::{ConnectionArgs, environment};
use quorate_command::output::JsonArgs;
use quorate_command::table::TextTable;
use quorate_command::{command_line, process};
use quorate_ctl::query_concurrently;

/// The flags of every command that uses the admin API.
#[derive(Debug, Args)]
pub struct SessionArgs {
    #[command(flatten)]
    pub output: JsonArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl SessionArgs {
    pub fn client(&self) -> anyhow::Result<AdminClient> {
        Ok(AdminClient::new(self.connection.resolve(&environment)?))
    }
}

/// Parses a command line and runs the command on a runtime.
pub fn run<T: Parser>(
    name: &str,
    arguments: &[String],
    command: impl AsyncFnOnce(T) -> anyhow::Result<()>,
) -> ExitCode {
    command_line::parse_and_run(name, arguments, |args| {
        process::runtime()?.block_on(command(args)).map(|()| ExitCode::SUCCESS)
    })
}

pub fn table<const N: usize>(headers: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut table = TextTable::new(&headers);
    rows.into_iter().for_each(|row| table.add_row(row));
    table.to_string()
}

/// The response of one endpoint to a status request.
pub struct EndpointView {
    pub endpoint: String,
    pub status: Result<ClusterStatus, AdminError>,
}

/// Asks each of `endpoints` once for its status, all of them concurrently.
pub async fn query_views(client: &AdminClient, endpoints: &[String]) -> Vec<EndpointView> {
    let query = async |endpoint: &String| EndpointView {
        endpoint: endpoint.clone(),
        status: client.only(endpoint).get("status").await,
    };
    query_concurrently(endpoints, &query).await
}

/// Returns the most current of the responses: that of a member with a quorum, or else with the highest term.
pub fn best_view(views: &[EndpointView]) -> Option<&ClusterStatus> {
    views.iter().rev().flat_map(|view| &view.status).max_by_key(|status| (status.has_quorum, status.term))
}

/// Returns the entry of the member that responded.
pub fn responder(status: &ClusterStatus) -> Option<&MemberStatus> {
    status.members.iter().find(|member| member.id == status.member_id)
}

/// Describes how the responses show that there is more than one cluster, if they do.
///
/// Copies of one data directory share their cluster ID. They show as leaders that each have a quorum, although
/// they are in the same term or have different members.
pub fn find_split(views: &[EndpointView]) -> Option<String> {
    let responses: Vec<(&str, &ClusterStatus)> =
        views.iter().filter_map(|view| Some((view.endpoint.as_str(), view.status.as_ref().ok()?))).collect();
    let leader_urls = |status: &ClusterStatus| {
        let leader = status.members.iter().find(|member| member.is_leader && status.has_quorum);
        leader.map(|leader| leader.peer_urls.join(","))
    };
    let shares_member = |a: &ClusterStatus, b: &ClusterStatus| {
        a.members.iter().any(|ours| b.members.iter().any(|theirs| ours.peer_urls == theirs.peer_urls))
    };
    for (index, (endpoint, status)) in responses.iter().enumerate() {
        for (other_endpoint, other) in &responses[..index] {
            if status.cluster_id != other.cluster_id {
                return Some(format!(
                    "the endpoints belong to different clusters: {other_endpoint} to {}, and {endpoint} to {}",
                    other.cluster_id, status.cluster_id
                ));
            }
            if let Some((ours, theirs)) = leader_urls(status).zip(leader_urls(other))
                && ours != theirs
                && (status.term == other.term || !shares_member(status, other))
            {
                return Some(format!(
                    "there are several leaders: {other_endpoint} follows {theirs}, and {endpoint} follows {ours}"
                ));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the view of a member whose peers are at `urls`, of which the first leads.
    fn view(cluster: &str, term: u64, urls: &[&str]) -> EndpointView {
        let member = |url: &&str| MemberStatus {
            peer_urls: vec![(*url).to_owned()],
            is_leader: *url == urls[0],
            ..MemberStatus::default()
        };
        let (cluster_id, members) = (cluster.to_owned(), urls.iter().map(member).collect());
        let status =
            ClusterStatus { cluster_id, term, members, has_quorum: true, ..ClusterStatus::default() };
        EndpointView { endpoint: urls[0].to_owned(), status: Ok(status) }
    }

    #[test]
    fn other_clusters_and_copies_are_found_but_an_election_is_no_split() {
        let split = |second| find_split(&[view("c", 2, &["a", "b"]), second]).unwrap_or_default();
        assert_eq!(split(view("c", 2, &["a", "b"])), "");
        assert_eq!(split(view("c", 3, &["b", "a"])), "");
        assert!(split(view("d", 2, &["a", "b"])).contains("different clusters"));
        assert!(split(view("c", 2, &["b", "a"])).contains("several leaders"));
        assert!(split(view("c", 5, &["x"])).contains("several leaders"));
    }
}
