//! Removes what a projection wrote when it is reset or deleted.
//!
//! Invariant: events of other writers are never lost. A stream is truncated from its start, so a stream that
//! others also write to keeps everything from their first event on. The cleanup is idempotent.

use std::collections::BTreeMap;

use quorate_models::streams::{AppendCommand, DELETED, StreamRow};

use super::ProjectionHalt;
use super::runner::ProjectionRunner;
use super::source::{BATCH_EVENTS_MAX, text};
use super::storage::{self, PREFIX, ProjectionPhase, check_unchanged, limit_write};
use crate::access::StreamPermission;
use crate::appending::check_name;
use crate::metadata::metadata_target;

impl ProjectionRunner {
    /// Removes what was written in the checkpoint's epoch. Returns the revision at which that epoch ends in
    /// the projection's list of written events.
    pub async fn clear(&self) -> Result<u64, ProjectionHalt> {
        let written = self.node.stream_row_or_default(&storage::written_events_stream(&self.name)).await?;
        for from in (self.checkpoint.value.written_from..written.count).step_by(BATCH_EVENTS_MAX) {
            let _permit = self.permits.acquire().await;
            let mut append = AppendCommand::default();
            for (stream, before) in self.truncation_points(&written, from).await? {
                if stream.starts_with(PREFIX) {
                    append.writes.push(limit_write(&stream, before));
                    continue;
                }
                // A concurrent metadata write makes the append fail.
                let metadata = format!("$${stream}");
                append.checks.push(check_unchanged(
                    &metadata,
                    self.node.stream_row_or_default(&metadata).await?.count,
                ));
                let row = self.node.stream_row_or_default(&stream).await?;
                if before == row.count {
                    append.checks.push(check_unchanged(&stream, row.count));
                }
                let before =
                    if before == row.count { DELETED } else { before.max(row.limits.truncate_before) };
                append.writes.push(self.node.truncation_write(&stream, before).await?);
            }
            if !append.writes.is_empty() {
                self.write(append).await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(written.count)
    }

    /// For one page of the list of written events, returns the streams that start with those events, each
    /// with the revision to truncate before.
    async fn truncation_points(
        &self,
        written: &StreamRow,
        from: u64,
    ) -> Result<BTreeMap<String, u64>, ProjectionHalt> {
        let (node, mut points) = (&self.node, BTreeMap::new());
        let _pin = node.handle.store().pin();
        for stored in node.read_events(written, from, BATCH_EVENTS_MAX as u64, false).await? {
            let stream = text(&node.content(&stored).await?.0);
            let row = node.stream_row_or_default(&stream).await?;
            let first = points.get(&stream).copied().unwrap_or(0).max(row.visible().start);
            if stored.row.revision() == first
                && !row.is_tombstoned
                && self.should_remove(&stream, stored.revision).await?
            {
                points.insert(stream, first + 1);
            }
        }
        Ok(points)
    }

    /// Returns true if the event at revision `list_revision` of the list, which belongs to `stream`, should
    /// be removed.
    async fn should_remove(&self, stream: &str, list_revision: u64) -> Result<bool, ProjectionHalt> {
        let definition = &self.definition.value;
        if stream.starts_with(PREFIX) || stream == storage::tracking_stream(&self.name) {
            return Ok(true);
        }
        // Metadata streams are kept, and a stream whose name is too long to have a metadata stream cannot be
        // truncated.
        if metadata_target(stream).is_some() || check_name(&format!("$${stream}")).is_err() {
            return Ok(false);
        }
        let is_deleting = matches!(definition.phase, ProjectionPhase::Deleting { .. });
        if stream.starts_with(&format!("$projections-{}-", self.name)) {
            return Ok(!is_deleting || definition.mode == storage::ProjectionMode::Transient);
        }
        if list_revision < definition.inherited
            || definition.phase == (ProjectionPhase::Deleting { emitted: false })
        {
            return Ok(false);
        }
        Ok(self.owner()?.has_permission(StreamPermission::Delete, stream).await?)
    }
}
