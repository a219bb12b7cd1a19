//! A running member, and the wiring between the API crates that the enabled cargo features select.

use std::net::SocketAddr;

#[cfg(feature = "etcd3")]
use quorate_api_etcd3::server::ClientPortApis;
#[cfg(any(feature = "etcd3", feature = "etcd2", feature = "eventstore"))]
use quorate_server::server::SharedApis;

#[cfg(feature = "etcd3")]
use crate::{Client, Config, StartError};
use crate::{ClusterId, MemberHandle, MemberId, MemberStopped, ListenAddress};

/// The implementations that servers of every protocol borrow from other API crates.
#[cfg(any(feature = "etcd3", feature = "etcd2", feature = "eventstore"))]
pub(crate) const SHARED_APIS: SharedApis = SharedApis {
    #[cfg(feature = "etcd3")]
    in_process: Some(quorate_api_etcd3::server::default_apis),
    #[cfg(not(feature = "etcd3"))]
    in_process: None,
    #[cfg(feature = "console")]
    console: Some(quorate_api_console::port::add_console_port),
    #[cfg(not(feature = "console"))]
    console: None,
};

/// The APIs that can share the client ports with etcd v3.
#[cfg(feature = "etcd3")]
const CLIENT_PORT_APIS: ClientPortApis = ClientPortApis {
    #[cfg(feature = "etcd2")]
    v2: Some(quorate_api_etcd2::server::v2_api),
    #[cfg(not(feature = "etcd2"))]
    v2: None,
    #[cfg(feature = "balsa")]
    balsa: Some(quorate_api_balsa::server::api_with_prefix),
    #[cfg(not(feature = "balsa"))]
    balsa: None,
};

/// A running member. Dropped without [`Server::shutdown`], it stops at once and hands leadership to nobody.
pub struct Server(pub(crate) quorate_server::server::Server);

impl Server {
    /// Starts a member: checks its settings, opens its data, binds its ports and starts its threads. Returns before a
    /// leader is known; see [`Server::ready`]. It may block for the disk.
    #[cfg(feature = "etcd3")]
    pub fn start(config: Config) -> Result<Self, StartError> {
        quorate_api_etcd3::server::start(&config, SHARED_APIS, CLIENT_PORT_APIS).map(Self)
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
    #[cfg(feature = "etcd3")]
    #[must_use]
    pub fn client(&self) -> Client {
        let port = self.0.local_port();
        Client::in_process(self.0.name().to_owned(), move || port.connect())
    }

    /// Waits until this member serves: a leader is known, this member has applied all that was acknowledged before,
    /// and the cluster knows its name and client URLs. Needs a tokio runtime with its timer.
    pub async fn ready(&self) -> Result<(), MemberStopped> {
        self.0.ready().await
    }

    /// Waits until the member stops by itself, for good; returns why. One that is joined to another cluster goes on.
    pub async fn stopped(&self) -> MemberStopped {
        self.0.stopped().await
    }

    /// Returns whenever this member came to lead. After the server was stopped it never does.
    pub async fn came_to_lead(&self) {
        self.0.became_leader().await;
    }

    /// Where clients are listened for; the real ports where 0 was asked for.
    #[must_use]
    pub fn client_addrs(&self) -> &[SocketAddr] {
        self.0.client_addrs()
    }

    /// Where metrics and health alone are served; the real ports where 0 was asked for.
    #[must_use]
    pub fn metrics_addrs(&self) -> &[SocketAddr] {
        self.0.metrics_addrs()
    }

    /// Where the clients of a [`FacePort`](crate::FacePort) are listened for, by the name of its setting; the real ports
    /// where 0 was asked for.
    #[must_use]
    pub fn face_addrs(&self, setting: &str) -> &[SocketAddr] {
        self.0.api_addrs(setting)
    }

    /// Where a browser finds the console, if there is one: see [`Config::console`].
    #[must_use]
    pub fn console_url(&self) -> Option<&str> {
        self.0.console_url()
    }

    /// Where the other members are listened for; the real ports where 0 was asked for.
    #[must_use]
    pub fn peer_places(&self) -> &[ListenAddress] {
        self.0.peer_listen_addresses()
    }

    /// Where they are listened for over TCP.
    #[must_use]
    pub fn peer_addrs(&self) -> Vec<SocketAddr> {
        self.0.peer_addrs()
    }

    #[must_use]
    pub fn member_id(&self) -> MemberId {
        self.0.member_id()
    }

    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.0.cluster_id()
    }

    /// The member's parts as faces use them: for programs that bring a protocol of their own. See [`Server::client`]
    /// for reading and writing keys. After the member was joined to another cluster it is another one.
    #[must_use]
    pub fn handle(&self) -> MemberHandle {
        self.0.handle()
    }

    /// Stops cleanly: hands leadership on if this member leads and another can take it, lets running requests finish,
    /// closes ports and files. Takes a bounded time, with or without a majority: where no leader is there, requests that
    /// need one are not waited for.
    pub async fn shutdown(self) {
        self.0.shutdown().await;
    }
}
