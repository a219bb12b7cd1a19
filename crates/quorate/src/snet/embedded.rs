//! The member embedded in a daemon.
//!
//! Invariant: a failed start leaves no thread, port or directory lock behind. Data already written to the
//! data directory is kept, because other members may depend on it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_logging::{self as logging, Format, LogError};
use tracing::instrument::WithSubscriber as _;

use super::document::SettingsError;
use super::server::ServerSettings;
use crate::{MemberStopped, Server, StartError};

/// The reason why the embedded server failed to start.
#[derive(Debug, thiserror::Error)]
pub enum EmbeddedError {
    /// The settings disable the server.
    #[error("cannot start the server because payment_channel_storage_server.enabled is false")]
    NotEnabled,
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// A log output cannot be opened.
    #[error("payment_channel_storage_server.log_outputs: {0}")]
    Log(#[from] LogError),
    /// The member could not open its data or its ports.
    #[error("etcd server {id} cannot start: {source}")]
    Start {
        /// The member's name.
        id: String,
        /// The reason why the start failed.
        source: StartError,
    },
    /// The member stopped before it became ready.
    #[error("etcd server {id} stopped during startup: {source}")]
    Stopped {
        /// The member's name.
        id: String,
        /// The reason why the member stopped.
        source: MemberStopped,
    },
    /// The member did not become ready within `startup_timeout`.
    #[error(
        "etcd server took too long to start: {id}: no leader within {timeout:?}; start the other members \
         of payment_channel_storage_server.cluster, or raise startup_timeout"
    )]
    StartupTimeout {
        /// The member's name.
        id: String,
        /// The configured `startup_timeout`.
        timeout: Duration,
    },
    /// The thread that starts the member panicked or was cancelled.
    #[error("etcd server {id}: the startup thread exited unexpectedly")]
    Thread {
        /// The member's name.
        id: String,
    },
}

/// A running embedded member with its own log output.
pub struct EmbeddedServer {
    id: String,
    scheme: &'static str,
    server: Server,
    log: tracing::Dispatch,
}

impl EmbeddedServer {
    /// Starts the member and waits up to `startup_timeout` until it can serve requests.
    ///
    /// # Errors
    /// - [`EmbeddedError::StartupTimeout`]: no leader was elected in time. Start the other members or raise
    ///   the timeout, and retry.
    /// - Any other error: fix the setting, directory or port named in the message and call it again.
    ///
    /// Nothing is left running after an error.
    pub async fn start(settings: &ServerSettings) -> Result<Self, EmbeddedError> {
        if !settings.enabled {
            return Err(EmbeddedError::NotEnabled);
        }
        let log = logging::dispatch(&logging::Settings {
            level: settings.log_level.filter(),
            format: Format::Console,
            outputs: settings.log_outputs.clone(),
            rotation: None,
        })?;
        Self::start_with_log(settings, log).await
    }

    /// Works like [`Self::start`], but logs to `log` instead of the outputs in the settings, and does not
    /// check `enabled`.
    ///
    /// # Errors
    /// The same as for [`Self::start`].
    pub async fn start_with_log(
        settings: &ServerSettings,
        log: tracing::Dispatch,
    ) -> Result<Self, EmbeddedError> {
        settings.validate()?;
        let started_at = Instant::now();
        let id = settings.id.clone();
        let (config, startup_log) = (settings.config(), log.clone());
        // Starting may block on disk I/O. The server's threads inherit the dispatcher of the thread that
        // starts them.
        let starting = tokio::task::spawn_blocking(move || {
            tracing::dispatcher::with_default(&startup_log, || Server::start(config))
        });
        let server = match starting.await {
            Ok(Ok(server)) => server,
            Ok(Err(source)) => return Err(EmbeddedError::Start { id, source }),
            Err(_) => return Err(EmbeddedError::Thread { id }),
        };
        let remaining = settings.startup_timeout.saturating_sub(started_at.elapsed());
        let ready = server.ready().with_subscriber(log.clone());
        let failure = match tokio::time::timeout(remaining, ready).await {
            Ok(Ok(())) => None,
            Ok(Err(source)) => Some(EmbeddedError::Stopped { id: id.clone(), source }),
            Err(_) => {
                Some(EmbeddedError::StartupTimeout { id: id.clone(), timeout: settings.startup_timeout })
            }
        };
        if let Some(error) = failure {
            server.shutdown().with_subscriber(log).await;
            return Err(error);
        }
        let scheme = if settings.tls { "https" } else { "http" };
        let embedded = Self { id, scheme, server, log };
        tracing::dispatcher::with_default(&embedded.log, || {
            tracing::info!(id = embedded.id, endpoints = ?embedded.client_endpoints(), "server started");
        });
        Ok(embedded)
    }

    /// Returns the member's name, which is the `id` setting.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the client URLs, with the actual port if port 0 was configured.
    #[must_use]
    pub fn client_endpoints(&self) -> Vec<String> {
        self.server.client_addrs().iter().map(|addr| format!("{}://{addr}", self.scheme)).collect()
    }

    /// Returns the addresses that listen for clients.
    #[must_use]
    pub fn client_addrs(&self) -> &[SocketAddr] {
        self.server.client_addrs()
    }

    /// Returns the addresses that listen for other members.
    #[must_use]
    pub fn peer_addrs(&self) -> Vec<SocketAddr> {
        self.server.peer_addrs()
    }

    /// Returns the underlying server.
    #[must_use]
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// Waits until the member stops on its own, and returns the reason.
    pub async fn stopped(&self) -> MemberStopped {
        self.server.stopped().await
    }

    /// Shuts down gracefully: transfers leadership if another member can take over, lets in-flight requests
    /// finish, and closes ports and files.
    pub async fn stop(self) {
        self.server.shutdown().with_subscriber(self.log).await;
    }
}
