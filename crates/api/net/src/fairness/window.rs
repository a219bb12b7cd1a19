//! Limits the work that one client has queued in the log.
//!
//! Commands are applied in log order, so others wait for everything that a client has in flight. The cost of
//! a command is known only once it is applied. Each proposal therefore carries a [`BudgetShare`], which the
//! apply stage enforces, and a client's window limits the sum of its shares. The cost of its recent commands
//! only decides how large a share is tried first, so a wrong estimate costs a retry and delays nobody else.
//!
//! Invariants:
//!
//! - A client has at most one command with the whole budget in flight, and others worth half a budget.
//! - A client without a proposal in flight is admitted immediately, with the whole budget.
//! - A client's proposals are admitted in arrival order, and never wait for another client's window.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_models::{BudgetShare, WORK_BUDGET};
use tokio::sync::oneshot;

use super::ClientId;

/// The cost that a client may have in flight besides its one command with the whole budget, in rows read.
const WINDOW_COST: u64 = WORK_BUDGET.rows_read / 2;
/// A share is tried only if it covers this multiple of the estimate.
const ESTIMATE_MARGIN: u64 = 4;
/// The estimate rises to the cost of a command at once, and each cheaper one lowers it by this fraction.
const DECAY_DIVISOR: u64 = 16;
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
        Arc::clone(windows.entry(client).or_default())
    }
}

/// What a proposal needs from its client's window.
#[derive(Clone, Copy, Debug)]
pub(super) enum Demand {
    /// The cost is unknown, and a smaller share than this one is not worth trying.
    AtLeast(BudgetShare),
    /// The caller vouches for the cost, in rows read, so the command gets the whole budget.
    Known { cost: u64 },
}

/// The part of a window that one proposal occupies.
#[derive(Clone, Copy, Debug)]
enum Grant {
    /// The one place for a command of unknown cost with the whole budget.
    Exclusive,
    Shared {
        share: BudgetShare,
        cost: u64,
    },
}

fn cost_of(share: BudgetShare) -> u64 {
    share.of(WORK_BUDGET).rows_read
}

#[derive(Debug, Default)]
pub(super) struct Window(Mutex<WindowState>);

#[derive(Debug, Default)]
struct WindowState {
    /// The likely cost of the next command.
    estimate: u64,
    has_exclusive: bool,
    /// The total cost of the shared grants, at most [`WINDOW_COST`].
    shared_cost: u64,
    /// The number of commands applied so far.
    applied: u64,
    /// Empty unless a proposal is in flight, whose release admits them. The listener's limits on requests bound
    /// its length.
    waiters: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    demand: Demand,
    admit: oneshot::Sender<WindowPermit>,
}

impl WindowState {
    fn try_grant(&mut self, demand: Demand) -> Option<Grant> {
        let (share, cost) = match demand {
            Demand::Known { cost } => (BudgetShare::FULL, cost.min(WINDOW_COST)),
            Demand::AtLeast(_) if !self.has_exclusive => {
                self.has_exclusive = true;
                return Some(Grant::Exclusive);
            }
            Demand::AtLeast(mut share) => {
                while share != BudgetShare::FULL && cost_of(share) < ESTIMATE_MARGIN * self.estimate {
                    share = share.doubled(1);
                }
                // The whole budget never fits the window, so it waits for the exclusive place.
                (share, cost_of(share))
            }
        };
        (self.shared_cost + cost <= WINDOW_COST).then(|| {
            self.shared_cost += cost;
            Grant::Shared { share, cost }
        })
    }

    /// Grants the waiters at the front of the queue what they need, as far as the window allows.
    fn grant_waiters(&mut self) -> Vec<(Waiter, Grant)> {
        let mut granted = Vec::new();
        while let Some(waiter) = self.waiters.pop_front() {
            if waiter.admit.is_closed() {
                continue;
            }
            let Some(grant) = self.try_grant(waiter.demand) else {
                self.waiters.push_front(waiter);
                break;
            };
            granted.push((waiter, grant));
        }
        granted
    }

    fn enqueue(&mut self, demand: Demand) -> oneshot::Receiver<WindowPermit> {
        // Remove canceled waiters before the queue grows, and rarely enough to take amortized constant time.
        if self.waiters.len() == self.waiters.capacity() {
            self.waiters.retain(|waiter| !waiter.admit.is_closed());
            self.waiters.reserve(self.waiters.len());
        }
        let (admit, admitted) = oneshot::channel();
        self.waiters.push_back(Waiter { demand, admit });
        admitted
    }
}

