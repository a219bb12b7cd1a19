//! Tests Event Store clients against nodes that are started with first-generation Event Store command lines.
//! `kurrentdbclient` exercises each feature, and then writes and reads over TLS while the leader is killed.
//! One node runs in memory only.

mod migration;
mod projections;

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_interop::{Ca, Process, free_ports, wait_until};
use serde_json::Value;

pub use self::migration::migration;
pub use self::projections::projections;
use super::CLUSTER_SIZE;
use crate::tools::Tools;

/// The interval between two kills of the leader.
const KILL_INTERVAL: Duration = Duration::from_secs(3);
const KILLS: usize = 3;
const EVENTS: &str = "500";
const PORTS_PER_NODE: u16 = 4;

/// The certificates that nodes present to each other and to clients.
#[derive(Clone)]
struct Certificates {
    /// The CA certificate, which is in its own directory.
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

impl Certificates {
    fn sign(dir: &Path) -> anyhow::Result<Self> {
        let roots = dir.join("roots");
        std::fs::create_dir(&roots)?;
        let ca = Ca::new(&roots, "ca");
        let (cert, key) = ca.sign(dir, "eventstoredb-node");
        Ok(Self { ca: ca.file, cert, key })
    }

    fn options(&self) -> [(&'static str, &Path); 3] {
        let roots = self.ca.parent().unwrap_or(&self.ca);
        [
            ("--certificate-file", &self.cert),
            ("--certificate-private-key-file", &self.key),
            ("--trusted-root-certificates-path", roots),
        ]
    }
}

/// A cluster of Event Store nodes. Each node has four consecutive ports: internal TCP, external TCP for
/// legacy clients, internal HTTP and external HTTP.
struct EventStoreCluster {
    program: PathBuf,
    dir: PathBuf,
    first_port: u16,
    certificates: Option<Certificates>,
    processes: Vec<Option<Process>>,
}

impl EventStoreCluster {
    fn start(tools: &Tools, dir: &Path, certificates: Option<Certificates>) -> anyhow::Result<Self> {
        let mut nodes = Self::new(tools, dir, certificates)?;
        (0..CLUSTER_SIZE).try_for_each(|number| nodes.start_node(number, &[]))?;
        wait_until("the cluster has a leader", || nodes.leader().is_some())?;
        Ok(nodes)
    }

    /// Prepares the nodes without starting them.
    fn new(tools: &Tools, dir: &Path, certificates: Option<Certificates>) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let program = dir.join("EventStore.ClusterNode.exe");
        symlink(std::fs::canonicalize(&tools.binary)?, &program)?;
        Ok(Self {
            program,
            dir: dir.to_owned(),
            first_port: free_ports(PORTS_PER_NODE * CLUSTER_SIZE as u16),
            certificates,
            processes: (0..CLUSTER_SIZE).map(|_| None).collect(),
        })
    }

    fn port(&self, number: usize, offset: u16) -> u16 {
        self.first_port + PORTS_PER_NODE * number as u16 + offset
    }

    fn start_node(&mut self, number: usize, extra_args: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(&self.program);
        let node_path = |prefix: &str| self.dir.join(format!("{prefix}{number}"));
        match number {
            0 => command.arg("--mem-db"),
            _ => command.arg("--db").arg(node_path("data")),
        };
        command.arg("--log").arg(node_path("log")).args(["--int-ip", "127.0.0.1", "--ext-ip", "127.0.0.1"]);
        for (offset, flag) in ["int-tcp", "ext-tcp", "int-http", "ext-http"].into_iter().enumerate() {
            command.arg(format!("--{flag}-port={}", self.port(number, offset as u16)));
        }
        let others = (0..CLUSTER_SIZE).filter(|other| *other != number);
        let seeds = others.map(|other| format!("127.0.0.1:{}", self.port(other, 2))).collect::<Vec<_>>();
        command
            .args(["--cluster-size=3", "--discover-via-dns=false", "--max-append-size=33554432"])
            .args(extra_args);
        command.arg(format!("--gossip-seed={}", seeds.join(",")));
        command.args(self.certificates.is_none().then_some("--insecure"));
        for (flag, path) in self.certificates.iter().flat_map(Certificates::options) {
            command.arg(flag).arg(path);
        }
        self.processes[number] = Some(Process::start(&mut command, &node_path("out"))?);
        Ok(())
    }

