//! `quorate etcd2` clusters of one to nine machines: how many failures they tolerate, and how slow machines
//! affect the others.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use quorate_interop::{DelayProxy, Machine, WAIT_MAX, wait_until};

use crate::tools::Tools;

/// The number of writes after each kill, and after all machines have restarted.
const WRITES: usize = 5;
const ELECTION: [&str; 2] = ["-peer-election-timeout", "1000"];

/// The machines of one cluster, and the writes that it acknowledged.
struct Etcd2Cluster {
    all: Vec<Machine>,
    acknowledged: BTreeMap<String, String>,
    written: usize,
}

impl Etcd2Cluster {
    /// Bootstraps a cluster, joins the other machines one by one, and waits until all are voters.
    fn start(mut all: Vec<Machine>) -> anyhow::Result<Self> {
        let first_peer = all[0].peer.clone();
        for machine in &mut all {
            let peers = ["-peers", &first_peer];
            let joins = if machine.peer == first_peer { &[][..] } else { &peers };
            machine.run(&[&ELECTION, joins].concat())?;
        }
        let machines = Self { all, acknowledged: BTreeMap::new(), written: 0 };
        let count = machines.all.len();
        wait_until("all machines are voters", || {
            let listed = machines.all[0].get_peer("/v2/admin/machines");
            listed.is_ok_and(|(_, listed)| listed.matches("\"mode\":\"peer\"").count() == count)
        })?;
        Ok(machines)
    }

    fn alive(&self) -> impl Iterator<Item = &Machine> {
        self.all.iter().filter(|machine| machine.is_started())
    }

    /// Restarts the killed machines, and waits only until they are ready.
    fn restart_dead(&mut self) -> anyhow::Result<()> {
        for machine in self.all.iter_mut().filter(|machine| !machine.is_started()) {
            machine.start(&ELECTION)?;
        }
        self.all.iter_mut().try_for_each(Machine::wait_ready)
    }

