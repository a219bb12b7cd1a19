//! Quorate: a Raft-replicated store that existing clients talk to unchanged, and that a Rust program can
//! embed.
//!
//! [`Server`] runs a member inside your program. It validates the configuration, opens the data directory,
//! binds the ports, and does its work on a bounded number of its own threads. It never runs on your program's
//! async runtime and never exits the process. Several members can run in one process.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::client::{Keys, RangeOptions, WatchOptions};
//!
//! let config = quorate::Config::new("m1")
//!     .memory_only()
//!     .listen_client_urls(["http://127.0.0.1:0"])
//!     .listen_peer_urls(["http://127.0.0.1:0"]);
//! let server = quorate::Server::start(config)?;
//! server.ready().await?;
//!
//! let client = server.client();
//! let mut watch = client.watch(Keys::prefix("color/"), WatchOptions::new()).await?;
//! client.put("color/sky", "blue").await?;
//! let seen = watch.next().await.expect("the watch is active")?;
//! assert_eq!(seen.events[0].kv.value, "blue");
//! let all = client.range(Keys::prefix("color/"), RangeOptions::new()).await?;
//! assert_eq!(all.count, 1);
//! server.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! [`Server::client`] returns an in-process client that needs no socket. [`Client::new`] connects over the
//! network to Quorate or any other server that implements the etcd v3 API. It fails over to another member
//! when the current one fails, and its watches resume there without missing events.
//!
//! `examples/embedded.rs` and `examples/three_members.rs` are complete programs.
//!
//! # Cargo features
//!
//! Each API is a feature. Only `etcd3` is enabled by default. Every member stores the data of all APIs,
//! whichever features it has.
//!
//! | feature | adds |
//! |---|---|
//! | `etcd3` | the etcd v3 API: `Config`, `Server::start`, `Server::client`, and the modules `client` and `discovery` |
//! | `etcd2` | the etcd v2 API: the module `etcd2`, and support for `Config::enable_v2` |
//! | `balsa` | the balsa API: the module `balsa`, and support for `Config::balsa`; implies `etcd3` |
//! | `colonies` | the Colonies API: the module `colonies`; implies `etcd3` |
//! | `eventstore` | the Event Store and KurrentDB API: the module `eventstore` |
//! | `console` | the web console, for a server of any API |
//! | `snet` | the storage and the embedded server of snet-daemon: the modules `storage` and `snet`; implies `etcd3` |

#![forbid(unsafe_code)]
#![warn(missing_docs, clippy::missing_errors_doc)]

pub mod api;
#[cfg(feature = "balsa")]
pub mod balsa;
#[cfg(feature = "colonies")]
pub mod colonies;
#[cfg(feature = "etcd3")]
pub mod discovery;
#[cfg(feature = "etcd2")]
pub mod etcd2;
#[cfg(feature = "eventstore")]
pub mod eventstore;
mod server;
#[cfg(feature = "snet")]
pub mod snet;

#[cfg(feature = "etcd3")]
pub use quorate_api_etcd3::server::{ClientLimits, Config, ValidatedConfig};
#[cfg(feature = "etcd3")]
pub use quorate_api_etcd3::{AutoCompaction, JwtAlgorithm, JwtSettings};
/// The client library: requests, watches, leases, locks and elections.
#[cfg(feature = "etcd3")]
pub use quorate_client as client;
#[cfg(feature = "etcd3")]
pub use quorate_client::Client;
pub use quorate_ids::{ClusterId, MemberId};
pub use quorate_member::{InitialState, JoinConfig, ListenAddress, MemberHandle};
pub use quorate_net::listener::WebRules;
pub use quorate_replica::RequestError;
pub use quorate_replica::joining::{AdmittedMember, JoinError, JoinPolicy, JoinRejection};
pub use quorate_server::data_dir::DataDirError;
pub use quorate_server::initial_cluster::{ClusterError, InitialMember};
pub use quorate_server::marker::MarkerError;
pub use quorate_server::ports::ApiPort;
pub use quorate_server::server::{MemberStopped, StartError};
pub use quorate_server::traces::TraceSettings;
pub use quorate_server::url::{Url, UrlError};
pub use quorate_server::validation::ConfigError;
#[cfg(feature = "snet")]
pub use quorate_snet_storage as storage;
pub use quorate_tls::{TlsError, TlsSettings, TlsVersion, TlsVersionRange as TlsVersions};
pub use server::Server;
// The `quorate` binary assembles servers from its own configuration.
#[cfg(feature = "etcd3")]
#[doc(hidden)]
pub use server::SHARED_APIS;
