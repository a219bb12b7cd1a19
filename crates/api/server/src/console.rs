//! Validates the address of the web console. The console must not be reachable from a network that cannot
//! reach the client ports.

use std::net::SocketAddr;

use quorate_member::ListenAddress;

use crate::ports::ADMIN_PORT_SETTING;
use crate::tls::ListenAddresses;
use crate::url::Url;
use crate::validation::{ConfigError, ValidatedConfig};

const PORT_DEFAULT: &str = "2384";

/// The address on which the console listens.
#[derive(Clone, Debug)]
pub struct ConsoleAddress {
    pub addr: SocketAddr,
    /// The host as written in the configuration.
    pub host: String,
}

impl ConsoleAddress {
    /// Reads [`ServerConfig::console`](crate::config::ServerConfig::console).
    pub fn check(config: &ValidatedConfig) -> Result<Option<Self>, ConfigError> {
        let setting = config.config.console.as_str();
        let (host, port) = match setting {
            "" | "false" => return Ok(None),
            "true" => ("", PORT_DEFAULT),
            text => text.rsplit_once(':').unwrap_or(("", text)),
        };
        let host = if host.is_empty() { "127.0.0.1" } else { host };
        let address = Url::parse(&format!("http://{host}:{port}")).and_then(|url| url.listen_address());
        let Ok(ListenAddress::Tcp(addr)) = address else {
            return Err(ConfigError::ConsoleAddress(setting.to_owned()));
        };
        let covers = |other: SocketAddr| {
            addr.ip().is_loopback() || other.ip().is_unspecified() || other.ip() == addr.ip()
        };
        let is_reachable = |addresses: &ListenAddresses| {
            addresses.iter().filter_map(|(address, _)| address.addr()).any(covers)
        };
        // The console does not expose the admin port, which serves nothing that the others do not.
        let api_ports = config.config.api_ports.iter().zip(&config.listen_apis);
        let api_ports =
            api_ports.filter(|(port, _)| port.setting != ADMIN_PORT_SETTING).map(|(_, addresses)| addresses);
        let mut client_ports = api_ports.chain([&config.listen_client.addresses, &config.listen_http]);
        match client_ports.find(|addresses| !addresses.is_empty() && !is_reachable(addresses)) {
            Some(addresses) => {
                Err(ConfigError::ConsoleExposed { console: addr, clients: addresses[0].0.to_string() })
            }
            None => Ok(Some(Self { addr, host: host.to_owned() })),
        }
    }
}
