//! The chaos test injects seeded random faults into real processes while third-party clients run workloads,
//! and then checks the clients' histories.
//!
//! Usage: `quorate-interop chaos --binary quorate --dir scratch --go PATH [--etcdctl PATH] [--python PATH]
//! [--faketime LIBRARY] [--other-binary PATH] [--seconds N] [--seed N] [--members N] [--network
//! auto|namespaces|proxies] [--access open|secured]`. With `secured`, all ports require TLS with client
//! certificates, and authentication is enabled.
//!
//! The seed determines the faults but not the timing of threads and packets, so a repeated run is similar but
//! not identical. If the run finds a violation, it exits with status 1 and keeps the data and logs.

mod clients;
mod clock;
mod disk;
mod faults;
mod namespaces;
mod network;
mod proxies;
mod rng;

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, bail, ensure};
use quorate_interop::{Ca, Cluster, http_get_within};

use crate::tools::{ClientCredentials, Tools};
use clients::ChaosClients;
use clock::Clocks;
use disk::{FreezableDisk, SmallDisk};
use faults::{ChaosEnvironment, Fault};
use namespaces::Namespaces;
use network::Network;
use proxies::Proxies;
use rng::ChaosRng;

/// The time within which each member should serve again after the faults have ended, on a host that is not
/// overloaded. A slower recovery is reported but is not a violation.
const RECOVERY_TARGET: Duration = Duration::from_secs(30);
/// The time after which a member that still does not serve is a violation, however slow the host is.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// The time that the other members need to detect that a member has failed.
const FAILURE_DETECTION_TIME: Duration = Duration::from_millis(2500);

/// The options of a chaos run.
#[derive(Debug)]
pub struct Options {
    pub tools: Tools,
    pub dir: PathBuf,
    pub seconds: u64,
    pub seed: Option<u64>,
    pub members: Option<usize>,
    /// `auto`, `namespaces` or `proxies`. The internal value `inside` means that the process is already in
    /// its own namespace.
    pub network: String,
    /// Whether the members require client certificates and authentication.
    pub secured: bool,
}

/// Runs the chaos test. Returns false if it found a violation.
pub fn run(options: &Options) -> anyhow::Result<bool> {
    ensure!(
        options.tools.go.is_some(),
        "--go is required, because the Go client records the history that is checked"
    );
    ensure!(
        options.members.is_none_or(|members| (3..=9).contains(&members)),
        "--members must be between 3 and 9"
    );
    let proxies = match options.network.as_str() {
        "inside" => false,
        "proxies" => true,
        network @ ("auto" | "namespaces") => match namespaces::unshare() {
            // This does not return on success.
            Some(unshare) => return Err(reexec_in_namespace(&unshare).into()),
            None if network == "auto" => {
                println!("skipped  namespaces: not permitted on this system; using proxies instead");
                true
            }
            None => {
                bail!(
                    "network namespaces are unavailable: they require unshare, nsenter, ip and \
                     sufficient privileges"
                )
            }
        },
        other => bail!("unknown value {other} for --network; use auto, namespaces or proxies"),
    };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(1, |now| now.as_nanos());
    let seed = options
        .seed
        .unwrap_or_else(|| u64::try_from(now % 1_000_000_007).expect("the remainder fits in a u64"));
    let scratch = options.dir.join("chaos");
    if scratch.exists() {
        std::fs::remove_dir_all(&scratch).context("cannot remove the directory of a previous run")?;
    }
    std::fs::create_dir_all(&scratch)?;
    let mut rng = ChaosRng::new(seed);
    let size = options.members.unwrap_or(if rng.chance(1, 4) { 5 } else { 3 });
    let network = if proxies {
        Network::Proxies(Proxies::new(size)?)
    } else {
        Network::Namespaces(Namespaces::new(size)?)
    };
    let access = if options.secured { "TLS and authentication" } else { "no TLS or authentication" };
    println!("chaos: seed {seed}, {size} members, {}, {access}, {} s", network.name(), options.seconds);
    let ca = options.secured.then(|| Ca::new(&scratch, "ca"));
    let mut tools = options.tools.clone();
    tools.credentials = ca.as_ref().map(|ca| ClientCredentials::new(ca, &scratch));
    let mut chaos = ChaosRun::new(&tools, ca.as_ref(), network, size, &scratch)?;
    chaos.seconds = options.seconds;
    chaos.run(&mut rng)?;
    let clean = chaos.report();
    drop(chaos);
    if clean {
        std::fs::remove_dir_all(&scratch).context("cannot remove the run's directory")?;
    } else {
        println!("data and logs: {}", scratch.display());
    }
    Ok(clean)
}

/// Re-executes this program under `unshare`. Returns only on failure.
fn reexec_in_namespace(unshare: &[&str]) -> std::io::Error {
    let mut command = Command::new(unshare[0]);
    command.args(&unshare[1..]);
    let program = std::env::current_exe().unwrap_or_else(|_| "quorate-interop".into());
    command.arg(program).args(std::env::args_os().skip(1)).args(["--network", "inside"]).exec()
}

