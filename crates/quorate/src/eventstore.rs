//! A node for clients of Event Store and KurrentDB: a member with that system's interface on its HTTP ports.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::eventstore::{self, Settings};
//!
//! let settings = Settings { http_port: 0, peer_port: 0, ..Settings::in_memory() };
//! let node = eventstore::start(&settings).await?;
//! node.ready().await?;
//! println!("esdb://{}?tls=false", node.client_addrs()[0]);
//! # node.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! Nodes have no names of their own: a node is called by the address at which the others find it. Where there are to be several, a
//! node without data waits until a majority found each other, or joins the cluster that is there.

use crate::Server;
use crate::server::SHARED_APIS;

pub use quorate_api_eventstore::server::{
    Certificates, GossipError, NetworkAddress, GossipSeeds, Settings, StartError, port,
};
pub use quorate_api_eventstore::{InitialAccounts, NodeAddress, ProjectionsConfig, VERSION};

/// Starts a node: finds its cluster where it has no data, opens its data, binds its ports. Returns before a leader is known. Whoever
/// does not want to wait for the other nodes any more drops the future.
pub async fn start(settings: &Settings) -> Result<Server, StartError> {
    quorate_api_eventstore::server::start(settings, SHARED_APIS).await.map(Server)
}
