//! The optional port of the web console.
//!
//! Invariant: the console cannot be used to bypass the other ports. It exposes only their APIs, uses their
//! TLS settings, and never listens on an address from which one of them is unreachable.

use std::sync::Arc;

use quorate_member::{ListenAddress, RunningMember};
use quorate_net::listener::{ApiSet, ListenConfig, ListenPort};
use quorate_server::console::ConsoleAddress;
use quorate_server::server::{ApiBinder, StartError};
use quorate_server::validation::ValidatedConfig;

use crate::WebConsole;
use crate::mounted::{MountedConsole, forwarded_paths};

/// The number of connections reserved for the console when clients have exhausted the connection limit.
const RESERVED_CONNECTIONS: usize = 32;

/// Binds the APIs of the other ports and then the console, which is a client of them.
struct ConsoleApiBinder {
    inner: Box<dyn ApiBinder>,
    /// The APIs of the other ports.
    port_apis: Vec<ApiSet>,
    console_apis: ApiSet,
}

impl ApiBinder for ConsoleApiBinder {
    fn bind(&self, member: &RunningMember) -> Result<(), StartError> {
        self.inner.bind(member)?;
        let apis = self.port_apis.iter().flat_map(ApiSet::current).collect();
        let client_port = self.port_apis.first().cloned().unwrap_or_default();
        self.console_apis.replace(vec![Arc::new(WebConsole::new(member.handle(), apis, client_port))]);
        Ok(())
    }
}

/// Returns a binder that also serves the console on the first client port, if that is enabled.
fn mount_on_client_port(
    config: &ValidatedConfig,
    listen: &mut ListenConfig,
    inner: Box<dyn ApiBinder>,
) -> Box<dyn ApiBinder> {
    let Some(port) = listen.ports.first_mut().filter(|_| config.config.console_on_client_port) else {
        return inner;
    };
    port.hidden_paths.extend(forwarded_paths(&port.hidden_paths));
    let port_apis = port.apis.clone();
    Box::new(move |member: &RunningMember| {
        inner.bind(member)?;
        let mut apis = port_apis.current();
        let console = WebConsole::new(member.handle(), apis.clone(), ApiSet::default());
        apis.insert(0, Arc::new(MountedConsole(Arc::new(console))));
        port_apis.replace(apis);
        Ok(())
    })
}

/// Appends the console's port to `listen` if the console is enabled, and returns a binder that also serves
/// it.
pub fn add_console_port(
    config: &ValidatedConfig,
    listen: &mut ListenConfig,
    inner: Box<dyn ApiBinder>,
) -> Box<dyn ApiBinder> {
    let inner = mount_on_client_port(config, listen, inner);
    let Some(ConsoleAddress { addr, host }) = config.console.clone() else { return inner };
    // Use the TLS settings of the first port that has any. The etcd client ports come first, and they may
    // require client certificates when other ports do not.
    let tls = listen.ports.iter().find_map(|port| port.tls.clone());
    let names = config.config.clients.web.hosts.iter().cloned().chain([host]);
    let (port_apis, console_apis) =
        (listen.ports.iter().map(|port| port.apis.clone()).collect(), ApiSet::default());
    listen.ports.push(ListenPort {
        tls,
        required_hosts: Some(names.collect()),
        reserved_connections: RESERVED_CONNECTIONS,
        ..ListenPort::plain(ListenAddress::Tcp(addr), console_apis.clone())
    });
    Box::new(ConsoleApiBinder { inner, port_apis, console_apis })
}
