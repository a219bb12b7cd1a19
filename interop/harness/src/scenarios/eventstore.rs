//! Nodes for Event Store's clients, started by the command lines of its first generation: `kurrentdbclient` tries each feature, then,
//! with certificates, writes and reads while their leader is killed. One of them keeps nothing on disk.

mod moving;
mod projections;

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_interop::{Ca, Process, free_ports, wait_until};
use serde_json::Value;

pub use self::moving::moving;
pub use self::projections::projections;
use super::SIZE;
use crate::tools::Tools;

/// From one killed leader to the next.
const BETWEEN_KILLS: Duration = Duration::from_secs(3);
const KILLS: usize = 3;
const EVENTS: &str = "500";
const PORTS: u16 = 4;

/// What nodes show each other and their clients.
#[derive(Clone)]
struct Certificates {
    /// Of the CA, in a folder of its own.
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

impl Certificates {
    fn sign(folder: &Path) -> anyhow::Result<Self> {
        let roots = folder.join("roots");
        std::fs::create_dir(&roots)?;
        let ca = Ca::new(&roots, "ca");
        let (cert, key) = ca.sign(folder, "eventstoredb-node");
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

/// Each node has four ports, one after the other: for nodes, for older clients, and for HTTP inside and outside.
struct Nodes {
    program: PathBuf,
    folder: PathBuf,
    first_port: u16,
    certificates: Option<Certificates>,
    processes: Vec<Option<Process>>,
}

impl Nodes {
    fn start(tools: &Tools, folder: &Path, certificates: Option<Certificates>) -> anyhow::Result<Self> {
        let mut nodes = Self::new(tools, folder, certificates)?;
        (0..SIZE).try_for_each(|number| nodes.start_one(number, &[]))?;
        wait_until("a cluster", || nodes.leader().is_some())?;
        Ok(nodes)
    }

    /// None of them runs yet.
    fn new(tools: &Tools, folder: &Path, certificates: Option<Certificates>) -> anyhow::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let program = folder.join("EventStore.ClusterNode.exe");
        symlink(std::fs::canonicalize(&tools.binary)?, &program)?;
        Ok(Self {
            program,
            folder: folder.to_owned(),
            first_port: free_ports(PORTS * SIZE as u16),
            certificates,
            processes: (0..SIZE).map(|_| None).collect(),
        })
    }

    fn port(&self, number: usize, which: u16) -> u16 {
        self.first_port + PORTS * number as u16 + which
    }

    fn start_one(&mut self, number: usize, more: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(&self.program);
        let of_node = |what: &str| self.folder.join(format!("{what}{number}"));
        match number {
            0 => command.arg("--mem-db"),
            _ => command.arg("--db").arg(of_node("data")),
        };
        command.arg("--log").arg(of_node("log")).args(["--int-ip", "127.0.0.1", "--ext-ip", "127.0.0.1"]);
        for (which, flag) in ["int-tcp", "ext-tcp", "int-http", "ext-http"].into_iter().enumerate() {
            command.arg(format!("--{flag}-port={}", self.port(number, which as u16)));
        }
        let others = (0..SIZE).filter(|other| *other != number);
        let seeds = others.map(|other| format!("127.0.0.1:{}", self.port(other, 2))).collect::<Vec<_>>();
        command
            .args(["--cluster-size=3", "--discover-via-dns=false", "--max-append-size=33554432"])
            .args(more);
        command.arg(format!("--gossip-seed={}", seeds.join(",")));
        for (flag, path) in self.certificates.iter().flat_map(Certificates::options) {
            command.arg(flag).arg(path);
        }
        self.processes[number] = Some(Process::start(&mut command, &of_node("out"))?);
        Ok(())
    }

    fn clients(&self) -> String {
        (0..SIZE).map(|number| format!("127.0.0.1:{}", self.port(number, 3))).collect::<Vec<_>>().join(",")
    }

    /// The node that leads, once all of them are whole members and say the same.
    fn leader(&self) -> Option<usize> {
        let mut leaders = (0..SIZE).map(|number| self.leader_of(number));
        let first = leaders.next()??;
        leaders.all(|leader| leader == Some(first)).then_some(first)
    }

    /// What a node answers its administrator; an error unless that is a success.
    fn ask(&self, number: usize, method: &str, path: &str) -> anyhow::Result<String> {
        let mut curl = Command::new("curl");
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        curl.args(["-sSf", "-m", "10", "-u", "admin:changeit", "-X", method]);
        curl.arg(format!("{scheme}://127.0.0.1:{}{path}", self.port(number, 3)));
        if let Some(own) = &self.certificates {
            curl.arg("--cacert").arg(&own.ca);
        }
        crate::tools::output(&mut curl)
    }

    fn leader_of(&self, number: usize) -> Option<usize> {
        // It has its accounts.
        self.ask(number, "GET", "/stats").ok()?;
        let page: Value = serde_json::from_str(&self.ask(number, "GET", "/gossip").ok()?).ok()?;
        let members = page["members"].as_array()?;
        let in_state =
            |state: &str| members.iter().filter(|member| member["state"] == state).collect::<Vec<_>>();
        let port = in_state("Leader").first()?["httpEndPointPort"].as_u64()?;
        let is_whole = in_state("Follower").len() == SIZE - 1;
        (0..SIZE).find(|number| is_whole && u64::from(self.port(*number, 3)) == port)
    }
}

/// One of ours, in the Python that has the clients.
fn script(tools: &Tools, name: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(tools.eventstore.as_ref().context("no kurrentdbclient")?);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../python").join(name));
    Ok(command)
}

/// The client's program, which tries all features and then works with `events` events for each writer.
fn client(tools: &Tools, nodes: &Nodes, events: &str) -> anyhow::Result<Process> {
    let mut command = script(tools, "eventstore.py")?;
    command.args([&nodes.clients(), events]);
    if let Some(own) = &nodes.certificates {
        command.arg(&own.ca);
    }
    Process::start(&mut command, &nodes.folder.join("client.log"))
}

fn finished(mut client: Process) -> anyhow::Result<()> {
    let status = client.wait(quorate_interop::WAIT_MAX)?;
    ensure!(status.success(), "the client: {}", client.output());
    Ok(())
}

pub fn features(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut nodes = Nodes::start(tools, scratch, None)?;
    finished(client(tools, &nodes, "0")?)?;
    // The clients of the first generations, by the protocol of their time.
    let ports: Vec<String> = (0..SIZE).map(|number| nodes.port(number, 1).to_string()).collect();
    let mut older = script(tools, "eventstore_tcp.py")?;
    older.arg(ports.join(","));
    // Its messages were generated for versions of protobuf that did without C.
    older.env("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python");
    finished(Process::start(&mut older, &scratch.join("older.log"))?)?;
    nodes.processes.truncate(1);
    let mut alone = script(tools, "eventstore_alone.py")?;
    alone.arg(format!("127.0.0.1:{}", nodes.port(0, 3)));
    finished(Process::start(&mut alone, &scratch.join("alone.log"))?)
}

pub fn secured_under_kills(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut nodes = Nodes::start(tools, scratch, Some(Certificates::sign(scratch)?))?;
    let mut client = client(tools, &nodes, EVENTS)?;
    client.wait_for_output("features work")?;
    for _ in 0..KILLS {
        std::thread::sleep(BETWEEN_KILLS);
        let leader = nodes.leader().context("no leader")?;
        nodes.processes[leader] = None;
        nodes.start_one(leader, &[])?;
        wait_until("all nodes again", || nodes.leader().is_some())?;
    }
    finished(client)
}
