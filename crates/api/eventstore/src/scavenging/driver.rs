//! The task that carries out the running scavenge and starts automatic ones.
//!
//! Every node runs it, but only the leader acts unless a scavenge makes no progress, as it would under a
//! leader that does not serve this API. It keeps nothing that a scavenge depends on, and several nodes can
//! safely act at once.

use std::sync::Arc;
use std::time::Duration;

use quorate_models::streams::subscriptions::{SubscriptionName, checkpoint, list_subscriptions};
use quorate_models::streams::tables::STREAMS_RECLAIMABLE;
use quorate_models::streams::{
    Command, RunningScavenge, ScavengeCommand, ScavengeId, ScavengePhase, ScavengeScope, ScavengeState,
    Streams, encode, position_at,
};
use quorate_net::listener::ShutdownSignal;
use tokio::time::Instant;

use super::StartOptions;
use crate::access::Caller;
use crate::error::EventStoreError;
use crate::reading::{ALL, now_nanos};
use crate::record::id_text;
use crate::{CallContext, EventStoreState};

/// The interval between checks for a scavenge to carry out, and between attempts after an error.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between checks of the nodes' reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// A follower acts once the state of a running scavenge has not changed for this long.
const STAND_IN_DELAY: Duration = Duration::from_secs(10);
/// The interval between warnings about nodes that are down.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// The number of automatic scavenges per grace period. An event's period begins at the first one that finds it.
const AUTOMATIC_SCAVENGES_PER_PERIOD: u32 = 7;
/// The share of the time in which an automatic scavenge runs its steps.
const AUTOMATIC_THROTTLE_PERCENT: u8 = 25;
/// The positions of the persistent subscriptions are read again after this long.
const BACKLOG_MAX_AGE: Duration = Duration::from_secs(5);

/// A persistent subscription that would receive deleted events, and the position of its first unsettled event.
struct SubscriptionBacklog {
    name: SubscriptionName,
    position: u64,
}

/// What this node remembers about the running scavenge.
struct ObservedScavenge {
    id: ScavengeId,
    version: u64,
    changed_at: Instant,
    is_standing_in: bool,
    backlogs: Option<(Instant, Vec<SubscriptionBacklog>)>,
    warned_subscriptions: Vec<SubscriptionName>,
    warned_of_nodes_at: Option<Instant>,
}

impl ObservedScavenge {
    fn new(id: ScavengeId) -> Self {
        Self {
            id,
            version: 0,
            changed_at: Instant::now(),
            is_standing_in: false,
            backlogs: None,
            warned_subscriptions: Vec::new(),
            warned_of_nodes_at: None,
        }
    }

    /// Warns once about each subscription that has not settled an event that the scavenge has reached.
    fn warn_of_subscriptions(&mut self, running: &RunningScavenge) {
        let backlogs = self.backlogs.iter().flat_map(|(_, backlogs)| backlogs);
        for SubscriptionBacklog { name, position } in backlogs {
            if *position > running.newest_position || self.warned_subscriptions.contains(name) {
                continue;
            }
            let message = if running.is_automatic() {
                "the automatic scavenge keeps deleted events that a persistent subscription has not reached; let \
                 it catch up, delete it, or start a scavenge yourself"
            } else {
                "the scavenge removes deleted events that a persistent subscription has not reached; it may never \
                 receive them"
            };
            tracing::warn!(stream = name.source, subscription = name.name, position, "{message}");
            self.warned_subscriptions.push(name.clone());
        }
    }
}

struct ScavengeDriver {
    shared: Arc<EventStoreState>,
    observed: Option<ObservedScavenge>,
    /// The version of the state, and the number of pending nodes, as of which the history is complete.
    recorded: Option<(u64, usize)>,
}

