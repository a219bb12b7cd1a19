//! A running member: its threads and their shutdown.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_replica::pipeline::LogInput;
use tokio::sync::watch;

use super::start::{StartError, StartResources};
use super::threads::ThreadContext;
use crate::handle::MemberHandle;
use crate::socket::ListenAddress;

/// The reason why a member stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// A stop was requested.
    Requested,
    /// The member was removed from the cluster.
    Removed,
    /// The member is switching to another cluster. Either it bootstrapped alone and merges into that cluster, or
    /// all nodes have a copy of the same data directory and bootstrap a new cluster from it.
    /// [`RunningMember::resume`] continues in the new cluster.
    Merged,
    /// The member cannot continue, for the given reason.
    Failed { reason: String },
}

/// A running member. Dropping it stops the member without transferring leadership.
pub struct RunningMember {
    pub(super) handle: MemberHandle,
    pub(super) context: Option<Arc<ThreadContext>>,
    pub(super) threads: Vec<JoinHandle<()>>,
    pub(super) peer_listen_addresses: Vec<ListenAddress>,
    pub(super) stopped: watch::Receiver<Option<StopReason>>,
    pub(super) stop_timeout: Duration,
    /// The resources needed to restart on the same ports.
    pub(super) restart: Option<StartResources>,
}

impl RunningMember {
    #[must_use]
    pub fn handle(&self) -> MemberHandle {
        self.handle.clone()
    }

    /// Returns the addresses on which the member listens for peers, with the actual ports if port 0 was
    /// requested.
    #[must_use]
    pub fn peer_listen_addresses(&self) -> &[ListenAddress] {
        &self.peer_listen_addresses
    }

    /// Returns the TCP addresses on which the member listens for peers.
    #[must_use]
    pub fn peer_addrs(&self) -> Vec<SocketAddr> {
        self.peer_listen_addresses.iter().filter_map(ListenAddress::addr).collect()
    }

    /// Returns a receiver that changes to `Some(reason)` when the member stops by itself.
    #[must_use]
    pub fn stopped(&self) -> watch::Receiver<Option<StopReason>> {
        self.stopped.clone()
    }

    /// Restarts the member in the cluster that it merged into ([`StopReason::Merged`]), on the same peer
    /// ports and disk. The member gets a new [`MemberHandle`], and requests to the old one fail. Blocks on
    /// disk I/O.
    pub fn resume(mut self) -> Result<Self, StartError> {
        self.shut_down();
        let resources = self.restart.take().expect("a running member holds its restart resources");
        let cluster_of_copies = crate::locks::locked(&self.handle.shared.cluster_of_copies).take();
        drop(self);
        if let Some(new) = cluster_of_copies {
            resources.bootstrap_from_copy(new)?;
        }
        super::start::start_with(resources)
    }

    /// Stops the member. It transfers leadership if it is the leader and another member can take over, ends
    /// its threads and closes its files. This takes a bounded time, with or without a majority.
    pub fn stop(mut self) {
        if let Some(context) = &self.context {
            context.shared.log.inbox.force_push(LogInput::Stop);
            let deadline = Instant::now() + self.stop_timeout;
            let may_end = || context.may_stop.load(Ordering::Acquire) || self.stopped.borrow().is_some();
            while !may_end() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        self.shut_down();
    }

    fn shut_down(&mut self) {
        let Some(context) = self.context.take() else { return };
        context.stopping.store(true, Ordering::Release);
        context.shared.log.set_context(None);
        context.shared.log.inbox.wake();
        context.apply.wake();
        context.shared.transfer.wake();
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            // A panic has already been reported by the thread itself.
            let _ = thread.join();
        }
        let mut status = context.shared.status.write().unwrap_or_else(PoisonError::into_inner);
        status.failed.get_or_insert_with(|| "the member stopped".to_owned());
    }
}

impl Drop for RunningMember {
    fn drop(&mut self) {
        self.shut_down();
    }
}
