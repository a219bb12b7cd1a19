//! Reports the status and state of projections. Only committed data is used, so all nodes report the same.

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::projections::statistics_resp::Details;
use quorate_models::streams::last_position;
use serde_json::json;

use super::management::not_found;
use super::storage::{
    self, CATALOG, ProjectionCatalog, ProjectionCheckpoint, ProjectionDefinition, ProjectionMode,
    ProjectionPhase,
};
use crate::CallContext;
use crate::access::{OPERATORS, Requirement, StreamPermission};
use crate::computed_streams::ComputedContent;
use crate::consistency::ReadConsistency;
use crate::error::EventStoreError;
use crate::operations::OPERATOR_REQUIREMENTS;
use crate::reading::count_events;
use crate::virtual_streams::rules::SYSTEM_PROJECTIONS;

/// Selects the raw state or the result that the script derives from it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StateView {
    State,
    Result,
}

impl CallContext {
    async fn definition(&self, name: &str) -> Result<ProjectionDefinition, EventStoreError> {
        if SYSTEM_PROJECTIONS.contains(&name) {
            return self.system_definition(name).await;
        }
        Ok(self.load_value(&storage::definition_stream(name)).await?.value)
    }

    /// Returns a projection's definition if the caller owns it, may read its results, or `is_privileged` is
    /// true.
    async fn definition_for_caller(
        &self,
        name: &str,
        is_privileged: bool,
    ) -> Result<ProjectionDefinition, EventStoreError> {
        self.read_index().await?;
        let definition = self.definition(name).await?;
        if !is_privileged {
            self.authorize_state(name, &definition).await?;
        }
        if definition.exists() { Ok(definition) } else { Err(not_found(name)) }
    }

    /// Checks that the caller owns a projection or may read its results.
    async fn authorize_state(
        &self,
        name: &str,
        definition: &ProjectionDefinition,
    ) -> Result<(), EventStoreError> {
        if self.owns(definition) {
            return Ok(());
        }
        self.authorize(&[Requirement::Stream(StreamPermission::Read, storage::result_stream(name, ""))]).await
    }

    pub(super) async fn visible_definition(
        &self,
        name: &str,
    ) -> Result<ProjectionDefinition, EventStoreError> {
        self.definition_for_caller(name, self.caller.is_in(OPERATORS)).await
    }

    /// Returns the checkpoint, or `None` if the projection has not started since it was created or reset.
    async fn checkpoint(
        &self,
        name: &str,
        definition: &ProjectionDefinition,
    ) -> Result<Option<ProjectionCheckpoint>, EventStoreError> {
        let stored = self.load_value::<ProjectionCheckpoint>(&storage::checkpoint_stream(name)).await?;
        Ok(Some(stored.value).filter(|checkpoint| checkpoint.epoch == definition.epoch))
    }

    /// Returns the state or result of a partition as JSON, or `None` if there is none.
    pub(super) async fn state(
        &self,
        name: &str,
        partition: &str,
        view: StateView,
    ) -> Result<Option<Bytes>, EventStoreError> {
        let definition = self.definition_for_caller(name, false).await?;
        if self.checkpoint(name, &definition).await?.is_none() {
            return Ok(None);
        }
        let stored = self.latest_event(&storage::state_stream(name, partition)).await?.value;
        let json = stored.map(|stored| {
            if view == StateView::State || stored.custom.is_empty() { stored.data } else { stored.custom }
        });
        Ok(json.filter(|json| json != "null"))
    }

    /// Returns the current event of `$projections-NAME` or `$projections-NAME-checkpoint`, given what follows
    /// the first dash.
    pub(crate) async fn computed_projection_event(
        &self,
        rest: &str,
    ) -> Result<Option<ComputedContent>, EventStoreError> {
        let definition = self.definition(rest).await?;
        if definition.exists() {
            let changes = self.stream_row_or_default(&storage::definition_stream(rest)).await?.count;
            let data = json!({
                "handlerType": if SYSTEM_PROJECTIONS.contains(&rest) { "native" } else { "JS" },
                "query": definition.query, "mode": format!("{:?}", definition.mode),
                "enabled": definition.phase == ProjectionPhase::Running,
                "emitEnabled": definition.emits, "trackEmittedStreams": definition.tracks,
                "epoch": definition.epoch, "version": definition.version, "runAs": { "name": definition.owner },
            })
            .to_string();
            let revision = changes.checked_sub(1).unwrap_or(definition.version);
            return Ok(Some(ComputedContent { revision, kind: "$ProjectionUpdated", data, metadata: None }));
        }
        let Some(name) = rest.strip_suffix("-checkpoint") else { return Ok(None) };
        let definition = self.definition(name).await?;
        let stored = self.load_value::<ProjectionCheckpoint>(&storage::checkpoint_stream(name)).await?;
        let (revision, checkpoint) = if SYSTEM_PROJECTIONS.contains(&name) {
            let position = last_position(&self.handle.store().read());
            (position, ProjectionCheckpoint { position, ..stored.value })
        } else if definition.exists() && stored.count > 0 && stored.value.epoch == definition.epoch {
            (stored.count - 1, stored.value)
        } else {
            return Ok(None);
        };
        let mut metadata = json!({ "$c": checkpoint.position, "$p": checkpoint.position });
        if !checkpoint.next.is_empty() {
            metadata["$s"] =
                checkpoint.next.into_iter().map(|(stream, next)| (stream, next.cast_signed() - 1)).collect();
        }
        // The event includes the state, so the caller must be allowed to read that too.
        self.authorize_state(name, &definition).await?;
        let state = self.latest_event(&storage::state_stream(name, "")).await?.value;
        let data =
            format!("[{}]", state.as_ref().map_or("{}".into(), |state| String::from_utf8_lossy(&state.data)));
        Ok(Some(ComputedContent { revision, kind: "$ProjectionCheckpoint", data, metadata: Some(metadata) }))
    }

