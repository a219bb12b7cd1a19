//! Gives each authenticated user a [`WatchHub`] of its own.
//!
//! A hub serves its watchers in revision order, and those that are furthest behind first. In one hub, a user
//! with very many watchers, or one that keeps watching from old revisions, would delay everybody's events.
//! Each hub is a task that yields after a bounded step, so the runtime shares the thread between the users.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use quorate_net::fairness::ClientId;
use tokio::task::AbortHandle;

use super::hub::WatchHub;
use crate::Etcd3State;

/// The most hubs of one network thread, each of which is woken by every write. Further users share one.
const HUBS_MAX: usize = 256;

/// The hubs of one network thread.
#[derive(Default)]
pub struct WatchHubs(Mutex<BTreeMap<ClientId, Weak<RunningHub>>>);

/// A hub and its task, which ends when the last stream has dropped this.
pub(super) struct RunningHub {
    hub: Arc<WatchHub>,
    task: AbortHandle,
}

impl std::ops::Deref for RunningHub {
    type Target = WatchHub;

    fn deref(&self) -> &WatchHub {
        &self.hub
    }
}

impl Drop for RunningHub {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl WatchHubs {
    /// Returns the hub of `user`, and starts it if necessary. Unauthenticated clients share one hub.
    pub(super) fn of(&self, user: Option<&str>, shared: &Arc<Etcd3State>) -> Arc<RunningHub> {
        let mut hubs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        hubs.retain(|_, hub| hub.strong_count() > 0);
        let owner = user.map(ClientId::user).filter(|user| hubs.len() < HUBS_MAX || hubs.contains_key(user));
        let slot = hubs.entry(owner.unwrap_or(ClientId::Local)).or_default();
        slot.upgrade().unwrap_or_else(|| {
            let hub = Arc::new(WatchHub::new(shared));
            let task = tokio::spawn(Arc::clone(&hub).run(shared.handle.visible())).abort_handle();
            let running = Arc::new(RunningHub { hub, task });
            *slot = Arc::downgrade(&running);
            running
        })
    }
}