    /// Writes a value through any machine that accepts it. A write with an unknown outcome is not recorded.
    fn write(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + WAIT_MAX;
        let mut last = String::new();
        while Instant::now() < deadline {
            for index in 0..self.all.len() {
                if !self.all[index].is_started() {
                    continue;
                }
                self.written += 1;
                let (key, value) = (format!("/written/{}", self.written), format!("v{}", self.written));
                match self.all[index].put(&key, &value) {
                    Ok((200 | 201, _)) => {
                        self.acknowledged.insert(key, value);
                        return Ok(());
                    }
                    // A follower redirects to the leader.
                    Ok((307, _)) => {}
                    Ok((_, body)) => last = body,
                    Err(error) => last = format!("{error:#}"),
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        bail!("no machine accepts a write: {last}")
    }

    fn write_several(&mut self) -> anyhow::Result<()> {
        (0..WRITES).try_for_each(|_| self.write())
    }

    /// Returns the index of the leader, as reported by any live machine.
    fn leader(&self) -> anyhow::Result<usize> {
        let mut leader = None;
        wait_until("a leader is elected", || {
            let reported: Vec<String> = self
                .alive()
                .filter_map(|machine| machine.get("/v2/leader").ok().filter(|(status, _)| *status == 200))
                .map(|(_, url)| url)
                .collect();
            leader = self.all.iter().position(|machine| {
                machine.is_started() && reported.iter().any(|url| *url == format!("http://{}", machine.peer))
            });
            leader.is_some()
        })?;
        leader.context("no leader was found")
    }

    /// Checks that every live machine rejects writes with an error, and still serves reads.
    fn assert_writes_rejected(&self) -> anyhow::Result<()> {
        for machine in self.alive() {
            let mut last = String::new();
            wait_until(&format!("{} rejects writes", machine.name), || {
                let response = machine.put("/refused", "x");
                last = format!("{response:?}");
                matches!(&response, Ok((500, body)) if body.contains("\"errorCode\":300"))
            })
            .with_context(|| last)?;
            wait_until(
                &format!("{} reports no leader", machine.name),
                || matches!(&machine.get("/v2/leader"), Ok((500, body)) if body.contains("\"errorCode\":301")),
            )?;
            if let Some((key, value)) = self.acknowledged.iter().next() {
                ensure!(machine.has_value(key, value), "{} does not serve a read of {key}", machine.name);
            }
        }
        Ok(())
    }

    /// Checks that every acknowledged write is on every machine.
    fn check_acknowledged_writes(&self) -> anyhow::Result<()> {
        for machine in &self.all {
            for (key, value) in &self.acknowledged {
                wait_until(&format!("{} has {key}", machine.name), || machine.has_value(key, value))?;
            }
        }
        Ok(())
    }
}

/// Follows the last section of the guide: with (n-1)/2 machines dead the cluster stays available, and with
/// one more it rejects writes but loses nothing.
pub fn tolerated_failures(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    for size in &tools.sizes {
        let start = Instant::now();
        let dir = scratch.join(format!("of-{size}"));
        std::fs::create_dir_all(&dir)?;
        let machines = (1..=*size).map(|n| Machine::new(&tools.binary, &dir, &format!("machine{n}")));
        let mut machines = Etcd2Cluster::start(machines.collect())?;
        machines.write_several()?;
        for _ in 0..(size - 1) / 2 {
            // Kill the leader, so that each failure also forces an election.
            let victim = machines.leader()?;
            machines.all[victim].kill();
            machines
                .write_several()
                .with_context(|| format!("{size} machines, with the maximum tolerated number dead"))?;
        }
        let one_more = machines.leader()?;
        machines.all[one_more].kill();
        machines
            .assert_writes_rejected()
            .with_context(|| format!("{size} machines, with one more dead than tolerated"))?;
        machines.restart_dead()?;
        machines.write_several().with_context(|| format!("{size} machines, all restarted"))?;
        machines.check_acknowledged_writes()?;
        println!(
            "         {size} machines: {} dead, then {}; {} writes acknowledged, none lost ({:.1} s)",
            (size - 1) / 2,
            size.div_ceil(2),
            machines.acknowledged.len(),
            start.elapsed().as_secs_f64()
        );
    }
    Ok(())
}

const SLOW_BY: Duration = Duration::from_millis(500);
const MEASURED_WRITES: usize = 100;
/// Enough writes that the backlog for four slow machines would grow very large if it were unbounded.
const BULK_WRITES: usize = 600;
const BULK_BYTES: usize = 8 * 1024;
const MEMORY_GROWTH_KIB_MAX: u64 = 256 * 1024;

/// Runs nine machines, four of them slow. The cluster must proceed at the speed of the fastest five.
pub fn slow_minority(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    const SIZE: usize = 9;
    const SLOW: usize = 4;
    let mut proxies = Vec::new();
    let mut all = Vec::new();
    for number in 1..=SIZE {
        let mut machine = Machine::new(&tools.binary, scratch, &format!("machine{number}"));
        if number > SIZE - SLOW {
            let proxy = DelayProxy::start(&machine.peer_listen)?;
            machine.peer.clone_from(&proxy.addr);
            proxies.push(proxy);
        }
        all.push(machine);
    }
    let mut machines = Etcd2Cluster::start(all)?;
    machines.write()?;
    let leader = machines.leader()?;
    ensure!(
        leader < SIZE - SLOW,
        "the leader {} is one of the machines to be slowed",
        machines.all[leader].name
    );
    let before = median_write_latency(&machines.all[leader], "before")?;
    let memory_before = machines.all[leader].process().memory_kib()?;
    proxies.iter().for_each(|proxy| proxy.set_delay(SLOW_BY));
    let during = median_write_latency(&machines.all[leader], "during")?;
    // Waiting for a slow machine would take at least its delay.
    ensure!(
        during < SLOW_BY,
        "a write takes {during:?} while other machines are delayed by {SLOW_BY:?}, and {before:?} otherwise"
    );
    let value = "x".repeat(BULK_BYTES);
    for number in 0..BULK_WRITES {
        let (status, body) = machines.all[leader].put(&format!("/bulk/{}", number % 50), &value)?;
        ensure!(matches!(status, 200 | 201), "bulk write {number}: {status} {body}");
    }
    let memory = machines.all[leader].process().memory_kib()?;
    ensure!(
        memory < memory_before + MEMORY_GROWTH_KIB_MAX,
        "the leader's memory grew from {memory_before} to {memory} KiB while others were slow"
    );
    ensure!(machines.leader()? == leader, "leadership moved because of slow machines");
    proxies.iter().for_each(|proxy| proxy.set_delay(Duration::ZERO));
    machines.write()?;
    machines.check_acknowledged_writes()?;
    println!(
        "         median write {before:.1?}, with 4 of 9 slowed by 500 ms {during:.1?}; the leader's memory {} MiB, then {} MiB",
        memory_before / 1024,
        memory / 1024
    );
    Ok(())
}

fn median_write_latency(leader: &Machine, prefix: &str) -> anyhow::Result<Duration> {
    let mut latencies = Vec::with_capacity(MEASURED_WRITES);
    for number in 0..MEASURED_WRITES {
        let start = Instant::now();
        let (status, body) = leader.put(&format!("/{prefix}/{number}"), "x")?;
        ensure!(matches!(status, 200 | 201), "write {number} {prefix}: {status} {body}");
        latencies.push(start.elapsed());
    }
    latencies.sort_unstable();
    Ok(latencies[MEASURED_WRITES / 2])
}
