//! Containment of panics in the apply and checkpoint stages. `docs/decisions/0045-contain-panics.md` explains
//! the design.
//!
//! A panic in a command may be a bug that all members share, or one member's bad memory, so no member decides
//! alone to skip an entry. It rolls the command back and *pauses* at the entry (`apply/pausing.rs`). The log
//! loop keeps running and ends the pause (`log_loop/recovery.rs`): with a snapshot from a member that applied
//! the entry, or with a later log entry that makes all members *skip* it (`log_loop/skips.rs`).
//!
//! Invariants:
//!
//! - An entry is skipped automatically only if every member has failed on it, in the same way, on its first
//!   attempt. No client can then have seen its effect.
//! - A member that has reported such a failure never applies the entry, even after a restart.
//! - A member whose log holds a request to skip an entry does not start that entry until the request is
//!   committed or overwritten.

mod failure_record;
mod replay_progress;

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_ids::{LogIndex, Monotonic};

pub(crate) use self::failure_record::FailureRecord;
pub(crate) use self::replay_progress::{DEATHS_MAX, ReplayProgress};
use super::{Effect, StageOutput};

/// The longest panic message that is retained.
const MESSAGE_BYTES_MAX: usize = 1024;
const BACKOFF_NANOS_MIN: u64 = 1_000_000_000;
const BACKOFF_NANOS_MAX: u64 = 64 * BACKOFF_NANOS_MIN;

/// A kind of work in which a panic is contained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// Decoding or applying a command. The stage pauses at the entry.
    Command,
    /// Publishing an applied command to the change feeds. Watches read from the tables instead.
    Publish,
    /// Tracking deadlines on the leader. The state is rebuilt after a delay.
    LeaderState,
    /// The models' background work, which is retried after a delay.
    BackgroundWork,
    /// Starting or writing a checkpoint, which is retried after a delay.
    Checkpoint,
}

impl Task {
    pub const ALL: [Self; 5] =
        [Self::Command, Self::Publish, Self::LeaderState, Self::BackgroundWork, Self::Checkpoint];

    /// Returns the name of the task in logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Publish => "publish",
            Self::LeaderState => "leader_state",
            Self::BackgroundWork => "background_work",
            Self::Checkpoint => "checkpoint",
        }
    }

    /// Logs a contained panic, and returns the effect that counts it.
    pub(crate) fn report_panic(self, message: &str) -> StageOutput {
        tracing::error!(
            task = self.name(),
            panic = message,
            "contained a panic, which is a bug; please report it"
        );
        Effect::Panicked { task: self, message: message.to_owned() }.into()
    }
}

/// Lets a test plant a panic. No flag, file or request installs a hook; only code that builds a configuration
/// can.
pub trait FaultHook: fmt::Debug + Send + Sync {
    /// Called during `task`, after it has made its changes. `entry` is the data of the log entry for
    /// [`Task::Command`], which is reported once per slice, and is empty otherwise.
    fn on_task(&self, task: Task, entry: &[u8]);
}

/// The settings of a member that pauses, instead of stopping, at an entry that it cannot apply.
#[derive(Clone, Debug, Default)]
pub struct ContainmentConfig {
    pub fault_hook: Option<Arc<dyn FaultHook>>,
}

/// The entry at which the apply stage is paused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PausedEntry {
    pub index: LogIndex,
    /// The model and kind of the command. It never contains client data.
    pub kind: String,
    /// A hash of the reason for the failure, by which members compare their failures.
    pub fingerprint: u32,
    /// Whether this member has certainly never applied the entry, and has durably promised not to.
    pub is_first_attempt: bool,
}

impl fmt::Display for PausedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "apply is paused at log entry {} ({})", self.index, self.kind)
    }
}

/// Runs `work`, and returns the message of its panic if it has one. The caller must roll back or discard
/// whatever `work` may have changed.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|payload| message_of(payload.as_ref()))
}

fn message_of(payload: &(dyn Any + Send)) -> String {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
    let end = message.char_indices().map(|(at, _)| at).find(|at| *at >= MESSAGE_BYTES_MAX);
    message[..end.unwrap_or(message.len())].to_owned()
}

/// The delay before work that has panicked runs again. It doubles with each panic that soon follows another.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    delay_nanos: u64,
    retry_at: Monotonic,
}

impl Backoff {
    pub fn record_panic(&mut self, now: Monotonic) {
        let is_repeated = now.since(self.retry_at) <= BACKOFF_NANOS_MAX;
        let doubled = if is_repeated { 2 * self.delay_nanos } else { 0 };
        self.delay_nanos = doubled.clamp(BACKOFF_NANOS_MIN, BACKOFF_NANOS_MAX);
        self.retry_at = now.plus(self.delay_nanos);
    }

    pub fn is_waiting(&self, now: Monotonic) -> bool {
        now < self.retry_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_a_limit_and_resets_after_a_quiet_period() {
        let (mut backoff, mut delays) = (Backoff::default(), Vec::new());
        for _ in 0..8 {
            let now = backoff.retry_at;
            assert!(!backoff.is_waiting(now));
            backoff.record_panic(now);
            assert!(backoff.is_waiting(now));
            delays.push(backoff.retry_at.since(now) / BACKOFF_NANOS_MIN);
        }
        assert_eq!(delays, [1, 2, 4, 8, 16, 32, 64, 64]);
        backoff.record_panic(backoff.retry_at.plus(BACKOFF_NANOS_MAX + 1));
        assert_eq!(backoff.delay_nanos, BACKOFF_NANOS_MIN);
    }

    #[test]
    fn long_panic_message_is_cut_between_characters() {
        let unwind = || std::panic::resume_unwind(Box::new("€".repeat(MESSAGE_BYTES_MAX)));
        assert_eq!(catch_panic::<()>(unwind), Err("€".repeat(MESSAGE_BYTES_MAX.div_ceil(3))));
    }
}
