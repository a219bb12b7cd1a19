//! A running member together with its client ports and APIs.
//!
//! `quorate server`, `quorate balsa` and `quorate etcd2` run the same server, assembled from different
//! [`ServerParts`].
//!
//! Invariants:
//! - This module never exits the process, installs a logger or touches global state.
//! - Two servers in one process are independent of each other.
//! - After [`Server::shutdown`], the server has no threads, sockets or open files left.
//! - A member that is merged into another cluster keeps its ports (see the `supervisor` module).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::AdminPorts;
use quorate_admin::audit::AuditLog;
use quorate_admin::certificates::CertificateExpiryCollector;
use quorate_ids::{ClusterId, MemberId};
use quorate_member::{ListenAddress, MemberHandle, RunningMember, ShutdownDrain, with_current_subscriber};
use quorate_net::listener::{self, Api, ApiSet, ListenConfig, ListenError, LocalPort, RunningListener};

use crate::authentication::AuthenticationGate;
use crate::config::ServerConfig;
use crate::data_dir::DataDirError;
use crate::marker::MarkerError;
use crate::ports::{
    ADMIN_PORT_SETTING, ApiPort, BoundAddrs, add_api_ports, add_metrics_ports, listen_config,
};
pub use crate::supervisor::HandleSource;
use crate::supervisor::{MemberSupervisor, ServingConfig};
use crate::tls;
use crate::traces::TraceExporter;
use crate::validation::{ConfigError, ValidatedConfig};

/// The delay between readiness checks while there is no leader.
const READY_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why a server failed to start. Nothing is left running after such an error.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The marker file that records which subcommand owns the data directory cannot be used.
    #[error(transparent)]
    Marker(#[from] MarkerError),
    /// The data directory belongs to another `quorate` subcommand. Choose a different directory.
    #[error(
        "data-dir: the directory {dir} belongs to 'quorate {protocol}', not to 'quorate server'; choose \
         another directory"
    )]
    OtherProtocol { dir: String, protocol: String },
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The data directory belongs to an etcd, and its keys could not be imported.
    #[error(transparent)]
    Etcd(Box<dyn std::error::Error + Send + Sync>),
    /// The member failed to start, for example because its data cannot be opened.
    #[error(transparent)]
    Member(#[from] quorate_member::StartError),
    /// A client port cannot be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The operating system could not start a background thread.
    #[error("cannot start a background thread: {0}")]
    Thread(std::io::Error),
    /// The member stopped during startup.
    #[error("the member stopped before it was registered in its cluster: {reason}")]
    Stopped { reason: String },
}

/// Attaches a server's ports to its member, and owns any background work that belongs to the APIs. When the
/// server stops, the binder is dropped before the member.
pub trait ApiBinder: Send + Sync + 'static {
    /// Makes all ports serve `member`. Called before the ports are opened, and again after the member is
    /// merged into another cluster.
    fn bind(&self, member: &RunningMember) -> Result<(), StartError>;
}

impl<F: Fn(&RunningMember) -> Result<(), StartError> + Send + Sync + 'static> ApiBinder for F {
    fn bind(&self, member: &RunningMember) -> Result<(), StartError> {
        self(member)
    }
}

/// Creates the APIs for clients in the same process.
pub type MakeInProcessApis = fn(&MemberHandle, &ValidatedConfig) -> Vec<Arc<dyn Api>>;
/// Appends the console's port to a listener configuration, and wraps the API binder so that it also binds the
/// console.
pub type AddConsole = fn(&ValidatedConfig, &mut ListenConfig, Box<dyn ApiBinder>) -> Box<dyn ApiBinder>;

/// APIs that a server of any protocol may also offer. The `quorate` crate supplies those that are compiled
/// in, so that API crates do not depend on each other.
#[derive(Clone, Copy)]
pub struct SharedApis {
    pub in_process: Option<MakeInProcessApis>,
    pub console: Option<AddConsole>,
}