impl Window {
    fn lock(&self) -> MutexGuard<'_, WindowState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn permit(self: &Arc<Self>, grant: Grant) -> WindowPermit {
        WindowPermit { window: Arc::clone(self), grant, cost: None }
    }

    /// Waits until the client may propose a command. Returns `None` if its commands make no progress.
    pub async fn admit(self: &Arc<Self>, demand: Demand) -> Option<WindowPermit> {
        let admitted = {
            let mut state = self.lock();
            if state.waiters.is_empty()
                && let Some(grant) = state.try_grant(demand)
            {
                return Some(self.permit(grant));
            }
            state.enqueue(demand)
        };
        // The wait is boxed, so that requests that need not wait do not carry its space.
        Box::pin(self.while_progressing(admitted)).await?.ok()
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
    grant: Grant,
    cost: Option<u64>,
}

impl WindowPermit {
    /// Returns the share of the work budget with which the command must be proposed.
    pub fn share(&self) -> BudgetShare {
        match self.grant {
            Grant::Exclusive => BudgetShare::FULL,
            Grant::Shared { share, .. } => share,
        }
    }

    /// Releases the permit of a command that was applied at the given cost.
    pub fn finish(mut self, cost: u64) {
        self.cost = Some(cost);
    }

    /// Releases the permit of a command that was rolled back, and is assumed to have used all of its share.
    pub fn finish_rejected(self) {
        let cost = cost_of(self.share());
        self.finish(cost);
    }
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        let mut state = self.window.lock();
        match self.grant {
            Grant::Exclusive => state.has_exclusive = false,
            Grant::Shared { cost, .. } => state.shared_cost -= cost,
        }
        if let Some(cost) = self.cost {
            state.applied += 1;
            let decayed = state.estimate - state.estimate.div_ceil(DECAY_DIVISOR);
            state.estimate = decayed.max(cost).min(WINDOW_COST);
        }
        let granted = state.grant_waiters();
        // A permit whose waiter has just been canceled is dropped below, which takes the lock again.
        drop(state);
        for (waiter, grant) in granted {
            let _ = waiter.admit.send(self.window.permit(grant));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const CHEAP: u64 = 20;
    const UNKNOWN: Demand = Demand::AtLeast(BudgetShare::SMALLEST);

    /// Takes permits until one has to wait, and cancels that one.
    async fn fill(window: &Arc<Window>, demand: Demand) -> Vec<WindowPermit> {
        let permits =
            async { std::iter::from_fn(|| window.admit(demand).now_or_never().flatten()).collect() };
        tokio::task::unconstrained(permits).await
    }

    /// Fills the window and applies its commands at `cost` each. Returns their number.
    async fn round_trip(window: &Arc<Window>, cost: u64) -> usize {
        let permits = fill(window, UNKNOWN).await;
        let granted: u64 = permits.iter().map(|permit| cost_of(permit.share())).sum();
        assert!(granted <= WORK_BUDGET.rows_read + WINDOW_COST, "{granted} rows were granted at once");
        let count = permits.len();
        permits.into_iter().for_each(|permit| permit.finish(cost));
        count
    }

    #[tokio::test]
    async fn cheap_commands_do_not_open_the_window_for_expensive_ones() {
        let window = Arc::default();
        round_trip(&window, CHEAP).await;
        assert!(round_trip(&window, CHEAP).await > 4000);
        round_trip(&window, 1000).await;
        assert!((100..200).contains(&round_trip(&window, WORK_BUDGET.rows_read).await));
        assert_eq!(round_trip(&window, CHEAP).await, 1);
    }

    #[tokio::test]
    async fn commands_that_need_the_whole_budget_are_proposed_one_at_a_time() {
        let (windows, whole) = (Windows::default(), Demand::AtLeast(BudgetShare::FULL));
        let window = windows.of(ClientId::User(1));
        let first = fill(&window, whole).await;
        assert_eq!(first.len(), 1);
        let mut second = pin!(window.admit(whole));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(fill(&window, UNKNOWN).await.is_empty(), "later proposals must not overtake it");
        assert!(round_trip(&windows.of(ClientId::User(2)), CHEAP).await > 4000);
        drop(first);
        assert_eq!(second.await.expect("the waiter is admitted").share(), BudgetShare::FULL);
    }

    #[tokio::test]
    async fn commands_of_known_cost_have_the_whole_budget_and_count_with_their_cost() {
        let window = Arc::default();
        for (cost, count) in [(WINDOW_COST / 10, 10), (10 * WINDOW_COST, 1)] {
            let permits = fill(&window, Demand::Known { cost }).await;
            assert_eq!(permits.len(), count);
            assert!(permits.iter().all(|permit| permit.share() == BudgetShare::FULL));
        }
    }

    #[tokio::test]
    async fn waiter_that_is_canceled_after_its_admission_releases_its_place() {
        let window: Arc<Window> = Arc::default();
        let burst = fill(&window, UNKNOWN).await;
        let mut waiting = Box::pin(window.admit(UNKNOWN));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(burst);
        assert!(window.lock().has_exclusive);
        drop(waiting);
        assert!(!window.lock().has_exclusive);
    }
}
