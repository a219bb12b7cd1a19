//! Protocols that have connections to themselves, without HTTP.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};

use tokio::io::{AsyncRead, AsyncWrite};

use super::Stopping;

/// Something to read from and write to, with TLS where its port has it.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Connection for S {}

/// A connection that is being served, to its end.
pub type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Serves connections on a net thread, so it must not block.
pub trait Protocol: Send + Sync + 'static {
    fn serve(&self, connection: Box<dyn Connection>, stopping: Stopping) -> Serving;
}

/// What a port speaks in place of HTTP: nothing, until it is said. Clones are of the same.
#[derive(Clone, Default)]
pub struct Spoken(Arc<RwLock<Option<Arc<dyn Protocol>>>>);

impl Spoken {
    /// Connections from now on are served by this one.
    pub fn replace(&self, protocol: Arc<dyn Protocol>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(protocol);
    }

    pub(super) fn get(&self) -> Option<Arc<dyn Protocol>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for Spoken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Spoken")
    }
}
