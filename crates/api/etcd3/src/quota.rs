//! The storage quota. Puts are rejected while the live data exceeds it, and accepted again automatically once
//! enough space is free.
//!
//! Live data consists of values, uncompacted versions and leases, so the quota also stops a flood of leases.
//!
//! Invariants:
//!
//! - Deletes, lease revocations and compactions are always accepted.
//! - A member clears its own alarm once a tenth of the quota is free. The margin keeps the alarm from
//!   flapping.
//! - A member never clears another member's alarm.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_admin::alarms::ALARM_NO_SPACE;
use quorate_models::keys::{self, Command};
use quorate_replica::RequestError;

use super::errors::{NO_SPACE, Status};
use super::{Etcd3State, Etcd3Thread};

/// The interval between checks of whether the alarm can be cleared.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The percentage of the quota at or below which the alarm is cleared.
const CLEAR_BELOW_PERCENT: u64 = 90;

/// etcd's default quota.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;

impl Etcd3Thread {
    /// Rejects a write that needs space if an alarm is active or the quota is exhausted. In the latter case
    /// it also raises the alarm.
    pub(super) fn check_space(&self) -> Result<(), Status> {
        self.shared.alarms.check_space(self.handle())?;
        let quota = self.shared.config.quota_bytes;
        if quota == 0 || self.shared.alarms.live_bytes(self.handle()) < quota {
            return Ok(());
        }
        if !self.shared.is_raising_alarm.swap(true, Ordering::Relaxed) {
            let shared = Arc::clone(&self.shared);
            tokio::spawn(async move {
                if let Err(error) = shared.set_alarm(true).await {
                    tracing::warn!(%error, "cannot raise the NOSPACE alarm; will retry");
                }
                shared.is_raising_alarm.store(false, Ordering::Relaxed);
            });
        }
        Err(NO_SPACE)
    }
}

impl Etcd3State {
    async fn set_alarm(&self, activate: bool) -> Result<(), RequestError> {
        let member = self.handle.identity().member.0;
        let alarm = Command::Alarm { activate, member, alarm: ALARM_NO_SPACE };
        let result = self.propose_internal(&alarm).await;
        self.alarms.invalidate();
        result.map(|_| ())
    }

    fn has_own_alarm(&self) -> bool {
        keys::alarms(&self.handle.store().read()).contains(&(self.handle.identity().member.0, ALARM_NO_SPACE))
    }

    fn has_space_again(&self) -> bool {
        keys::data_bytes(&self.handle.store().read()) <= self.config.quota_bytes / 100 * CLEAR_BELOW_PERCENT
    }
}

/// Clears this member's alarm whenever space is available again. Runs until the runtime shuts down.
pub(super) async fn run(shared: Arc<Etcd3State>) {
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut visible = shared.handle.visible();
    loop {
        ticks.tick().await;
        if !shared.has_own_alarm() {
            // Only a log entry can raise the alarm, so wait for one. The sender lives as long as the handle.
            let _ = visible.changed().await;
        } else if shared.has_space_again() {
            match shared.set_alarm(false).await {
                Ok(()) => tracing::info!("the data is within the quota again; accepting writes"),
                Err(error) => tracing::warn!(%error, "cannot clear the NOSPACE alarm yet; will retry"),
            }
        }
    }
}
