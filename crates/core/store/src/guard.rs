//! Guards for the lock on the tables.
//!
//! A thread must not lock the tables of a store while it already holds that lock. Even a second read lock
//! deadlocks if a writer began to wait in between, which happens too rarely for tests to notice. Builds with
//! debug assertions therefore track which locks each thread holds, and panic on every nested acquisition.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::Tables;

/// The number of stores whose tables one thread may have locked at once. Only tests lock more than one.
const HELD_LOCKS_MAX: usize = 16;

thread_local! {
    /// The addresses of the locks that this thread holds.
    static HELD_LOCKS: RefCell<[Option<usize>; HELD_LOCKS_MAX]> = const { RefCell::new([None; HELD_LOCKS_MAX]) };
}

/// Records, until it is dropped, that the current thread holds a lock. Without debug assertions it records
/// nothing.
struct HeldLock {
    slot: usize,
}

impl HeldLock {
    #[track_caller]
    fn register(lock: &RwLock<Tables>) -> Self {
        if !cfg!(debug_assertions) {
            return Self { slot: 0 };
        }
        let address = Some(std::ptr::from_ref(lock).addr());
        assert!(
            !HELD_LOCKS.with_borrow(|held| held.contains(&address)),
            "this thread already holds the lock on the tables; locking them again can deadlock"
        );
        HELD_LOCKS.with_borrow_mut(|held| {
            let slot =
                held.iter().position(Option::is_none).expect("a thread locks only a few stores at once");
            held[slot] = address;
            Self { slot }
        })
    }
}

impl Drop for HeldLock {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            HELD_LOCKS.with_borrow_mut(|held| held[self.slot] = None);
        }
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
