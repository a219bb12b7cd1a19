//! Starts, monitors, stops and kills three members of one system on this host.
//!
//! Invariant: dropping a [`BenchCluster`] kills every process that it started, and no other process is ever
//! signalled.

use std::fs::OpenOptions;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use prost::Message as _;
use quorate_etcd3_wire::etcdserverpb::{MemberAddRequest, RangeRequest, StatusRequest, StatusResponse};
use serde::Serialize;
use tokio::task::LocalSet;

use crate::client::{GrpcConnection, Rpc, encode_frame};
use crate::usage;
use crate::workload::key;

const MEMBERS: usize = 3;
/// The timeout of every wait in this module.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The polling interval, which is also the resolution of the measured startup times.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// A server binary that implements the etcd v3 API.
#[derive(Clone, Debug)]
pub struct SystemUnderTest {
    pub name: &'static str,
    pub program: PathBuf,
    /// The arguments that precede the member flags.
    pub leading_args: Vec<String>,
}

/// One member's addresses, and its process while it is running.
#[derive(Debug)]
struct BenchMember {
    name: String,
    client: String,
    peer: String,
    child: Option<Child>,
}

/// A running cluster of one system.
#[derive(Debug)]
pub struct BenchCluster {
    system: SystemUnderTest,
    dir: PathBuf,
    members: Vec<BenchMember>,
}

/// The total memory and disk use of all members.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Footprint {
    pub resident_bytes: u64,
    pub allocated_bytes: u64,
}

/// How a member is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMethod {
    /// SIGTERM, followed by waiting for the exit.
    Stop,
    /// SIGKILL.
    Kill,
}

