//! Runs one projection: reads a batch, has the script fold it, and commits the output.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_models::streams::AppendCommand;
use tokio::sync::Semaphore;

use super::engine::{PartitionState, Partitioning, ScriptEngine, ScriptManifest};
use super::source::{BATCH_BYTES, BATCH_EVENTS_MAX, InputPage, text};
use super::storage::{
    self, ProjectionCheckpoint, ProjectionDefinition, ProjectionMode, ProjectionPhase, VersionedValue,
};
use super::{ProjectionHalt, ProjectionsConfig};
use crate::CallContext;
use crate::error::{EventStoreError, STOPPED};

/// The delay between batches once a projection has caught up, so that events arriving meanwhile share one
/// append.
const LIVE_DELAY: Duration = Duration::from_millis(20);
/// The additional delay per byte of state written, so that large states do not monopolize the disk.
const DELAY_PER_BYTE: Duration = Duration::from_nanos(250);
/// The interval between checkpoints that only skip events without a handler.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of a script's log lines that are logged per batch.
const LOGGED_LINES_MAX: usize = 20;

/// The execution of a projection under one definition.
pub(super) struct ProjectionRunner {
    pub node: CallContext,
    pub name: String,
    pub definition: VersionedValue<ProjectionDefinition>,
    /// The current checkpoint. It may be ahead of the stored one by events that the script does not receive.
    pub checkpoint: VersionedValue<ProjectionCheckpoint>,
    /// The position ranges, in order, that the projection wrote and has not read yet.
    pub written: Vec<std::ops::Range<u64>>,
    /// The semaphore shared by all projections. Holding a batch requires a permit.
    pub permits: Arc<Semaphore>,
}

/// Truncates text that came from a script.
pub(super) fn truncate_text(text: &str) -> String {
    const CHARS_MAX: usize = 2000;
    text.chars().take(CHARS_MAX).collect()
}

impl ProjectionRunner {
    pub async fn load(
        node: &CallContext,
        name: &str,
        permits: &Arc<Semaphore>,
    ) -> Result<Self, EventStoreError> {
        node.read_index().await?;
        Ok(Self {
            node: node.as_node(),
            name: name.to_owned(),
            definition: node.load_value(&storage::definition_stream(name)).await?,
            checkpoint: node.load_value(&storage::checkpoint_stream(name)).await?,
            written: Vec::new(),
            permits: Arc::clone(permits),
        })
    }

    /// Runs the projection until its definition leaves nothing more to do.
    pub async fn run_to_completion(mut self, config: &ProjectionsConfig) -> Result<(), ProjectionHalt> {
        let phase = match self.run_phase(config).await {
            Ok(None) => return Ok(()),
            Ok(Some(phase)) => phase,
            // The fault is already recorded.
            Err(ProjectionHalt::Fault(_))
                if matches!(self.definition.value.phase, ProjectionPhase::Faulted(_)) =>
            {
                return Ok(());
            }
            Err(ProjectionHalt::Fault(reason)) => {
                let reason = truncate_text(&reason);
                tracing::warn!(
                    projection = self.name,
                    reason,
                    "a projection faulted; fix it, then enable it again"
                );
                ProjectionPhase::Faulted(reason)
            }
            Err(halt) => return Err(halt),
        };
        let mut value = ProjectionDefinition { phase, ..self.definition.value.clone() };
        if value.phase == ProjectionPhase::Absent {
            // Keep the owner, because the projection's results may remain.
            value = ProjectionDefinition {
                owner: value.owner,
                mode: value.mode,
                ..ProjectionDefinition::default()
            };
        }
        self.write(
            self.node
                .definition_append(&self.name, &VersionedValue { value, count: self.definition.count })
                .await?,
        )
        .await
        .map(drop)
    }

