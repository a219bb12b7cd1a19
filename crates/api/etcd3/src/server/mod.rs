//! Configures and starts a member that serves the etcd v3 API on its client ports, as `quorate server` does.

mod config;
mod plan;
mod ports;

use quorate_server::marker::Marker;
use quorate_server::plan::{ConfigError, first_fault};
use quorate_server::server::{Composition, Server, SharedApis, StartError};
use quorate_server::tls;
use quorate_server::traces::Exporter;

use self::ports::etcd_ports;
use crate::migrate::take_over;

pub use self::config::{ClientLimits, Config, with_default_options};
pub use self::plan::Plan;
pub use self::ports::{ClientPortApis, MakeBalsaApi, MakeV2Api, default_apis};

/// Validates the configuration, opens the data directory, binds the ports and starts the member. Returns before a leader is elected.
pub fn start(config: &Config, shared: SharedApis, others: ClientPortApis) -> Result<Server, StartError> {
    let missing = |setting, feature| ConfigError::MissingFeature { setting, feature };
    first_fault([
        (config.enable_v2 && others.v2.is_none(), missing("enable-v2", "etcd2")),
        (config.balsa_prefix.is_some() && others.balsa.is_none(), missing("balsa", "balsa")),
    ])?;
    let plan = config.check()?;
    let client_tls = tls::client(&plan.server).map_err(ConfigError::from)?;
    let peer_tls = tls::peers(&plan.server).map_err(ConfigError::from)?;
    let member = plan.server.member(peer_tls);
    // A folder that another command's member marked as its own is not this one's to open.
    if let Some(folder) = &member.data_dir
        && let Some(Marker { protocol: found, .. }) = Marker::read(folder)?
    {
        return Err(StartError::OtherProtocol { folder: folder.display().to_string(), found });
    }
    take_over(&plan).map_err(|error| StartError::Etcd(error.into()))?;
    let exporter = Exporter::of(&plan.server)?;
    let traces = exporter.as_ref().map(Exporter::traces);
    let (listen, shows) =
        etcd_ports(&plan, client_tls.as_ref(), traces, others).map_err(ConfigError::from)?;
    Server::compose(Composition { plan: plan.server, member, listen, shows, exporter, shared })
}
