//! A running member with its client ports: the composition of the member and the faces.
//!
//! `quorate server`, `quorate balsa` and `quorate etcd2` are the same server, put together from different values: see
//! [`Composition`].
//!
//! Invariants: nothing here ends the process, installs a logger or touches anything global; two servers in one process
//! know nothing of each other; after [`Server::shutdown`], no thread, socket or file of the server is left. A member that
//! is joined to another cluster goes on there behind the same ports (see the module `keeper`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::certificates::CertificateExpiryCollector;
use quorate_ids::{ClusterId, MemberId};
use quorate_member::{MemberHandle, ShutdownDrain, ListenAddress, RunningMember, with_current_subscriber};
use quorate_net::listener::{self, Api, ListenConfig, ListenError, LocalPort, RunningListener};

use crate::data_dir::DataDirError;
use crate::keeper::{Keeper, Serves};
use crate::marker::MarkerError;
use crate::plan::{ConfigError, Plan};
use crate::ports::Addrs;
use crate::tls;
use crate::traces::Exporter;

/// Between two looks for a leader, while there is none.
const READY_RETRY: Duration = Duration::from_millis(50);

/// Why a server did not start. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Marker(#[from] MarkerError),
    #[error(
        "data-dir: the folder {folder} is of 'quorate {found}', not of 'quorate server': name another one"
    )]
    OtherProtocol { folder: String, found: String },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The data directory belongs to an etcd, and its keys could not be imported.
    #[error(transparent)]
    Etcd(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Member(#[from] quorate_member::StartError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("can't start a thread beside the member: {0}")]
    Thread(std::io::Error),
    #[error("the member stopped before its cluster knew it: {reason}")]
    Stopped { reason: String },
}

/// What the ports of a server show of its member, and what goes on beside them. Dropped when the server stops, before its
/// member.
pub trait Shows: Send + Sync + 'static {
    /// From now on all ports show this member. Called before the ports are opened, and again when the member has moved to
    /// another cluster.
    fn show(&self, member: &RunningMember) -> Result<(), StartError>;
}

impl<F: Fn(&RunningMember) -> Result<(), StartError> + Send + Sync + 'static> Shows for F {
    fn show(&self, member: &RunningMember) -> Result<(), StartError> {
        self(member)
    }
}

/// Creates the APIs for clients in the same process.
pub type MakeInProcessApis = fn(&MemberHandle, &Plan) -> Vec<Arc<dyn Api>>;
/// Appends the port of the console to a listener, and wraps the handlers of the other ports.
pub type AddConsole = fn(&Plan, &mut ListenConfig, Box<dyn Shows>) -> Box<dyn Shows>;

/// APIs that a server of any protocol may also offer. The `quorate` crate supplies those that are compiled in, so that API crates do
/// not depend on each other.
#[derive(Clone, Copy)]
pub struct SharedApis {
    pub in_process: Option<MakeInProcessApis>,
    pub console: Option<AddConsole>,
}

impl SharedApis {
    /// Returns the APIs for clients in the same process.
    #[must_use]
    pub fn in_process_apis(self, handle: &MemberHandle, plan: &Plan) -> Vec<Arc<dyn Api>> {
        self.in_process.map_or_else(Vec::new, |make| make(handle, plan))
    }
}

/// What a server is put together from.
pub struct Composition {
    pub plan: Plan,
    pub member: quorate_member::Config,
    /// Its ports have the [`Faces`](listener::Faces) that `shows` fills.
    pub listen: ListenConfig,
    pub shows: Box<dyn Shows>,
    /// Sends what faces trace.
    pub exporter: Option<Exporter>,
    pub shared: SharedApis,
}

/// The member stopped by itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the member stopped: {reason}")]
pub struct MemberStopped {
    pub reason: String,
    /// It was removed from its cluster, as somebody asked: no failure.
    pub removed: bool,
}

/// A running member. Dropped without [`Server::shutdown`], it stops at once and hands leadership to nobody.
pub struct Server {
    name: String,
    advertise_client_urls: Vec<String>,
    addrs: Addrs,
    console_url: Option<String>,
    peers: Vec<ListenAddress>,
    // The order matters where the server is dropped: first the ports, then the member.
    serving: RunningListener,
    keeper: Keeper,
    exporter: Option<Exporter>,
}

impl Server {
    /// Starts the member, shows it, opens the ports, and keeps all of it going.
    pub fn compose(composition: Composition) -> Result<Self, StartError> {
        let Composition { plan, member, mut listen, shows, exporter, shared } = composition;
        let shows = match shared.console {
            Some(add) => add(&plan, &mut listen, shows),
            None if plan.console.is_none() => shows,
            None => return Err(ConfigError::MissingFeature { setting: "console", feature: "console" }.into()),
        };
        let of_clients = listen.ports.iter().filter_map(|port| port.tls.clone()).collect();
        let expiries = CertificateExpiryCollector::new(of_clients, member.peer_tls.acceptor.clone());
        let shows = Box::new(move |member: &RunningMember| {
            expiries.register(&member.handle());
            shows.show(member)
        });
        listen.traces = exporter.as_ref().map(Exporter::traces);
        let scheme =
            if listen.ports.last().is_some_and(|port| port.tls.is_some()) { "https" } else { "http" };
        let member = quorate_member::start(member)?;
        shows.show(&member)?;
        let serving = listener::serve(listen)?;
        let console = plan.console.as_ref().and(serving.listen_addresses().last());
        let console_url = console.map(|place| format!("{scheme}://{place}/"));
        console_url.iter().for_each(|url| tracing::info!("the console is at {url}"));
        let advertise_client_urls = match &plan.advertise_client {
            Some(urls) => urls.iter().map(ToString::to_string).collect(),
            None => tls::urls(serving.listen_addresses(), &plan.listen_client.places),
        };
        let name = plan.config.member.name.clone();
        let (addrs, peers) = (Addrs::new(&plan, serving.listen_addresses()), member.peer_listen_addresses().to_vec());
        let serves =
            Serves { shows, name: name.clone(), advertise_client_urls: advertise_client_urls.clone() };
        let keeper = Keeper::start(member, serves).map_err(StartError::Thread)?;
        Ok(Self { name, advertise_client_urls, addrs, console_url, peers, serving, keeper, exporter })
    }

