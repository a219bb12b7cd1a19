//! Mutex locking that ignores poisoning. A panic fails only its own member, and the data behind a poisoned
//! lock is still needed to report the failure and shut down.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
