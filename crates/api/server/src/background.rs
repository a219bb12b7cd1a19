//! A thread that works beside a member. It logs to where its starter does, and does not outlive its owner.

use std::thread::JoinHandle;

use quorate_member::with_current_subscriber;
use tokio::sync::oneshot;

/// Is ready once the thread is to end.
pub type Stop = oneshot::Receiver<()>;

/// Dropped, it tells its thread to end, and waits for that.
pub struct Background {
    does: &'static str,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Background {
    /// `does` completes "the thread that".
    pub fn start(
        name: &str,
        does: &'static str,
        work: impl FnOnce(Stop) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (stop, stopping) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name.to_owned());
        Ok(Self { does, running: Some((stop, thread.spawn(with_current_subscriber(move || work(stopping)))?)) })
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.running.take() else { return };
        drop(stop);
        if thread.join().is_err() {
            tracing::error!("the thread that {} had panicked", self.does);
        }
    }
}
