//! Many clients call every API of real processes at once, with extreme values. This finds what the
//! single-threaded simulator cannot: deadlocks, and panics that depend on an interleaving.
//!
//! The seed determines each client's calls, but not how the clients interleave. Set `QUORATE_CALLS_SEED` and
//! `QUORATE_CALLS_SECONDS` to search further.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_call_scripts::{Endpoints, SCRIPTS, Script, Session, with_extreme_values};
use quorate_interop::{Process, WAIT_MAX, free_ports};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::{binary, scratch};

const CLIENTS: u64 = 12;
/// The clients share a few namespaces, so that they read what others are changing and removing.
const SHARED_NAMESPACES: u64 = 3;
/// The time after which a random call is abandoned. It may be a long poll that rightly never ends.
const RANDOM_CALL_TIMEOUT: Duration = Duration::from_secs(1);

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("the variable is a number"))
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be created")
}

fn local(port: u16) -> Option<SocketAddr> {
    Some(SocketAddr::from(([127, 0, 0, 1], port)))
}

/// A three-member `dev` cluster, and an Event Store node for the TCP protocol, which `dev` does not serve.
struct Servers {
    processes: [Process; 2],
    /// The ports of each `dev` member, together with the node's TCP port.
    members: Vec<Endpoints>,
}

impl Servers {
    fn start(dir: &Path) -> Self {
        let (base, node) = (free_ports(26), free_ports(3));
        let lines = [
            format!("dev --port-base {base} --data-dir dev --log-level info"),
            format!(
                "eventstore --insecure --db node --int-ip 127.0.0.1 --ext-ip 127.0.0.1 --ext-tcp-port {node} \
                 --ext-http-port {} --int-tcp-port {}",
                node + 1,
                node + 2
            ),
        ];
        let mut processes = lines.map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            let mut command = Command::new(binary());
            command.args(&words).current_dir(dir).env_clear();
            Process::start(&mut command, &dir.join(format!("{}.log", words[0]))).expect("the process starts")
        });
        for process in &mut processes {
            process.wait_for_output("ready to serve client requests").expect("the process becomes ready");
        }
        let variables = std::fs::read_to_string(dir.join("dev/colonies.env")).expect("dev writes its keys");
        let key = variables.lines().find_map(|line| line.strip_prefix("export COLONIES_SERVER_PRVKEY="));
        let member = |first_port: u16| Endpoints {
            etcd3: local(first_port),
            etcd2: local(first_port + 2),
            colonies: local(first_port + 3),
            colonies_server_key: key.expect("the file has the server's key").trim_matches('"').to_owned(),
            eventstore: local(first_port + 4),
            eventstore_tcp: local(node),
        };
        Self { processes, members: [base, base + 10, base + 20].map(member).into() }
    }

    fn assert_no_panic(&self, replay: &str) {
        for output in self.processes.iter().map(Process::output) {
            if let Some(offset) = output.find("panicked") {
                let excerpt: Vec<&str> = output[offset..].lines().take(20).collect();
                panic!("a server {}\n{replay}", excerpt.join("\n"));
            }
        }
    }
}

fn call_at_random(members: &[Endpoints], mut rng: SmallRng, end: Instant) {
    let runtime = runtime();
    while Instant::now() < end {
        let script = SCRIPTS.choose(&mut rng).expect("there are scripts");
        let script = with_extreme_values(script.text, &mut rng);
        let member = members.choose(&mut rng).expect("there are members");
        let namespace = rng.random_range(0..SHARED_NAMESPACES);
        runtime.block_on(
            Session::new(member, namespace).run_past_errors(script.as_bytes(), RANDOM_CALL_TIMEOUT),
        );
    }
}

/// Runs a script until all of its calls succeed. A call may fail during an election, so each attempt takes a
/// namespace of its own, starting at `namespace`.
fn run_until_success(member: &Endpoints, script: &Script, mut namespace: u64) -> anyhow::Result<()> {
    let (runtime, deadline) = (runtime(), Instant::now() + WAIT_MAX);
    loop {
        match runtime.block_on(Session::new(member, namespace).run(script.text.as_bytes(), WAIT_MAX / 5)) {
            Err(error) if Instant::now() < deadline => eprintln!("retrying {}: {error:#}", script.name),
            result => return result,
        }
        namespace += 1;
        std::thread::sleep(Duration::from_millis(500));
    }
}

#[test]
fn every_member_responds_and_stops_after_concurrent_random_calls() {
    let (seed, seconds) = (setting("QUORATE_CALLS_SEED", 0), setting("QUORATE_CALLS_SECONDS", 10));
    let replay = format!(
        "replay: QUORATE_CALLS_SEED={seed} QUORATE_CALLS_SECONDS={seconds} cargo test -p quorate-cli --test it random_calls"
    );
    let (_guard, dir) = scratch();
    let mut servers = Servers::start(&dir);
    let end = Instant::now() + Duration::from_secs(seconds);
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (members, rng) = (&servers.members, SmallRng::seed_from_u64(seed * CLIENTS + client));
            scope.spawn(move || call_at_random(members, rng, end));
        }
    });
    servers.assert_no_panic(&replay);

    let mut namespace = 0;
    for (number, member) in servers.members.iter().enumerate() {
        for script in SCRIPTS {
            namespace += 1 << 16;
            if let Err(error) = run_until_success(member, script, namespace) {
                servers.assert_no_panic(&replay);
                panic!("member {number} fails the script {}: {error:#}\n{replay}", script.name);
            }
        }
    }
    for process in &mut servers.processes {
        process.signal("TERM").expect("the signal is sent");
        let status = process.wait(WAIT_MAX).expect("SIGTERM ends the process");
        assert!(status.success(), "{status}\n{}\n{replay}", process.output());
    }
    servers.assert_no_panic(&replay);
}
