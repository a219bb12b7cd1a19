//! A member as etcd 0.4 starts one: it founds a cluster, joins one through whichever peer answers, or finds one through
//! a discovery service, and it is known in the tree under `/_etcd/machines`.

mod addresses;
mod beside;
mod config;
mod discovery;
mod machines;
mod marker;
mod ports;
mod server;

pub use addresses::AddressError;
pub use beside::port_beside;
pub use config::{Config, ConfigError, TlsFiles};
pub use discovery::DiscoveryError;
pub(crate) use marker::replace as replace_file;
pub use marker::{Marker, MarkerError};
pub use quorate_api_etcd2::peer::ClusterSettings;
pub use quorate_http::WebError;
pub(crate) use server::PROTOCOL;
pub use server::{StartError, start, wipe};
