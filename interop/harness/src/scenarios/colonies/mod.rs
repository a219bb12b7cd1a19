//! Colonies servers, started with existing Colonies command lines, whose leader is killed while `pycolonies`
//! executors work.

mod files;
mod postgres;

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_interop::{Process, free_ports, http_get, wait_until};
use serde_json::Value;

use super::{CLUSTER_SIZE, Scenario};
use crate::tools::{Tools, output};

/// An arbitrary private key.
const SERVER_KEY: &str = "ddf7f7791208083b6a9ed975a72684f6406a269cfa36f1b1c32045c0a71fff05";
/// The interval between leader kills.
const BETWEEN_KILLS: Duration = Duration::from_secs(3);
const PROCESSES: &str = "400";
const KILLS: usize = 4;

/// The scenarios that are listed separately because their clients take minutes to build.
pub const SLOW: &[Scenario] = &[
    Scenario { name: "colonies through go", is_available: |_| true, run: go },
    Scenario {
        name: "colonies through rust",
        is_available: |tools| tools.colonies_rust.is_some(),
        run: rust,
    },
    Scenario {
        name: "colonies with files",
        is_available: |tools| tools.s3.is_some(),
        run: files::round_trip,
    },
    Scenario {
        name: "colonies compared with the original",
        is_available: |tools| tools.postgresql.is_some() && output(Command::new("python3").arg("-V")).is_ok(),
        run: postgres::differential,
    },
    Scenario {
        name: "colonies imported",
        is_available: |tools| tools.postgresql.is_some(),
        run: postgres::migration,
    },
    Scenario {
        name: "colonies with history",
        is_available: |tools| tools.postgresql.is_some(),
        run: postgres::history,
    },
];

struct ColoniesServer {
    number: usize,
    process: Option<Process>,
}

