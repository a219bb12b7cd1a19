//! The one append that has all which a batch of events has led to.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_models::streams::{AppendCommand, Command, EVENTS_PER_APPEND_MAX, ExpectedState, StreamWrite};

use super::Halt;
use super::engine::{Changed, Folded, Output, Shape, tampered};
use super::kept::{self, Checkpoint, as_json, replacing, unchanged};
use super::running::Run;
use crate::Call;
use crate::access::Right;
use crate::appending::{Batch, check_name};
use crate::record::{Content, LINK, Proposed, linked_stream, shown_id};
use crate::write_result::WriteError;

/// The type of an event that stands for a stream.
const STREAM_LINK: &str = "$@";
/// Appends of which a projection remembers that they are its own.
const WRITTEN_MAX: usize = 4096;
const TRACKED: &str = "$StreamTracked";

/// An append while it is put together.
struct Writing<'a> {
    run: &'a Run,
    owner: &'a Call,
    append: AppendCommand,
    /// The next revision of each stream that it writes to, unless others write there too.
    next: HashMap<String, u64>,
}

impl Writing<'_> {
    /// The revision that the event is to have.
    async fn push(&mut self, stream: &str, kind: &str, data: String, metadata: String) -> Result<u64, Halt> {
        self.push_as(stream, kind, data, metadata, false).await
    }

    async fn push_as(
        &mut self,
        stream: &str,
        kind: &str,
        data: String,
        metadata: String,
        is_text: bool,
    ) -> Result<u64, Halt> {
        check_name(stream)?;
        let node = &self.run.node;
        if !self.next.contains_key(stream) {
            let row = node.row(stream);
            if row.is_tombstoned {
                return Err(Halt::Fault(format!(
                    "it writes to the stream '{stream}', which is deleted for good"
                )));
            }
            if row.is_deleted() {
                self.append.checks.push(unchanged(stream, row.count));
                self.append.writes.push(node.cut_off(stream, row.count).await?);
            }
            self.next.insert(stream.to_owned(), row.count);
        }
        let id = shown_id(&quorate_tls::random().to_be_bytes(), true);
        let is_json = !is_text && !data.is_empty() && ![LINK, STREAM_LINK, TRACKED].contains(&kind);
        let mut batch = Batch::default();
        batch.add(node, stream, Proposed::new(id, kind, is_json, metadata.into(), data.into()))?;
        let mut write = batch.write(stream, ExpectedState::Any)?;
        node.keep_deleted_events_away(&mut write);
        self.list(write);
        let next = self.next.entry(stream.to_owned()).or_default();
        *next += 1;
        Ok(*next - 1)
    }

    fn list(&mut self, mut write: StreamWrite) {
        write.events[0].virtual_streams.push(kept::written_list(&self.run.name).into());
        self.append.writes.push(write);
    }

    /// A stream that the script has named.
    async fn allowed(&self, stream: String) -> Result<String, Halt> {
        check_name(&stream)?;
        if self.owner.has_right(Right::Write, &stream).await? {
            return Ok(stream);
        }
        Err(Halt::Fault(format!("its owner may not write to the stream '{stream}'")))
    }

    async fn emit(&mut self, stream: String, output: Output) -> Result<(), Halt> {
        let definition = &self.run.definition.value;
        if !definition.emits {
            return Err(Halt::Fault(
                "it emits, which is not enabled: update it with emit enabled".to_owned(),
            ));
        }
        let stream = self.allowed(stream).await?;
        if let Some(linked) = linked_stream(&output.kind, output.data.as_bytes())
            && !self.owner.may_read(linked).await?
        {
            return Err(Halt::Fault(format!(
                "its owner may not read the stream '{linked}', which it links to"
            )));
        }
        if definition.tracks
            && !self.next.contains_key(&stream)
            && self.owner.row(&stream).visible().is_empty()
        {
            self.push(&kept::tracking_stream(&self.run.name), TRACKED, stream.clone(), String::new()).await?;
        }
        self.push_as(&stream, &output.kind, output.data, output.metadata, output.is_text).await.map(drop)
    }

    /// That of a partition goes to a stream of its own, with a link in that of all.
    async fn result(&mut self, shape: &Shape, output: Output) -> Result<(), Halt> {
        let Output { partition, kind, data, metadata, .. } = output;
        // A link would pass without the right to read what it leads to.
        if !["Result", "ResultRemoved"].contains(&kind.as_str()) {
            return Err(tampered());
        }
        let of_all = match &shape.result_stream {
            Some(stream) => self.allowed(stream.clone()).await?,
            None => kept::result_stream(&self.run.name, ""),
        };
        if partition.is_empty() {
            return self.push(&of_all, &kind, data, metadata).await.map(drop);
        }
        let own = match &shape.result_pattern {
            Some(pattern) => self.allowed(pattern.replacen("{0}", &partition, 1)).await?,
            None => kept::result_stream(&self.run.name, &partition),
        };
        let is_first = !self.next.contains_key(&own);
        let revision = self.push(&own, &kind, data, metadata.clone()).await?;
        if is_first {
            self.append.checks.push(unchanged(&own, revision));
        }
        self.push(&of_all, LINK, format!("{revision}@{own}"), metadata).await.map(drop)
    }

    fn state(&mut self, changed: Changed) -> Result<(), Halt> {
        let (custom, data) = (Bytes::from(changed.result.unwrap_or_default()), Bytes::from(changed.state));
        let (bytes, bytes_max) = (custom.len() + data.len(), self.owner.config.event_bytes_max);
        if bytes > bytes_max {
            return Err(Halt::Fault(format!(
                "a state has {bytes} bytes, and may have {bytes_max}: use partitions"
            )));
        }
        let stream = kept::state_stream(&self.run.name, &changed.partition);
        let content = Content { is_json: true, kind: "$ProjectionState".into(), custom, data };
        self.list(replacing(&stream, self.owner.row(&stream).count, &content));
        Ok(())
    }
}