impl SharedApis {
    /// Returns the APIs for clients in the same process.
    #[must_use]
    pub fn in_process_apis(self, handle: &MemberHandle, validated: &ValidatedConfig) -> Vec<Arc<dyn Api>> {
        self.in_process.map_or_else(Vec::new, |make| make(handle, validated))
    }
}

/// The parts from which a server is assembled.
pub struct ServerParts {
    pub validated: ValidatedConfig,
    pub member: quorate_member::Config,
    /// The listener configuration. Its ports hold the [`ApiSet`] that `api_binder` fills
    /// in.
    pub listen: ListenConfig,
    pub api_binder: Box<dyn ApiBinder>,
    /// The exporter for the traces that the APIs record.
    pub exporter: Option<TraceExporter>,
    pub shared: SharedApis,
}

/// The error returned when the member has stopped on its own.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the member stopped: {reason}")]
pub struct MemberStopped {
    /// A human-readable explanation.
    pub reason: String,
    /// Whether the member was deliberately removed from its cluster, which is not a failure.
    pub removed: bool,
}

/// A running member. If it is dropped without [`Server::shutdown`], it stops immediately and does not
/// transfer leadership.
pub struct Server {
    name: String,
    advertise_client_urls: Vec<String>,
    addrs: BoundAddrs,
    console_url: Option<String>,
    peers: Vec<ListenAddress>,
    gate: Option<AuthenticationGate>,
    // Field order matters on drop: the ports must close before the member stops.
    serving: RunningListener,
    audit: AuditLogCloser,
    supervisor: MemberSupervisor,
    exporter: Option<TraceExporter>,
}

/// Writes the last audit records when it is dropped.
struct AuditLogCloser(Arc<AuditLog>);

impl Drop for AuditLogCloser {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Attaches the audit log to the listener, and returns the ports on which to install the admin API.
fn admin_ports(validated: &ValidatedConfig, listen: &mut ListenConfig) -> AdminPorts {
    let (config, audit) = (&validated.config, Arc::clone(&validated.audit));
    listen.audit = Some(audit.clone());
    let has_other_apis = config.api_ports.iter().any(|port| port.setting != ADMIN_PORT_SETTING);
    let mut admin = config.admin.clone();
    admin.requires_auth |= config.authentication.is_some();
    AdminPorts::new(listen, admin, audit, &config.client_tls, has_other_apis)
}

impl Server {
    /// Starts a member whose client ports serve the API of `port`. The addresses and TLS settings of those
    /// ports are the ones in `config`.
    pub fn start_with_api(
        config: &ServerConfig,
        port: ApiPort,
        shared: SharedApis,
    ) -> Result<Self, StartError> {
        let validated = config.check()?;
        let client_tls = tls::client_acceptor(&validated).map_err(ConfigError::from)?;
        let member = validated.member_config(tls::peer_tls(&validated).map_err(ConfigError::from)?);
        let (clients, local) = (ApiSet::default(), ApiSet::default());
        let mut listen = listen_config(&validated, client_tls.as_ref(), &clients);
        listen.local = local.clone();
        let api_config = validated.clone();
        let api_binder = Box::new(move |member: &RunningMember| {
            clients.replace(vec![port.api(&member.handle(), &api_config)]);
            local.replace(shared.in_process_apis(&member.handle(), &api_config));
            Ok(())
        });
        let exporter = TraceExporter::from_config(&validated)?;
        Self::compose(ServerParts { validated, member, listen, api_binder, exporter, shared })
    }

