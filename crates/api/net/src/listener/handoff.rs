//! Serves HTTP/1 connections that another listener accepted. This is how APIs are served on the peer port.

use std::sync::{Arc, OnceLock};

use quorate_member::RemoteAddress;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::api_set::ThreadApis;
use super::connection::ConnectionHandler;
use super::detect::{DetectedProtocol, PrefixedStream};
use super::{ApiSet, ListenConfig, ShutdownSignal};

/// Serves handed-off connections with a set of APIs until it is stopped. It has no threads; each connection
/// runs in the task that calls [`HandoffServer::serve`].
pub struct HandoffServer {
    config: Arc<ListenConfig>,
    apis: ApiSet,
    /// The handlers, which are created with the first connection, on the runtime that serves it.
    handlers: OnceLock<Arc<ThreadApis>>,
    stop: watch::Sender<bool>,
}

impl HandoffServer {
    /// Creates a server with the listener's default limits.
    #[must_use]
    pub fn new(apis: ApiSet, audit: Option<Arc<dyn crate::audit::AuditSink>>) -> Self {
        let config = Arc::new(ListenConfig { audit, ..ListenConfig::with_ports(Vec::new()) });
        Self { config, apis, handlers: OnceLock::new(), stop: watch::Sender::new(false) }
    }

    /// Serves one connection until it closes. `prefix` holds the bytes already read from it. If there are no
    /// APIs yet, the connection is closed.
    pub async fn serve<S>(&self, stream: S, prefix: Vec<u8>, peer: RemoteAddress)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if self.apis.is_empty() {
            return;
        }
        let apis = self.handlers.get_or_init(|| {
            let stopping = ShutdownSignal::new(self.stop.subscribe());
            Arc::new(ThreadApis::new(self.apis.clone(), stopping))
        });
        let connection = ConnectionHandler {
            config: Arc::clone(&self.config),
            apis: Arc::clone(apis),
            stopping: self.stop.subscribe(),
            port: None,
        };
        connection.serve(DetectedProtocol::Http1, PrefixedStream::new(prefix, stream), peer, None).await;
    }

    /// Lets in-flight requests finish and accepts no new ones.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }
}