impl Run {
    /// Emitted events and results in the order in which the script gave them, then the states.
    pub async fn append_of(&self, owner: &Call, shape: &Shape, folded: Folded) -> Result<AppendCommand, Halt> {
        let mut writing = Writing { run: self, owner, append: AppendCommand::default(), next: HashMap::new() };
        for mut output in folded.outputs {
            match output.stream.take() {
                Some(stream) => writing.emit(stream, output).await?,
                None => writing.result(shape, output).await?,
            }
            if writing.append.writes.len() + folded.changed.len() >= EVENTS_PER_APPEND_MAX {
                return Err(Halt::Fault(format!(
                    "one event has to lead to fewer than {EVENTS_PER_APPEND_MAX}"
                )));
            }
        }
        folded
            .changed
            .into_iter()
            .take(EVENTS_PER_APPEND_MAX)
            .try_for_each(|changed| writing.state(changed))?;
        Ok(writing.append)
    }

    /// Has the log take an append, unless the projection was changed, or another node has gone on with it. Its last position.
    pub async fn write(&self, mut append: AppendCommand) -> Result<u64, Halt> {
        append.checks.push(unchanged(&kept::definition_stream(&self.name), self.definition.count));
        append.checks.push(unchanged(&kept::checkpoint_stream(&self.name), self.checkpoint.count));
        match self.node.of_node().write(&[], &Command::Append(append)).await {
            Ok(committed) => Ok(committed.position),
            Err(WriteError::Conflict { .. }) => Err(Halt::Overtaken),
            Err(WriteError::Request(refused)) => Err(refused.into()),
        }
    }

    /// The same, with the checkpoint behind it.
    pub async fn commit(&mut self, mut append: AppendCommand, checkpoint: Checkpoint) -> Result<(), Halt> {
        let content = as_json("$ProjectionCheckpoint", &checkpoint);
        append.writes.push(replacing(&kept::checkpoint_stream(&self.name), self.checkpoint.count, &content));
        let events: usize = append.writes.iter().map(|write| write.events.len()).sum();
        let end = self.write(append).await? + 1;
        self.written.retain(|range| range.end > checkpoint.position);
        if self.written.len() < WRITTEN_MAX {
            self.written.push(end - events as u64..end);
        }
        self.checkpoint.value = checkpoint;
        self.checkpoint.count += 1;
        Ok(())
    }
}
