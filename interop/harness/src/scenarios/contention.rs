//! Tests locks, elections, leases and watches while members are killed, paused and restarted.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_interop::{Ca, Cluster};

use super::CLUSTER_SIZE;
use crate::tools::{ClientCredentials, ContentionWorkload, Tools, WriteWorkload};

/// The number of locks that must be acquired and released between two faults.
const LOCKS_BETWEEN_FAULTS: usize = 20;
/// The duration of a pause, which is longer than the election timeout and shorter than the clients' shortest
/// lease.
const PAUSE: Duration = Duration::from_secs(3);
/// Flags that make password hashing cheap.
const FLAGS: &[&str] = &["--bcrypt-cost=4"];
/// A flag that makes tokens expire between faults, so each client has to authenticate again on the member
/// that it fails over to.
const SHORT_TOKEN_TTL_FLAG: &str = "--auth-token-ttl=2";

/// Kills or pauses one member after another until the configured time has elapsed. The members require client
/// certificates and authentication. Meanwhile, clients in several languages and versions run workloads and
/// verify what they observe.
pub fn faults_under_contention(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let ca = Ca::new(scratch, "ca");
    let tools = &Tools { credentials: Some(ClientCredentials::new(&ca, scratch)), ..tools.clone() };
    let mut flags = FLAGS.to_vec();
    // With the etcd 3.4 client, a watch fails permanently when its token expires. The same happens against
    // etcd.
    if tools.other_go.is_empty() {
        flags.push(SHORT_TOKEN_TTL_FLAG);
    }
    let mut cluster = Cluster::configure(&tools.binary, scratch, CLUSTER_SIZE, &flags)?;
    cluster.secure_with_plaintext_monitoring(&ca, scratch);
    cluster.start_all()?;
    let endpoints = cluster.endpoints();
    tools.go(&["users", "-endpoints", &endpoints]).context("cannot enable authentication")?;

    let acknowledged = scratch.join("acknowledged");
    let background = BackgroundClients::start(tools, &endpoints, &acknowledged)?;
    let contention = tools.start_contention(&endpoints)?;
    let deadline = Instant::now() + tools.contention;
    let (mut kills, mut pauses) = (0, 0);
    for round in 0.. {
        contention.wait_for(LOCKS_BETWEEN_FAULTS).context("before a fault")?;
        if round > 0 && Instant::now() > deadline {
            break;
        }
        // Target the leader in every other round. The leader changes with every fault.
        let victim = if round % 2 == 0 { cluster.leader()? } else { (round / 2) % CLUSTER_SIZE };
        if round % 4 == 3 {
            pauses += 1;
            pause(&mut cluster, victim)?;
        } else {
            kills += 1;
            cluster.members[victim].kill();
            contention.wait_for(LOCKS_BETWEEN_FAULTS).context("while a member was down")?;
            cluster.start_all()?;
        }
    }
    println!("         {kills} kills, {pauses} pauses");
    let summary = background.finish()?;
    println!("         {}", contention.finish()?);
    summary.iter().for_each(|summary| println!("         {summary}"));
    if acknowledged.exists() {
        let path = acknowledged.display().to_string();
        println!("         {}", tools.go(&["verify", "-endpoints", &endpoints, "-in", &path])?.trim());
    }
    cluster.terminate()
}

/// The additional clients that run alongside the clients whose locks are counted.
struct BackgroundClients {
    versions: Vec<ContentionWorkload>,
    loads: Vec<WriteWorkload>,
}

impl BackgroundClients {
    fn start(tools: &Tools, endpoints: &str, acknowledged: &Path) -> anyhow::Result<Self> {
        let versions = tools
            .other_go
            .iter()
            .map(|go| Tools { go: Some(go.clone()), ..tools.clone() }.start_contention(endpoints));
        let mut clients = Self { versions: versions.collect::<anyhow::Result<_>>()?, loads: Vec::new() };
        if tools.python.is_some() {
            clients.loads.push(tools.start_python(endpoints, acknowledged)?);
        }
        if tools.jetcd.is_some() {
            clients.loads.push(tools.start_jetcd(endpoints, acknowledged)?);
        }
        Ok(clients)
    }

    /// Stops the clients and returns the summary of each one.
    fn finish(self) -> anyhow::Result<Vec<String>> {
        let versions = self.versions.into_iter().map(ContentionWorkload::finish);
        self.loads.into_iter().map(WriteWorkload::finish).chain(versions).collect()
    }
}

/// Pauses a member's process for `PAUSE` while its clock keeps running. Clients that are connected to it may
/// block for that long.
fn pause(cluster: &mut Cluster, victim: usize) -> anyhow::Result<()> {
    let process = cluster.members[victim].process();
    process.signal("STOP")?;
    std::thread::sleep(PAUSE);
    process.signal("CONT")
}