    /// Starts the member, binds the APIs to it, opens the ports and starts the supervisor.
    pub fn compose(parts: ServerParts) -> Result<Self, StartError> {
        let ServerParts { validated, member, mut listen, api_binder, exporter, shared } = parts;
        let api_binder = add_metrics_ports(&validated, &mut listen, api_binder)?;
        let api_binder = add_api_ports(&validated, &mut listen, api_binder)?;
        let api_binder = match shared.console {
            Some(add) => add(&validated, &mut listen, api_binder),
            None if validated.console.is_none() => api_binder,
            None => return Err(ConfigError::MissingFeature { setting: "console", feature: "console" }.into()),
        };
        let (gate, api_binder) = match validated.config.authentication.clone() {
            Some(settings) => {
                let gate = AuthenticationGate::default();
                (Some(gate.clone()), gate.guard(settings, &listen, api_binder))
            }
            None => (None, api_binder),
        };
        let client_acceptors = listen.ports.iter().filter_map(|port| port.tls.clone()).collect();
        let expiries = CertificateExpiryCollector::new(client_acceptors, member.peer_tls.acceptor.clone());
        let admin = admin_ports(&validated, &mut listen);
        let api_binder = Box::new(move |member: &RunningMember| {
            expiries.register(&member.handle());
            api_binder.bind(member).map(|()| admin.serve(&member.handle()))
        });
        listen.traces = exporter.as_ref().map(TraceExporter::traces);
        let scheme =
            if listen.ports.last().is_some_and(|port| port.tls.is_some()) { "https" } else { "http" };
        listen.event_loops = member.event_loops.clone();
        let member = quorate_member::start(member)?;
        api_binder.bind(&member)?;
        let serving = listener::serve(listen)?;
        let console = validated.console.as_ref().and(serving.listen_addresses().last());
        let console_url = console.map(|address| format!("{scheme}://{address}/"));
        console_url.iter().for_each(|url| tracing::info!("serving the web console at {url}"));
        let advertise_client_urls = match &validated.advertise_client {
            Some(urls) => urls.iter().map(ToString::to_string).collect(),
            None => tls::urls(serving.listen_addresses(), &validated.listen_client.addresses),
        };
        let name = validated.config.member.name.clone();
        let (addrs, peers) = (
            BoundAddrs::new(&validated, serving.listen_addresses()),
            member.peer_listen_addresses().to_vec(),
        );
        let serving_config = ServingConfig {
            api_binder,
            name: name.clone(),
            advertise_client_urls: advertise_client_urls.clone(),
        };
        let supervisor = MemberSupervisor::start(member, serving_config).map_err(StartError::Thread)?;
        Ok(Self {
            name,
            advertise_client_urls,
            addrs,
            console_url,
            peers,
            gate,
            serving,
            audit: AuditLogCloser(validated.audit),
            supervisor,
            exporter,
        })
    }

    /// Waits until this member can serve requests: a leader is known, the member has applied every previously
    /// acknowledged write, and its name and client URLs are published.
    ///
    /// There is no timeout. The call requires a tokio runtime with the timer enabled.
    ///
    /// # Errors
    /// Returns [`MemberStopped`] if the member stops first. It will not recover; fix the cause and start a
    /// new server.
    pub async fn ready(&self) -> Result<(), MemberStopped> {
        let stop_reason = self.supervisor.stop_reason();
        loop {
            let handle = self.supervisor.handle();
            let published = async {
                handle.read_index().await?;
                handle.publish(&self.name, &self.advertise_client_urls).await
            };
            match published.await {
                Ok(()) if self.gate.as_ref().is_none_or(AuthenticationGate::is_open) => return Ok(()),
                _ if stop_reason.borrow().is_some() => return Err(self.stopped().await),
                // There is no leader yet, the leader changed, the member is being merged, or authentication
                // is not enabled yet. Publishing is idempotent, so retry.
                _ => tokio::time::sleep(READY_RETRY_INTERVAL).await,
            }
        }
    }

    /// Waits until the member permanently stops on its own, and returns the reason. A merge into another
    /// cluster does not count as stopping.
    pub async fn stopped(&self) -> MemberStopped {
        let threads_exited = || MemberStopped { reason: "its threads exited".to_owned(), removed: false };
        match self.supervisor.stop_reason().wait_for(Option::is_some).await {
            Ok(stop_reason) => stop_reason.clone().unwrap_or_else(threads_exited),
            Err(_) => threads_exited(),
        }
    }