    /// Does the work of the current phase. Returns the next phase, or `None` if the phase stays the same.
    async fn run_phase(
        &mut self,
        config: &ProjectionsConfig,
    ) -> Result<Option<ProjectionPhase>, ProjectionHalt> {
        let ProjectionDefinition { epoch, mode, .. } = self.definition.value;
        match self.definition.value.phase {
            ProjectionPhase::Absent => return Ok(None),
            ProjectionPhase::Deleting { .. } => {
                return self.clear().await.map(|_| Some(ProjectionPhase::Absent));
            }
            _ => {}
        }
        if self.checkpoint.value.epoch != epoch {
            let written_from = self.clear().await?;
            self.commit(
                AppendCommand::default(),
                ProjectionCheckpoint { epoch, written_from, ..ProjectionCheckpoint::default() },
            )
            .await?;
        }
        if self.definition.value.phase == ProjectionPhase::Running {
            return self.process_events(config).await.map(|()| Some(ProjectionPhase::Completed));
        }
        if mode != ProjectionMode::Transient {
            return Ok(None);
        }
        tokio::time::sleep(config.query_expiry).await;
        Ok(Some(ProjectionPhase::Deleting { emitted: false }))
    }

    /// Returns a context with the owner's current permissions.
    pub fn owner(&self) -> Result<CallContext, ProjectionHalt> {
        let Some(name) = &self.definition.value.owner else { return Ok(self.node.clone()) };
        self.node.as_user(name).map_err(|_| {
            ProjectionHalt::Fault(format!(
                "the projection's owner '{name}' is deleted or disabled; update the query to become its \
                 new owner"
            ))
        })
    }

    /// Processes events. Returns `Ok` only when a projection with an end position has reached it.
    async fn process_events(&mut self, config: &ProjectionsConfig) -> Result<(), ProjectionHalt> {
        let (permits, until) = (Arc::clone(&self.permits), self.definition.value.until);
        let permit = permits.acquire().await;
        let (mut engine, manifest) = ScriptEngine::start(config, &self.definition.value.query).await?;
        drop(permit);
        let mut visible = self.node.handle.visible();
        let mut events_max = BATCH_EVENTS_MAX;
        // The deadline for writing the checkpoint, unless a batch writes it first.
        let mut checkpoint_due = Some(Instant::now());
        loop {
            let permit = permits.acquire().await;
            visible.borrow_and_update();
            let (owner, mut state_bytes) = (self.owner()?, 0);
            let mut page = owner.read_input_page(&manifest, &self.checkpoint.value, until).await?;
            page.truncate(events_max);
            if page.inputs.is_empty() {
                checkpoint_due = self.skip_page(&page, checkpoint_due).await?;
            } else {
                match (self.fold(&owner, &mut engine, &manifest, &mut page).await, &page.inputs[..]) {
                    (Ok(bytes), _) => state_bytes = bytes,
                    (Err(ProjectionHalt::Fault(reason)), [event]) => {
                        let (revision, stream) = (event.sequence_number, &event.stream_id);
                        return Err(ProjectionHalt::Fault(format!("at event {revision}@{stream}: {reason}")));
                    }
                    // Halve the batch until the faulty event is isolated. The fault may also have been caused
                    // by the batch size alone.
                    (Err(ProjectionHalt::Fault(_)), events) => {
                        events_max = events.len() / 2;
                        engine = ScriptEngine::start(config, &self.definition.value.query).await?.0;
                        continue;
                    }
                    (Err(halt), _) => return Err(halt),
                }
                events_max = (events_max + events_max / 4 + 1).min(BATCH_EVENTS_MAX);
                checkpoint_due = (!self.checkpoint.value.is_at_end).then(Instant::now);
            }
            drop((page, permit));
            if !self.checkpoint.value.is_at_end {
                tokio::task::yield_now().await;
                continue;
            }
            if until.is_some() {
                return Ok(());
            }
            tokio::time::sleep(LIVE_DELAY + DELAY_PER_BYTE * state_bytes).await;
            tokio::select! {
                changed = visible.changed() => changed.map_err(|_| EventStoreError::from(STOPPED))?,
                () = tokio::time::sleep(IDLE_CHECKPOINT_INTERVAL), if checkpoint_due.is_some() => {}
            }
        }
    }

