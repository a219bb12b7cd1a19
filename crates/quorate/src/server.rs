//! A running member, and the wiring between the API crates that the enabled cargo features select.

use std::net::SocketAddr;

#[cfg(feature = "etcd3")]
use quorate_api_etcd3::server::ClientPortApis;
#[cfg(any(feature = "etcd3", feature = "etcd2", feature = "eventstore"))]
use quorate_server::server::SharedApis;

#[cfg(feature = "etcd3")]
use crate::{Client, Config, StartError};
use crate::{ClusterId, ListenAddress, MemberHandle, MemberId, MemberStopped};

/// The implementations that servers of every protocol borrow from other API crates.
#[cfg(any(feature = "etcd3", feature = "etcd2", feature = "eventstore"))]
pub const SHARED_APIS: SharedApis = SharedApis {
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

/// A running member. If it is dropped without [`Server::shutdown`], it stops immediately and does not
/// transfer leadership.
pub struct Server(#[doc(hidden)] pub quorate_server::server::Server);

impl Server {
    /// Starts a member: validates the configuration, opens the data directory, binds the ports and spawns the
    /// threads.
    ///
    /// Returns before a leader is known; see [`Server::ready`]. The call may block on disk I/O.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the configuration is invalid, the data directory cannot be used, or a port
    /// cannot be bound. Nothing is left running, so fix the cause named in the message and call it again.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let config = quorate::Config::new("m1").data_dir("/var/lib/quorate");
    /// let server = quorate::Server::start(config)?;
    /// server.ready().await?;
    /// println!("listening on {:?}", server.client_addrs());
    /// server.shutdown().await;
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "etcd3")]
    pub fn start(config: Config) -> Result<Self, StartError> {
        quorate_api_etcd3::server::start(&config, SHARED_APIS, CLIENT_PORT_APIS).map(Self)
    }

    /// Returns an in-process client of this member. It needs no socket, runs on the caller's runtime, and
    /// supports the complete etcd v3 API regardless of which APIs the ports serve.
    ///
    /// The client does not keep the member running. After [`Server::shutdown`], its requests fail.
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

    /// Waits until this member can serve requests: a leader is known, the member has applied every previously
    /// acknowledged write, and its name and client URLs are published.
    ///
    /// There is no timeout. The call requires a tokio runtime with the timer enabled.
    ///
    /// # Errors
    /// Returns [`MemberStopped`] if the member stops first. It will not recover; fix the cause and start a
    /// new server.
    pub async fn ready(&self) -> Result<(), MemberStopped> {
        self.0.ready().await
    }

    /// Waits until the member permanently stops on its own, and returns the reason. A merge into another
    /// cluster does not count as stopping.
    pub async fn stopped(&self) -> MemberStopped {
        self.0.stopped().await
    }

    /// Waits until this member next becomes the leader. If it is already the leader, it must first lose
    /// leadership. Never returns after the server has stopped.
    pub async fn became_leader(&self) {
        self.0.became_leader().await;
    }

    /// Returns the addresses that listen for clients, with the actual ports if port 0 was configured.
    #[must_use]
    pub fn client_addrs(&self) -> &[SocketAddr] {
        self.0.client_addrs()
    }

    /// Returns the addresses that serve only metrics and health checks, with the actual ports if port 0 was
    /// configured.
    #[must_use]
    pub fn metrics_addrs(&self) -> &[SocketAddr] {
        self.0.metrics_addrs()
    }

    /// Returns the addresses of the [`ApiPort`](crate::ApiPort) with the given setting name, with the actual
    /// ports if port 0 was configured. The result is empty if there is no such port.
    #[must_use]
    pub fn api_addrs(&self, setting: &str) -> &[SocketAddr] {
        self.0.api_addrs(setting)
    }

    /// Returns the URL of the web console, if it is enabled; see [`Config::console`].
    #[must_use]
    pub fn console_url(&self) -> Option<&str> {
        self.0.console_url()
    }

    /// Returns the addresses that listen for other members, including Unix sockets, with the actual ports if
    /// port 0 was configured.
    #[must_use]
    pub fn peer_listen_addresses(&self) -> &[ListenAddress] {
        self.0.peer_listen_addresses()
    }

    /// Returns the TCP addresses that listen for other members.
    #[must_use]
    pub fn peer_addrs(&self) -> Vec<SocketAddr> {
        self.0.peer_addrs()
    }

    /// Returns this member's ID.
    #[must_use]
    pub fn member_id(&self) -> MemberId {
        self.0.member_id()
    }

    /// Returns the ID of this member's cluster.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.0.cluster_id()
    }

    /// Returns the low-level member handle that the APIs use, for programs that serve their own protocol. To
    /// read and write keys, use [`Server::client`].
    ///
    /// The handle changes when the member is merged into another cluster.
    #[must_use]
    pub fn handle(&self) -> MemberHandle {
        self.0.handle()
    }

    /// Shuts down gracefully: transfers leadership if this member is the leader and another member can take
    /// over, lets in-flight requests finish, and closes ports and files.
    ///
    /// Shutdown takes bounded time with or without a quorum. If there is no leader, it does not wait for
    /// requests that need one.
    pub async fn shutdown(self) {
        self.0.shutdown().await;
    }
}
