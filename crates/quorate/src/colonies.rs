//! A Colonies server: a member that serves the Colonies API on one port and the etcd API on another.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::colonies::{Server, Settings};
//!
//! let mut settings = Settings::new("server1", "/var/lib/colonies/server1.etcd");
//! settings.policy.server_id = Some("039231c7644e04b6895471dd5335cf332681c54e27f81fac54f9067b3f2c0103".to_owned());
//! let server = Server::start(&settings)?;
//! server.ready().await?;
//! # server.shutdown().await;
//! # Ok(()) }
//! ```

use std::net::SocketAddr;

use quorate_api_colonies::server::{API_PORT_SETTING, server_config};
use quorate_api_etcd3::server::with_default_options;

use crate::{MemberStopped, StartError, server};

pub use quorate_api_colonies::server::{NotReadyError, Settings};
pub use quorate_api_colonies::{
    BootstrapError, ClusterSettings, ColonyCensus, HistoryBacklog, HistoryError, HistoryMark, HistoryPage,
    NoncePolicy, ServerPorts,
};

/// A running Colonies server. If it is dropped without [`Server::shutdown`], it stops immediately.
pub struct Server {
    member: server::Server,
    policy: ClusterSettings,
}

impl Server {
    /// Starts a server. Returns before a leader is known; see [`Server::ready`]. The call may block on disk
    /// I/O.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the settings are invalid, the data directory cannot be used, or a port
    /// cannot be bound. Fix the cause named in the message and call it again.
    pub fn start(settings: &Settings) -> Result<Self, StartError> {
        let member = server::Server::start(with_default_options(server_config(settings)))?;
        Ok(Self { member, policy: settings.policy.clone() })
    }

    /// Waits until the server can serve requests: a leader is known and the cluster's owner is recorded.
    ///
    /// # Errors
    /// Returns [`NotReadyError`] if the member stopped or the cluster rejected this server's settings.
    /// Waiting again does not help; fix the cause and restart the server.
    pub async fn ready(&self) -> Result<(), NotReadyError> {
        self.member.ready().await?;
        bootstrap_cluster(&self.member, &self.policy).await
    }

    /// Waits until the server stops on its own, and returns the reason.
    pub async fn stopped(&self) -> MemberStopped {
        self.member.stopped().await
    }

    /// Waits until this server becomes the leader. Use it to start work that only one server may do.
    pub async fn became_leader(&self) {
        self.member.became_leader().await;
    }

    /// Returns the addresses on which the Colonies API listens.
    #[must_use]
    pub fn api_addrs(&self) -> &[SocketAddr] {
        self.member.api_addrs(API_PORT_SETTING)
    }

    /// Returns the backlog of records to be written to a history database. The backlog is maintained only if
    /// [`ClusterSettings::backlog_max`] enables it.
    #[must_use]
    pub fn history(&self) -> HistoryBacklog {
        HistoryBacklog::new(self.member.handle())
    }

    /// Returns the underlying member.
    #[must_use]
    pub fn member(&self) -> &server::Server {
        &self.member
    }

    /// Shuts down gracefully: transfers leadership if this server is the leader, and lets in-flight requests
    /// finish.
    pub async fn shutdown(self) {
        self.member.shutdown().await;
    }
}

/// Records the cluster's owner and its cluster-wide settings, retrying until the cluster accepts them.
///
/// # Errors
/// Returns [`NotReadyError`] if the member stopped or the cluster rejected the settings. Retrying does not
/// help; fix the cause and restart the server.
pub async fn bootstrap_cluster(
    member: &server::Server,
    policy: &ClusterSettings,
) -> Result<(), NotReadyError> {
    quorate_api_colonies::server::bootstrap_cluster(&member.0, policy).await
}
