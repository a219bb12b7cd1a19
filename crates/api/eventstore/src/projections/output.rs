//! Builds the single append that holds all output of a batch of events.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_models::streams::{
    AppendCommand, Command, EVENTS_PER_APPEND_MAX, ExpectedState, StreamWrite, read_stream,
    revision_at_position,
};

use super::ProjectionHalt;
use super::engine::{ChangedState, FoldResult, ScriptManifest, ScriptOutput, tampering_fault};
use super::runner::ProjectionRunner;
use super::storage::{self, ProjectionCheckpoint, check_unchanged, json_content, replace_write};
use crate::CallContext;
use crate::access::StreamPermission;
use crate::appending::{AppendBatch, check_name};
use crate::record::{EventContent, LINK, ProposedEvent, STREAM_REFERENCE, id_to_wire, linked_stream};
use crate::write_result::WriteError;

/// The maximum number of appends that a projection remembers as its own.
const OWN_APPENDS_MAX: usize = 4096;
const STREAM_TRACKED: &str = "$StreamTracked";

/// An append under construction.
struct AppendBuilder<'a> {
    runner: &'a ProjectionRunner,
    owner: &'a CallContext,
    append: AppendCommand,
    /// The next revision of each stream that the append writes to, assuming that there are no other writers.
    next: HashMap<String, u64>,
}

impl AppendBuilder<'_> {
    /// Adds an event and returns the revision that it is expected to get.
    async fn push(
        &mut self,
        stream: &str,
        kind: &str,
        data: String,
        metadata: String,
    ) -> Result<u64, ProjectionHalt> {
        self.push_with_format(stream, kind, data, metadata, false).await
    }

    async fn push_with_format(
        &mut self,
        stream: &str,
        kind: &str,
        data: String,
        metadata: String,
        is_text: bool,
    ) -> Result<u64, ProjectionHalt> {
        check_name(stream)?;
        let node = &self.runner.node;
        if !self.next.contains_key(stream) {
            let row = node.stream_row_or_default(stream).await?;
            if row.is_tombstoned {
                return Err(ProjectionHalt::Fault(format!(
                    "the projection writes to the stream '{stream}', which is permanently deleted"
                )));
            }
            if row.is_deleted() {
                self.append.checks.push(check_unchanged(stream, row.count));
                self.append.writes.push(node.truncation_write(stream, row.count).await?);
            }
            self.next.insert(stream.to_owned(), row.count);
        }
        let id = id_to_wire(&quorate_tls::random().to_be_bytes(), true);
        let is_json =
            !is_text && !data.is_empty() && ![LINK, STREAM_REFERENCE, STREAM_TRACKED].contains(&kind);
        let mut batch = AppendBatch::default();
        batch.add(node, ProposedEvent::new(id, kind, is_json, metadata.into(), data.into()))?;
        let mut write = batch.into_write(stream, ExpectedState::Any)?;
        node.keep_deleted_events_truncated(&mut write).await?;
        self.push_listed(write);
        let next = self.next.entry(stream.to_owned()).or_default();
        *next += 1;
        Ok(*next - 1)
    }

    /// Adds a write, and records its event in the projection's list of written events.
    fn push_listed(&mut self, mut write: StreamWrite) {
        write.events[0].virtual_streams.push(storage::written_events_stream(&self.runner.name).into());
        self.append.writes.push(write);
    }

    /// Checks that the owner may write to a stream that the script named.
    async fn authorize_stream(&self, stream: String) -> Result<String, ProjectionHalt> {
        check_name(&stream)?;
        if self.owner.has_permission(StreamPermission::Write, &stream).await? {
            return Ok(stream);
        }
        Err(ProjectionHalt::Fault(format!("the projection's owner may not write to the stream '{stream}'")))
    }

    /// Returns the default result stream of a partition. Projection `a-b` and partition `b` of projection `a`
    /// have the same one, so the owner needs the permission to write to it if it ends with another writer's
    /// event.
    async fn default_result_stream(&self, partition: &str) -> Result<String, ProjectionHalt> {
        let (node, name) = (&self.runner.node, storage::result_stream(&self.runner.name, partition));
        if self.next.contains_key(&name) || self.owner.has_permission(StreamPermission::Write, &name).await? {
            return Ok(name);
        }
        let results = node.stream_row_or_default(&name).await?;
        let Some(last) = results.visible().next_back() else { return Ok(name) };
        let written = node.stream_row_or_default(&storage::written_events_stream(&self.runner.name)).await?;
        let is_own = node.query_tables(|tables| {
            let Some(last) = read_stream(tables, &results, last, 1, false)?.pop() else { return Ok(true) };
            let revision = revision_at_position(tables, &written, last.position)?;
            Ok(read_stream(tables, &written, revision, 1, false)?
                .iter()
                .any(|own| own.position == last.position))
        });
        if is_own.await? {
            return Ok(name);
        }
        Err(ProjectionHalt::Fault(format!(
            "the stream '{name}' holds the results of another projection; choose another name or use outputTo()"
        )))
    }

    async fn emit(&mut self, stream: String, output: ScriptOutput) -> Result<(), ProjectionHalt> {
        let definition = &self.runner.definition.value;
        if !definition.emits {
            return Err(ProjectionHalt::Fault(
                "the projection emits events, but emit is not enabled; update it with emit enabled"
                    .to_owned(),
            ));
        }
        let stream = self.authorize_stream(stream).await?;
        if let Some(linked) = linked_stream(&output.kind, output.data.as_bytes())
            && !self.owner.may_read(linked).await?
        {
            return Err(ProjectionHalt::Fault(format!(
                "the projection's owner may not read the stream '{linked}', which the projection links to"
            )));
        }
        if definition.tracks
            && !self.next.contains_key(&stream)
            && self.owner.stream_row_or_default(&stream).await?.visible().is_empty()
        {
            self.push(
                &storage::tracking_stream(&self.runner.name),
                STREAM_TRACKED,
                stream.clone(),
                String::new(),
            )
            .await?;
        }
        self.push_with_format(&stream, &output.kind, output.data, output.metadata, output.is_text)
            .await
            .map(drop)
    }

    /// Adds a result. A partition's result goes to its own stream, with a link in the projection's result
    /// stream.
    async fn push_result(
        &mut self,
        manifest: &ScriptManifest,
        output: ScriptOutput,
    ) -> Result<(), ProjectionHalt> {
        let ScriptOutput { partition, kind, data, metadata, .. } = output;
        // Reject other types, because a link would bypass the read permission check on its target.
        if !["Result", "ResultRemoved"].contains(&kind.as_str()) {
            return Err(tampering_fault());
        }
        let result_stream = match &manifest.result_stream {
            Some(stream) => self.authorize_stream(stream.clone()).await?,
            None => self.default_result_stream("").await?,
        };
        if partition.is_empty() {
            return self.push(&result_stream, &kind, data, metadata).await.map(drop);
        }
        let partition_stream = match &manifest.result_pattern {
            Some(pattern) => self.authorize_stream(pattern.replacen("{0}", &partition, 1)).await?,
            None => self.default_result_stream(&partition).await?,
        };
        let is_first = !self.next.contains_key(&partition_stream);
        let revision = self.push(&partition_stream, &kind, data, metadata.clone()).await?;
        if is_first {
            self.append.checks.push(check_unchanged(&partition_stream, revision));
        }
        self.push(&result_stream, LINK, format!("{revision}@{partition_stream}"), metadata).await.map(drop)
    }

    async fn push_state(&mut self, changed: ChangedState) -> Result<(), ProjectionHalt> {
        let (custom, data) = (Bytes::from(changed.result.unwrap_or_default()), Bytes::from(changed.state));
        let (bytes, bytes_max) = (custom.len() + data.len(), self.owner.config.event_bytes_max);
        if bytes > bytes_max {
            return Err(ProjectionHalt::Fault(format!(
                "a state of {bytes} bytes exceeds the limit of {bytes_max}; use partitions"
            )));
        }
        let stream = storage::state_stream(&self.runner.name, &changed.partition);
        let content = EventContent { is_json: true, kind: "$ProjectionState".into(), custom, data };
        self.push_listed(replace_write(
            &stream,
            self.owner.stream_row_or_default(&stream).await?.count,
            &content,
        ));
        Ok(())
    }
}

