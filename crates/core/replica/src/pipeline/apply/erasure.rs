//! How the apply stage starts this member's part of an erasure; see `log_loop/erasure.rs` for the rest.
//!
//! Invariant: whether an erasure is outstanding follows from the tables and the manifest alone. A member
//! therefore takes it up again after a restart, and learns of it from a snapshot as it does from the log.

use quorate_models::erasure;

use super::ApplyStage;
use crate::pipeline::{ErasureInput, LogInput, StageOutput};

/// The apply stage's view of the erasures. It is reset whenever the tables are replaced.
#[derive(Default)]
pub(super) struct ErasureWatch {
    /// Whether the fields below reflect the erasure table.
    pub is_current: bool,
    /// The last erasure that has been requested of the store.
    requested: u64,
    /// The last erasure that the log loop has been told to carry out and report.
    started: u64,
    /// The last erasure for which the log has this member's report.
    reported: u64,
}

impl ApplyStage {
    /// Returns whether [`Self::follow_erasures`] has work. The models' background work deletes compacted data
    /// at each member's own pace, so an erasure waits for it.
    pub(super) fn has_erasure_work(&self) -> bool {
        !self.erasures.is_current && !self.models.has_background_work() && self.running.is_none()
    }

    /// Starts the erasure that the log calls for. The log loop's part waits until the previous one is reported.
    /// The store's part must not: that report may need a follower that declines snapshots until this store has
    /// caught up with its erasures.
    pub(super) fn follow_erasures(&mut self, out: &mut Vec<StageOutput>) {
        if !self.has_erasure_work() {
            return;
        }
        let (begun, reported) = {
            let tables = self.store.read();
            (erasure::state(&tables).begun, erasure::report_of(&tables, self.config.identity.member))
        };
        let watch = &mut self.erasures;
        watch.is_current = true;
        if std::mem::replace(&mut watch.reported, reported) != reported {
            out.push(LogInput::Erasure(ErasureInput::Reported { number: reported }).into());
            // A restart from a checkpoint without the report would repeat the erasure.
            self.checkpoint_requested |= watch.started > 0;
        }
        let is_outstanding = reported.min(self.store.last_erasure()) < begun;
        if is_outstanding && watch.requested < begun {
            watch.requested = begun;
            tracing::info!(erasure = begun, "erasing removed data from this member's files");
            self.store.begin_erasure(begun);
            // The checkpoint also wakes the stage that does the store's background work.
            self.checkpoint_requested = true;
        }
        if is_outstanding && watch.started < begun && watch.started <= reported {
            watch.started = begun;
            out.push(LogInput::Erasure(ErasureInput::Started { number: begun }).into());
        }
    }
}
