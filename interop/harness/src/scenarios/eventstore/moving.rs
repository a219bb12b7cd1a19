//! Events go from one cluster into a second one by `quorate migrate eventstore`, and into a third one by a backup: clients see the
//! same in all. On the way a majority founds, a read-only node comes and goes, and a priority decides who leads.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use quorate_interop::wait_until;

use super::{Certificates, Nodes, script};
use crate::tools::{Tools, output};

impl Nodes {
    fn url(&self, number: usize) -> String {
        let tls = self
            .certificates
            .as_ref()
            .map_or("tls=false".to_owned(), |own| format!("tlsCaFile={}", own.ca.display()));
        format!("kdb://admin:changeit@127.0.0.1:{}?{tls}", self.port(number, 3))
    }

    fn wait_for(&self, number: usize) -> anyhow::Result<()> {
        wait_until("a node that serves", || self.ask(number, "GET", "/subscriptions").is_ok())
    }
}

fn client(tools: &Tools, url: &str, what: &str) -> anyhow::Result<String> {
    output(script(tools, "eventstore_moving.py")?.args([url, what]))
}

fn quorate(tools: &Tools, arguments: &[&str]) -> anyhow::Result<String> {
    output(Command::new(&tools.binary).args(arguments))
}

fn refused(tools: &Tools, arguments: &[&str], words: &str) -> anyhow::Result<()> {
    let outcome = quorate(tools, arguments);
    ensure!(
        outcome.as_ref().is_err_and(|error| error.to_string().contains(words)),
        "not {words:?}: {outcome:?}"
    );
    Ok(())
}

fn shows(tools: &Tools, url: &str, expected: &str) -> anyhow::Result<()> {
    let shown = client(tools, url, "show")?;
    ensure!(shown == expected, "{url} has\n{shown}\nand not\n{expected}");
    Ok(())
}

pub fn moving(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut first = Nodes::new(tools, &scratch.join("first"), None)?;
    first.start_one(0, &["--read-only-replica"])?;
    (1..3).try_for_each(|number| first.start_one(number, &["--gossip-interval-ms=100"]))?;
    let mut second = Nodes::new(tools, &scratch.join("second"), Some(Certificates::sign(scratch)?))?;
    second.start_one(1, &["--cluster-size=1"])?;
    (0..3).try_for_each(|number| first.wait_for(number))?;
    second.wait_for(1)?;

    let (from, to) = (first.url(0), second.url(1));
    client(tools, &from, "fill")?;
    quorate(tools, &["migrate", "eventstore", "--from", &from, "--to", &to])?;
    client(tools, &from, "more")?;
    quorate(tools, &["migrate", "eventstore", "--from", &from, "--to", &to, "--groups"])?;
    let expected = client(tools, &from, "show")?;
    shows(tools, &to, &expected)?;
    refused(tools, &["migrate", "eventstore", "--from", &to, "--to", &from], "streams of its own")?;
    refused(tools, &["migrate", "eventstore", "--from", &to, "--to", &to], "this server has others")?;

    let has_copy = || anyhow::Ok(first.ask(1, "GET", "/gossip")?.contains("\"ReadOnlyReplica\""));
    ensure!(has_copy()?, "the read-only node is none");
    first.ask(1, "DELETE", &format!("/admin/node/127.0.0.1:{}", first.port(0, 3)))?;
    wait_until("the read-only node is gone", || matches!(has_copy(), Ok(false)))?;
    drop(first);
    restored(tools, scratch, second, &expected)
}

fn restored(tools: &Tools, scratch: &Path, from: Nodes, expected: &str) -> anyhow::Result<()> {
    let file = scratch.join("backup").display().to_string();
    for (right, wrong) in [("admin", "ops"), ("changeit", "other"), ("admin:changeit@", "")] {
        refused(
            tools,
            &["backup", &file, "--from", &from.url(1).replacen(right, wrong, 1)],
            "401 Unauthorized",
        )?;
    }
    quorate(tools, &["backup", &file, "--from", &from.url(1)])?;
    let mut nodes = Nodes::new(tools, &scratch.join("third"), from.certificates.clone())?;
    drop(from);
    let (folder, peer) =
        (nodes.folder.join("data1").display().to_string(), format!("https://127.0.0.1:{}", nodes.port(1, 0)));
    quorate(tools, &["restore", &file, "--data-dir", &folder, "--initial-advertise-peer-urls", &peer])?;
    nodes.start_one(1, &[])?;
    nodes.wait_for(1)?;
    nodes.start_one(0, &[])?;
    nodes.start_one(2, &["--node-priority=1"])?;
    wait_until("the greatest priority leads", || nodes.leader() == Some(2))?;
    shows(tools, &nodes.url(0), expected)?;
    client(tools, &nodes.url(2), "go_on")?;
    nodes.ask(0, "POST", "/admin/node/priority/2")?;
    wait_until("a new priority leads", || nodes.leader() == Some(0))
}
