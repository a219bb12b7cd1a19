//! Configures and starts a member that serves the etcd v3 API on its client ports, as `quorate server` does.

mod config;
mod ports;
mod validation;

use quorate_server::marker::ProtocolMarker;
use quorate_server::server::{Server, ServerParts, SharedApis, StartError};
use quorate_server::tls;
use quorate_server::traces::TraceExporter;
use quorate_server::validation::{ConfigError, first_error};

use self::ports::etcd_ports;
use crate::migrate::take_over;

pub use self::config::{ClientLimits, Config, ConfigParts, into_parts, with_default_options};
pub use self::ports::{ClientPortApis, MakeBalsaApi, MakeV2Api, default_apis};
pub use self::validation::ValidatedConfig;

/// Validates the configuration, opens the data directory, binds the ports and starts the member. Returns
/// before a leader is elected.
pub fn start(
    config: &Config,
    shared: SharedApis,
    client_port_apis: ClientPortApis,
) -> Result<Server, StartError> {
    let missing = |setting, feature| ConfigError::MissingFeature { setting, feature };
    first_error([
        (config.enable_v2 && client_port_apis.v2.is_none(), missing("enable-v2", "etcd2")),
        (config.balsa_prefix.is_some() && client_port_apis.balsa.is_none(), missing("balsa", "balsa")),
    ])?;
    let mut validated = config.check()?;
    validated.server.config.admin.bcrypt_cost = config.clients.bcrypt_cost;
    let client_tls = tls::client_acceptor(&validated.server).map_err(ConfigError::from)?;
    let peer_tls = tls::peer_tls(&validated.server).map_err(ConfigError::from)?;
    let member = validated.server.member_config(peer_tls);
    // Do not open a directory that another `quorate` subcommand has marked as its own.
    if let Some(dir) = &member.data_dir
        && let Some(ProtocolMarker { protocol, .. }) = ProtocolMarker::read(dir)?
    {
        return Err(StartError::OtherProtocol { dir: dir.display().to_string(), protocol });
    }
    take_over(&validated).map_err(|error| StartError::Etcd(error.into()))?;
    let exporter = TraceExporter::from_config(&validated.server)?;
    let traces = exporter.as_ref().map(TraceExporter::traces);
    let (listen, api_binder) = etcd_ports(&validated, client_tls.as_ref(), traces, client_port_apis);
    Server::compose(ServerParts { validated: validated.server, member, listen, api_binder, exporter, shared })
}
