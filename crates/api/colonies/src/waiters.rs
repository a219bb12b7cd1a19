//! The registry of waiting clients: executors that wait for work, and subscribers to processes and channels.
//!
//! Each member tracks the clients connected to it. When a process becomes ready, one eligible executor is
//! woken and proposes an assignment. If another executor gets the process first, it keeps waiting. An
//! executor that leaves without the process wakes the next one.
//!
//! Invariant: a client registers before it reads the tables, so it cannot miss an event in between.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use quorate_models::jobs::{
    self, Executor, JobsEvent, JobsEventKind, Name, ObjectNumber, Process, Resources,
};
use quorate_replica::VisibleState;
use tokio::sync::{Notify, broadcast, watch};

use super::ColoniesState;
use super::error::ColoniesError;

/// The maximum number of events by which a subscriber may lag.
const SUBSCRIBER_LAG_MAX: usize = 1024;
/// The maximum number of waiting requests for one executor type of one colony.
const GROUP_WAITERS_MAX: usize = 16_384;

/// Identifies a group of interchangeable executors by colony and executor type.
type WaiterGroup = (ObjectNumber, Name);

/// An executor that is waiting for work.
struct Waiter {
    name: Name,
    /// In lowercase.
    location: Name,
    offer: Resources,
    notify: Arc<Notify>,
    /// The process for which it was woken. It is not woken for another until it has responded to this one.
    woken_for: Option<ObjectNumber>,
}

/// One channel for each colony that has subscribers, so that a busy colony cannot make those of another lag.
#[derive(Default)]
struct ColonyChannels(HashMap<ObjectNumber, broadcast::Sender<Arc<JobsEvent>>>);

impl ColonyChannels {
    fn subscribe(&mut self, colony: ObjectNumber) -> broadcast::Receiver<Arc<JobsEvent>> {
        self.0.entry(colony).or_insert_with(|| broadcast::channel(SUBSCRIBER_LAG_MAX).0).subscribe()
    }

    fn send(&self, event: Arc<JobsEvent>) {
        if let Some(sender) = self.0.get(&event.colony) {
            // This fails only if all subscribers have left.
            drop(sender.send(event));
        }
    }

    fn remove_unused(&mut self) {
        self.0.retain(|_, sender| sender.receiver_count() > 0);
    }
}

#[derive(Default)]
struct RegistryState {
    /// The waiters of each group, in arrival order.
    groups: HashMap<WaiterGroup, BTreeMap<u64, Waiter>>,
    last_ticket: u64,
    subscribers: ColonyChannels,
    /// The position of the next event to dispatch.
    next: u64,
}

impl RegistryState {
    fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.subscribers.0.is_empty()
    }
}

/// The executors and subscribers that are waiting for events on this member.
#[derive(Default)]
pub(super) struct WaiterRegistry {
    state: Mutex<RegistryState>,
    /// Notified when a client starts waiting. While there are no waiters, writes do not wake the dispatcher.
    has_waiters: Arc<Notify>,
}

/// A waiter's registration in its group. Dropping the last one removes the group.
pub(super) struct WaiterRegistration<'a> {
    shared: &'a ColoniesState,
    group: WaiterGroup,
    ticket: u64,
    notify: Arc<Notify>,
    /// The process for which it was last woken, and which it may be requesting.
    requesting: Option<ObjectNumber>,
}

impl WaiterRegistration<'_> {
    /// Waits until a process may be available, or until the colony resumes assigning work.
    pub async fn wait(&mut self) {
        self.shared.waiters.has_waiters.notify_one();
        self.notify.notified().await;
        let mut state = self.shared.waiters.lock();
        let waiter = state.groups.get_mut(&self.group).and_then(|group| group.get_mut(&self.ticket));
        self.requesting = waiter.and_then(|waiter| waiter.woken_for.take());
    }
}

impl Drop for WaiterRegistration<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.waiters.lock();
        let Some(group) = state.groups.get_mut(&self.group) else { return };
        let woken_for = group.remove(&self.ticket).and_then(|waiter| waiter.woken_for);
        if group.is_empty() {
            state.groups.remove(&self.group);
        }
        for process in [self.requesting, woken_for].into_iter().flatten() {
            state.wake_one(self.shared, &self.group, process);
        }
    }
}

impl WaiterRegistry {
    fn lock(&self) -> MutexGuard<'_, RegistryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_for_registration(&self, shared: &ColoniesState) -> MutexGuard<'_, RegistryState> {
        let mut state = self.lock();
        if state.is_empty() {
            state.next = shared.handle.feeds().jobs.next();
        }
        state
    }