    fn client_endpoints(&self) -> String {
        (0..CLUSTER_SIZE)
            .map(|number| format!("127.0.0.1:{}", self.port(number, 3)))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Returns the leader, once all nodes are full members and agree on it.
    fn leader(&self) -> Option<usize> {
        let mut leaders = (0..CLUSTER_SIZE).map(|number| self.leader_reported_by(number));
        let first = leaders.next()??;
        leaders.all(|leader| leader == Some(first)).then_some(first)
    }

    /// Sends an HTTP request to a node as the administrator and returns the body. Fails unless the status
    /// indicates success.
    fn admin_request(&self, number: usize, method: &str, path: &str) -> anyhow::Result<String> {
        let mut curl = Command::new("curl");
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        curl.args(["-sSf", "-m", "10", "-u", "admin:changeit", "-X", method]);
        curl.arg(format!("{scheme}://127.0.0.1:{}{path}", self.port(number, 3)));
        if let Some(certificates) = &self.certificates {
            curl.arg("--cacert").arg(&certificates.ca);
        }
        crate::tools::output(&mut curl)
    }

    fn leader_reported_by(&self, number: usize) -> Option<usize> {
        // An authenticated request succeeds only once the node has its user accounts.
        self.admin_request(number, "GET", "/stats").ok()?;
        let page: Value = serde_json::from_str(&self.admin_request(number, "GET", "/gossip").ok()?).ok()?;
        let members = page["members"].as_array()?;
        let in_state =
            |state: &str| members.iter().filter(|member| member["state"] == state).collect::<Vec<_>>();
        let port = in_state("Leader").first()?["httpEndPointPort"].as_u64()?;
        let is_complete = in_state("Follower").len() == CLUSTER_SIZE - 1;
        (0..CLUSTER_SIZE).find(|number| is_complete && u64::from(self.port(*number, 3)) == port)
    }
}

/// Returns a command that runs one of our scripts with the Python interpreter that has the clients installed.
fn script(tools: &Tools, name: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(tools.eventstore.as_ref().context("kurrentdbclient is not available")?);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../python").join(name));
    Ok(command)
}

/// Starts the client script, which exercises all features and then runs a workload of `events` events per
/// writer.
fn client(tools: &Tools, nodes: &EventStoreCluster, events: &str) -> anyhow::Result<Process> {
    let mut command = script(tools, "eventstore.py")?;
    command.args([&nodes.client_endpoints(), events]);
    if let Some(certificates) = &nodes.certificates {
        command.arg(&certificates.ca);
    }
    Process::start(&mut command, &nodes.dir.join("client.log"))
}

fn wait_for_success(mut client: Process) -> anyhow::Result<()> {
    let status = client.wait(quorate_interop::WAIT_MAX)?;
    ensure!(status.success(), "the client failed: {}", client.output());
    Ok(())
}

pub fn features(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut nodes = EventStoreCluster::start(tools, scratch, None)?;
    wait_for_success(client(tools, &nodes, "0")?)?;
    // Test the first-generation clients, which use the legacy TCP protocol.
    let ports: Vec<String> = (0..CLUSTER_SIZE).map(|number| nodes.port(number, 1).to_string()).collect();
    let mut legacy_client = script(tools, "eventstore_tcp.py")?;
    legacy_client.arg(ports.join(","));
    // The client's message classes were generated for old protobuf versions, so they need the pure Python
    // implementation.
    legacy_client.env("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python");
    wait_for_success(Process::start(&mut legacy_client, &scratch.join("older.log"))?)?;
    nodes.processes.truncate(1);
    let mut single_node_client = script(tools, "eventstore_alone.py")?;
    single_node_client.arg(format!("127.0.0.1:{}", nodes.port(0, 3)));
    wait_for_success(Process::start(&mut single_node_client, &scratch.join("alone.log"))?)
}

pub fn system_streams(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut nodes = EventStoreCluster::start(tools, scratch, None)?;
    let mut command = script(tools, "eventstore_system.py")?;
    command.arg(nodes.client_endpoints());
    let mut client = Process::start(&mut command, &scratch.join("client.log"))?;
    client.wait_for_output("features work")?;
    nodes.processes.truncate(1);
    wait_for_success(client)
}

pub fn secured_under_kills(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut nodes = EventStoreCluster::start(tools, scratch, Some(Certificates::sign(scratch)?))?;
    let mut client = client(tools, &nodes, EVENTS)?;
    client.wait_for_output("features work")?;
    for _ in 0..KILLS {
        std::thread::sleep(KILL_INTERVAL);
        let leader = nodes.leader().context("the cluster has no leader")?;
        nodes.processes[leader] = None;
        nodes.start_node(leader, &[])?;
        wait_until("all nodes have rejoined the cluster", || nodes.leader().is_some())?;
    }
    wait_for_success(client)
}
