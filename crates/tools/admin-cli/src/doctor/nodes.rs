//! Nodes for Event Store's clients, which have no port for etcd's: their gossip says who they are, and their metrics how they are.

use anyhow::Context as _;
use quorate::client::{Member, StatusResponse};
use quorate_ctl::{self as ctl, Settings};
use serde::Deserialize;

use super::cluster::Seen;
use super::metrics::Metrics;

#[derive(Deserialize)]
struct Gossip {
    members: Vec<Node>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    http_end_point_ip: String,
    http_end_point_port: u16,
    internal_tcp_ip: String,
    internal_tcp_port: u16,
    is_read_only_replica: bool,
}

/// All nodes that the first of `urls` knows which has gossip. `None`: none has.
pub(super) async fn ask(urls: &[String], settings: &Settings) -> Option<Vec<Seen>> {
    for url in urls {
        let Ok(page) = Metrics::fetch(url, "/gossip", settings).await else { continue };
        let Ok(Gossip { members }) = serde_json::from_str(&page.text) else { continue };
        let scheme = url.split("://").next().unwrap_or_default();
        return Some(ctl::each(members, |node| ask_one(node, scheme.to_owned(), settings.clone())).await);
    }
    None
}

async fn ask_one(node: Node, scheme: String, settings: Settings) -> Seen {
    let name = format!("{}:{}", node.http_end_point_ip, node.http_end_point_port);
    let metrics = Metrics::fetch(&format!("{scheme}://{name}"), "/metrics", &settings).await;
    let own = metrics.iter().flat_map(|of| of.by("etcd_network_active_peers", "Local")).next();
    let member = Member {
        id: own.and_then(|(id, _)| u64::from_str_radix(id, 16).ok()).unwrap_or_default(),
        name,
        peer_ur_ls: vec![format!("{scheme}://{}:{}", node.internal_tcp_ip, node.internal_tcp_port)],
        is_learner: node.is_read_only_replica,
        ..Member::default()
    };
    let status = metrics.as_ref().map_err(|error| anyhow::anyhow!("{error:#}")).and_then(status);
    Seen { member, status, metrics }
}

fn status(metrics: &Metrics) -> anyhow::Result<StatusResponse> {
    let value = |name| metrics.value(name).map(|value| value as u64).context("it is no node of Quorate");
    let is_full = metrics.value("quorate_disk_full").is_some_and(|full| full > 0.0);
    Ok(StatusResponse {
        leader: value("etcd_server_has_leader")?,
        raft_index: value("etcd_server_proposals_committed_total")?,
        raft_applied_index: value("etcd_server_proposals_applied_total")?,
        errors: is_full.then(|| super::cluster::DISK_IS_FULL.to_owned()).into_iter().collect(),
        ..StatusResponse::default()
    })
}