impl ProjectionRunner {
    /// Builds the append: emitted events and results in the order that the script produced them, then the
    /// states.
    pub async fn build_append(
        &self,
        owner: &CallContext,
        manifest: &ScriptManifest,
        folded: FoldResult,
    ) -> Result<AppendCommand, ProjectionHalt> {
        let mut builder =
            AppendBuilder { runner: self, owner, append: AppendCommand::default(), next: HashMap::new() };
        for mut output in folded.outputs {
            match output.stream.take() {
                Some(stream) => builder.emit(stream, output).await?,
                None => builder.push_result(manifest, output).await?,
            }
            if builder.append.writes.len() + folded.changed.len() >= EVENTS_PER_APPEND_MAX {
                return Err(ProjectionHalt::Fault(format!(
                    "a single event must produce fewer than {EVENTS_PER_APPEND_MAX} events"
                )));
            }
        }
        for changed in folded.changed.into_iter().take(EVENTS_PER_APPEND_MAX) {
            builder.push_state(changed).await?;
        }
        Ok(builder.append)
    }

    /// Proposes an append and returns its last position. It fails if the projection was changed or another
    /// node has advanced it.
    pub async fn write(&self, mut append: AppendCommand) -> Result<u64, ProjectionHalt> {
        append.checks.push(check_unchanged(&storage::definition_stream(&self.name), self.definition.count));
        append.checks.push(check_unchanged(&storage::checkpoint_stream(&self.name), self.checkpoint.count));
        match self.node.as_node().write(&[], &Command::Append(append)).await {
            Ok(committed) => Ok(committed.position),
            Err(WriteError::Conflict { .. }) => Err(ProjectionHalt::Conflict),
            Err(WriteError::Request(error)) => Err(error.into()),
        }
    }

    /// Like [`Self::write`], but also writes the checkpoint at the end of the append.
    pub async fn commit(
        &mut self,
        mut append: AppendCommand,
        checkpoint: ProjectionCheckpoint,
    ) -> Result<(), ProjectionHalt> {
        let content = json_content("$ProjectionCheckpoint", &checkpoint);
        append.writes.push(replace_write(
            &storage::checkpoint_stream(&self.name),
            self.checkpoint.count,
            &content,
        ));
        let events: usize = append.writes.iter().map(|write| write.events.len()).sum();
        let end = self.write(append).await? + 1;
        self.written.retain(|range| range.end > checkpoint.position);
        if self.written.len() < OWN_APPENDS_MAX {
            self.written.push(end - events as u64..end);
        }
        self.checkpoint.value = checkpoint;
        self.checkpoint.count += 1;
        Ok(())
    }
}
