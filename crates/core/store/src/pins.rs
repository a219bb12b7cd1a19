//! Pins, which prevent the deletion of any file that their holder could have seen.
//!
//! When a file becomes invisible to new readers, it is tagged with the current epoch and the epoch advances.
//! The file may be deleted once all remaining pins are from a later epoch.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Default)]
struct PinState {
    epoch: u64,
    /// The number of live pins for each epoch.
    pins: BTreeMap<u64, u64>,
}

/// Tracks the live pins of a store by epoch.
#[derive(Default)]
pub(crate) struct PinRegistry(Mutex<PinState>);

impl PinRegistry {
    fn lock(&self) -> std::sync::MutexGuard<'_, PinState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn pin(self: &Arc<Self>) -> Pin {
        let mut state = self.lock();
        let epoch = state.epoch;
        *state.pins.entry(epoch).or_default() += 1;
        Pin { pins: self.clone(), epoch }
    }

    /// Advances the epoch, and returns the epoch with which to tag a file that has just become invisible to
    /// new readers.
    pub(crate) fn advance_epoch(&self) -> u64 {
        let mut state = self.lock();
        let epoch = state.epoch;
        state.epoch += 1;
        epoch
    }

    /// Returns whether a file that became obsolete at `epoch` may be deleted.
    pub(crate) fn can_delete(&self, epoch: u64) -> bool {
        self.lock().pins.first_key_value().is_none_or(|(&oldest, _)| oldest > epoch)
    }

    pub(crate) fn count(&self) -> u64 {
        self.lock().pins.values().sum()
    }

    pub(crate) fn is_unpinned(&self) -> bool {
        self.lock().pins.is_empty()
    }
}

/// A guard that keeps every location read after its creation loadable. Pinned bodies use disk space, so hold
/// it only for a limited time.
pub struct Pin {
    pins: Arc<PinRegistry>,
    epoch: u64,
}

impl std::fmt::Debug for Pin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Pin").field(&self.epoch).finish()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut state = self.pins.lock();
        let count = state.pins.get_mut(&self.epoch).expect("the pin was counted when it was created");
        *count -= 1;
        if *count == 0 {
            state.pins.remove(&self.epoch);
        }
    }
}