/// A cluster of Colonies servers. Each has four consecutive ports: API, relay, etcd clients and peers.
struct ColoniesCluster {
    colonies: PathBuf,
    dir: PathBuf,
    first_port: u16,
    owner: String,
    variables: Vec<(&'static str, String)>,
    servers: Vec<ColoniesServer>,
}

impl ColoniesCluster {
    fn start(tools: &Tools, dir: &Path, variables: Vec<(&'static str, String)>) -> anyhow::Result<Self> {
        let colonies = dir.join("colonies");
        symlink(std::fs::canonicalize(&tools.binary)?, &colonies)?;
        let owner = output(Command::new(&colonies).args(["security", "id", "--prvkey", SERVER_KEY]))?;
        let mut servers = Self {
            colonies,
            dir: dir.to_owned(),
            first_port: free_ports(4 * CLUSTER_SIZE as u16),
            variables,
            owner: owner.trim().to_owned(),
            servers: (0..CLUSTER_SIZE).map(|number| ColoniesServer { number, process: None }).collect(),
        };
        (0..CLUSTER_SIZE).try_for_each(|number| servers.start_one(number))?;
        for number in 0..CLUSTER_SIZE {
            let api = format!("localhost:{}", servers.port(number, 0));
            wait_until("the server is healthy", || {
                http_get(&api, "/health").is_ok_and(|(status, _)| status == 200)
            })?;
        }
        Ok(servers)
    }

    fn port(&self, number: usize, offset: u16) -> u16 {
        self.first_port + 4 * number as u16 + offset
    }

    fn start_one(&mut self, number: usize) -> anyhow::Result<()> {
        let cluster = (0..CLUSTER_SIZE).map(|index| {
            let [api, relay, _, peer] = [0, 1, 2, 3].map(|offset| self.port(index, offset));
            format!("server{}=localhost:{peer}:{relay}:{api}", index + 1)
        });
        let cluster = cluster.collect::<Vec<_>>().join(",");
        let mut command = Command::new(&self.colonies);
        command.args(["server", "start", "--etcdhost", "localhost", "--insecure"]);
        for (flag, offset) in
            [("--port", 0), ("--relayport", 1), ("--etcdclientport", 2), ("--etcdpeerport", 3)]
        {
            command.arg(flag).arg(self.port(number, offset).to_string());
        }
        command.args(["--etcdname", &format!("server{}", number + 1), "--initial-cluster", &cluster]);
        command.arg("--etcddatadir").arg(self.dir.join("etcd"));
        command
            .env("COLONIES_SERVER_ID", &self.owner)
            .env("TZ", "Europe/Stockholm")
            .envs(self.variables.clone());
        let log = self.dir.join(format!("server{}.log", number + 1));
        self.servers[number].process = Some(Process::start(&mut command, &log)?);
        Ok(())
    }

    fn api_addresses(&self) -> String {
        (0..CLUSTER_SIZE)
            .map(|number| format!("localhost:{}", self.port(number, 0)))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Returns the output of `colonies cluster info`, from whichever server responds.
    fn info(&self, extra: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(&self.colonies);
        command.args(["cluster", "info", "--insecure", "--host", &self.api_addresses()]).args(extra);
        output(command.env("COLONIES_SERVER_PRVKEY", SERVER_KEY))
    }

    /// Kills the leader, and restarts it once another server has been elected.
    fn kill_leader(&mut self) -> anyhow::Result<()> {
        let mut leader = 0;
        wait_until("a leader is elected", || self.leader().inspect(|current| leader = *current).is_some())?;
        self.servers[leader].process = None;
        wait_until("another leader is elected", || self.leader().is_some_and(|now| now != leader))?;
        self.start_one(leader)
    }

    fn leader(&self) -> Option<usize> {
        let servers_json: Value = serde_json::from_str(&self.info(&["--json"]).ok()?).ok()?;
        let leader = servers_json.as_array()?.iter().find(|server| server["leader"] == true)?;
        let name = leader["name"].as_str()?;
        self.servers.iter().map(|server| server.number).find(|number| name == format!("server{}", number + 1))
    }
}

pub fn pycolonies(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut servers = ColoniesCluster::start(tools, scratch, Vec::new())?;
    let table = servers.info(&[])?;
    ensure!(table.matches("| True ").count() == 1 && table.contains("| server3 | localhost |"), "{table}");
    let mut command = Command::new(tools.colonies.as_ref().context("pycolonies is not available")?);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../python/colonies.py"));
    command.args([&servers.api_addresses(), SERVER_KEY, PROCESSES]);
    let mut client = Process::start(&mut command, &scratch.join("pycolonies.log"))?;
    client.wait_for_output("features work")?;
    for _ in 0..KILLS {
        std::thread::sleep(BETWEEN_KILLS);
        if !client.is_running() {
            break;
        }
        servers.kill_leader()?;
    }
    let status = client.wait(quorate_interop::WAIT_MAX)?;
    ensure!(status.success(), "pycolonies: {}", client.output());
    let logged_leadership = |server: &ColoniesServer| {
        let process = server.process.as_ref();
        process.is_some_and(|process| process.output().contains("Colonies server came leader"))
    };
    ensure!(servers.servers.iter().any(logged_leadership), "no server logged that it became the leader");
    Ok(())
}

fn go_program(tools: &Tools, name: &str) -> anyhow::Result<Command> {
    Ok(Command::new(std::path::absolute(
        tools.colonies_go.as_ref().context("the Colonies Go programs are not available")?.join(name),
    )?))
}

fn go_client(tools: &Tools, apis: &str) -> anyhow::Result<Command> {
    let mut command = go_program(tools, "client")?;
    command.args([apis, SERVER_KEY]);
    Ok(command)
}

/// Returns a command that runs the original Colonies binary.
fn original_colonies(tools: &Tools, api_port: u16) -> anyhow::Result<Command> {
    let mut command = go_program(tools, "colonies")?;
    command.envs([("TZ", "UTC"), ("COLONIES_TLS", "false"), ("COLONIES_SERVER_HOST", "localhost")]);
    command
        .envs(["COLONIES_SERVER_PORT", "COLONIES_SERVER_HTTP_PORT"].map(|name| (name, api_port.to_string())));
    Ok(command)
}

fn go(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let servers = ColoniesCluster::start(tools, scratch, Vec::new())?;
    ["furnish", "show", "go-on"]
        .into_iter()
        .try_for_each(|step| output(go_client(tools, &servers.api_addresses())?.arg(step)).map(drop))
}

fn rust(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let servers = ColoniesCluster::start(tools, scratch, Vec::new())?;
    output(
        Command::new(tools.colonies_rust.as_ref().context("the Colonies Rust client is not available")?)
            .args([&servers.api_addresses(), SERVER_KEY]),
    )
    .map(drop)
}
