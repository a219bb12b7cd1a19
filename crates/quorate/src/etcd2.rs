//! Starts a member the way etcd 0.4 does. The member bootstraps a cluster, joins one through any peer that
//! responds, or finds one through a discovery service. It is then listed in the key tree under
//! `/_etcd/machines`.

use crate::Server;
use crate::server::SHARED_APIS;

pub use quorate_api_etcd2::peer::ClusterSettings;
pub use quorate_api_etcd2::server::{
    AddressError, Config, ConfigError, DiscoveryError, StartError, TlsFiles, extra_port, wipe,
};

/// Starts a machine: validates the configuration, finds its cluster, opens its data and binds its ports.
///
/// On its first start, the call blocks until the cluster lists the machine. If the machine has data, it
/// returns before a leader is known.
///
/// # Errors
/// - [`StartError::CannotConnect`], [`StartError::Discovery`]: the cluster could not be reached. Check the
///   peers or the discovery URL and retry.
/// - Any other error: fix the setting, directory or port named in the message and call it again.
pub fn start(config: &Config) -> Result<Server, StartError> {
    quorate_api_etcd2::server::start(config, SHARED_APIS).map(Server)
}