impl EventStoreState {
    /// Carries out scavenges until the node stops.
    pub(crate) async fn run_scavenges(self: Arc<Self>, stopping: ShutdownSignal) {
        let mut driver = ScavengeDriver { shared: Arc::clone(&self), observed: None, recorded: None };
        let driving = async {
            while self.handle.status().failed.is_none() {
                let pause = driver.advance().await.unwrap_or_else(|error| {
                    tracing::debug!(error = %error.status.message, "a step of a scavenge failed; retrying");
                    IDLE_INTERVAL
                });
                if !pause.is_zero() {
                    drop(tokio::time::timeout(pause, self.scavenge_started.notified()).await);
                }
            }
        };
        tokio::select! {
            () = driving => {}
            () = stopping.wait() => {}
        }
    }

    /// Returns the subscriptions to `$all` and to virtual streams. A subscription to an ordinary stream never
    /// receives unreadable events, so a scavenge takes nothing from it.
    async fn subscription_backlogs(&self) -> Result<Vec<SubscriptionBacklog>, EventStoreError> {
        let subscriptions = list_subscriptions(&self.handle.store().read());
        let mut backlogs = Vec::new();
        for (number, subscription) in subscriptions {
            let offset = checkpoint(&self.handle.store().read(), number, &subscription);
            let name = subscription.name;
            let position = match self.stream_row(&name.source).await? {
                _ if name.source == ALL => Some(offset.max(1)),
                Some(row) if row.is_virtual => {
                    self.query_tables(|tables| position_at(tables, &row, offset)).await?
                }
                _ => None,
            };
            backlogs.extend(position.map(|position| SubscriptionBacklog { name, position }));
        }
        Ok(backlogs)
    }
}

impl ScavengeDriver {
    /// Takes the next step, if there is one, and returns how long to wait before the one after.
    async fn advance(&mut self) -> Result<Duration, EventStoreError> {
        let state = self.shared.scavenge_state();
        let is_leader = self.shared.handle.status().is_leader;
        if !self.observe(&state) && !is_leader {
            return Ok(IDLE_INTERVAL);
        }
        self.record_history(&state).await;
        if is_leader && let Some(start) = self.due_automatic_scavenge(&state) {
            self.propose(start).await?;
            return Ok(Duration::ZERO);
        }
        let (version, Some(running)) = (state.version, state.running) else { return Ok(IDLE_INTERVAL) };
        match running.phase {
            ScavengePhase::Removing { .. } => return self.remove_events(version, &running).await,
            ScavengePhase::Removed if running.is_reported() => {
                let erasure = self.shared.handle.request_erasure().await?;
                self.propose(ScavengeCommand::AwaitErasure { version, erasure }).await?;
            }
            ScavengePhase::Removed => self.propose(ScavengeCommand::Complete { version }).await?,
            ScavengePhase::Erasing { .. } => return self.complete_if_erased(version, &running).await,
        }
        Ok(Duration::ZERO)
    }

    /// Follows the running scavenge, and returns whether this node stands in for the leader.
    fn observe(&mut self, state: &ScavengeState) -> bool {
        let Some(id) = state.running.as_ref().map(|running| running.request.id) else {
            // A node that stood in writes the end of the history.
            return self.observed.take().is_some_and(|observed| observed.is_standing_in);
        };
        self.observed.take_if(|observed| observed.id != id);
        let observed = self.observed.get_or_insert_with(|| ObservedScavenge::new(id));
        if std::mem::replace(&mut observed.version, state.version) != state.version {
            observed.changed_at = Instant::now();
        }
        observed.is_standing_in |= observed.changed_at.elapsed() >= STAND_IN_DELAY;
        observed.is_standing_in
    }

    async fn record_history(&mut self, state: &ScavengeState) {
        let pending = state.running.as_ref().map_or(0, |running| self.shared.pending_members(running).len());
        if self.recorded == Some((state.version, pending)) {
            return;
        }
        let caller = Arc::new(Caller::node(self.shared.handle.feed().auth_check().revision));
        let node = CallContext { shared: Arc::clone(&self.shared), caller };
        self.recorded = node.try_record_scavenges().await.then_some((state.version, pending));
    }

