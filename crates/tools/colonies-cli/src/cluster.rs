//! `colonies cluster info`: lists the servers, their addresses, the leader, and each server's apply lag.

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use quorate_colonies_client::client::{PROBE_TIMEOUT, ServerAddress};
use quorate_colonies_client::session::{ClientSession, GlobalOptions, ServerAddressArgs, Signer};
use quorate_colonies_wire::objects::{Cluster as ClusterView, Node};
use serde::Serialize;
use serde_json::json;
use tracing::info;

/// Show the state of the server cluster.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the servers and show the leader.
    Info {
        /// The server owner's private key; overrides COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
}

impl ClusterArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let Command::Info { serverprvkey } = self.command;
        let session = ClientSession::new(&self.server_args, options)?;
        let server = &session.client.servers[0];
        info!(
            Insecure = session.client.tls.is_none(),
            ServerHost = server.host,
            ServerPort = server.port,
            "Starting a Colonies client"
        );
        let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
        let cluster: ClusterView = session.request("getclustermsg", &key, json!({})).await?;
        // Query each server directly, because only it knows its current applied index.
        let query_node = |index: usize| {
            let (client, key, node) = (session.client.clone(), key.clone(), cluster.nodes[index].clone());
            async move {
                let address = ServerAddress { host: node.host, port: node.apiport };
                let message = json!({});
                let view = tokio::time::timeout(
                    PROBE_TIMEOUT,
                    client.call_at(&address, "getclustermsg", Some(&key), &message),
                );
                serde_json::from_value::<ClusterView>(view.await.ok()?.ok()?).ok()
            }
        };
        let views: Vec<Option<ClusterView>> = join_all((0..cluster.nodes.len()).map(query_node)).await;
        let max_applied = views.iter().flatten().map(|view| view.applied).max().unwrap_or(0);
        let row = |(node, view): (&Node, &Option<ClusterView>)| ServerRow {
            name: node.name.clone(),
            host: node.host.clone(),
            apiport: node.apiport,
            etcdclientport: node.port,
            etcdpeerport: node.peerport,
            relayport: node.relayport,
            leader: !cluster.leader.name.is_empty() && cluster.leader.name == node.name,
            serving: view.as_ref().is_some_and(|view| !view.leader.name.is_empty()),
            lag: view.as_ref().map(|view| max_applied - view.applied),
        };
        let mut rows: Vec<ServerRow> = cluster.nodes.iter().zip(&views).map(row).collect();
        rows.sort_by(|left, right| left.name.cmp(&right.name));
        let headers = [
            "NAME",
            "HOST",
            "APIPORT",
            "ETCDCLIENTPORT",
            "ETCDPEERPORT",
            "RELAYPORT",
            "LEADER",
            "STATE",
            "LAG",
        ];
        session.print_rows(&rows, &headers, |row| {
            vec![
                row.name.clone(),
                row.host.clone(),
                row.apiport.to_string(),
                row.etcdclientport.to_string(),
                row.etcdpeerport.to_string(),
                row.relayport.to_string(),
                if row.leader { "True" } else { "False" }.to_owned(),
                match row {
                    ServerRow { serving: true, .. } => "serving",
                    ServerRow { lag: Some(_), .. } => "no leader",
                    ServerRow { apiport: 0, .. } => "port unknown",
                    _ => "unreachable",
                }
                .to_owned(),
                row.lag.map(|lag| lag.to_string()).unwrap_or_default(),
            ]
        })
    }
}

/// One server in the output.
#[derive(Serialize)]
struct ServerRow {
    name: String,
    host: String,
    apiport: u16,
    etcdclientport: u16,
    etcdpeerport: u16,
    relayport: u16,
    leader: bool,
    serving: bool,
    /// The number of log entries that the server has yet to apply.
    lag: Option<u64>,
}
