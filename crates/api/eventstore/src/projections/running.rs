//! One projection at work: read a batch, have the script fold it, commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_models::streams::AppendCommand;
use tokio::sync::Semaphore;

use super::engine::{Engine, Partitioning, Shape, State};
use super::kept::{self, Checkpoint, Definition, Kept, Mode, Phase};
use super::source::{BATCH_BYTES, BATCH_EVENTS_MAX, Page, text};
use super::{Halt, Projections};
use crate::Call;
use crate::refused::{Refused, STOPPED};

/// Between two batches of one that has caught up: events that come meanwhile share an append.
const LIVE_PAUSE: Duration = Duration::from_millis(20);
/// More for each byte of state that was written, so that large ones leave the disk to others.
const PAUSE_PER_BYTE: Duration = Duration::from_nanos(250);
/// How often a checkpoint is written that has only passed events for which there is no handler.
const IDLE_CHECKPOINT_EVERY: Duration = Duration::from_secs(1);
/// Of those that a script logs for one batch.
const LOGGED_LINES_MAX: usize = 20;

/// A projection of one definition.
pub(super) struct Run {
    pub node: Call,
    pub name: String,
    pub definition: Kept<Definition>,
    /// It may be ahead of the written one, by events that the script is not given.
    pub checkpoint: Kept<Checkpoint>,
    /// The positions of what it wrote and has not come to yet, in order.
    pub written: Vec<std::ops::Range<u64>>,
    /// Shared by all projections: who has one may hold a batch.
    pub turns: Arc<Semaphore>,
}

/// The beginning of what a script has said.
pub(super) fn shortened(text: &str) -> String {
    const CHARS_MAX: usize = 2000;
    text.chars().take(CHARS_MAX).collect()
}

impl Run {
    pub async fn load(node: &Call, name: &str, turns: &Arc<Semaphore>) -> Result<Self, Refused> {
        node.fresh().await?;
        Ok(Self {
            node: node.of_node(),
            name: name.to_owned(),
            definition: node.kept(&kept::definition_stream(name)).await?,
            checkpoint: node.kept(&kept::checkpoint_stream(name)).await?,
            written: Vec::new(),
            turns: Arc::clone(turns),
        })
    }

    /// Does what the definition says, until there is nothing more to do for it.
    pub async fn finish(mut self, config: &Projections) -> Result<(), Halt> {
        let phase = match self.work(config).await {
            Ok(None) => return Ok(()),
            Ok(Some(phase)) => phase,
            // It was said before.
            Err(Halt::Fault(_)) if matches!(self.definition.value.phase, Phase::Faulted(_)) => return Ok(()),
            Err(Halt::Fault(reason)) => {
                let reason = shortened(&reason);
                tracing::warn!(
                    projection = self.name,
                    reason,
                    "a projection is faulted: mend it, then enable it"
                );
                Phase::Faulted(reason)
            }
            Err(halt) => return Err(halt),
        };
        let mut value = Definition { phase, ..self.definition.value.clone() };
        if value.phase == Phase::Absent {
            // Its results may stay, and are still his.
            value = Definition { owner: value.owner, ..Definition::default() };
        }
        self.write(self.node.defining(&self.name, &Kept { value, count: self.definition.count }).await?)
            .await
            .map(drop)
    }

    /// The phase that follows; `None`: it stays as it is.
    async fn work(&mut self, config: &Projections) -> Result<Option<Phase>, Halt> {
        let Definition { epoch, mode, .. } = self.definition.value;
        match self.definition.value.phase {
            Phase::Absent => return Ok(None),
            Phase::Deleting { .. } => return self.clear().await.map(|_| Some(Phase::Absent)),
            _ => {}
        }
        if self.checkpoint.value.epoch != epoch {
            let written_from = self.clear().await?;
            self.commit(AppendCommand::default(), Checkpoint { epoch, written_from, ..Checkpoint::default() })
                .await?;
        }
        if self.definition.value.phase == Phase::Running {
            return self.follow(config).await.map(|()| Some(Phase::Completed));
        }
        if mode != Mode::Transient {
            return Ok(None);
        }
        tokio::time::sleep(config.query_expiry).await;
        Ok(Some(Phase::Deleting { emitted: false }))
    }

    /// Its owner, with the rights of now.
    pub fn owner(&self) -> Result<Call, Halt> {
        let Some(name) = &self.definition.value.owner else { return Ok(self.node.clone()) };
        self.node.of_user(name).map_err(|_| {
            Halt::Fault(format!(
                "its owner '{name}' is deleted or disabled: who updates its query is the next one"
            ))
        })
    }

