//! Scavenges, which remove the unreadable events of all streams and then wait for an [erasure](crate::erasure).
//!
//! The state of a scavenge is replicated, so any member can report it, stop it or continue it. The API layer
//! proposes the steps. Invariants:
//!
//! - At most one scavenge runs at a time.
//! - A step names the version of the state that it was decided on, and has no effect on any other. Nothing is
//!   therefore removed after a stop, however many members propose steps.

use quorate_store::{MissingLeaf, Tables};
use serde::{Deserialize, Serialize};

use super::append::{decode_row, encode_row};
use super::catalog::FIRST_CLIENT_STREAM;
use super::reclaim::{GracePeriod, ReclaimPolicy, ReclaimSearch, is_importing, reclaim};
use super::tables::STREAMS_META;
use crate::EntryTimestamps;

const KEY: &[u8] = b"scavenge";
/// The maximum length of [`ScavengeRequest::node`].
pub const SCAVENGE_NODE_BYTES_MAX: usize = 200;
/// The maximum number of members that a scavenge records as its requesters.
const REQUESTERS_MAX: usize = 8;

/// A UUID that identifies a scavenge.
pub type ScavengeId = [u8; 16];

/// The events that a scavenge removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScavengeScope {
    /// All unreadable events.
    All,
    /// The events that an earlier scavenge of this kind found unreadable at least `grace_secs` ago, and that
    /// have stayed so.
    Automatic { grace_secs: u64 },
    /// No events. The scavenge only erases what has already been removed.
    Nothing,
}

/// The parameters of a scavenge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScavengeRequest {
    pub id: ScavengeId,
    /// The client address of the member that received the request, for the history.
    pub node: String,
    pub scope: ScavengeScope,
    /// The share of the time in which steps may run.
    pub throttle_percent: u8,
}

/// A command that changes the state of the scavenges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScavengeCommand {
    /// Starts a scavenge, provided that `running` is the one that runs now. That one is stopped, unless it has
    /// the same ID: it then gains a requester, and visits all streams again if the scope is `All`.
    Start {
        running: Option<ScavengeId>,
        request: ScavengeRequest,
        requester: u64,
    },
    /// Removes the next events. An automatic scavenge keeps those at or after the position `keep_from`.
    Step {
        version: u64,
        keep_from: u64,
    },
    /// Records the number of an erasure that was requested after the last step.
    AwaitErasure {
        version: u64,
        erasure: u64,
    },
    /// Ends the scavenge, because all members have reported that erasure.
    Complete {
        version: u64,
    },
    Stop {
        id: ScavengeId,
    },
}

/// The result of a [`ScavengeCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScavengeResult {
    Applied {
        removed_events: u64,
    },
    /// The command had no effect, because the state is not the one that it expects.
    Stale,
}

/// The phases of a running scavenge, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScavengePhase {
    /// The next step starts at this key of the list of reclaimable streams.
    Removing {
        from: Vec<u8>,
    },
    Removed,
    Erasing {
        erasure: u64,
    },
}

/// A running scavenge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningScavenge {
    pub request: ScavengeRequest,
    /// The IDs of the members at which it was requested.
    pub requesters: Vec<u64>,
    /// Wall clock time in nanoseconds since the Unix epoch.
    pub started_at: u64,
    pub phase: ScavengePhase,
    pub removed_events: u64,
    /// The size of those events.
    pub removed_bytes: u64,
    /// The highest position of an event that it removed, or kept only because of `keep_from`.
    pub newest_position: u64,
}

impl RunningScavenge {
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        matches!(self.request.scope, ScavengeScope::Automatic { .. })
    }

    /// Returns whether operators see this scavenge. An automatic one that removes nothing leaves no trace.
    #[must_use]
    pub fn is_reported(&self) -> bool {
        !self.is_automatic() || self.removed_events > 0
    }
}

/// The way in which a scavenge ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScavengeOutcome {
    Completed,
    Stopped,
    /// An import was in progress, whose later metadata may make events readable again.
    BlockedByImport,
}

/// A scavenge that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedScavenge {
    pub request: ScavengeRequest,
    pub outcome: ScavengeOutcome,
    pub duration_nanos: u64,
    pub removed_events: u64,
    /// The size of those events.
    pub removed_bytes: u64,
}

/// The state of the scavenges of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScavengeState {
    /// The number of commands that have changed the state.
    pub version: u64,
    pub running: Option<RunningScavenge>,
    /// The last scavenge that was [reported](RunningScavenge::is_reported) and has ended.
    pub last: Option<EndedScavenge>,
    /// The wall clock time at which the last automatic scavenge started, or 0.
    pub automatic_started_at: u64,
}

#[must_use]
pub fn scavenge_state(tables: &Tables) -> ScavengeState {
    tables.get(STREAMS_META, KEY).map(|entry| decode_row(entry.row)).unwrap_or_default()
}