    fn due_automatic_scavenge(&self, state: &ScavengeState) -> Option<ScavengeCommand> {
        let (shared, running) = (&self.shared, state.running.as_ref());
        let period = shared.config.scavenge.grace_period?;
        let interval = (period / AUTOMATIC_SCAVENGES_PER_PERIOD).max(IDLE_INTERVAL);
        let time_since = |nanos| Duration::from_nanos(now_nanos().saturating_sub(nanos));
        // A node that stays down must not keep the others from freeing space.
        let is_stuck = |running: &RunningScavenge| {
            time_since(running.started_at) >= period && shared.awaits_absent_nodes(running)
        };
        let is_due = time_since(state.automatic_started_at) >= interval
            && running.is_none_or(is_stuck)
            && shared.handle.store().read().len(STREAMS_RECLAIMABLE) > 0;
        let scope = ScavengeScope::Automatic { grace_secs: period.as_secs() };
        let options = StartOptions { scope, throttle_percent: AUTOMATIC_THROTTLE_PERCENT };
        is_due.then(|| shared.start_command(quorate_tls::random().to_be_bytes(), options, running))
    }

    async fn propose(&self, command: ScavengeCommand) -> Result<(), EventStoreError> {
        self.shared.handle.propose::<Streams>(encode(&Command::Scavenge(command))).await?;
        Ok(())
    }

    async fn remove_events(
        &mut self,
        version: u64,
        running: &RunningScavenge,
    ) -> Result<Duration, EventStoreError> {
        let observed = self.observed.as_mut().expect("the running scavenge is observed");
        if observed.backlogs.as_ref().is_none_or(|(read_at, _)| read_at.elapsed() >= BACKLOG_MAX_AGE) {
            observed.backlogs = Some((Instant::now(), self.shared.subscription_backlogs().await?));
        }
        let positions =
            observed.backlogs.iter().flat_map(|(_, backlogs)| backlogs).map(|backlog| backlog.position);
        let (keep_from, started) = (positions.min().unwrap_or(u64::MAX), Instant::now());
        let proposed = self.propose(ScavengeCommand::Step { version, keep_from }).await;
        if let (Some(observed), Some(running)) = (&mut self.observed, self.shared.scavenge_state().running) {
            observed.warn_of_subscriptions(&running);
        }
        let percent = u32::from(running.request.throttle_percent.clamp(1, 100));
        proposed.map(|()| started.elapsed() * (100 - percent) / percent)
    }

    async fn complete_if_erased(
        &mut self,
        version: u64,
        running: &RunningScavenge,
    ) -> Result<Duration, EventStoreError> {
        let (shared, id) = (&self.shared, id_text(&running.request.id));
        let pending = shared.pending_members(running);
        if pending.is_empty() {
            // The history gets an event for each node before the scavenge ends.
            self.record_history(&self.shared.scavenge_state()).await;
            self.propose(ScavengeCommand::Complete { version }).await?;
            tracing::info!(
                id,
                events = running.removed_events,
                bytes = running.removed_bytes,
                "scavenge completed on all nodes"
            );
            return Ok(Duration::ZERO);
        }
        if !shared.awaits_absent_nodes(running) {
            return Ok(REPORT_INTERVAL);
        }
        let observed = self.observed.as_mut().expect("the running scavenge is observed");
        if observed.warned_of_nodes_at.is_none_or(|warned_at| warned_at.elapsed() >= WARNING_INTERVAL) {
            observed.warned_of_nodes_at = Some(Instant::now());
            let nodes: Vec<_> = pending.iter().map(|member| shared.endpoint_of(member)).collect();
            tracing::warn!(
                id,
                nodes = nodes.join(","),
                "the scavenge waits for nodes that are down; start them, or remove them and destroy their data"
            );
        }
        Ok(IDLE_INTERVAL)
    }
}
