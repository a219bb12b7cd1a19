//! Tests of the etcd v3 API: an in-memory member behind a real port, and real clients.

mod concurrency;
mod deadlines;
mod discovery;
mod etcd3;
mod gateway;
mod hostile;
mod limits;
mod rejections;
mod restore;
mod shutdown;
mod takeover;
mod tls;
mod txns;
mod users;
mod watch_limits;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_api_etcd3::{Config, Etcd3Api};
use quorate_member::{MemoryDisk, RunningMember, start};
use quorate_net::listener::{ApiSet, ListenConfig, RunningListener, serve};
use tonic::transport::{Channel, Endpoint};

/// A single-member cluster and its client listener.
struct Cluster {
    running: Option<RunningMember>,
    listener: Option<RunningListener>,
    addr: SocketAddr,
    disk: MemoryDisk,
}

impl Cluster {
    async fn start() -> Self {
        Self::start_with(|_, _| {}).await
    }

    async fn start_with(configure: impl FnOnce(&mut Config, &mut ListenConfig)) -> Self {
        let mut api_config = Config::default();
        let apis = ApiSet::default();
        let mut listen = ListenConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], 0))], &apis);
        listen.stop_timeout = Duration::from_millis(100);
        configure(&mut api_config, &mut listen);
        let disk = MemoryDisk::new();
        let member = quorate_member::Config {
            memory_disk: Some(disk.clone()),
            reserve_bytes: 0,
            heartbeat_interval: Duration::from_millis(10),
            election_timeout: Duration::from_millis(100),
            ..quorate_member::Config::new("a")
        };
        let running = start(member).expect("the in-memory member starts");
        running.handle().read_index().await.expect("the only member elects itself");
        apis.replace(vec![Arc::new(Etcd3Api::new(running.handle(), api_config))]);
        let listener = serve(listen).expect("a port is available");
        let addr = listener.addrs()[0];
        Self { running: Some(running), listener: Some(listener), addr, disk }
    }

    async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.addr)).expect("the address is valid");
        endpoint.connect().await.expect("the port is open")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(listener) = self.listener.take() {
            listener.stop();
        }
        if let Some(running) = self.running.take() {
            running.stop();
        }
    }
}