    /// Waits until this member serves: a leader is known, this member has applied all that was acknowledged before,
    /// and the cluster knows its name and client URLs. Needs a tokio runtime with its timer.
    pub async fn ready(&self) -> Result<(), MemberStopped> {
        let ended = self.keeper.ended();
        loop {
            let handle = self.keeper.handle();
            let published = async {
                handle.read_index().await?;
                handle.publish(&self.name, &self.advertise_client_urls).await
            };
            match published.await {
                Ok(()) => return Ok(()),
                Err(_) if ended.borrow().is_some() => return Err(self.stopped().await),
                // No leader yet, a change of it, or a member that moves: published again, the same names and URLs change
                // nothing.
                Err(_) => tokio::time::sleep(READY_RETRY).await,
            }
        }
    }

    /// Waits until the member stops by itself, for good; returns why. One that is joined to another cluster goes on.
    pub async fn stopped(&self) -> MemberStopped {
        let gone = || MemberStopped { reason: "its threads ended".to_owned(), removed: false };
        match self.keeper.ended().wait_for(Option::is_some).await {
            Ok(ended) => ended.clone().unwrap_or_else(gone),
            Err(_) => gone(),
        }
    }

    /// Returns whenever this member came to lead. After the server was stopped it never does.
    pub async fn came_to_lead(&self) {
        let mut leads = self.keeper.handle().watch_leadership();
        if leads.wait_for(|leads| !leads).await.is_err() || leads.wait_for(|leads| *leads).await.is_err() {
            std::future::pending().await
        }
    }

    /// Where clients are listened for; the real ports where 0 was asked for.
    #[must_use]
    pub fn client_addrs(&self) -> &[SocketAddr] {
        &self.addrs.clients
    }

    /// Where metrics and health alone are served; the real ports where 0 was asked for.
    #[must_use]
    pub fn metrics_addrs(&self) -> &[SocketAddr] {
        &self.addrs.metrics
    }

    /// Where the clients of a [`FacePort`](crate::ports::FacePort) are listened for, by the name of its setting; the real ports
    /// where 0 was asked for.
    #[must_use]
    pub fn face_addrs(&self, setting: &str) -> &[SocketAddr] {
        self.addrs.own.iter().find(|(name, _)| *name == setting).map_or(&[], |(_, addrs)| addrs)
    }

    /// Where a browser finds the console, if there is one: see [`ServerConfig::console`](crate::config::ServerConfig::console).
    #[must_use]
    pub fn console_url(&self) -> Option<&str> {
        self.console_url.as_deref()
    }

    /// Where the other members are listened for; the real ports where 0 was asked for.
    #[must_use]
    pub fn peer_places(&self) -> &[ListenAddress] {
        &self.peers
    }

    /// Where they are listened for over TCP.
    #[must_use]
    pub fn peer_addrs(&self) -> Vec<SocketAddr> {
        self.peers.iter().filter_map(ListenAddress::addr).collect()
    }

    #[must_use]
    pub fn member_id(&self) -> MemberId {
        self.keeper.handle().identity().member
    }

    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.keeper.handle().identity().cluster
    }

    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The port through which clients in the same process connect without a socket.
    #[must_use]
    pub fn local_port(&self) -> LocalPort {
        self.serving.local()
    }

    /// The member's parts as faces use them: for programs that bring a protocol of their own. See [`Server::local_port`]
    /// for reading and writing keys. After the member was joined to another cluster it is another one.
    #[must_use]
    pub fn handle(&self) -> MemberHandle {
        self.keeper.handle()
    }

    /// Stops cleanly: hands leadership on if this member leads and another can take it, lets running requests finish,
    /// closes ports and files. Takes a bounded time, with or without a majority: where no leader is there, requests that
    /// need one are not waited for.
    pub async fn shutdown(self) {
        let (done, ended) = tokio::sync::oneshot::channel();
        let stop = move || {
            let Self { serving, keeper, exporter, .. } = self;
            let member = keeper.release();
            let mut last = member.as_ref().map(|member| member.handle().shutdown_drain());
            serving.stop_with(|| last.iter_mut().for_each(ShutdownDrain::poll));
            if let Some(member) = member {
                member.stop();
            }
            drop(exporter);
            let _ = done.send(());
        };
        // A thread of its own, because stopping waits for threads and the host's runtime must not be held up.
        match std::thread::Builder::new().name("quorate-stop".to_owned()).spawn(with_current_subscriber(stop)) {
            Ok(_) => {
                let _ = ended.await;
            }
            // The closure was dropped, and with it the server: it has stopped, if less politely.
            Err(error) => tracing::error!(%error, "cannot start the thread that stops the member"),
        }
    }
}
