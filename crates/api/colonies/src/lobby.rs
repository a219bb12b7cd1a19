//! Who waits: executors for work, subscribers for processes and channels.
//!
//! Each member keeps those whose connections it has. When a process can be taken, one executor that could take it is woken, and
//! asks the log; where another was first, it goes on waiting. One that leaves without it wakes the next.
//!
//! Invariant: who waits has entered before it looked at the tables, so nothing happens in between that it does not hear of.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use quorate_models::jobs::{self, JobsEvent, Executor, JobsEventKind, Name, Resources, ObjectNumber, Process};
use quorate_replica::VisibleState;
use tokio::sync::{Notify, broadcast, watch};

use super::Shared;

/// Events that a subscriber may be behind.
const EVENTS_WAITING_MAX: usize = 1024;

/// Executors that can take the same processes.
type Bench = (ObjectNumber, Name);

/// An executor that waits.
struct Waiter {
    name: Name,
    /// In small letters.
    location: Name,
    offer: Resources,
    notify: Arc<Notify>,
    /// It is not woken for another until it has looked.
    woken_for: Option<ObjectNumber>,
}

#[derive(Default)]
struct State {
    /// In the order in which they came.
    benches: HashMap<Bench, BTreeMap<u64, Waiter>>,
    tickets: u64,
    subscribers: Option<broadcast::Sender<Arc<JobsEvent>>>,
    /// The next event to hand out.
    next: u64,
}

impl State {
    fn is_empty(&self) -> bool {
        self.benches.is_empty() && self.subscribers.is_none()
    }
}

#[derive(Default)]
pub(super) struct Lobby {
    state: Mutex<State>,
    /// Rings when somebody begins to wait. Until then writes wake no thread for the lobby.
    waited_in: Arc<Notify>,
}

/// A place on a bench; the bench goes with the last who leaves.
pub(super) struct Place<'a> {
    shared: &'a Shared,
    bench: Bench,
    ticket: u64,
    notify: Arc<Notify>,
    /// What it was woken for last, and may be asking for.
    looks_for: Option<ObjectNumber>,
}

impl Place<'_> {
    /// Returns when there may be something to take, or when the colony gives out work again.
    pub async fn woken(&mut self) {
        self.shared.lobby.waited_in.notify_one();
        self.notify.notified().await;
        let mut state = self.shared.lobby.lock();
        let waiter = state.benches.get_mut(&self.bench).and_then(|bench| bench.get_mut(&self.ticket));
        self.looks_for = waiter.and_then(|waiter| waiter.woken_for.take());
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.lobby.lock();
        let Some(bench) = state.benches.get_mut(&self.bench) else { return };
        let woken_for = bench.remove(&self.ticket).and_then(|waiter| waiter.woken_for);
        if bench.is_empty() {
            state.benches.remove(&self.bench);
        }
        for process in [self.looks_for, woken_for].into_iter().flatten() {
            state.wake_one(self.shared, &self.bench, process);
        }
    }
}

impl Lobby {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(&self, shared: &Shared) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        if state.is_empty() {
            state.next = shared.handle.feeds().jobs.next();
        }
        state
    }

    /// Waits for work that an executor can take with what it has left.
    pub fn sit<'a>(&self, shared: &'a Shared, executor: &Executor, offer: Resources) -> Place<'a> {
        let (bench, notify) = ((executor.colony, executor.kind.clone()), Arc::<Notify>::default());
        let (name, location) = (executor.name.clone(), executor.location.to_lowercase());
        let waiter = Waiter { name, location, offer, notify: Arc::clone(&notify), woken_for: None };
        let mut state = self.enter(shared);
        state.tickets += 1;
        let ticket = state.tickets;
        state.benches.entry(bench.clone()).or_default().insert(ticket, waiter);
        Place { shared, bench, ticket, notify, looks_for: None }
    }

    /// All that happens from now on.
    pub fn subscribe(&self, shared: &Shared) -> broadcast::Receiver<Arc<JobsEvent>> {
        // What happened before is not for this one.
        self.hand_out(shared);
        let mut state = self.enter(shared);
        self.waited_in.notify_one();
        let sender = state.subscribers.get_or_insert_with(|| broadcast::channel(EVENTS_WAITING_MAX).0);
        sender.subscribe()
    }

    /// Hands out what has happened.
    fn hand_out(&self, shared: &Shared) {
        let feed = &shared.handle.feeds().jobs;
        let mut state = self.lock();
        if state.is_empty() {
            return;
        }
        let Ok(events) = feed.since(state.next, usize::MAX) else {
            // Nobody knows what was missed: all look for themselves.
            state.next = feed.next();
            state.benches.values().for_each(wake_all);
            state.subscribers = None;
            return;
        };
        state.next += events.len() as u64;
        for event in events {
            state.wake(shared, &event);
            if state.subscribers.as_ref().is_some_and(|sender| sender.send(event).is_err()) {
                state.subscribers = None;
            }
        }
    }
}

fn wake_all(bench: &BTreeMap<u64, Waiter>) {
    bench.values().for_each(|waiter| waiter.notify.notify_one());
}

impl State {
    /// Wakes who has waited longest of those that can take a process, if it is still to be had.
    fn wake_one(&mut self, shared: &Shared, bench: &Bench, number: ObjectNumber) {
        let Some(bench) = self.benches.get_mut(bench) else { return };
        let (process, names) = {
            let tables = shared.handle.store().read();
            (jobs::get_process(&tables, number), jobs::targets(&tables, number))
        };
        let Some(placement) = process.filter(Process::is_ready).and_then(|process| process.placement) else {
            return;
        };
        let location = placement.location.to_lowercase();
        let fits = |waiter: &&mut Waiter| {
            waiter.woken_for.is_none()
                && placement.needs.fit_within(waiter.offer)
                && (location.is_empty() || location == waiter.location)
                && (names.is_empty() || names.contains(&waiter.name))
        };
        if let Some(waiter) = bench.values_mut().find(fits) {
            waiter.woken_for = Some(number);
            waiter.notify.notify_one();
        }
    }

    fn wake(&mut self, shared: &Shared, event: &JobsEvent) {
        match &event.kind {
            JobsEventKind::ProcessChanged { process, executor_type, is_ready: true, .. } => {
                self.wake_one(shared, &(event.colony, executor_type.clone()), *process);
            }
            JobsEventKind::Resumed => {
                let benches = self.benches.iter().filter(|((colony, _), _)| *colony == event.colony);
                benches.for_each(|(_, bench)| wake_all(bench));
            }
            JobsEventKind::ProcessChanged { .. } | JobsEventKind::ChannelAppended { .. } => {}
        }
    }
}

/// Hands out what happens until the face is gone.
pub(super) async fn run(shared: Weak<Shared>, mut visible: watch::Receiver<VisibleState>) {
    let Some(waited_in) = shared.upgrade().map(|shared| Arc::clone(&shared.lobby.waited_in)) else { return };
    let hand_out = |shared: Arc<Shared>| {
        shared.lobby.hand_out(&shared);
        shared.lobby.lock().is_empty()
    };
    while let Some(is_empty) = shared.upgrade().map(hand_out) {
        if is_empty {
            waited_in.notified().await;
        } else if visible.changed().await.is_err() {
            return;
        }
    }
}
