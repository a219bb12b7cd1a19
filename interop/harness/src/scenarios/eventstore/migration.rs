//! Moves events from one cluster to a second with `quorate migrate eventstore`, and to a third through a
//! backup. Clients must see the same data in all three. The scenario also covers bootstrapping with only a
//! majority, adding and removing a read-only replica, and leader selection by priority.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use quorate_interop::wait_until;

use super::{Certificates, EventStoreCluster, script};
use crate::tools::{Tools, output};

impl EventStoreCluster {
    fn url(&self, number: usize) -> String {
        let tls = self.certificates.as_ref().map_or("tls=false".to_owned(), |certificates| {
            format!("tlsCaFile={}", certificates.ca.display())
        });
        format!("kdb://admin:changeit@127.0.0.1:{}?{tls}", self.port(number, 3))
    }

    fn wait_until_serving(&self, number: usize) -> anyhow::Result<()> {
        wait_until("the node serves requests", || self.admin_request(number, "GET", "/subscriptions").is_ok())
    }
}

fn client(tools: &Tools, url: &str, action: &str) -> anyhow::Result<String> {
    output(script(tools, "eventstore_moving.py")?.args([url, action]))
}

fn quorate(tools: &Tools, arguments: &[&str]) -> anyhow::Result<String> {
    output(Command::new(&tools.binary).args(arguments))
}

fn assert_fails(tools: &Tools, arguments: &[&str], expected: &str) -> anyhow::Result<()> {
    let result = quorate(tools, arguments);
    ensure!(
        result.as_ref().is_err_and(|error| error.to_string().contains(expected)),
        "expected an error containing {expected:?}: {result:?}"
    );
    Ok(())
}

fn assert_contents(tools: &Tools, url: &str, expected: &str) -> anyhow::Result<()> {
    let actual = client(tools, url, "show")?;
    ensure!(actual == expected, "{url} has\n{actual}\nbut expected\n{expected}");
    Ok(())
}

pub fn migration(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut first = EventStoreCluster::new(tools, &scratch.join("first"), None)?;
    first.start_node(0, &["--read-only-replica"])?;
    (1..3).try_for_each(|number| first.start_node(number, &["--gossip-interval-ms=100"]))?;
    let mut second =
        EventStoreCluster::new(tools, &scratch.join("second"), Some(Certificates::sign(scratch)?))?;
    second.start_node(1, &["--cluster-size=1"])?;
    (0..3).try_for_each(|number| first.wait_until_serving(number))?;
    second.wait_until_serving(1)?;

    let (from, to) = (first.url(0), second.url(1));
    client(tools, &from, "fill")?;
    quorate(tools, &["migrate", "eventstore", "--from", &from, "--to", &to])?;
    client(tools, &from, "more")?;
    quorate(tools, &["migrate", "eventstore", "--from", &from, "--to", &to, "--groups"])?;
    let expected = client(tools, &from, "show")?;
    assert_contents(tools, &to, &expected)?;
    assert_fails(tools, &["migrate", "eventstore", "--from", &to, "--to", &from], "already has streams")?;
    assert_fails(
        tools,
        &["migrate", "eventstore", "--from", &to, "--to", &to],
        "this is the target cluster",
    )?;
    let mut other = EventStoreCluster::new(tools, &scratch.join("other"), None)?;
    other.start_node(1, &["--cluster-size=1"])?;
    other.wait_until_serving(1)?;
    let arguments = ["migrate", "eventstore", "--from", &other.url(1), "--to", &to];
    assert_fails(tools, &arguments, "this server has different events")?;
    drop(other);

    let has_replica =
        || anyhow::Ok(first.admin_request(1, "GET", "/gossip")?.contains("\"ReadOnlyReplica\""));
    ensure!(has_replica()?, "the node is not listed as a read-only replica");
    first.admin_request(1, "DELETE", &format!("/admin/node/127.0.0.1:{}", first.port(0, 3)))?;
    wait_until("the read-only replica is removed", || matches!(has_replica(), Ok(false)))?;
    drop(first);
    check_backup_and_restore(tools, scratch, second, &expected)
}

fn check_backup_and_restore(
    tools: &Tools,
    scratch: &Path,
    from: EventStoreCluster,
    expected: &str,
) -> anyhow::Result<()> {
    let file = scratch.join("backup").display().to_string();
    for (right, wrong, code) in [
        ("admin", "ops", "permission-denied"),
        ("changeit", "other", "authentication-failed"),
        ("admin:changeit@", "", "authentication-required"),
    ] {
        assert_fails(tools, &["backup", &file, "--from", &from.url(1).replacen(right, wrong, 1)], code)?;
    }
    quorate(tools, &["backup", &file, "--from", &from.url(1)])?;
    let mut nodes = EventStoreCluster::new(tools, &scratch.join("third"), from.certificates.clone())?;
    drop(from);
    // The third node starts without data, and receives it from the others.
    for dir in ["data0", "data1"] {
        quorate(tools, &["restore", &file, "--data-dir", &nodes.dir.join(dir).display().to_string()])?;
    }
    nodes.start_node(1, &[])?;
    nodes.start_node(0, &[])?;
    nodes.start_node(2, &["--node-priority=1"])?;
    wait_until("the node with the highest priority is the leader", || nodes.leader() == Some(2))?;
    assert_contents(tools, &nodes.url(0), expected)?;
    client(tools, &nodes.url(2), "go_on")?;
    nodes.admin_request(0, "POST", "/admin/node/priority/2")?;
    wait_until("the node with the raised priority is the leader", || nodes.leader() == Some(0))
}
