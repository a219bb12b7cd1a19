//! What the admin API needs to know about the mode in which its member runs.

use std::collections::BTreeMap;

use quorate_admin_wire::Mode;
use quorate_net::passwords::COST_DEFAULT;

/// The settings of the admin API.
#[derive(Clone, Debug)]
pub struct AdminConfig {
    pub mode: Mode,
    /// Whether requests need credentials even while authentication has not been enabled in the cluster yet.
    /// Authentication then cannot be disabled.
    pub requires_auth: bool,
    /// Whether clients on this host need no credentials on a port of etcd 0.4. Set it only if they can also
    /// change the cluster through the peer port.
    pub trusts_local_clients: bool,
    /// The bcrypt cost of the passwords that are set through this API.
    pub bcrypt_cost: u32,
    /// The ports of each Colonies server, by name, for the start command of a new one.
    pub colonies_ports: BTreeMap<String, ColoniesPorts>,
}

/// The ports of a Colonies server that the member list does not contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ColoniesPorts {
    pub relay: u16,
    pub api: u16,
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self {
            mode: Mode::Server,
            requires_auth: false,
            trusts_local_clients: false,
            bcrypt_cost: COST_DEFAULT,
            colonies_ports: BTreeMap::new(),
        }
    }
}