impl BenchCluster {
    /// Bootstraps a cluster with its data in `dir`, which must not exist, and waits until all members serve
    /// requests.
    pub fn start(system: &SystemUnderTest, dir: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir.parent().context("the data directory has no parent")?)?;
        std::fs::create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let ports = free_addresses(2 * MEMBERS)?;
        let members = (0..MEMBERS)
            .map(|number| BenchMember {
                name: format!("m{}", number + 1),
                client: ports[2 * number].clone(),
                peer: ports[2 * number + 1].clone(),
                child: None,
            })
            .collect();
        let mut cluster = Self { system: system.clone(), dir: dir.to_owned(), members };
        for number in 0..MEMBERS {
            cluster.start_member(number)?;
        }
        cluster.wait_serving()?;
        Ok(cluster)
    }

    fn start_member(&mut self, number: usize) -> anyhow::Result<()> {
        let initial_cluster: Vec<String> =
            self.members.iter().map(|member| format!("{}=http://{}", member.name, member.peer)).collect();
        let member = &mut self.members[number];
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.dir.join(format!("{}.log", member.name)))?;
        let child = Command::new(&self.system.program)
            .args(&self.system.leading_args)
            .args(["--name", &member.name, "--initial-cluster", &initial_cluster.join(",")])
            .args(["--initial-cluster-state", if number < MEMBERS { "new" } else { "existing" }])
            .arg("--data-dir")
            .arg(self.dir.join(&member.name))
            .args(["--listen-peer-urls", &format!("http://{}", member.peer)])
            .args(["--initial-advertise-peer-urls", &format!("http://{}", member.peer)])
            .args(["--listen-client-urls", &format!("http://{}", member.client)])
            .args(["--advertise-client-urls", &format!("http://{}", member.client)])
            .env_clear()
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {}", self.system.program.display()))?;
        member.child = Some(child);
        Ok(())
    }

    /// Returns the client addresses with the leader's first, so that a single client talks to the leader in
    /// every system.
    pub fn endpoints(&self) -> anyhow::Result<Vec<String>> {
        let mut leader_first = Vec::new();
        for member in &self.members {
            let request = encode_frame(&StatusRequest {});
            let response = call(&member.client, Rpc::Status, &request)?;
            let status = StatusResponse::decode(response)?;
            let is_leader = status.header.is_some_and(|header| header.member_id == status.leader);
            leader_first.insert(if is_leader { 0 } else { leader_first.len() }, member.client.clone());
        }
        Ok(leader_first)
    }

    /// Waits until every member serves a linearizable read.
    fn wait_serving(&mut self) -> anyhow::Result<()> {
        (0..self.members.len()).try_for_each(|number| self.wait_member_serving(number))
    }

    fn wait_member_serving(&mut self, number: usize) -> anyhow::Result<()> {
        let request = encode_frame(&RangeRequest { key: key(0), ..RangeRequest::default() });
        let deadline = Instant::now() + WAIT_MAX;
        let member = &mut self.members[number];
        loop {
            if call(&member.client, Rpc::Range, &request).is_ok() {
                return Ok(());
            }
            if let Some(status) = member.child.as_mut().context("the member is not running")?.try_wait()? {
                bail!(
                    "{} {} exited with {status}; its log is in {}",
                    self.system.name,
                    member.name,
                    self.dir.display()
                );
            }
            if Instant::now() > deadline {
                bail!("{} {} is not serving after {WAIT_MAX:?}", self.system.name, member.name);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn stop_member(&mut self, number: usize, stop_method: StopMethod) -> anyhow::Result<()> {
        let Some(child) = &mut self.members[number].child else { return Ok(()) };
        match stop_method {
            StopMethod::Kill => child.kill()?,
            StopMethod::Stop => {
                let status = Command::new("kill").args(["-TERM", &child.id().to_string()]).status()?;
                anyhow::ensure!(status.success(), "kill -TERM failed");
            }
        }
        let deadline = Instant::now() + WAIT_MAX;
        while child.try_wait()?.is_none() {
            anyhow::ensure!(
                Instant::now() < deadline,
                "a member is still running {WAIT_MAX:?} after {stop_method:?}"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        self.members[number].child = None;
        Ok(())
    }

    /// Restarts the member at a client address. Returns the time from its start until it serves requests.
    pub fn restart_one(&mut self, client: &str, stop_method: StopMethod) -> anyhow::Result<Duration> {
        let number = self.members.iter().position(|member| member.client == client);
        let number = number.context("no such member")?;
        self.stop_member(number, stop_method)?;
        let start = Instant::now();
        self.start_member(number)?;
        self.wait_member_serving(number)?;
        Ok(start.elapsed())
    }

    /// Stops all members and starts them again. Returns the time from the start until all serve requests.
    pub fn restart_all(&mut self, stop_method: StopMethod) -> anyhow::Result<Duration> {
        for number in 0..self.members.len() {
            self.stop_member(number, stop_method)?;
        }
        let start = Instant::now();
        for number in 0..self.members.len() {
            self.start_member(number)?;
        }
        self.wait_serving()?;
        Ok(start.elapsed())
    }

    /// Adds a learner without starting it, and returns its index.
    pub fn add_learner(&mut self, leader: &str) -> anyhow::Result<usize> {
        let (number, ports) = (self.members.len(), free_addresses(2)?);
        let request = MemberAddRequest { peer_ur_ls: vec![format!("http://{}", ports[1])], is_learner: true };
        // etcd rejects membership changes for a few seconds after a member has restarted.
        retry(|| call(leader, Rpc::MemberAdd, &encode_frame(&request)))?;
        let (client, peer) = (ports[0].clone(), ports[1].clone());
        self.members.push(BenchMember { name: format!("m{}", number + 1), client, peer, child: None });
        Ok(number)
    }

    /// Starts a learner, and waits until it reaches the leader's current revision.
    pub fn catch_up(&mut self, number: usize, leader: &str) -> anyhow::Result<()> {
        let target_revision = revision(leader)?;
        self.start_member(number)?;
        retry(|| {
            anyhow::ensure!(
                revision(&self.members[number].client)? >= target_revision,
                "the learner has not caught up"
            );
            Ok(())
        })
    }

    /// Returns the total CPU time of all members since each one started.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.pids().map(usage::cpu_time).sum()
    }

    pub fn kernel_counters(&self) -> anyhow::Result<usage::KernelCounters> {
        self.pids().try_fold(usage::KernelCounters::default(), usage::KernelCounters::add_process)
    }

    pub fn footprint(&self) -> anyhow::Result<Footprint> {
        let resident_bytes = self.pids().map(usage::resident_bytes).sum::<anyhow::Result<u64>>()?;
        let dirs = self.members.iter().map(|member| self.dir.join(&member.name));
        let allocated_bytes = dirs.map(|dir| usage::allocated_bytes(&dir)).sum::<anyhow::Result<u64>>()?;
        Ok(Footprint { resident_bytes, allocated_bytes })
    }

    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().filter_map(|member| member.child.as_ref()).map(Child::id)
    }
}

impl Drop for BenchCluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            if let Some(child) = &mut member.child {
                // An error means that the process has already exited.
                child.kill().ok();
                child.wait().ok();
            }
        }
    }
}

/// Runs `work` on a new connection.
pub fn with_connection<T>(
    endpoint: &str,
    work: impl AsyncFnOnce(&mut GrpcConnection) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async { work(&mut GrpcConnection::open(endpoint).await?).await })
}

/// Makes one call with a short timeout.
fn call(endpoint: &str, rpc: Rpc, request: &bytes::Bytes) -> anyhow::Result<bytes::Bytes> {
    with_connection(endpoint, async |connection| {
        Ok(tokio::time::timeout(ATTEMPT_TIMEOUT, connection.unary(rpc, request.clone())).await??)
    })
}

/// Returns a member's current revision.
pub fn revision(endpoint: &str) -> anyhow::Result<i64> {
    let status = StatusResponse::decode(call(endpoint, Rpc::Status, &encode_frame(&StatusRequest {}))?)?;
    Ok(status.header.context("the status response has no header")?.revision)
}

/// Retries `attempt` until it succeeds or the timeout expires.
fn retry<T>(mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(25 * POLL_INTERVAL),
            result => return result,
        }
    }
}

/// Returns `count` distinct addresses whose ports are currently free.
pub fn free_addresses(count: usize) -> anyhow::Result<Vec<String>> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}