    pub(super) async fn statistics(&self, name: &str) -> Result<Details, EventStoreError> {
        self.details(name, self.visible_definition(name).await?).await
    }

    /// Returns the statistics of all projections whose mode passes the filter.
    pub(super) async fn all_statistics(
        &self,
        mode_filter: impl Fn(ProjectionMode) -> bool,
    ) -> Result<Vec<Details>, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        self.prepare_read(ReadConsistency::LocalWithoutQuorum).await?;
        self.list_projections(&SYSTEM_PROJECTIONS, mode_filter).await
    }

    /// Returns the statistics of user-defined projections from this node's local state.
    pub(crate) async fn local_projection_statistics(&self) -> Result<Vec<Details>, EventStoreError> {
        self.list_projections(&[], |_| true).await
    }

    async fn list_projections(
        &self,
        first: &[&str],
        mode_filter: impl Fn(ProjectionMode) -> bool,
    ) -> Result<Vec<Details>, EventStoreError> {
        let mut names: Vec<String> = first.iter().map(|&name| name.to_owned()).collect();
        names.extend(self.load_value::<ProjectionCatalog>(CATALOG).await?.value.into_keys());
        let mut all = Vec::new();
        for name in names {
            let definition = self.definition(&name).await?;
            if definition.phase != ProjectionPhase::Absent && mode_filter(definition.mode) {
                all.push(self.details(&name, definition).await?);
            }
        }
        Ok(all)
    }

    async fn details(
        &self,
        name: &str,
        definition: ProjectionDefinition,
    ) -> Result<Details, EventStoreError> {
        let mut checkpoint = self.checkpoint(name, &definition).await?.unwrap_or_default();
        let last = definition.until.unwrap_or_else(|| last_position(&self.handle.store().read()));
        let (lag, total) = if SYSTEM_PROJECTIONS.contains(&name)
            || definition.phase == ProjectionPhase::Completed
        {
            checkpoint.position = last;
            (0, last)
        } else if !checkpoint.next.is_empty() {
            let mut total = 0_u64;
            for stream in checkpoint.next.keys() {
                total = total.saturating_add(self.stream_row_or_default(stream).await?.count);
            }
            (total.saturating_sub(checkpoint.next.values().copied().fold(0, u64::saturating_add)), total)
        } else if checkpoint.is_at_end && definition.phase == ProjectionPhase::Running {
            // The projection's own checkpoint event always lies after its position, so do not count that
            // as lag.
            (0, last)
        } else {
            let (next, end) = (checkpoint.position.saturating_add(1), last.saturating_add(1));
            self.query_tables(|tables| Ok((count_events(tables, next..end)?, count_events(tables, 0..end)?)))
                .await?
        };
        let (status, state_reason) = match definition.phase {
            ProjectionPhase::Running => ("Running", String::new()),
            ProjectionPhase::Stopped => ("Stopped", String::new()),
            ProjectionPhase::Aborted => ("Aborted/Stopped", String::new()),
            ProjectionPhase::Completed => ("Completed/Stopped", String::new()),
            ProjectionPhase::Faulted(reason) => ("Faulted", reason),
            ProjectionPhase::Deleting { .. } | ProjectionPhase::Absent => ("Deleting/Stopped", String::new()),
        };
        let position = format!("C:{0}/P:{0}", checkpoint.position);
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
            progress: if lag == 0 {
                100.0
            } else {
                (100.0 - 100.0 * lag as f32 / total as f32).clamp(0.0, 99.9)
            },
            buffered_events: lag.cast_signed(),
            events_processed_after_restart: checkpoint.events.cast_signed(),
            core_processing_time: (checkpoint.time_us / 1000).cast_signed(),
            ..Details::default()
        })
    }
}
