//! Black-box tests of the back ends. Set `QUORATE_TEST_ENDPOINTS` (comma-separated endpoints) to use an
//! external cluster instead of an in-process member. Both Quorate and etcd must pass.

mod cluster;
mod conformance;
mod memory;
mod switching;

use quorate::{Config, Server};
use quorate_client::Client;
use quorate_snet_storage::Cluster;

/// Starts an in-process member with in-memory storage on free ports.
async fn member() -> Server {
    let config = Config::new("alone")
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"]);
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    server
}

/// Returns a storage in the cluster under test, a namespace unique to the test, and the in-process member,
/// which must live as long as the test.
async fn cluster(test: &str) -> (Cluster, String, Option<Server>) {
    let unique = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .expect("the clock is after 1970")
        .as_nanos();
    let namespace = format!("{test}/{unique}");
    if let Ok(endpoints) = std::env::var("QUORATE_TEST_ENDPOINTS") {
        let client = Client::new(endpoints.split(',')).expect("the endpoints are valid");
        return (Cluster::new(client), namespace, None);
    }
    let server = member().await;
    let client = Client::new([server.client_addrs()[0].to_string()]).expect("the endpoint is valid");
    (Cluster::new(client), namespace, Some(server))
}
