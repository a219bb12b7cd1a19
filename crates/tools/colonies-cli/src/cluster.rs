//! `colonies cluster info`: who is in the cluster, where, who leads, and how far behind each is.

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use quorate_colonies_client::client::{Address, PROBE_TIMEOUT};
use quorate_colonies_client::session::{At, Session, Signer, Ways};
use quorate_colonies_wire::objects::{Cluster as Seen, Node};
use serde::Serialize;
use serde_json::json;
use tracing::info;

/// Look at the servers as a cluster.
#[derive(Debug, Args)]
pub struct Cluster {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// All servers, and who leads.
    Info {
        /// The key of the servers' owner, in place of COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
}

impl Cluster {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let Command::Info { serverprvkey } = self.command;
        let session = Session::new(&self.at, ways)?;
        let server = &session.client.servers[0];
        info!(
            Insecure = session.client.tls.is_none(),
            ServerHost = server.host,
            ServerPort = server.port,
            "Starting a Colonies client"
        );
        let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
        let seen: Seen = session.ask("getclustermsg", &key, json!({})).await?;
        // Each server knows best how far it is.
        let ask = |place: usize| {
            let (client, key, node) = (session.client.clone(), key.clone(), seen.nodes[place].clone());
            async move {
                let at = Address { host: node.host, port: node.apiport };
                let asked = json!({});
                let own = tokio::time::timeout(
                    PROBE_TIMEOUT,
                    client.call_at(&at, "getclustermsg", Some(&key), &asked),
                );
                serde_json::from_value::<Seen>(own.await.ok()?.ok()?).ok()
            }
        };
        let answers: Vec<Option<Seen>> = join_all((0..seen.nodes.len()).map(ask)).await;
        let most = answers.iter().flatten().map(|own| own.applied).max().unwrap_or(0);
        let row = |(node, own): (&Node, &Option<Seen>)| Row {
            name: node.name.clone(),
            host: node.host.clone(),
            apiport: node.apiport,
            etcdclientport: node.port,
            etcdpeerport: node.peerport,
            relayport: node.relayport,
            leader: !seen.leader.name.is_empty() && seen.leader.name == node.name,
            serving: own.as_ref().is_some_and(|own| !own.leader.name.is_empty()),
            lag: own.as_ref().map(|own| most - own.applied),
        };
        let mut rows: Vec<Row> = seen.nodes.iter().zip(&answers).map(row).collect();
        rows.sort_by(|one, other| one.name.cmp(&other.name));
        let heads = [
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
        session.rows(&rows, &heads, |row| {
            vec![
                row.name.clone(),
                row.host.clone(),
                row.apiport.to_string(),
                row.etcdclientport.to_string(),
                row.etcdpeerport.to_string(),
                row.relayport.to_string(),
                if row.leader { "True" } else { "False" }.to_owned(),
                match row {
                    Row { serving: true, .. } => "serving",
                    Row { lag: Some(_), .. } => "no leader",
                    Row { apiport: 0, .. } => "port unknown",
                    _ => "no answer",
                }
                .to_owned(),
                row.lag.map(|lag| lag.to_string()).unwrap_or_default(),
            ]
        })
    }
}

/// One server, as it is shown.
#[derive(Serialize)]
struct Row {
    name: String,
    host: String,
    apiport: u16,
    etcdclientport: u16,
    etcdpeerport: u16,
    relayport: u16,
    leader: bool,
    serving: bool,
    /// Entries of the log that it has yet to apply.
    lag: Option<u64>,
}
