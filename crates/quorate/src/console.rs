//! The port of the console, which any server may have.
//!
//! Invariant: it is no way around the other ports. It shows their faces alone, has their TLS, and is not listened on where one
//! of them can't be reached.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_api_console::{Console, Hosts};
use quorate_member::{Place, Running};
use quorate_net::listener::{Faces, ListenConfig, ListenPort};

use crate::plan::{ConfigError, Plan};
use crate::server::{Shows, StartError};
use crate::tls::Places;
use crate::url::Url;

const PORT_DEFAULT: &str = "2384";
/// Connections that it may have when clients fill the member.
const RESERVE: usize = 32;

/// Where the console is listened on.
#[derive(Clone, Debug)]
pub(crate) struct ConsoleAddress {
    pub addr: SocketAddr,
    /// As it was given.
    host: String,
}

impl ConsoleAddress {
    /// Reads [`Config::console`](crate::Config::console).
    pub fn check(plan: &Plan) -> Result<Option<Self>, ConfigError> {
        let given = plan.config.console.as_str();
        let (host, port) = match given {
            "" | "false" => return Ok(None),
            "true" => ("", PORT_DEFAULT),
            text => text.rsplit_once(':').unwrap_or(("", text)),
        };
        let host = if host.is_empty() { "127.0.0.1" } else { host };
        let place = Url::parse(&format!("http://{host}:{port}")).and_then(|url| url.place());
        let Ok(Place::Tcp(addr)) = place else { return Err(ConfigError::ConsoleAddress(given.to_owned())) };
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

struct WithConsole {
    others: Box<dyn Shows>,
    /// What the other ports show.
    shown: Vec<Faces>,
    own: Faces,
    hosts: Hosts,
}

impl Shows for WithConsole {
    fn show(&self, member: &Running) -> Result<(), StartError> {
        self.others.show(member)?;
        let faces = self.shown.iter().flat_map(Faces::current).collect();
        self.own.replace(vec![Arc::new(Console::new(member.handle(), self.hosts.clone(), faces))]);
        Ok(())
    }
}

/// Adds the console's port as the last one, if there is to be one.
pub(crate) fn add(plan: &Plan, listen: &mut ListenConfig, others: Box<dyn Shows>) -> Box<dyn Shows> {
    let Some(ConsoleAddress { addr, host }) = plan.console.clone() else { return others };
    // Those for etcd's clients come first: they may demand certificates where another does not.
    let tls = listen.ports.iter().find_map(|port| port.tls.clone());
    let names = plan.config.clients.web.hosts.iter().cloned().chain([host]);
    let hosts = if tls.is_some() { Hosts::Certified } else { Hosts::Named(names.collect()) };
    let (shown, own) = (listen.ports.iter().map(|port| port.faces.clone()).collect(), Faces::default());
    listen.ports.push(ListenPort {
        tls,
        reserve: RESERVE,
        ..ListenPort::plain(Place::Tcp(addr), own.clone())
    });
    Box::new(WithConsole { others, shown, own, hosts })
}
