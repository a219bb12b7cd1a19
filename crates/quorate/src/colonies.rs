//! A server of Colonies: a member with that system's API on a port of its own, and etcd's clients on another.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::colonies::{Server, Settings};
//!
//! let mut settings = Settings::new("server1", "/var/lib/colonies/server1.etcd");
//! settings.terms.server_id = Some("039231c7644e04b6895471dd5335cf332681c54e27f81fac54f9067b3f2c0103".to_owned());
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
    ColonyCensus, BootstrapError, HistoryBacklog, HistoryError, HistoryMark, NoncePolicy, HistoryPage, ServerPorts, ClusterSettings,
};

/// A running server. Dropped without [`Server::shutdown`], it stops at once.
pub struct Server {
    member: server::Server,
    terms: ClusterSettings,
}

impl Server {
    /// Starts a server. Returns before a leader is known; see [`Server::ready`]. It may block for the disk.
    pub fn start(settings: &Settings) -> Result<Self, StartError> {
        let member = server::Server::start(with_default_options(server_config(settings)))?;
        Ok(Self { member, terms: settings.policy.clone() })
    }

    /// Waits until the server serves: a leader is known, and the cluster is its owner's.
    pub async fn ready(&self) -> Result<(), NotReadyError> {
        self.member.ready().await?;
        own(&self.member, &self.terms).await
    }

    /// Waits until the server stops by itself; returns why.
    pub async fn stopped(&self) -> MemberStopped {
        self.member.stopped().await
    }

    /// Returns whenever this server came to lead: from then on it does what one alone may do.
    pub async fn came_to_lead(&self) {
        self.member.came_to_lead().await;
    }

    /// Where the API is listened for.
    #[must_use]
    pub fn api_addrs(&self) -> &[SocketAddr] {
        self.member.face_addrs(API_PORT_SETTING)
    }

    /// What waits to be written to a history, where [`Terms::backlog_max`] asks for one.
    #[must_use]
    pub fn history(&self) -> HistoryBacklog {
        HistoryBacklog::new(self.member.handle())
    }

    /// The member that the server is.
    #[must_use]
    pub fn member(&self) -> &server::Server {
        &self.member
    }

    /// Stops cleanly: hands leadership on if this server leads, and lets running requests finish.
    pub async fn shutdown(self) {
        self.member.shutdown().await;
    }
}

/// Tells a cluster whose it is and what holds for all its servers, until it has heard.
pub async fn own(member: &server::Server, terms: &ClusterSettings) -> Result<(), NotReadyError> {
    quorate_api_colonies::server::bootstrap_cluster(&member.0, terms).await
}
