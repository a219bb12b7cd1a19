//! Limits the work that one client has queued in the log.
//!
//! Commands are applied in log order, so others wait for everything that a client has in flight. The cost of
//! a command is known only once it is applied. A client's window therefore assumes that each of its commands
//! costs as much as its recent ones did. Cheap commands can open the window for expensive ones, so commands
//! that are known to scan a range also have a fixed limit.
//!
//! Invariants:
//!
//! - A client without a proposal in flight is admitted immediately.
//! - No client waits for another client's window.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::{ClientId, CostHint};

/// The estimated cost that a client may have in flight, in rows read. It is a sixth of the work budget.
pub(super) const WINDOW_COST: u64 = 250_000;
/// The window of a client whose cost is not known yet, in proposals.
const INITIAL_PROPOSALS: u64 = 16;
/// The estimate rises to the cost of a command at once, and each cheaper one lowers it by this fraction.
const DECAY_DIVISOR: u64 = 16;
/// The most commands of [`CostHint::Scan`] that a client has in flight.
const SCANS_MAX: usize = 4;
/// A waiting proposal fails if none of its client's commands is applied in a period of this length, as when
/// there is no quorum.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of windows at which those of idle clients are forgotten.
const WINDOWS_RETAINED: usize = 4096;

/// The windows of all clients. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Windows(Arc<Mutex<BTreeMap<ClientId, Arc<Window>>>>);

impl Windows {
    pub fn of(&self, client: ClientId) -> Arc<Window> {
        let mut windows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if windows.len() >= WINDOWS_RETAINED && !windows.contains_key(&client) {
            windows.retain(|_, window| Arc::strong_count(window) > 1);
        }
        Arc::clone(windows.entry(client).or_insert_with(Window::new))
    }
}

#[derive(Debug)]
pub(super) struct Window {
    state: Mutex<WindowState>,
    scans: Arc<Semaphore>,
}

#[derive(Debug)]
struct WindowState {
    /// The assumed cost of each proposal, at most [`WINDOW_COST`].
    estimate: u64,
    in_flight: u64,
    /// The number of commands applied so far.
    applied: u64,
    /// Empty unless the window is full. The listener's limits on requests bound its length.
    waiters: VecDeque<oneshot::Sender<WindowPermit>>,
}

impl WindowState {
    fn is_open(&self) -> bool {
        (self.in_flight + 1) * self.estimate <= WINDOW_COST
    }

    fn enqueue(&mut self) -> oneshot::Receiver<WindowPermit> {
        // Remove canceled waiters before the queue grows, and rarely enough to take amortized constant time.
        if self.waiters.len() == self.waiters.capacity() {
            self.waiters.retain(|waiter| !waiter.is_closed());
            self.waiters.reserve(self.waiters.len());
        }
        let (waiter, admitted) = oneshot::channel();
        self.waiters.push_back(waiter);
        admitted
    }
}

impl Window {
    fn new() -> Arc<Self> {
        let estimate = WINDOW_COST / INITIAL_PROPOSALS;
        let state = WindowState { estimate, in_flight: 0, applied: 0, waiters: VecDeque::new() };
        Arc::new(Self { state: Mutex::new(state), scans: Arc::new(Semaphore::new(SCANS_MAX)) })
    }

    fn lock(&self) -> MutexGuard<'_, WindowState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn permit(self: &Arc<Self>) -> WindowPermit {
        WindowPermit { window: Arc::clone(self), scan: None, cost: None }
    }

    /// Waits until the client may propose a command. Returns `None` if its commands make no progress.
    pub async fn admit(self: &Arc<Self>, hint: CostHint) -> Option<WindowPermit> {
        // The waits are boxed, so that requests that need not wait do not carry their space.
        let scan = match hint {
            CostHint::Ordinary => None,
            CostHint::Scan => {
                Some(Box::pin(self.while_progressing(Arc::clone(&self.scans).acquire_owned())).await?.ok()?)
            }
        };
        let queued = {
            let mut state = self.lock();
            if state.is_open() {
                state.in_flight += 1;
                None
            } else {
                Some(state.enqueue())
            }
        };
        let mut permit = match queued {
            None => self.permit(),
            Some(admitted) => Box::pin(self.while_progressing(admitted)).await?.ok()?,
        };
        permit.scan = scan;
        Some(permit)
    }

    async fn while_progressing<F: Future>(&self, wait: F) -> Option<F::Output> {
        let mut wait = pin!(wait);
        loop {
            let applied = self.lock().applied;
            if let Ok(output) = tokio::time::timeout(STALL_TIMEOUT, &mut wait).await {
                return Some(output);
            }
            if self.lock().applied == applied {
                return None;
            }
        }
    }
}