    /// Ends where the projection has an end.
    async fn follow(&mut self, config: &Projections) -> Result<(), Halt> {
        let (turns, until) = (Arc::clone(&self.turns), self.definition.value.until);
        let turn = turns.acquire().await;
        let (mut engine, shape) = Engine::start(config, &self.definition.value.query).await?;
        drop(turn);
        let mut visible = self.node.handle.visible();
        let mut events_max = BATCH_EVENTS_MAX;
        // When the checkpoint is to be written, if no batch does that before.
        let mut due = Some(Instant::now());
        loop {
            let turn = turns.acquire().await;
            visible.borrow_and_update();
            let (owner, mut state_bytes) = (self.owner()?, 0);
            let mut page = owner.page(&shape, &self.checkpoint.value, until).await?;
            page.truncate(events_max);
            if page.inputs.is_empty() {
                due = self.pass(&page, due).await?;
            } else {
                match (self.fold(&owner, &mut engine, &shape, &mut page).await, &page.inputs[..]) {
                    (Ok(bytes), _) => state_bytes = bytes,
                    (Err(Halt::Fault(reason)), [event]) => {
                        let (revision, stream) = (event.sequence_number, &event.stream_id);
                        return Err(Halt::Fault(format!("at the event {revision}@{stream}: {reason}")));
                    }
                    // By halves to the event that is at fault, if it is not that they were too many.
                    (Err(Halt::Fault(_)), events) => {
                        events_max = events.len() / 2;
                        engine = Engine::start(config, &self.definition.value.query).await?.0;
                        continue;
                    }
                    (Err(halt), _) => return Err(halt),
                }
                events_max = (events_max + events_max / 4 + 1).min(BATCH_EVENTS_MAX);
                due = (!self.checkpoint.value.is_at_end).then(Instant::now);
            }
            drop((page, turn));
            if !self.checkpoint.value.is_at_end {
                tokio::task::yield_now().await;
                continue;
            }
            if until.is_some() {
                return Ok(());
            }
            tokio::time::sleep(LIVE_PAUSE + PAUSE_PER_BYTE * state_bytes).await;
            tokio::select! {
                changed = visible.changed() => changed.map_err(|_| Refused::from(STOPPED))?,
                () = tokio::time::sleep(IDLE_CHECKPOINT_EVERY), if due.is_some() => {}
            }
        }
    }

    /// Goes behind a page that has nothing for the script. When the checkpoint is to be written from now on.
    async fn pass(&mut self, page: &Page, due: Option<Instant>) -> Result<Option<Instant>, Halt> {
        let (passed, now) = (page.passed(&self.checkpoint.value), Instant::now());
        let later = Some(now + IDLE_CHECKPOINT_EVERY);
        if due.is_none_or(|due| due > now) {
            self.checkpoint.value = passed;
            return Ok(due.or(later.filter(|_| page.has_news)));
        }
        self.commit(AppendCommand::default(), passed).await?;
        Ok(later.filter(|_| !self.checkpoint.value.is_at_end))
    }

    /// Has the first events of a page count, and leaves these in it. The bytes of state that were written.
    async fn fold(
        &mut self,
        owner: &Call,
        engine: &mut Engine,
        shape: &Shape,
        page: &mut Page,
    ) -> Result<u32, Halt> {
        let began = Instant::now();
        for input in &mut page.inputs {
            let at = self.written.partition_point(|range| range.end <= input.position);
            input.is_own = self.written.get(at).is_some_and(|range| range.contains(&input.position));
        }
        if shape.partitioning == Partitioning::Script {
            let names = engine.partition(&page.inputs).await?;
            page.truncate(names.len());
            page.inputs.iter_mut().zip(names).for_each(|(input, name)| input.partition = name);
        }
        let states = self.states(shape, page).await?;
        let mut folded = engine.fold(&page.inputs, &states).await?;
        page.truncate(folded.done);
        let mut checkpoint = page.passed(&self.checkpoint.value);
        checkpoint.time_us += u64::try_from(began.elapsed().as_micros()).unwrap_or(0);
        let logged = std::mem::take(&mut folded.logged);
        let bytes: usize = folded.changed.iter().map(|changed| changed.state.len()).sum();
        self.commit(self.append_of(owner, shape, folded).await?, checkpoint).await?;
        for line in logged.iter().take(LOGGED_LINES_MAX) {
            tracing::info!(projection = self.name, line = shortened(line), "a projection logs");
        }
        Ok(u32::try_from(bytes).unwrap_or(u32::MAX))
    }

    /// The states that the events of a page need. It ends where they get too large.
    async fn states(&self, shape: &Shape, page: &mut Page) -> Result<Vec<State>, Halt> {
        let (mut states, mut bytes) = (BTreeMap::new(), 0);
        if shape.is_shared {
            states.insert(String::new(), self.state("").await?);
        }
        for (at, input) in page.inputs.iter().enumerate() {
            let Some(partition) = input.partition.as_ref().filter(|name| !states.contains_key(*name)) else {
                continue;
            };
            if bytes > BATCH_BYTES {
                page.truncate(at);
                break;
            }
            let state = self.state(partition).await?;
            bytes += state.as_ref().map_or(0, String::len);
            states.insert(partition.clone(), state);
        }
        Ok(states.into_iter().collect())
    }

    async fn state(&self, partition: &str) -> Result<Option<String>, Halt> {
        let kept = self.node.latest(&kept::state_stream(&self.name, partition)).await?;
        Ok(kept.value.map(|content| text(&content.data)))
    }
}
