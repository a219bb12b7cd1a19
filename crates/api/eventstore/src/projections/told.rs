//! What people are told of projections. It is what was committed, so all nodes say the same.

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::projections::statistics_resp::Details;
use quorate_models::streams::last_position;

use super::kept::{self, CATALOG, Catalog, Checkpoint, Definition, Mode, Phase};
use super::managing::{STANDARD, missing};
use crate::Call;
use crate::access::{Need, OPERATORS, Right};
use crate::operations::OPERATES;
use crate::refused::Refused;

/// Whether a state is wanted as it is, or as the script transforms it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum View {
    State,
    Result,
}

impl Call {
    async fn definition(&self, name: &str) -> Result<Definition, Refused> {
        if STANDARD.contains(&name) {
            return Ok(Definition { phase: Phase::Running, ..Definition::default() });
        }
        Ok(self.kept(&kept::definition_stream(name)).await?.value)
    }

    /// A projection's definition, for its owner, for who may read its results, and for `also` these.
    async fn definition_for_caller(&self, name: &str, also: bool) -> Result<Definition, Refused> {
        self.fresh().await?;
        let definition = self.definition(name).await?;
        if !also && !self.owns(&definition) {
            self.allow(&[Need::Stream(Right::Read, kept::result_stream(name, ""))]).await?;
        }
        if definition.exists() { Ok(definition) } else { Err(missing(name)) }
    }

    pub(super) async fn shown_definition(&self, name: &str) -> Result<Definition, Refused> {
        self.definition_for_caller(name, self.caller.is_in(OPERATORS)).await
    }

    /// `None`: it has not begun since it was made or reset.
    async fn checkpoint(&self, name: &str, definition: &Definition) -> Result<Option<Checkpoint>, Refused> {
        let kept = self.kept::<Checkpoint>(&kept::checkpoint_stream(name)).await?;
        Ok(Some(kept.value).filter(|checkpoint| checkpoint.epoch == definition.epoch))
    }

    /// As JSON; `None`: there is none.
    pub(super) async fn state(
        &self,
        name: &str,
        partition: &str,
        view: View,
    ) -> Result<Option<Bytes>, Refused> {
        let definition = self.definition_for_caller(name, false).await?;
        if self.checkpoint(name, &definition).await?.is_none() {
            return Ok(None);
        }
        let kept = self.latest(&kept::state_stream(name, partition)).await?.value;
        let json = kept
            .map(|kept| if view == View::State || kept.custom.is_empty() { kept.data } else { kept.custom });
        Ok(json.filter(|json| json != "null"))
    }

    pub(super) async fn statistics(&self, name: &str) -> Result<Details, Refused> {
        self.details(name, self.shown_definition(name).await?).await
    }

    /// Of all projections of some modes.
    pub(super) async fn all_statistics(&self, takes: impl Fn(Mode) -> bool) -> Result<Vec<Details>, Refused> {
        self.allow(&OPERATES).await?;
        self.fresh().await?;
        self.listed(&STANDARD, takes).await
    }

    /// Of those that users made, as far as this node knows.
    pub(crate) async fn known_projections(&self) -> Result<Vec<Details>, Refused> {
        self.listed(&[], |_| true).await
    }

    async fn listed(&self, first: &[&str], takes: impl Fn(Mode) -> bool) -> Result<Vec<Details>, Refused> {
        let mut names: Vec<String> = first.iter().map(|&name| name.to_owned()).collect();
        names.extend(self.kept::<Catalog>(CATALOG).await?.value.into_keys());
        let mut all = Vec::new();
        for name in names {
            let definition = self.definition(&name).await?;
            if definition.phase != Phase::Absent && takes(definition.mode) {
                all.push(self.details(&name, definition).await?);
            }
        }
        Ok(all)
    }

    async fn details(&self, name: &str, definition: Definition) -> Result<Details, Refused> {
        let mut at = self.checkpoint(name, &definition).await?.unwrap_or_default();
        let last = definition.until.unwrap_or_else(|| last_position(&self.handle.store().read()));
        let (behind, all) = if STANDARD.contains(&name) || definition.phase == Phase::Completed {
            at.position = last;
            (0, last)
        } else if !at.next.is_empty() {
            let all: u64 = at.next.keys().map(|stream| self.row(stream).count).fold(0, u64::saturating_add);
            (all.saturating_sub(at.next.values().copied().fold(0, u64::saturating_add)), all)
        } else if at.is_at_end && definition.phase == Phase::Running {
            // Its own checkpoint is always ahead of it.
            (0, last)
        } else {
            (last.saturating_sub(at.position), last)
        };
        let (status, state_reason) = match definition.phase {
            Phase::Running => ("Running", String::new()),
            Phase::Stopped => ("Stopped", String::new()),
            Phase::Aborted => ("Aborted/Stopped", String::new()),
            Phase::Completed => ("Completed/Stopped", String::new()),
            Phase::Faulted(reason) => ("Faulted", reason),
            Phase::Deleting { .. } | Phase::Absent => ("Deleting/Stopped", String::new()),
        };
        let position = format!("C:{0}/P:{0}", at.position);
        Ok(Details {
            name: name.to_owned(),
            effective_name: name.to_owned(),
            mode: format!("{:?}", definition.mode),
            status: status.to_owned(),
            state_reason,
            version: definition.version.cast_signed(),
            epoch: definition.epoch.cast_signed(),
            last_checkpoint: position.clone(),
            position,
            progress: if behind == 0 {
                100.0
            } else {
                (100.0 - 100.0 * behind as f32 / all as f32).clamp(0.0, 99.9)
            },
            buffered_events: behind.cast_signed(),
            events_processed_after_restart: at.events.cast_signed(),
            core_processing_time: (at.time_us / 1000).cast_signed(),
            ..Details::default()
        })
    }
}