/// One proposal's place in its client's window. It is released on drop.
#[derive(Debug)]
pub(super) struct WindowPermit {
    window: Arc<Window>,
    scan: Option<OwnedSemaphorePermit>,
    cost: Option<u64>,
}

impl WindowPermit {
    /// Releases the permit of a command that was applied at the given cost.
    pub fn finish(mut self, cost: u64) {
        self.cost = Some(cost);
    }
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        let mut admitted = Vec::new();
        let mut state = self.window.lock();
        state.in_flight -= 1;
        if let Some(cost) = self.cost {
            state.applied += 1;
            let decayed = state.estimate - state.estimate.div_ceil(DECAY_DIVISOR);
            state.estimate = decayed.max(cost).min(WINDOW_COST);
        }
        while state.is_open()
            && let Some(waiter) = state.waiters.pop_front()
        {
            if !waiter.is_closed() {
                state.in_flight += 1;
                admitted.push(waiter);
            }
        }
        // A permit whose waiter has just been canceled is dropped below, which takes the lock again.
        drop(state);
        for waiter in admitted {
            let _ = waiter.send(self.window.permit());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const CHEAP: u64 = 20;
    const EXPENSIVE: u64 = 1_500_000;

    /// Takes permits until one has to wait, and cancels that one.
    async fn fill(window: &Arc<Window>, hint: CostHint) -> Vec<WindowPermit> {
        let permits = async { std::iter::from_fn(|| window.admit(hint).now_or_never().flatten()).collect() };
        tokio::task::unconstrained(permits).await
    }

    /// Fills the window and applies its commands at `cost` each. Returns their number.
    async fn round_trip(window: &Arc<Window>, cost: u64) -> usize {
        let permits = fill(window, CostHint::Ordinary).await;
        let count = permits.len();
        permits.into_iter().for_each(|permit| permit.finish(cost));
        count
    }

    #[tokio::test]
    async fn cheap_commands_open_the_window_but_not_for_scans() {
        let window = Window::new();
        assert_eq!(round_trip(&window, CHEAP).await, 16);
        round_trip(&window, CHEAP).await;
        round_trip(&window, CHEAP).await;
        assert!(round_trip(&window, CHEAP).await > crate::fairness::proposals::PROPOSAL_SLOTS);
        let scans = fill(&window, CostHint::Scan).await;
        assert_eq!(scans.len(), SCANS_MAX);
        assert!(round_trip(&window, CHEAP).await > 1000, "scans do not block other commands");
    }

    #[tokio::test]
    async fn expensive_commands_are_proposed_one_at_a_time() {
        let windows = Windows::default();
        let window = windows.of(ClientId::User(1));
        let mut burst = fill(&window, CostHint::Ordinary).await;
        let mut waiting = pin!(window.admit(CostHint::Ordinary));
        while let Some(permit) = burst.pop() {
            assert!(waiting.as_mut().now_or_never().is_none());
            permit.finish(EXPENSIVE);
        }
        let permit = waiting.await.expect("the waiter is admitted");
        assert!(fill(&window, CostHint::Ordinary).await.is_empty());
        assert_eq!(round_trip(&windows.of(ClientId::User(2)), CHEAP).await, 16);
        // A failure says nothing about the cost.
        drop(permit);
        assert_eq!(round_trip(&windows.of(ClientId::User(1)), EXPENSIVE).await, 1);
    }

    #[tokio::test]
    async fn waiter_that_is_canceled_after_its_admission_releases_its_place() {
        let window = Window::new();
        let burst = fill(&window, CostHint::Ordinary).await;
        let mut waiting = Box::pin(window.admit(CostHint::Ordinary));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(burst);
        assert_eq!(window.lock().in_flight, 1);
        drop(waiting);
        assert_eq!(window.lock().in_flight, 0);
    }
}
