//! Validates the address of the web console. The console must not be reachable from a network that cannot reach the client ports.

use std::net::SocketAddr;

use quorate_member::ListenAddress;

use crate::plan::{ConfigError, Plan};
use crate::tls::Places;
use crate::url::Url;

const PORT_DEFAULT: &str = "2384";

/// Where the console is listened on.
#[derive(Clone, Debug)]
pub struct ConsoleAddress {
    pub addr: SocketAddr,
    /// As it was given.
    pub host: String,
}

impl ConsoleAddress {
    /// Reads [`ServerConfig::console`](crate::config::ServerConfig::console).
    pub fn check(plan: &Plan) -> Result<Option<Self>, ConfigError> {
        let given = plan.config.console.as_str();
        let (host, port) = match given {
            "" | "false" => return Ok(None),
            "true" => ("", PORT_DEFAULT),
            text => text.rsplit_once(':').unwrap_or(("", text)),
        };
        let host = if host.is_empty() { "127.0.0.1" } else { host };
        let place = Url::parse(&format!("http://{host}:{port}")).and_then(|url| url.place());
        let Ok(ListenAddress::Tcp(addr)) = place else { return Err(ConfigError::ConsoleAddress(given.to_owned())) };
        let covers = |other: SocketAddr| {
            addr.ip().is_loopback() || other.ip().is_unspecified() || other.ip() == addr.ip()
        };
        let is_reached = |places: &Places| places.iter().filter_map(|(place, _)| place.addr()).any(covers);
        let mut all = plan.listen_faces.iter().chain([&plan.listen_client.places, &plan.listen_http]);
        match all.find(|places| !places.is_empty() && !is_reached(places)) {
            Some(places) => {
                Err(ConfigError::ConsoleExposed { console: addr, clients: places[0].0.to_string() })
            }
            None => Ok(Some(Self { addr, host: host.to_owned() })),
        }
    }
}
