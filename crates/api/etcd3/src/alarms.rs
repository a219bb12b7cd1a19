//! A cache of the active alarms and the amount of live data, so that checking them adds almost nothing to a
//! request.
//!
//! Invariant: an alarm that is raised or cleared through this API applies to the next request. One that is
//! raised elsewhere applies after at most [`REFRESH_INTERVAL`].

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_admin::alarms::{ALARM_CORRUPT, ALARM_NO_SPACE};
use quorate_member::MemberHandle;
use quorate_models::keys;

use super::errors::{CORRUPT, NO_SPACE, Status};

const REFRESH_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub struct AlarmCache {
    state: Mutex<AlarmState>,
}

#[derive(Clone, Copy, Default)]
struct AlarmState {
    refreshed_at: Option<Instant>,
    no_space: bool,
    corrupt: bool,
    live_bytes: u64,
}

impl AlarmCache {
    /// Invalidates the cache, so that the next request reads the tables.
    pub fn invalidate(&self) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).refreshed_at = None;
    }

    fn state(&self, handle: &MemberHandle) -> AlarmState {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.refreshed_at.is_none_or(|refreshed_at| refreshed_at.elapsed() >= REFRESH_INTERVAL) {
            let tables = handle.store().read();
            let raised = keys::alarms(&tables);
            let live_bytes = keys::data_bytes(&tables);
            drop(tables);
            let is_active = |kind| raised.iter().any(|(_, alarm)| *alarm == kind);
            *state = AlarmState {
                refreshed_at: Some(Instant::now()),
                no_space: is_active(ALARM_NO_SPACE),
                corrupt: is_active(ALARM_CORRUPT),
                live_bytes,
            };
        }
        *state
    }

    /// Returns the bytes of live data as of the last refresh.
    pub fn live_bytes(&self, handle: &MemberHandle) -> u64 {
        self.state(handle).live_bytes
    }

    /// Rejects writes while the `CORRUPT` alarm is active. Existing data can still be read and backed up.
    pub fn check_not_corrupt(&self, handle: &MemberHandle) -> Result<(), Status> {
        if self.state(handle).corrupt { Err(CORRUPT) } else { Ok(()) }
    }

    /// Rejects writes that need space while the `NOSPACE` or `CORRUPT` alarm is active.
    pub fn check_space(&self, handle: &MemberHandle) -> Result<(), Status> {
        let state = self.state(handle);
        match state {
            AlarmState { corrupt: true, .. } => Err(CORRUPT),
            AlarmState { no_space: true, .. } => Err(NO_SPACE),
            _ => Ok(()),
        }
    }
}