    /// Waits until this member next becomes the leader. If it is already the leader, it must first lose
    /// leadership. Never returns after the server has stopped.
    pub async fn became_leader(&self) {
        let mut is_leader = self.supervisor.handle().watch_leadership();
        if is_leader.wait_for(|is_leader| !is_leader).await.is_err()
            || is_leader.wait_for(|is_leader| *is_leader).await.is_err()
        {
            std::future::pending().await
        }
    }

    /// Returns the addresses that listen for clients, with the actual ports if port 0 was configured.
    #[must_use]
    pub fn client_addrs(&self) -> &[SocketAddr] {
        &self.addrs.clients
    }

    /// Returns the addresses that serve only metrics and health checks, with the actual ports if port 0 was
    /// configured.
    #[must_use]
    pub fn metrics_addrs(&self) -> &[SocketAddr] {
        &self.addrs.metrics
    }

    /// Returns the addresses of the [`ApiPort`] with the given setting name, with the
    /// actual ports if port 0 was configured. The result is empty if there is no such port.
    #[must_use]
    pub fn api_addrs(&self, setting: &str) -> &[SocketAddr] {
        self.addrs.api_ports.iter().find(|(name, _)| *name == setting).map_or(&[], |(_, addrs)| addrs)
    }

    /// Returns the URL of the web console, if it is enabled. See
    /// [`ServerConfig::console`](crate::config::ServerConfig::console).
    #[must_use]
    pub fn console_url(&self) -> Option<&str> {
        self.console_url.as_deref()
    }

    /// Returns the addresses that listen for other members, including Unix sockets, with the actual ports if
    /// port 0 was configured.
    #[must_use]
    pub fn peer_listen_addresses(&self) -> &[ListenAddress] {
        &self.peers
    }

    /// Returns the TCP addresses that listen for other members.
    #[must_use]
    pub fn peer_addrs(&self) -> Vec<SocketAddr> {
        self.peers.iter().filter_map(ListenAddress::addr).collect()
    }

    /// Returns this member's ID.
    #[must_use]
    pub fn member_id(&self) -> MemberId {
        self.supervisor.handle().identity().member
    }

    /// Returns the ID of this member's cluster.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.supervisor.handle().identity().cluster
    }

    /// Returns the member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the port through which clients in the same process connect without a socket.
    #[must_use]
    pub fn local_port(&self) -> LocalPort {
        self.serving.local()
    }

    /// Returns the handle through which APIs use the member, for applications that implement their own
    /// protocol. To read and write keys, use [`Server::local_port`]. The handle changes when the member is
    /// merged into another cluster.
    #[must_use]
    pub fn handle(&self) -> MemberHandle {
        self.supervisor.handle()
    }

    /// Returns a source of the current handle, for tasks that outlive a restart in another cluster.
    #[must_use]
    pub fn handle_source(&self) -> HandleSource {
        self.supervisor.handle_source()
    }

    /// Shuts down gracefully: transfers leadership if this member is the leader and another member can take
    /// over, lets in-flight requests finish, and closes ports and files.
    ///
    /// Shutdown takes bounded time with or without a quorum. If there is no leader, it does not wait for
    /// requests that need one.
    pub async fn shutdown(self) {
        let (done, finished) = tokio::sync::oneshot::channel();
        let stop = move || {
            let Self { serving, audit, supervisor, exporter, .. } = self;
            let member = supervisor.release();
            let mut drain = member.as_ref().map(|member| member.handle().shutdown_drain());
            serving.stop_with(|| drain.iter_mut().for_each(ShutdownDrain::poll));
            if let Some(member) = member {
                member.stop();
            }
            drop((audit, exporter));
            let _ = done.send(());
        };
        // Stopping joins threads, so it runs on its own thread to avoid blocking the host's runtime.
        match std::thread::Builder::new().name("quorate-stop".to_owned()).spawn(with_current_subscriber(stop))
        {
            Ok(_) => {
                let _ = finished.await;
            }
            // The closure was dropped and the server with it, so the server has stopped, although not
            // gracefully.
            Err(error) => tracing::error!(%error, "cannot start the shutdown thread"),
        }
    }
}
