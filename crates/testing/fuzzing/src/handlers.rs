//! Fuzz targets for Colonies and Event Store requests. An input is a script of calls (see
//! `quorate_call_scripts`) that runs against in-memory servers, so it reaches the handlers and the models.
//!
//! A target fails if a server thread panics, or if a server no longer accepts a write afterwards. Starting a
//! server for each input would be too slow, so inputs share the servers and each has its own namespace.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, Once, PoisonError};
use std::time::Duration;

use quorate::{Config, Server, colonies, eventstore};
use quorate_call_scripts::{Endpoints, SCRIPTS, Session};
use quorate_colonies_wire::PrivateKey;
use tokio::runtime::Runtime;

use crate::FuzzOutcome;

/// The number of inputs after which the servers are replaced, which bounds their memory use.
const INPUTS_PER_START: u64 = 500;
/// The timeout for calls that must succeed.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(120);
/// The time after which a call of a mutated script is abandoned. It may be a subscription that never ends.
const MUTATED_CALL_TIMEOUT: Duration = Duration::from_millis(200);
const COLONIES_SERVER_KEY: &str = "0101010101010101010101010101010101010101010101010101010101010101";

static SERVERS: Mutex<Option<Servers>> = Mutex::new(None);
static SERVER_PANICS: AtomicUsize = AtomicUsize::new(0);

/// Runs a script of Colonies requests: signed payloads, raw envelopes and WebSocket subscriptions.
pub fn colonies_request(input: &[u8]) -> FuzzOutcome {
    run_script(input)
}

/// Runs a script of Event Store gRPC calls.
pub fn eventstore_grpc(input: &[u8]) -> FuzzOutcome {
    run_script(input)
}

/// Runs a script of AtomPub and other Event Store HTTP requests.
pub fn eventstore_atom(input: &[u8]) -> FuzzOutcome {
    run_script(input)
}

/// Runs a script of packages in Event Store's TCP protocol.
pub fn eventstore_tcp(input: &[u8]) -> FuzzOutcome {
    run_script(input)
}

pub fn colonies_seeds() -> Vec<(String, Vec<u8>)> {
    scripts_with_prefix("colonies/")
}

pub fn grpc_seeds() -> Vec<(String, Vec<u8>)> {
    scripts_with_prefix("eventstore/grpc-")
}

pub fn atom_seeds() -> Vec<(String, Vec<u8>)> {
    scripts_with_prefix("eventstore/atom-")
}

pub fn tcp_seeds() -> Vec<(String, Vec<u8>)> {
    scripts_with_prefix("eventstore/tcp-")
}

fn scripts_with_prefix(prefix: &str) -> Vec<(String, Vec<u8>)> {
    let named = SCRIPTS.iter().filter_map(|script| Some((script.name.strip_prefix(prefix)?, script.text)));
    named.map(|(name, text)| (name.to_owned(), text.into())).collect()
}

fn run_script(input: &[u8]) -> FuzzOutcome {
    // A failed input leaves the slot empty, so that the next one starts new servers.
    let mut slot = SERVERS.lock().unwrap_or_else(PoisonError::into_inner);
    let is_built_in = SCRIPTS.iter().any(|script| script.text.as_bytes() == input);
    // A mutated script may change what all namespaces share, such as the server's owner.
    let is_reusable =
        |servers: &Servers| servers.inputs < INPUTS_PER_START && (!is_built_in || servers.is_clean);
    let mut servers = slot.take().filter(is_reusable).unwrap_or_else(Servers::start);
    servers.inputs += 1;
    servers.is_clean &= is_built_in;

    let panics_before = SERVER_PANICS.load(Ordering::Relaxed);
    let session = Session::new(&servers.endpoints, servers.inputs);
    let succeeded = servers.runtime.block_on(async {
        let succeeded = if is_built_in {
            session.run(input, LIVENESS_TIMEOUT).await.inspect_err(|error| eprintln!("{error:#}")).is_ok()
        } else {
            session.run_past_errors(input, MUTATED_CALL_TIMEOUT).await
        };
        for server in &servers.members {
            let put = async { server.client().put("probe", "").await };
            let response = tokio::time::timeout(LIVENESS_TIMEOUT, put).await;
            response.expect("the server responds").expect("the server accepts a write");
        }
        succeeded
    });
    assert_eq!(SERVER_PANICS.load(Ordering::Relaxed), panics_before, "a server thread panicked");
    *slot = Some(servers);
    FuzzOutcome::accepted_if(succeeded)
}

/// A Colonies server and an Event Store node, and the runtime of their client.
struct Servers {
    /// Dropped first, because the servers wait for the connections that its tasks hold.
    runtime: Runtime,
    members: [Server; 2],
    endpoints: Endpoints,
    inputs: u64,
    /// Whether only built-in scripts have run.
    is_clean: bool,
}

impl Servers {
    fn start() -> Self {
        count_server_panics();
        // The corpus test limits the allocations of the calling thread, and a server's buffers are not caused
        // by the input.
        let starting = std::thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("a runtime can be created");
            let node = runtime.block_on(start_eventstore());
            let members = [runtime.block_on(start_colonies()), node.server];
            let first = |addrs: &[SocketAddr]| Some(*addrs.first().expect("the port is bound"));
            let endpoints = Endpoints {
                colonies: first(members[0].api_addrs("port")),
                colonies_server_key: COLONIES_SERVER_KEY.to_owned(),
                eventstore: first(members[1].client_addrs()),
                eventstore_tcp: Some(node.tcp_addr),
                ..Endpoints::default()
            };
            Self { runtime, members, endpoints, inputs: 0, is_clean: true }
        });
        starting.join().expect("the servers start")
    }
}

async fn start_colonies() -> Server {
    let config = Config::new("colonies")
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"])
        .api_port(colonies::Settings { api_port: 0, ..colonies::Settings::new("", "") }.port());
    let server = Server::start(config).expect("the Colonies server starts");
    server.ready().await.expect("the Colonies server becomes ready");
    let owner: PrivateKey = COLONIES_SERVER_KEY.parse().expect("the key is valid");
    let ownership = colonies::ClusterSettings {
        server_id: Some(hex::encode(owner.identity())),
        ..colonies::ClusterSettings::default()
    };
    colonies::bootstrap_cluster(&server, &ownership).await.expect("the owner is recorded");
    server
}

struct EventStoreNode {
    server: Server,
    tcp_addr: SocketAddr,
}

async fn start_eventstore() -> EventStoreNode {
    // A node does not report its TCP port, so the port is chosen here, and another process may take it first.
    let mut attempts_left = 10;
    loop {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let tcp_addr = free.expect("a port is free");
        let settings = eventstore::Settings {
            http_port: 0,
            peer_port: 0,
            tcp_port: Some(tcp_addr.port()),
            ..eventstore::Settings::in_memory()
        };
        match eventstore::start(&settings).await {
            Ok(server) => {
                server.ready().await.expect("the Event Store node becomes ready");
                return EventStoreNode { server, tcp_addr };
            }
            Err(error) => assert!(attempts_left > 0, "the Event Store node does not start: {error}"),
        }
        attempts_left -= 1;
    }
}

/// Counts the panics of server threads. A panic in a handler only closes its connection, which a mutated
/// script does not notice.
fn count_server_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if std::thread::current().name().is_some_and(|name| name.starts_with("quorate-")) {
                SERVER_PANICS.fetch_add(1, Ordering::Relaxed);
            }
            previous(info);
        }));
    });
}
