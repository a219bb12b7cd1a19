//! A member as etcd 0.4 starts one: it founds a cluster, joins one through whichever peer answers, or finds one through
//! a discovery service, and it is known in the tree under `/_etcd/machines`.

mod addresses;
mod beside;
mod config;
mod discovery;
mod machines;
mod ports;
mod start;

pub use addresses::AddressError;
pub use beside::{port_beside, v2_api};
pub use config::{Config, ConfigError, TlsFiles};
pub use discovery::DiscoveryError;
pub use start::{StartError, start, wipe};
