//! Tests that the health checks of all APIs report a stalled member, and that they recover with it.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate::api::{Api, ApiHandler, Body, RequestBody, ResponseFuture, ShutdownSignal};
use quorate::{ApiPort, Server, colonies, etcd2, eventstore};
use quorate_api_balsa::BalsaApi;
use quorate_api_etcd3::server::with_default_options;
use quorate_interop::{http_get, http_get_within};
use quorate_member::{Component, MemoryDisk};
use quorate_net::listener::{ApiSet, ListenConfig, serve};
use quorate_server::config::ServerConfig;

/// A saturated machine delays the watchdog up to tenfold.
const STALL_DEADLINE: Duration = Duration::from_secs(180);
const ANY_PORT: [&str; 1] = ["http://127.0.0.1:0"];

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + STALL_DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn get(addr: SocketAddr, path: &str) -> (u16, String) {
    http_get(&addr.to_string(), path).expect("the member responds")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_api_reports_a_hung_disk() {
    let (disk, mut base) = (MemoryDisk::new(), ServerConfig::new("m"));
    (base.member.data_dir, base.member.memory_disk, base.member.reserve_bytes) =
        (None, Some(disk.clone()), 0);
    let colonies = colonies::Settings {
        api_host: "127.0.0.1".to_owned(),
        api_port: 0,
        ..colonies::Settings::new("", "")
    };
    let balsa =
        ApiPort::new("balsa", ANY_PORT, |handle, _| BalsaApi::new(handle.clone(), Default::default()));
    let config = with_default_options(base)
        .listen_client_urls(ANY_PORT)
        .listen_peer_urls(ANY_PORT)
        .api_port(balsa)
        .api_port(etcd2::extra_port("m", ANY_PORT))
        .api_port(eventstore::port(ANY_PORT, Vec::new(), None))
        .api_port(colonies.port());
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    let (handle, etcd) = (server.handle(), server.client_addrs()[0]);
    let checks = [
        (etcd, "/readyz"),
        (etcd, "/health"),
        (server.api_addrs("balsa")[0], "/readyz"),
        (server.api_addrs("listen-etcd2-urls")[0], "/health"),
        (server.api_addrs("eventstore-port")[0], "/health/live"),
    ];

    let hanging = disk.block_syncs("store-");
    let checkpoint = tokio::spawn({
        let handle = handle.clone();
        async move { handle.checkpoint().await }
    });
    wait_until("the stall is detected", || handle.check_progress().is_err());
    for (addr, path) in checks {
        let (status, body) = get(addr, path);
        assert!(status == 503 && body.contains("a disk write for the store"), "{path}: {status} {body}");
    }
    assert_eq!(get(server.api_addrs("port")[0], "/health").0, 503);
    assert_eq!(get(etcd, "/livez").0, 200);
    assert_eq!(get(etcd, "/health?serializable=true").0, 200);
    assert!(get(etcd, "/metrics").1.contains("quorate_stalled{component=\"store_write\"} 1"));

    drop(hanging);
    let _ = checkpoint.await;
    wait_until("all checks pass", || checks.iter().all(|(addr, path)| get(*addr, path).0 < 300));
    server.shutdown().await;
}

/// An API whose requests block their network thread while the lock is held.
#[derive(Clone, Default)]
struct BlockingApi(Arc<Mutex<()>>);

impl Api for BlockingApi {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for BlockingApi {
    fn handles_path(&self, _: &str) -> bool {
        true
    }

    fn call(&self, _: hyper::Request<RequestBody>) -> ResponseFuture {
        drop(self.0.lock());
        Box::pin(std::future::ready(hyper::Response::new(Body::empty())))
    }
}

#[test]
fn new_connections_learn_why_the_only_network_thread_does_not_respond() {
    let (api, config) = (BlockingApi::default(), quorate_member::Config::new("m"));
    let mut listen = ListenConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], 0))], &ApiSet::of(api.clone()));
    (listen.net_threads, listen.event_loops) = (1, config.event_loops.clone());
    let member = quorate_member::start(config).expect("the member starts");
    let listener = serve(listen).expect("a port is available");
    let addr = listener.addrs()[0];

    let hanging = api.0.lock().expect("the lock is free");
    wait_until("the stall is detected", || {
        let _ = http_get_within(&addr.to_string(), "/", Duration::from_secs(1));
        member.handle().check_progress().is_err_and(|stall| stall.components.contains(&Component::Network))
    });
    let (status, body) = get(addr, "/readyz");
    assert!(status == 503 && body.contains("a network thread"), "{status} {body}");

    drop(hanging);
    wait_until("the member recovers", || member.handle().check_progress().is_ok());
    assert_eq!(get(addr, "/readyz").0, 200);
}