/// The state of a chaos run.
struct ChaosRun<'a> {
    seconds: u64,
    environment: ChaosEnvironment<'a>,
    clients: Option<ChaosClients>,
    faults: BTreeMap<&'static str, usize>,
    violations: Vec<String>,
    slowest_recovery: Duration,
    /// The number of recoveries that took longer than [`RECOVERY_TARGET`].
    late_recoveries: usize,
}

impl<'a> ChaosRun<'a> {
    fn new(
        tools: &'a Tools,
        ca: Option<&Ca>,
        network: Network,
        size: usize,
        scratch: &Path,
    ) -> anyhow::Result<Self> {
        let placements = network.placements(scratch, size);
        let disk_of =
            |index: usize| placements[index].data_dir.parent().expect("the data directory has a parent");
        let (mut small_disk, mut freezable_disk) = (None, None);
        if matches!(network, Network::Namespaces(_)) {
            small_disk = available_or_skip("disk full", SmallDisk::mount(disk_of(size - 1)));
            freezable_disk = available_or_skip(
                "disk frozen",
                FreezableDisk::mount(&scratch.join("disk"), disk_of(size - 2)),
            );
        } else {
            println!("skipped  disk full, disk frozen: they require a private mount namespace");
        }
        // Every reconnecting client authenticates again. Make that cheap, because its cost is not under test.
        let mut cluster = Cluster::configure_at(&tools.binary, scratch, &placements, &["--bcrypt-cost=4"])?;
        if let Some(ca) = ca {
            cluster.secure_with_plaintext_monitoring(ca, scratch);
        }
        if let Some(other) = &tools.other_binary {
            // Start with a mixed cluster, so that each binary has to read the other's data from the first
            // swap on.
            cluster.members.iter_mut().step_by(2).for_each(|member| member.binary.clone_from(other));
        }
        let clocks = match &tools.faketime {
            Some(library) => Some(Clocks::new(library, scratch, &mut cluster.members)?),
            None => {
                println!("skipped  wall clock jumps: libfaketime is not available");
                None
            }
        };
        for (fault_name, is_available) in [
            ("links slow", network.supports_slow_links()),
            ("member replaced", tools.etcdctl.is_some()),
            ("binary swapped", tools.other_binary.is_some()),
        ] {
            if !is_available {
                println!("skipped  {fault_name}");
            }
        }
        let mut environment =
            ChaosEnvironment { tools, cluster, network, small_disk, freezable_disk, clocks, leader: 0 };
        environment.start_all()?;
        if ca.is_some() {
            tools
                .go(&["users", "-endpoints", &environment.cluster.endpoints()])
                .context("cannot enable authentication")?;
        }
        let clients = ChaosClients::start(tools, scratch, &environment.cluster)?;
        Ok(Self {
            seconds: 0,
            environment,
            clients: Some(clients),
            faults: BTreeMap::new(),
            violations: Vec::new(),
            slowest_recovery: Duration::ZERO,
            late_recoveries: 0,
        })
    }

    /// Injects faults until the time has elapsed or a violation occurs, then collects the results of the
    /// clients' checks.
    fn run(&mut self, rng: &mut ChaosRng) -> anyhow::Result<()> {
        let begin = Instant::now();
        let end = begin + Duration::from_secs(self.seconds);
        if let Err(error) = self.wait_for_recovery(begin) {
            self.violations.push(format!("before any fault: {error:#}"));
        }
        while Instant::now() < end && self.violations.is_empty() {
            let faults = self.environment.pick_faults(rng)?;
            let duration = Duration::from_millis(if rng.chance(1, 4) {
                rng.between(2500, 7000)
            } else {
                rng.between(50, 2500)
            });
            let descriptions: Vec<String> = faults.iter().map(|fault| format!("{fault:?}")).collect();
            println!(
                "{:>7.1} s  {} for {duration:?}",
                begin.elapsed().as_secs_f64(),
                descriptions.join(" and ")
            );
            for fault in &faults {
                *self.faults.entry(fault.name()).or_default() += 1;
            }
            if let Err(error) = self.run_faults(&faults, duration) {
                println!("violation: {error:#}");
                self.violations.push(format!("{}: {error:#}", descriptions.join(" and ")));
                self.environment.heal();
                break;
            }
            std::thread::sleep(Duration::from_millis(rng.between(100, 1500)));
        }
        let clients = self.clients.take().context("the clients are not running")?;
        self.violations.extend(clients.finish_and_check(self.environment.tools, &self.environment.cluster));
        for member in &self.environment.cluster.members {
            if let Some(line) = member.read_log().lines().find(|line| line.contains("panicked")) {
                self.violations.push(format!("{} panicked: {line}", member.name));
            }
        }
        if self.violations.is_empty()
            && let Err(error) = self.environment.cluster.terminate()
        {
            self.violations.push(format!("{error:#}"));
        }
        Ok(())
    }

