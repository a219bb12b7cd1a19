//! Projections, with certificates and users: each feature, then each emit once while leaders are killed or stand still.

use std::path::Path;

use anyhow::Context as _;
use quorate_interop::{Process, wait_until};
use serde_json::Value;

use super::{Certificates, Nodes, SIZE, finished, script};
use crate::tools::Tools;

/// Events that the projection takes between two faults.
const EVENTS_BETWEEN: u64 = 150;

/// Waits until a node says that the projection has come further.
fn goes_on(nodes: &Nodes, number: usize) -> anyhow::Result<()> {
    let processed = || {
        let page: Value = serde_json::from_str(&nodes.ask(number, "GET", "/projection/load").ok()?).ok()?;
        page["eventsProcessedAfterRestart"].as_u64()
    };
    let mut first = None;
    wait_until("the projection to go on", || {
        processed().is_some_and(|now| now > *first.get_or_insert(now) + EVENTS_BETWEEN)
    })
}

pub fn projections(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let (certificates, stop) = (Certificates::sign(scratch)?, scratch.join("stop"));
    let mut nodes = Nodes::start(tools, scratch, Some(certificates.clone()))?;
    let mut command = script(tools, "eventstore_projections.py")?;
    command.arg(nodes.clients()).args([&certificates.ca, &stop]);
    let mut client = Process::start(&mut command, &scratch.join("client.log"))?;
    client.wait_for_output("features work")?;
    for is_killed in [true, false, true] {
        let mut leader = 0;
        wait_until("all nodes", || nodes.leader().map(|found| leader = found).is_some())?;
        goes_on(&nodes, leader)?;
        let other = (leader + 1) % SIZE;
        if is_killed {
            nodes.processes[leader] = None;
            goes_on(&nodes, other)?;
            nodes.start_one(leader, &[])?;
        } else {
            // It wakes with a batch in hand that another one has folded since.
            let process = nodes.processes[leader].as_ref().context("the leader runs")?;
            process.signal("STOP")?;
            goes_on(&nodes, other)?;
            process.signal("CONT")?;
        }
    }
    wait_until("all nodes", || nodes.leader().is_some())?;
    std::fs::write(stop, "")?;
    finished(client)
}
