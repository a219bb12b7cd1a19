//! Guards for the lock on the tables.
//!
//! A thread must not lock the tables of a store while it already holds that lock. Even a second read lock
//! deadlocks if a writer began to wait in between, which happens too rarely for tests to notice. All builds
//! therefore track which locks each thread holds, and panic on every nested acquisition.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};

use crate::Tables;

/// The number of stores whose tables one thread may have locked at once. Only tests lock more than one.
const HELD_LOCKS_MAX: usize = 16;

/// The addresses of the locks that a thread holds. They are at the front, so that locking and unlocking the
/// only one needs no search.
struct HeldLocks {
    count: usize,
    addresses: [usize; HELD_LOCKS_MAX],
}

thread_local! {
    static HELD_LOCKS: RefCell<HeldLocks> =
        const { RefCell::new(HeldLocks { count: 0, addresses: [0; HELD_LOCKS_MAX] }) };
}

/// Records, until it is dropped, that the current thread holds a lock.
struct HeldLock {
    address: usize,
}

impl HeldLock {
    #[track_caller]
    fn register(lock: &RwLock<Tables>) -> Self {
        let address = std::ptr::from_ref(lock).addr();
        let is_new = HELD_LOCKS.with_borrow_mut(|held| {
            if held.addresses[..held.count].contains(&address) {
                return false;
            }
            *held.addresses.get_mut(held.count).expect("a thread locks only a few stores at once") = address;
            held.count += 1;
            true
        });
        assert!(is_new, "this thread already holds the lock on the tables; locking them again can deadlock");
        Self { address }
    }
}

impl Drop for HeldLock {
    fn drop(&mut self) {
        HELD_LOCKS.with_borrow_mut(|held| {
            held.count -= 1;
            // If this is not the last lock in the list, the last one takes its slot.
            let last = held.addresses[held.count];
            if let Some(slot) = held.addresses[..held.count].iter_mut().find(|slot| **slot == self.address) {
                *slot = last;
            }
        });
    }
}

/// Shared access to the tables, returned by [`Store::read`](crate::Store::read).
pub struct TablesReadGuard<'a> {
    tables: RwLockReadGuard<'a, Tables>,
    _held: HeldLock,
}

impl<'a> TablesReadGuard<'a> {
    #[track_caller]
    pub(crate) fn acquire(lock: &'a RwLock<Tables>) -> Self {
        let held = HeldLock::register(lock);
        Self { tables: lock.read().unwrap_or_else(PoisonError::into_inner), _held: held }
    }

    #[track_caller]
    pub(crate) fn try_acquire(lock: &'a RwLock<Tables>) -> Option<Self> {
        let held = HeldLock::register(lock);
        let tables = match lock.try_read() {
            Ok(tables) => tables,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        Some(Self { tables, _held: held })
    }
}

impl Deref for TablesReadGuard<'_> {
    type Target = Tables;

    fn deref(&self) -> &Tables {
        &self.tables
    }
}

/// Exclusive access to the tables, returned by [`Store::write`](crate::Store::write).
pub struct TablesWriteGuard<'a> {
    tables: RwLockWriteGuard<'a, Tables>,
    _held: HeldLock,
}

impl<'a> TablesWriteGuard<'a> {
    #[track_caller]
    pub(crate) fn acquire(lock: &'a RwLock<Tables>) -> Self {
        let held = HeldLock::register(lock);
        Self { tables: lock.write().unwrap_or_else(PoisonError::into_inner), _held: held }
    }
}

impl Deref for TablesWriteGuard<'_> {
    type Target = Tables;

    fn deref(&self) -> &Tables {
        &self.tables
    }
}

impl DerefMut for TablesWriteGuard<'_> {
    fn deref_mut(&mut self) -> &mut Tables {
        &mut self.tables
    }
}
