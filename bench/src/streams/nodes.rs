//! Durable `quorate eventstore` nodes on this host.
//!
//! Invariant: dropping [`EventStoreNodes`] kills its processes and removes its directory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::requests;
use crate::client::{GrpcConnection, Rpc};
use crate::cluster::free_addresses;
use crate::usage;

const WAIT_MAX: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(10);

/// A cluster of running `quorate eventstore` processes.
pub struct EventStoreNodes {
    count: usize,
    program: PathBuf,
    dir: PathBuf,
    /// The client addresses of all nodes, followed by their peer addresses.
    addresses: Vec<String>,
    children: Vec<Child>,
}

impl EventStoreNodes {
    /// Bootstraps a cluster in `dir`, which must not exist.
    pub async fn bootstrap(program: &Path, dir: &Path, count: usize) -> anyhow::Result<Self> {
        std::fs::create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let addresses = free_addresses(2 * count)?;
        let mut nodes =
            Self { count, program: program.to_owned(), dir: dir.to_owned(), addresses, children: Vec::new() };
        nodes.start().await?;
        Ok(nodes)
    }

    /// Starts the nodes that are not running. Returns the time until all nodes serve a read.
    pub async fn start(&mut self) -> anyhow::Result<Duration> {
        let started = Instant::now();
        let log = |number: usize| self.dir.join(format!("{number}.log"));
        for number in self.children.len()..self.count {
            let port = |index: usize| self.addresses[index].rsplit(':').next().unwrap_or_default();
            let mut command = Command::new(&self.program);
            command
                .args(["eventstore", "--insecure", &format!("--cluster-size={}", self.count), "--db"])
                .arg(self.dir.join(number.to_string()));
            command.args(["--node-port", port(number), "--replication-port", port(self.count + number)]);
            command
                .args(["--gossip-seed", &self.addresses[..self.count].join(",")])
                .stdout(File::create(log(number))?);
            let child = command.env_clear().spawn();
            self.children.push(child.with_context(|| format!("cannot start {}", self.program.display()))?);
        }
        for number in 0..self.count {
            while self.probe(number).await.is_err() {
                let may_still_start =
                    self.children[number].try_wait()?.is_none() && started.elapsed() < WAIT_MAX;
                ensure!(
                    may_still_start,
                    "a node failed to start serving: {}",
                    std::fs::read_to_string(log(number))?
                );
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(started.elapsed())
    }

    async fn probe(&self, number: usize) -> anyhow::Result<()> {
        self.connect(number).await?.unary(Rpc::Read, requests::read("none", 0)).await?;
        Ok(())
    }

    pub async fn connect(&self, number: usize) -> anyhow::Result<GrpcConnection> {
        Ok(GrpcConnection::open(&self.addresses[number % self.count]).await?)
    }

    /// Kills `count` nodes.
    pub fn kill(&mut self, count: usize) {
        for mut child in self.children.split_off(self.children.len().saturating_sub(count)) {
            drop(child.kill().and_then(|()| child.wait()));
        }
    }

    /// Returns the total CPU time of all nodes.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.children.iter().map(|child| usage::cpu_time(child.id())).sum()
    }

    /// Describes the memory use of the largest node and the average disk use.
    pub fn footprint(&self) -> anyhow::Result<String> {
        let mut memory = 0;
        for child in &self.children {
            memory = memory.max(usage::resident_bytes(child.id())?);
        }
        let disk = usage::allocated_bytes(&self.dir)? / self.count as u64;
        Ok(format!("a node uses {} MB of memory, {} MB of disk", memory / 1_000_000, disk / 1_000_000))
    }
}

impl Drop for EventStoreNodes {
    fn drop(&mut self) {
        self.kill(self.count);
        drop(std::fs::remove_dir_all(&self.dir));
    }
}
