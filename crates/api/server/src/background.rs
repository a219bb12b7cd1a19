//! A background thread that runs alongside a member. It inherits the log dispatcher of the thread that
//! started it and does not outlive its owner.

use std::thread::JoinHandle;

use quorate_member::with_current_subscriber;
use tokio::sync::oneshot;

/// A future that resolves when the thread should exit.
pub type StopSignal = oneshot::Receiver<()>;

/// The owner of a background thread. Dropping it signals the thread to stop and joins it.
pub struct BackgroundThread {
    purpose: &'static str,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl BackgroundThread {
    /// Spawns a thread called `name` that runs `work`. `purpose` is used in log messages and must complete
    /// the phrase "the thread that ...".
    pub fn start(
        name: &str,
        purpose: &'static str,
        work: impl FnOnce(StopSignal) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (stop_sender, stop_signal) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name.to_owned());
        Ok(Self {
            purpose,
            running: Some((stop_sender, thread.spawn(with_current_subscriber(move || work(stop_signal)))?)),
        })
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        let Some((stop_sender, thread)) = self.running.take() else { return };
        drop(stop_sender);
        if thread.join().is_err() {
            tracing::error!("the thread that {} panicked", self.purpose);
        }
    }
}
