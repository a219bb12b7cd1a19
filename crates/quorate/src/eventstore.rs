//! An Event Store node: a member that serves the Event Store and KurrentDB API on its HTTP ports.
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
//! A node is named after the address at which the other nodes reach it. In a cluster of several nodes, a node
//! without data joins the existing cluster, or waits until a majority of the nodes have discovered each other
//! and then bootstraps a new one.

use crate::Server;
use crate::server::SHARED_APIS;

pub use quorate_api_eventstore::server::{
    Certificates, ClientOptions, GossipError, GossipSeeds, KeepAlive, NetworkAddress, PlaintextPorts,
    Settings, StartError, port,
};
pub use quorate_api_eventstore::{InitialAccounts, NodeAddress, ProjectionsConfig, ScavengeConfig, VERSION};
pub use quorate_server::tls::FilePassword;

/// Starts a node: discovers its cluster if it has no data, opens its data and binds its ports.
///
/// Returns before a leader is known. Discovery waits indefinitely for the other nodes; drop the future to
/// cancel it.
///
/// # Errors
/// Returns a [`StartError`] if the settings are invalid, discovery or the join fails, the data directory
/// cannot be used, or a port cannot be bound. Fix the cause named in the message and call it again.
pub async fn start(settings: &Settings) -> Result<Server, StartError> {
    quorate_api_eventstore::server::start(settings, SHARED_APIS).await.map(Server)
}
