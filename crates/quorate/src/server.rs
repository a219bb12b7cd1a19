//! A running member with its client ports: the composition of the member and the faces.
//!
//! `quorate server`, `quorate balsa` and `quorate etcd2` are the same server, put together from different values: see
//! [`Composition`].
//!
//! Invariants: nothing here ends the process, installs a logger or touches anything global; two servers in one process
//! know nothing of each other; after [`Server::shutdown`], no thread, socket or file of the server is left. A member that
//! is joined to another cluster goes on there behind the same ports ([`crate::keeper`]).

use std::net::SocketAddr;
use std::time::Duration;

use quorate_admin::certificates::Expiries;
use quorate_client::Client;
use quorate_ids::{ClusterId, MemberId};
use quorate_member::{Handle, LastRequests, Place, Running, with_callers_log};
use quorate_net::listener::{self, ListenConfig, ListenError, Serving};

use crate::config::Config;
use crate::etcd2::{Marker, MarkerError};
use crate::keeper::{Keeper, Serves};
use crate::migrate::{TakeoverError, take_over};
use crate::plan::{ConfigError, Plan};
use crate::ports::{Addrs, etcd_ports};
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
    Etcd(#[from] TakeoverError),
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
pub(crate) trait Shows: Send + Sync + 'static {
    /// From now on all ports show this member. Called before the ports are opened, and again when the member has moved to
    /// another cluster.
    fn show(&self, member: &Running) -> Result<(), StartError>;
}

impl<F: Fn(&Running) -> Result<(), StartError> + Send + Sync + 'static> Shows for F {
    fn show(&self, member: &Running) -> Result<(), StartError> {
        self(member)
    }
}

/// What a server is put together from.
pub(crate) struct Composition {
    pub plan: Plan,
    pub member: quorate_member::Config,
    /// Its ports have the [`Faces`](listener::Faces) that `shows` fills.
    pub listen: ListenConfig,
    pub shows: Box<dyn Shows>,
    /// Sends what faces trace.
    pub exporter: Option<Exporter>,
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
    peers: Vec<Place>,
    // The order matters where the server is dropped: first the ports, then the member.
    serving: Serving,
    keeper: Keeper,
    exporter: Option<Exporter>,
}

impl Server {
    /// Starts a member: checks its settings, opens its data, binds its ports and starts its threads. Returns before a
    /// leader is known; see [`Server::ready`]. It may block for the disk.
    pub fn start(config: Config) -> Result<Self, StartError> {
        let plan = config.check()?;
        let client_tls = tls::client(&plan).map_err(ConfigError::from)?;
        let peer_tls = tls::peers(&plan).map_err(ConfigError::from)?;
        let member = plan.member(peer_tls);
        // A folder that another command's member marked as its own is not this one's to open.
        if let Some(folder) = &member.data_dir
            && let Some(Marker { protocol: found, .. }) = Marker::read(folder)?
        {
            return Err(StartError::OtherProtocol { folder: folder.display().to_string(), found });
        }
        take_over(&plan)?;
        let exporter = Exporter::of(&plan)?;
        let traces = exporter.as_ref().map(Exporter::traces);
        let (listen, shows) = etcd_ports(&plan, client_tls.as_ref(), traces).map_err(ConfigError::from)?;
        Self::compose(Composition { plan, member, listen, shows, exporter })
    }

    /// Starts the member, shows it, opens the ports, and keeps all of it going.
    pub(crate) fn compose(composition: Composition) -> Result<Self, StartError> {
        let Composition { plan, member, mut listen, shows, exporter } = composition;
        let shows = crate::console::add(&plan, &mut listen, shows);
        let of_clients = listen.ports.iter().filter_map(|port| port.tls.clone()).collect();
        let expiries = Expiries::new(of_clients, member.peer_tls.acceptor.clone());
        let shows = Box::new(move |member: &Running| {
            expiries.register(&member.handle());
            shows.show(member)
        });
        listen.traces = exporter.as_ref().map(Exporter::traces);
        let scheme =
            if listen.ports.last().is_some_and(|port| port.tls.is_some()) { "https" } else { "http" };
        let member = quorate_member::start(member)?;
        shows.show(&member)?;
        let serving = listener::serve(listen)?;
        let console = plan.console.as_ref().and(serving.places().last());
        let console_url = console.map(|place| format!("{scheme}://{place}/"));
        console_url.iter().for_each(|url| tracing::info!("the console is at {url}"));
        let advertise_client_urls = match &plan.advertise_client {
            Some(urls) => urls.iter().map(ToString::to_string).collect(),
            None => tls::urls(serving.places(), &plan.listen_client.places),
        };
        let name = plan.config.member.name.clone();
        let (addrs, peers) = (Addrs::new(&plan, serving.places()), member.peer_places().to_vec());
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
        let mut leads = self.keeper.handle().leads();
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

    /// Where the clients of a [`FacePort`](crate::FacePort) are listened for, by the name of its setting; the real ports
    /// where 0 was asked for.
    #[must_use]
    pub fn face_addrs(&self, setting: &str) -> &[SocketAddr] {
        self.addrs.own.iter().find(|(name, _)| *name == setting).map_or(&[], |(_, addrs)| addrs)
    }

    /// Where a browser finds the console, if there is one: see [`Config::console`].
    #[must_use]
    pub fn console_url(&self) -> Option<&str> {
        self.console_url.as_deref()
    }

    /// Where the other members are listened for; the real ports where 0 was asked for.
    #[must_use]
    pub fn peer_places(&self) -> &[Place] {
        &self.peers
    }

    /// Where they are listened for over TCP.
    #[must_use]
    pub fn peer_addrs(&self) -> Vec<SocketAddr> {
        self.peers.iter().filter_map(Place::addr).collect()
    }

    #[must_use]
    pub fn member_id(&self) -> MemberId {
        self.keeper.handle().identity().member
    }

    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.keeper.handle().identity().cluster
    }

    /// A client of this member, without a socket in between: everything that a client of etcd v3 can do over the network, on
    /// the runtime of the caller, whatever the ports speak. It does not keep the member running; after [`Server::shutdown`] its requests fail.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let config = quorate::Config::new("m1").memory_only()
    /// #     .listen_client_urls(["http://127.0.0.1:0"]).listen_peer_urls(["http://127.0.0.1:0"]);
    /// let server = quorate::Server::start(config)?;
    /// server.ready().await?;
    /// let client = server.client();
    /// client.put("greeting", "hello").await?;
    /// assert_eq!(client.get("greeting").await?.expect("just written").value, "hello");
    /// server.shutdown().await;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn client(&self) -> Client {
        let port = self.serving.local();
        Client::in_process(self.name.clone(), move || port.connect())
    }

    /// The member's parts as faces use them: for programs that bring a protocol of their own. See [`Server::client`]
    /// for reading and writing keys. After the member was joined to another cluster it is another one.
    #[must_use]
    pub fn handle(&self) -> Handle {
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
            let mut last = member.as_ref().map(|member| member.handle().last_requests());
            serving.stop_while(|| last.iter_mut().for_each(LastRequests::look));
            if let Some(member) = member {
                member.stop();
            }
            drop(exporter);
            let _ = done.send(());
        };
        // A thread of its own, because stopping waits for threads and the host's runtime must not be held up.
        match std::thread::Builder::new().name("quorate-stop".to_owned()).spawn(with_callers_log(stop)) {
            Ok(_) => {
                let _ = ended.await;
            }
            // The closure was dropped, and with it the server: it has stopped, if less politely.
            Err(error) => tracing::error!(%error, "cannot start the thread that stops the member"),
        }
    }
}
