//! Support for non-HTTP protocols, which handle raw connections.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};

use quorate_member::RemoteAddress;
use tokio::io::{AsyncRead, AsyncWrite};

use super::ShutdownSignal;

/// A bidirectional byte stream, with TLS if its port uses it.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Connection for S {}

/// Where a connection comes from, and how.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionOrigin {
    pub remote: RemoteAddress,
    pub has_tls: bool,
}

/// The future that serves a connection until it closes.
pub type ConnectionFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A non-HTTP protocol. It serves connections on a network thread, so it must not block.
pub trait Protocol: Send + Sync + 'static {
    fn serve(
        &self,
        connection: Box<dyn Connection>,
        origin: ConnectionOrigin,
        stopping: ShutdownSignal,
    ) -> ConnectionFuture;
}

/// The non-HTTP protocol of a port. It is empty until a protocol is set. Clones share their state.
#[derive(Clone, Default)]
pub struct ProtocolSlot(Arc<RwLock<Option<Arc<dyn Protocol>>>>);

impl ProtocolSlot {
    /// Sets the protocol for all later connections.
    pub fn replace(&self, protocol: Arc<dyn Protocol>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(protocol);
    }

    pub(super) fn get(&self) -> Option<Arc<dyn Protocol>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for ProtocolSlot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ProtocolSlot")
    }
}
