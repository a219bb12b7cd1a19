//! Durable nodes of `quorate eventstore` on this machine.
//!
//! Invariant: once [`Nodes`] is dropped, its processes are dead and its folder is gone.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::requests;
use crate::client::{Connection, Rpc};
use crate::cluster::free_addresses;
use crate::usage;

const WAIT_MAX: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(10);

pub struct Nodes {
    count: usize,
    program: PathBuf,
    folder: PathBuf,
    /// Those for clients, then those for nodes.
    addresses: Vec<String>,
    children: Vec<Child>,
}

impl Nodes {
    /// Founds a cluster below `folder`, which must not exist.
    pub async fn found(program: &Path, folder: &Path, count: usize) -> anyhow::Result<Self> {
        std::fs::create_dir(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let addresses = free_addresses(2 * count)?;
        let mut nodes = Self {
            count,
            program: program.to_owned(),
            folder: folder.to_owned(),
            addresses,
            children: Vec::new(),
        };
        nodes.start().await?;
        Ok(nodes)
    }

    /// Starts those that do not run; the time until all answer a read.
    pub async fn start(&mut self) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        let log = |number: usize| self.folder.join(format!("{number}.log"));
        for number in self.children.len()..self.count {
            let port = |at: usize| self.addresses[at].rsplit(':').next().unwrap_or_default();
            let mut command = Command::new(&self.program);
            command
                .args(["eventstore", "--insecure", &format!("--cluster-size={}", self.count), "--db"])
                .arg(self.folder.join(number.to_string()));
            command.args(["--node-port", port(number), "--replication-port", port(self.count + number)]);
            command
                .args(["--gossip-seed", &self.addresses[..self.count].join(",")])
                .stdout(File::create(log(number))?);
            let child = command.env_clear().spawn();
            self.children.push(child.with_context(|| format!("cannot start {}", self.program.display()))?);
        }
        for number in 0..self.count {
            while self.answers(number).await.is_err() {
                let has_hope = self.children[number].try_wait()?.is_none() && begun.elapsed() < WAIT_MAX;
                ensure!(has_hope, "a node does not serve: {}", std::fs::read_to_string(log(number))?);
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(begun.elapsed())
    }

    async fn answers(&self, number: usize) -> anyhow::Result<()> {
        self.connect(number).await?.unary(Rpc::Read, requests::read("none", 0)).await?;
        Ok(())
    }

    pub async fn connect(&self, number: usize) -> anyhow::Result<Connection> {
        Ok(Connection::open(&self.addresses[number % self.count]).await?)
    }

    /// Kills so many of them.
    pub fn kill(&mut self, count: usize) {
        for mut child in self.children.split_off(self.children.len().saturating_sub(count)) {
            drop(child.kill().and_then(|()| child.wait()));
        }
    }

    /// Of all together.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.children.iter().map(|child| usage::cpu_time(child.id())).sum()
    }

    /// What the largest one has in memory, and each on the disk, for people.
    pub fn footprint(&self) -> anyhow::Result<String> {
        let mut memory = 0;
        for child in &self.children {
            memory = memory.max(usage::resident_bytes(child.id())?);
        }
        let disk = usage::allocated_bytes(&self.folder)? / self.count as u64;
        Ok(format!("a node has {} MB in memory, {} MB on disk", memory / 1_000_000, disk / 1_000_000))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.kill(self.count);
        drop(std::fs::remove_dir_all(&self.folder));
    }
}