impl ScavengeState {
    fn start(&mut self, request: &ScavengeRequest, requester: u64, now: u64) {
        let phase = match request.scope {
            ScavengeScope::All => ScavengePhase::Removing { from: Vec::new() },
            ScavengeScope::Automatic { .. } => ScavengePhase::Removing { from: FIRST_CLIENT_STREAM.to_vec() },
            ScavengeScope::Nothing => ScavengePhase::Removed,
        };
        if let Some(running) = self.running.as_mut().filter(|running| running.request.id == request.id) {
            if running.requesters.len() < REQUESTERS_MAX {
                running.requesters.push(requester);
            }
            if request.scope == ScavengeScope::All {
                (running.request.scope, running.phase) = (request.scope, phase);
            }
            return;
        }
        self.end(ScavengeOutcome::Stopped, now);
        let running = self.running.insert(RunningScavenge {
            request: request.clone(),
            requesters: vec![requester],
            started_at: now,
            phase,
            removed_events: 0,
            removed_bytes: 0,
            newest_position: 0,
        });
        if running.is_automatic() {
            self.automatic_started_at = now;
        }
    }

    fn end(&mut self, outcome: ScavengeOutcome, now: u64) {
        let Some(running) = self.running.take().filter(RunningScavenge::is_reported) else { return };
        let RunningScavenge { request, started_at, removed_events, removed_bytes, .. } = running;
        let duration_nanos = now.saturating_sub(started_at);
        self.last = Some(EndedScavenge { request, outcome, duration_nanos, removed_events, removed_bytes });
    }

    /// Removes the next events of the running scavenge, and returns their number.
    fn step(
        &mut self,
        tables: &mut Tables,
        (from, keep_from): (&[u8], u64),
        timestamps: &EntryTimestamps,
        search: &mut Option<ReclaimSearch>,
    ) -> Result<u64, MissingLeaf> {
        if is_importing(tables, timestamps) {
            self.end(ScavengeOutcome::BlockedByImport, timestamps.wall_time.0);
            return Ok(0);
        }
        let running = self.running.as_mut().expect("only a running scavenge has a phase");
        let policy = match running.request.scope {
            ScavengeScope::Automatic { grace_secs } => {
                ReclaimPolicy::AfterGrace(GracePeriod { secs: grace_secs, keep_from })
            }
            ScavengeScope::All | ScavengeScope::Nothing => ReclaimPolicy::All,
        };
        let batch = reclaim(tables, from, policy, timestamps, search)?;
        running.removed_events += batch.events;
        running.removed_bytes += batch.bytes;
        running.newest_position = running.newest_position.max(batch.newest_position);
        running.phase =
            batch.next.map_or(ScavengePhase::Removed, |next| ScavengePhase::Removing { from: next.into() });
        Ok(batch.events)
    }
}

/// Applies a command. If a leaf must be loaded first, nothing is changed and the next attempt resumes from
/// `search`.
pub(super) fn apply(
    tables: &mut Tables,
    command: &ScavengeCommand,
    timestamps: &EntryTimestamps,
    search: &mut Option<ReclaimSearch>,
) -> Result<ScavengeResult, MissingLeaf> {
    let (mut state, now, mut removed_events) = (scavenge_state(tables), timestamps.wall_time.0, 0);
    let running_id = state.running.as_ref().map(|running| running.request.id);
    let is_reported = state.running.as_ref().is_some_and(RunningScavenge::is_reported);
    match (command, state.running.as_ref().map(|running| running.phase.clone())) {
        (ScavengeCommand::Start { running, request, requester }, _) if *running == running_id => {
            state.start(request, *requester, now);
        }
        (ScavengeCommand::Stop { id }, _) if Some(*id) == running_id => {
            state.end(ScavengeOutcome::Stopped, now)
        }
        (ScavengeCommand::Step { version, keep_from }, Some(ScavengePhase::Removing { from }))
            if *version == state.version =>
        {
            removed_events = state.step(tables, (&from, *keep_from), timestamps, search)?;
        }
        (ScavengeCommand::AwaitErasure { version, erasure }, Some(ScavengePhase::Removed))
            if *version == state.version =>
        {
            state.running.as_mut().expect("it has a phase").phase =
                ScavengePhase::Erasing { erasure: *erasure };
        }
        // A scavenge that is not reported has removed nothing, and needs no erasure.
        (ScavengeCommand::Complete { version }, Some(phase))
            if *version == state.version
                && (matches!(phase, ScavengePhase::Erasing { .. }) || !is_reported) =>
        {
            state.end(ScavengeOutcome::Completed, now);
        }
        _ => return Ok(ScavengeResult::Stale),
    }
    state.version += 1;
    tables.put(STREAMS_META, KEY, &encode_row(&state), None);
    Ok(ScavengeResult::Applied { removed_events })
}
