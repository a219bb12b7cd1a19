//! Starts a member the way etcd 0.4 does. The member bootstraps a cluster, joins one through any peer that
//! responds, or finds one through a discovery service. It is then listed in the key tree under
//! `/_etcd/machines`.

mod addresses;
mod config;
mod discovery;
mod extra_port;
mod machines;
mod ports;
mod start;

pub use addresses::AddressError;
pub use config::{Config, ConfigError, MachineOptions, TlsFiles};
pub use discovery::DiscoveryError;
pub use extra_port::{api_port, extra_port, v2_api};
pub use start::{StartError, start, start_machine, wipe};
