//! The shutdown signal, for responses that would otherwise never end, such as watches and lock waits.

use tokio::sync::watch;

/// A signal that fires when the listener starts to shut down. All clones observe the same signal.
#[derive(Clone, Debug)]
pub struct ShutdownSignal(watch::Receiver<bool>);

impl ShutdownSignal {
    pub(super) fn new(stopping: watch::Receiver<bool>) -> Self {
        Self(stopping)
    }

    /// Waits until the shutdown has started.
    pub async fn wait(&self) {
        let mut stopping = self.0.clone();
        // An error means that the sender was dropped, which also counts as a shutdown.
        let _ = stopping.wait_for(|stopping| *stopping).await;
    }
}
