//! A member as etcd 0.4 starts one: it founds a cluster, joins one through whichever peer answers, or finds one through
//! a discovery service, and it is known in the tree under `/_etcd/machines`.

use crate::Server;
use crate::server::SHARED_APIS;

pub use quorate_api_etcd2::peer::ClusterSettings;
pub use quorate_api_etcd2::server::{
    AddressError, Config, ConfigError, DiscoveryError, StartError, TlsFiles, extra_port, wipe,
};

/// Starts a machine: checks its settings, finds its cluster, opens its data, binds its ports. A machine that starts for the
/// first time blocks until its cluster knows it; with data it returns before a leader is known.
pub fn start(config: &Config) -> Result<Server, StartError> {
    quorate_api_etcd2::server::start(config, SHARED_APIS).map(Server)
}