    /// Skips a page that has no input for the script. Returns the new checkpoint deadline.
    async fn skip_page(
        &mut self,
        page: &InputPage,
        checkpoint_due: Option<Instant>,
    ) -> Result<Option<Instant>, ProjectionHalt> {
        let (next_checkpoint, now) = (page.checkpoint_after(&self.checkpoint.value), Instant::now());
        let later = Some(now + IDLE_CHECKPOINT_INTERVAL);
        if checkpoint_due.is_none_or(|checkpoint_due| checkpoint_due > now) {
            self.checkpoint.value = next_checkpoint;
            return Ok(checkpoint_due.or(later.filter(|_| page.has_user_events)));
        }
        self.commit(AppendCommand::default(), next_checkpoint).await?;
        Ok(later.filter(|_| !self.checkpoint.value.is_at_end))
    }

    /// Processes and commits a prefix of the page, and truncates the page to that prefix. Returns the bytes
    /// of state written.
    async fn fold(
        &mut self,
        owner: &CallContext,
        engine: &mut ScriptEngine,
        manifest: &ScriptManifest,
        page: &mut InputPage,
    ) -> Result<u32, ProjectionHalt> {
        let started = Instant::now();
        for input in &mut page.inputs {
            let index = self.written.partition_point(|range| range.end <= input.position);
            input.is_own = self.written.get(index).is_some_and(|range| range.contains(&input.position));
        }
        if manifest.partitioning == Partitioning::Script {
            let names = engine.partition(&page.inputs).await?;
            page.truncate(names.len());
            page.inputs.iter_mut().zip(names).for_each(|(input, name)| input.partition = name);
        }
        let states = self.load_states(manifest, page).await?;
        let mut folded = engine.fold(&page.inputs, &states).await?;
        page.truncate(folded.done);
        let mut checkpoint = page.checkpoint_after(&self.checkpoint.value);
        checkpoint.time_us += u64::try_from(started.elapsed().as_micros()).unwrap_or(0);
        let logged = std::mem::take(&mut folded.logged);
        let bytes: usize = folded.changed.iter().map(|changed| changed.state.len()).sum();
        self.commit(self.build_append(owner, manifest, folded).await?, checkpoint).await?;
        for line in logged.iter().take(LOGGED_LINES_MAX) {
            tracing::info!(projection = self.name, line = truncate_text(line), "projection script log");
        }
        Ok(u32::try_from(bytes).unwrap_or(u32::MAX))
    }

    /// Loads the partition states that the page's events need. Truncates the page where the states become too
    /// large.
    async fn load_states(
        &self,
        manifest: &ScriptManifest,
        page: &mut InputPage,
    ) -> Result<Vec<PartitionState>, ProjectionHalt> {
        let (mut states, mut bytes) = (BTreeMap::new(), 0);
        if manifest.is_shared {
            states.insert(String::new(), self.load_state("").await?);
        }
        for (index, input) in page.inputs.iter().enumerate() {
            let Some(partition) = input.partition.as_ref().filter(|name| !states.contains_key(*name)) else {
                continue;
            };
            if bytes > BATCH_BYTES {
                page.truncate(index);
                break;
            }
            let state = self.load_state(partition).await?;
            bytes += state.as_ref().map_or(0, String::len);
            states.insert(partition.clone(), state);
        }
        Ok(states.into_iter().collect())
    }

    async fn load_state(&self, partition: &str) -> Result<Option<String>, ProjectionHalt> {
        let latest = self.node.latest_event(&storage::state_stream(&self.name, partition)).await?;
        Ok(latest.value.map(|content| text(&content.data)))
    }
}
