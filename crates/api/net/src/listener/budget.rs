//! The memory for what a face puts together before it goes on, of all its clients: answers, messages of WebSockets.
//!
//! Who finds none is refused at once; what clients send in bodies waits for some ([`BodyBudget`](super::BodyBudget)). What
//! goes piece by piece holds next to nothing, and does not count. Invariant: what is taken never exceeds the bound, and
//! comes back when its [`Taken`] is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// What is smaller costs no accounting.
pub(super) const FREE_BYTES: usize = 64 * 1024;

/// So many bytes of memory.
pub struct Budget {
    bytes_max: usize,
    bytes: Arc<AtomicUsize>,
}

/// Bytes taken from the budget.
#[derive(Debug)]
pub struct Taken {
    taken: usize,
    bytes: Arc<AtomicUsize>,
}

/// There is no memory left for something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the answer of {bytes} bytes does not fit the memory for answers of {bytes_max} bytes; ask for less, or again later"
)]
pub struct NoRoom {
    pub bytes: usize,
    pub bytes_max: usize,
}

impl Budget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: Arc::default() }
    }

    /// Takes memory for `bytes`; refused where all together would have too much.
    pub fn take(&self, bytes: usize) -> Result<Taken, NoRoom> {
        let taken = if bytes <= FREE_BYTES { 0 } else { bytes };
        let add = |now: usize| now.checked_add(taken).filter(|sum| *sum <= self.bytes_max);
        if taken > 0 && self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            return Err(NoRoom { bytes, bytes_max: self.bytes_max });
        }
        Ok(Taken { taken, bytes: Arc::clone(&self.bytes) })
    }
}

impl Taken {
    /// The same bytes, which hold this memory until the connection has taken them.
    #[must_use]
    pub fn holding(self, bytes: Bytes) -> Bytes {
        struct Held(Bytes, #[expect(dead_code, reason = "given back when it is dropped")] Taken);
        impl AsRef<[u8]> for Held {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        if bytes.len() > FREE_BYTES { Bytes::from_owner(Held(bytes, self)) } else { bytes }
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.bytes.fetch_sub(self.taken, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_taken_comes_back_and_never_exceeds_the_bound() {
        let budget = Budget::new(300_000);
        let first = budget.take(200_000).expect("there is room");
        assert_eq!(
            budget.take(200_000).expect_err("too much"),
            NoRoom { bytes: 200_000, bytes_max: 300_000 }
        );
        let small = budget.take(FREE_BYTES).expect("small ones always fit");
        drop(first);
        let again = budget.take(300_000).expect("all of it is back");
        drop((small, again));
        assert!(budget.take(usize::MAX).is_err());
    }
}
