//! Projections with TLS and authentication: tests each feature, then checks that each event is emitted
//! exactly once while leaders are killed or frozen.

use std::path::Path;

use anyhow::Context as _;
use quorate_interop::{Process, wait_until};
use serde_json::Value;

use super::{CLUSTER_SIZE, Certificates, EventStoreCluster, script, wait_for_success};
use crate::tools::Tools;

/// The number of events that the projection processes between two faults.
const EVENTS_BETWEEN: u64 = 150;

/// Waits until a node reports that the projection has made progress.
fn wait_for_progress(nodes: &EventStoreCluster, number: usize) -> anyhow::Result<()> {
    let processed = || {
        let page: Value =
            serde_json::from_str(&nodes.admin_request(number, "GET", "/projection/load").ok()?).ok()?;
        page["eventsProcessedAfterRestart"].as_u64()
    };
    let mut first = None;
    wait_until("the projection makes progress", || {
        processed().is_some_and(|now| now > *first.get_or_insert(now) + EVENTS_BETWEEN)
    })
}

pub fn projections(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let (certificates, stop) = (Certificates::sign(scratch)?, scratch.join("stop"));
    let mut nodes = EventStoreCluster::start(tools, scratch, Some(certificates.clone()))?;
    let mut command = script(tools, "eventstore_projections.py")?;
    command.arg(nodes.client_endpoints()).args([&certificates.ca, &stop]);
    let mut client = Process::start(&mut command, &scratch.join("client.log"))?;
    client.wait_for_output("features work")?;
    for is_killed in [true, false, true] {
        let mut leader = 0;
        wait_until("all nodes agree on the leader", || {
            nodes.leader().map(|current| leader = current).is_some()
        })?;
        wait_for_progress(&nodes, leader)?;
        let other = (leader + 1) % CLUSTER_SIZE;
        if is_killed {
            nodes.processes[leader] = None;
            wait_for_progress(&nodes, other)?;
            nodes.start_node(leader, &[])?;
        } else {
            // The frozen leader resumes with a batch that the new leader has already processed.
            let process = nodes.processes[leader].as_ref().context("the leader is not running")?;
            process.signal("STOP")?;
            wait_for_progress(&nodes, other)?;
            process.signal("CONT")?;
        }
    }
    wait_until("all nodes agree on the leader", || nodes.leader().is_some())?;
    std::fs::write(stop, "")?;
    wait_for_success(client)
}
