//! The queue for password hash computations.
//!
//! A password proves nothing until it has been hashed, so the queue separates clients by what else it knows.
//! Addresses are served in round-robin order, and so are the user names of one address. For one address and
//! name, the connection with the fewest failed or unfinished checks is first, and then the oldest request.
//!
//! Invariants:
//!
//! - At most [`RUNNING_MAX`] permits exist, and at most [`WAITING_MAX`] requests wait.
//! - A full queue rejects the last request of its longest line, which need not be the new request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

use super::HasherOverloaded;
use crate::fairness::ClientId;

/// The maximum number of concurrent hash computations.
pub(super) const RUNNING_MAX: usize = 2;
/// The maximum number of waiting requests.
pub(super) const WAITING_MAX: usize = 1024;

/// What is known about a request before its password is hashed.
pub(super) struct HashRequest<'a> {
    pub address: ClientId,
    pub user: &'a str,
    /// The number of earlier checks on the request's connection that have failed or are not finished.
    pub unproven_logins: u32,
}

/// The position of a request among those with the same address and user name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    unproven_logins: u32,
    arrival: u64,
}

struct UserLine {
    user: String,
    waiters: BTreeMap<Rank, oneshot::Sender<HashPermit>>,
}

struct AddressLine {
    address: ClientId,
    /// No line is empty.
    users: VecDeque<UserLine>,
}

impl AddressLine {
    fn len(&self) -> usize {
        self.users.iter().map(|line| line.waiters.len()).sum()
    }
}

#[derive(Default)]
struct QueueState {
    running: usize,
    arrivals: u64,
    /// No line is empty. Canceled requests remain until they are served or rejected.
    addresses: VecDeque<AddressLine>,
}

impl QueueState {
    fn push(&mut self, request: &HashRequest<'_>, waiter: oneshot::Sender<HashPermit>) {
        let index = self.addresses.iter().position(|line| line.address == request.address);
        let index = index.unwrap_or_else(|| {
            self.addresses.push_back(AddressLine { address: request.address, users: VecDeque::new() });
            self.addresses.len() - 1
        });
        let users = &mut self.addresses[index].users;
        let index = users.iter().position(|line| line.user == request.user).unwrap_or_else(|| {
            users.push_back(UserLine { user: request.user.to_owned(), waiters: BTreeMap::new() });
            users.len() - 1
        });
        self.arrivals += 1;
        let rank = Rank { unproven_logins: request.unproven_logins, arrival: self.arrivals };
        users[index].waiters.insert(rank, waiter);
        if self.addresses.iter().map(AddressLine::len).sum::<usize>() > WAITING_MAX {
            self.reject_from_longest_line();
        }
    }

    fn reject_from_longest_line(&mut self) {
        let Some(address) = self.addresses.iter_mut().max_by_key(|line| line.len()) else { return };
        if let Some(user) = address.users.iter_mut().max_by_key(|line| line.waiters.len()) {
            user.waiters.pop_last();
        }
        address.users.retain(|line| !line.waiters.is_empty());
        self.addresses.retain(|line| !line.users.is_empty());
    }

    fn pop(&mut self) -> Option<oneshot::Sender<HashPermit>> {
        let mut address = self.addresses.pop_front()?;
        let mut user = address.users.pop_front()?;
        let (_, waiter) = user.waiters.pop_first()?;
        if !user.waiters.is_empty() {
            address.users.push_back(user);
        }
        if !address.users.is_empty() {
            self.addresses.push_back(address);
        }
        Some(waiter)
    }
}

/// The queue. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct HashQueue(Arc<Mutex<QueueState>>);

impl HashQueue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the permit to compute one hash.
    pub async fn acquire(&self, request: HashRequest<'_>) -> Result<HashPermit, HasherOverloaded> {
        let (waiter, permit) = oneshot::channel();
        {
            let mut state = self.lock();
            if state.running < RUNNING_MAX {
                state.running += 1;
                return Ok(HashPermit(Some(self.clone())));
            }
            state.push(&request, waiter);
        }
        permit.await.map_err(|_| HasherOverloaded)
    }
}

/// The permit to compute one hash. Dropping it passes it to the next request.
pub(super) struct HashPermit(Option<HashQueue>);

impl Drop for HashPermit {
    fn drop(&mut self) {
        let Some(queue) = self.0.take() else { return };
        loop {
            let mut state = queue.lock();
            let Some(waiter) = state.pop() else {
                state.running -= 1;
                return;
            };
            drop(state);
            match waiter.send(Self(Some(queue.clone()))) {
                Ok(()) => return,
                // The request was canceled. Disarm its permit, so that this loop continues without recursion.
                Err(mut unused) => unused.0 = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const HERE: ClientId = ClientId::User(1);
    const ELSEWHERE: ClientId = ClientId::User(2);

    /// Overfills the queue with failed guesses for `root`. Returns how many guesses are hashed before
    /// `request`, which arrives last.
    fn guesses_before(request: HashRequest<'_>) -> usize {
        let queue = HashQueue::default();
        let guess = || queue.acquire(HashRequest { address: HERE, user: "root", unproven_logins: 1 });
        let mut running: Vec<_> = (0..RUNNING_MAX).map(|_| guess().now_or_never()).collect();
        let mut guesses: Vec<_> = (0..2 * WAITING_MAX).map(|_| Box::pin(guess())).collect();
        guesses.retain_mut(|guess| guess.now_or_never().is_none());
        assert_eq!(guesses.len(), WAITING_MAX);
        let mut login = Box::pin(queue.acquire(request));
        assert!(login.as_mut().now_or_never().is_none(), "the login is queued, not rejected");
        running.pop();
        for (count, guess) in guesses.iter_mut().enumerate() {
            if let Some(permit) = login.as_mut().now_or_never() {
                assert!(permit.is_ok());
                return count;
            }
            assert!(matches!(guess.now_or_never(), Some(Ok(_))));
        }
        panic!("the login was never served");
    }

    #[test]
    fn login_overtakes_a_flood_if_its_address_name_or_connection_differs() {
        assert_eq!(guesses_before(HashRequest { address: ELSEWHERE, user: "root", unproven_logins: 9 }), 1);
        assert_eq!(guesses_before(HashRequest { address: HERE, user: "ann", unproven_logins: 9 }), 1);
        assert_eq!(guesses_before(HashRequest { address: HERE, user: "root", unproven_logins: 0 }), 0);
    }

    #[test]
    fn canceled_requests_return_their_permits() {
        let queue = HashQueue::default();
        let acquire = || queue.acquire(HashRequest { address: HERE, user: "root", unproven_logins: 0 });
        let running: Vec<_> = (0..WAITING_MAX).filter_map(|_| acquire().now_or_never()).collect();
        assert_eq!(running.len(), RUNNING_MAX);
        drop(running);
        let state = queue.lock();
        assert_eq!((state.running, state.addresses.len()), (0, 0));
    }
}
