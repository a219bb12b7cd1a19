//! A small thread pool for calls that may block on the disk, mostly reads of bodies that are not cached.

use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use super::logging::with_current_subscriber;
use crate::locks::locked;

type Job = Box<dyn FnOnce() + Send>;

/// The maximum number of queued jobs. Further jobs run on the calling thread.
const QUEUED_JOBS_MAX: usize = 1024;

/// A pool of threads for blocking calls.
pub struct BlockingPool {
    jobs: mpsc::SyncSender<Job>,
}

impl BlockingPool {
    /// Starts `threads` threads named `name`.
    pub fn start(name: &str, threads: usize) -> std::io::Result<Self> {
        let (jobs, queue) = mpsc::sync_channel::<Job>(QUEUED_JOBS_MAX);
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..threads {
            let queue = queue.clone();
            thread::Builder::new().name(name.to_owned()).spawn(with_current_subscriber(move || {
                loop {
                    let Ok(job) = locked(&queue).recv() else { return };
                    job();
                }
            }))?;
        }
        Ok(Self { jobs })
    }

    /// Runs `job` on the pool, or on the calling thread if the queue is full.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        match self.jobs.try_send(Box::new(job)) {
            Ok(()) => {}
            Err(mpsc::TrySendError::Full(job) | mpsc::TrySendError::Disconnected(job)) => job(),
        }
    }
}
