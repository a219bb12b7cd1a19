//! HTTP/1 connections that another port accepted: faces on the peer port.

use std::sync::{Arc, OnceLock};

use quorate_member::RemoteAddress;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::connection::Served;
use super::faces::FacesHere;
use super::first_bytes::{Rewound, Speaks};
use super::{Faces, ListenConfig, Stopping};

/// Serves handed connections with faces until it is told to stop. It has no threads: all connections run where
/// [`Handed::serve`] is called.
pub struct Handed {
    config: Arc<ListenConfig>,
    faces: Faces,
    /// Made with the first connection, in the runtime that serves it.
    here: OnceLock<Arc<FacesHere>>,
    stop: watch::Sender<bool>,
}

impl Handed {
    /// With the listener's default bounds.
    #[must_use]
    pub fn new(faces: Faces) -> Self {
        let config = Arc::new(ListenConfig::of(Vec::new()));
        Self { config, faces, here: OnceLock::new(), stop: watch::Sender::new(false) }
    }

    /// Serves one connection to its end; `first` was read of it already. Where there are no faces yet, it is closed.
    pub async fn serve<S>(&self, stream: S, first: Vec<u8>, peer: RemoteAddress)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if self.faces.is_empty() {
            return;
        }
        let faces = self.here.get_or_init(|| {
            let stopping = Stopping::new(self.stop.subscribe());
            Arc::new(FacesHere::new(self.faces.clone(), stopping))
        });
        let served = Served {
            config: Arc::clone(&self.config),
            faces: Arc::clone(faces),
            stopping: self.stop.subscribe(),
            port: None,
        };
        served.serve(Speaks::Http1, Rewound::new(first, stream), peer, None).await;
    }

    /// Lets open requests finish and takes no more.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }
}