    fn run_faults(&mut self, faults: &[Fault], duration: Duration) -> anyhow::Result<()> {
        faults.iter().try_for_each(|fault| self.environment.inject(fault))?;
        let before = self.clients.as_ref().context("the clients are not running")?.acknowledged_writes();
        self.environment.sustain(faults, duration)?;
        self.check_no_member_exited()?;
        if let [fault] = faults
            && duration >= FAILURE_DETECTION_TIME
            && let Some(victim) = fault.sole_victim()
        {
            self.check_others_accept_writes(victim, &before)?;
        }
        faults.iter().try_for_each(|fault| self.environment.end(fault))?;
        let ended = Instant::now();
        self.environment.start_all()?;
        self.wait_for_recovery(ended)
    }

    /// Checks that all other members keep accepting writes while one member is faulty.
    fn check_others_accept_writes(&mut self, victim: usize, before: &[u64]) -> anyhow::Result<()> {
        const POLL_INTERVAL: Duration = Duration::from_millis(20);
        let begin = Instant::now();
        while begin.elapsed() < RECOVERY_TIMEOUT {
            let now = self.clients.as_ref().context("the clients are not running")?.acknowledged_writes();
            let makes_progress = |index: usize| index == victim || now.get(index) > before.get(index);
            if (0..before.len()).all(makes_progress) {
                return Ok(());
            }
            self.check_no_member_exited()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        bail!("one of {} members is faulty, but the others do not accept writes", before.len())
    }

    /// Fails if a member has exited unexpectedly.
    fn check_no_member_exited(&mut self) -> anyhow::Result<()> {
        for member in &mut self.environment.cluster.members {
            let has_exited = member.pid().is_some() && !member.is_running();
            ensure!(!has_exited, "{} exited unexpectedly:\n{}", member.name, tail(&member.read_log()));
        }
        Ok(())
    }

    /// Waits until each member reports that it is healthy and has acknowledged a write from a client that
    /// connects only to that member.
    fn wait_for_recovery(&mut self, begin: Instant) -> anyhow::Result<()> {
        const POLL_INTERVAL: Duration = Duration::from_millis(20);
        const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
        let mut last_blocker = String::new();
        let writes_before =
            self.clients.as_ref().context("the clients are not running")?.acknowledged_writes();
        while begin.elapsed() < RECOVERY_TIMEOUT {
            self.check_no_member_exited()?;
            let clients = self.clients.as_mut().context("the clients are not running")?;
            clients.check_alive()?;
            let now = clients.acknowledged_writes();
            let blocker = self.environment.cluster.members.iter().enumerate().find_map(|(index, member)| {
                if now.get(index) <= writes_before.get(index) {
                    return Some(format!("{} does not respond to clients", member.name));
                }
                let health = http_get_within(&member.monitoring_address, "/health", PROBE_TIMEOUT);
                let healthy = matches!(&health, Ok((200, body)) if body.contains("\"health\":\"true\""));
                (!healthy).then(|| format!("{} is not healthy: {health:?}", member.name))
            });
            match blocker {
                None => {
                    let elapsed = begin.elapsed();
                    if elapsed > RECOVERY_TARGET {
                        println!("{:>9}  all members recovered after {:.1} s", "late", elapsed.as_secs_f64());
                        self.late_recoveries += 1;
                    }
                    self.slowest_recovery = self.slowest_recovery.max(elapsed);
                    return Ok(());
                }
                Some(reason) => last_blocker = reason,
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        bail!("{last_blocker}, {RECOVERY_TIMEOUT:?} after all faults had ended")
    }

    fn report(&self) -> bool {
        let total: usize = self.faults.values().sum();
        println!("faults: {total}");
        for (name, count) in &self.faults {
            println!("  {count:>5} {name}");
        }
        println!(
            "all members recovered within {:.1} s; {} recoveries took longer than {RECOVERY_TARGET:?}",
            self.slowest_recovery.as_secs_f64(),
            self.late_recoveries
        );
        for violation in &self.violations {
            println!("violation: {violation}");
        }
        println!("chaos: {total} faults, {} violations", self.violations.len());
        self.violations.is_empty()
    }
}

/// Returns an optional capability of the host. If it is unavailable, prints that the fault is skipped.
fn available_or_skip<T>(fault_name: &str, result: anyhow::Result<T>) -> Option<T> {
    result
        .inspect_err(|error| println!("skipped  {fault_name}: {}", format!("{error:#}").replace('\n', " ")))
        .ok()
}

fn tail(log: &str) -> String {
    const LINES: usize = 15;
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}

impl Drop for ChaosRun<'_> {
    fn drop(&mut self) {
        // A process that is blocked on a frozen disk cannot be killed.
        if let Some(disk) = &mut self.environment.freezable_disk {
            disk.thaw();
        }
        for member in &mut self.environment.cluster.members {
            member.kill();
        }
    }
}
