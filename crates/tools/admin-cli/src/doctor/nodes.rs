//! Queries Event Store nodes, which have no etcd client port. Membership comes from their gossip, and status
//! from their metrics.

use anyhow::Context as _;
use quorate::client::{Member, StatusResponse};
use quorate_ctl::{self as ctl, ConnectionSettings};
use serde::Deserialize;

use super::cluster::MemberReport;
use super::metrics::MetricsPage;

#[derive(Deserialize)]
struct GossipResponse {
    members: Vec<GossipNode>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GossipNode {
    http_end_point_ip: String,
    http_end_point_port: u16,
    internal_tcp_ip: String,
    internal_tcp_port: u16,
    is_read_only_replica: bool,
}

/// Queries all nodes listed by the first of `urls` that serves gossip. Returns `None` if none does.
pub(super) async fn query_nodes(urls: &[String], settings: &ConnectionSettings) -> Option<Vec<MemberReport>> {
    for url in urls {
        let Ok(page) = MetricsPage::fetch(url, "/gossip", settings).await else { continue };
        let Ok(GossipResponse { members }) = serde_json::from_str(&page.text) else { continue };
        let scheme = url.split("://").next().unwrap_or_default();
        return Some(
            ctl::query_concurrently(members, |node| query_node(node, scheme.to_owned(), settings.clone()))
                .await,
        );
    }
    None
}

async fn query_node(node: GossipNode, scheme: String, settings: ConnectionSettings) -> MemberReport {
    let name = format!("{}:{}", node.http_end_point_ip, node.http_end_point_port);
    let metrics = MetricsPage::fetch(&format!("{scheme}://{name}"), "/metrics", &settings).await;
    let local_series =
        metrics.iter().flat_map(|page| page.series_by_label("etcd_network_active_peers", "Local")).next();
    let member = Member {
        id: local_series.and_then(|(id, _)| u64::from_str_radix(id, 16).ok()).unwrap_or_default(),
        name,
        peer_urls: vec![format!("{scheme}://{}:{}", node.internal_tcp_ip, node.internal_tcp_port)],
        is_learner: node.is_read_only_replica,
        ..Member::default()
    };
    let status = metrics.as_ref().map_err(|error| anyhow::anyhow!("{error:#}")).and_then(status);
    MemberReport { member, status, metrics }
}

fn status(metrics: &MetricsPage) -> anyhow::Result<StatusResponse> {
    let value =
        |name| metrics.value(name).map(|value| value as u64).context("the server is not a Quorate node");
    let is_full = metrics.value("quorate_disk_full").is_some_and(|full| full > 0.0);
    Ok(StatusResponse {
        leader: value("etcd_server_has_leader")?,
        raft_index: value("etcd_server_proposals_committed_total")?,
        raft_applied_index: value("etcd_server_proposals_applied_total")?,
        errors: is_full.then(|| super::cluster::DISK_IS_FULL.to_owned()).into_iter().collect(),
        ..StatusResponse::default()
    })
}