    /// Registers an executor as waiting for a process that fits the resources in `offer`.
    pub fn register<'a>(
        &self,
        shared: &'a ColoniesState,
        executor: &Executor,
        offer: Resources,
    ) -> Result<WaiterRegistration<'a>, ColoniesError> {
        let (group, notify) = ((executor.colony, executor.kind.clone()), Arc::<Notify>::default());
        let (name, location) = (executor.name.clone(), executor.location.to_lowercase());
        let waiter = Waiter { name, location, offer, notify: Arc::clone(&notify), woken_for: None };
        let mut state = self.lock_for_registration(shared);
        if state.groups.get(&group).is_some_and(|waiters| waiters.len() >= GROUP_WAITERS_MAX) {
            let message =
                format!("{GROUP_WAITERS_MAX} executors of this type are already waiting on this server");
            return Err(ColoniesError::new(429, format!("{message}; use another server or retry later")));
        }
        state.last_ticket += 1;
        let ticket = state.last_ticket;
        state.groups.entry(group.clone()).or_default().insert(ticket, waiter);
        Ok(WaiterRegistration { shared, group, ticket, notify, requesting: None })
    }

    /// Subscribes to all future events of a colony.
    pub fn subscribe(
        &self,
        shared: &ColoniesState,
        colony: ObjectNumber,
    ) -> broadcast::Receiver<Arc<JobsEvent>> {
        // Dispatch earlier events first, so that the new subscriber does not receive them.
        self.dispatch(shared);
        let mut state = self.lock_for_registration(shared);
        self.has_waiters.notify_one();
        state.subscribers.subscribe(colony)
    }

    /// Dispatches new events to waiters and subscribers.
    fn dispatch(&self, shared: &ColoniesState) {
        let feed = &shared.handle.feeds().jobs;
        let mut state = self.lock();
        if state.is_empty() {
            return;
        }
        let Ok(events) = feed.since(state.next, usize::MAX) else {
            // Events were lost, so every client must reread the tables.
            state.next = feed.next();
            state.groups.values().for_each(wake_all);
            state.subscribers.0.clear();
            return;
        };
        if !events.is_empty() {
            state.subscribers.remove_unused();
        }
        state.next += events.len() as u64;
        for event in events {
            state.wake(shared, &event);
            state.subscribers.send(event);
        }
    }
}

fn wake_all(group: &BTreeMap<u64, Waiter>) {
    group.values().for_each(|waiter| waiter.notify.notify_one());
}

impl RegistryState {
    /// Wakes the longest-waiting executor that can run the process, if the process is still ready.
    fn wake_one(&mut self, shared: &ColoniesState, group: &WaiterGroup, number: ObjectNumber) {
        let Some(group) = self.groups.get_mut(group) else { return };
        let (process, names) = {
            let tables = shared.handle.store().read();
            (jobs::get_process(&tables, number), jobs::targets(&tables, number))
        };
        let Some(placement) = process.filter(Process::is_ready).and_then(|process| process.placement) else {
            return;
        };
        let (location, names) = (placement.location.to_lowercase(), HashSet::<Name>::from_iter(names));
        let fits = |waiter: &&mut Waiter| {
            waiter.woken_for.is_none()
                && placement.needs.fit_within(waiter.offer)
                && (location.is_empty() || location == waiter.location)
                && (names.is_empty() || names.contains(&waiter.name))
        };
        if let Some(waiter) = group.values_mut().find(fits) {
            waiter.woken_for = Some(number);
            waiter.notify.notify_one();
        }
    }

    fn wake(&mut self, shared: &ColoniesState, event: &JobsEvent) {
        match &event.kind {
            JobsEventKind::ProcessChanged { process, executor_type, is_ready: true, .. } => {
                self.wake_one(shared, &(event.colony, executor_type.clone()), *process);
            }
            JobsEventKind::Resumed => {
                let groups = self.groups.iter().filter(|((colony, _), _)| *colony == event.colony);
                groups.for_each(|(_, group)| wake_all(group));
            }
            JobsEventKind::ProcessChanged { .. } | JobsEventKind::ChannelAppended { .. } => {}
        }
    }
}

/// Dispatches events until the API is dropped.
pub(super) async fn run_dispatcher(shared: Weak<ColoniesState>, mut visible: watch::Receiver<VisibleState>) {
    let Some(has_waiters) = shared.upgrade().map(|shared| Arc::clone(&shared.waiters.has_waiters)) else {
        return;
    };
    let dispatch = |shared: Arc<ColoniesState>| {
        shared.waiters.dispatch(&shared);
        shared.waiters.lock().is_empty()
    };
    while let Some(is_empty) = shared.upgrade().map(dispatch) {
        if is_empty {
            has_waiters.notified().await;
        } else if visible.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_in_one_colony_does_not_make_subscribers_of_another_lag() {
        let event =
            |colony| Arc::new(JobsEvent { colony: ObjectNumber(colony), kind: JobsEventKind::Resumed });
        let mut channels = ColonyChannels::default();
        let [mut quiet, mut busy] = [1, 2].map(|colony| channels.subscribe(ObjectNumber(colony)));
        channels.send(event(1));
        (0..=SUBSCRIBER_LAG_MAX).for_each(|_| channels.send(event(2)));
        assert_eq!(quiet.try_recv(), Ok(event(1)));
        assert_eq!(busy.try_recv(), Err(broadcast::error::TryRecvError::Lagged(1)));
        drop(busy);
        channels.remove_unused();
        assert_eq!(channels.0.len(), 1);
    }
}
