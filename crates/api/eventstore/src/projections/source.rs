//! Selects the input of a projection: the events of its sources that its owner may read, in position order.

use std::collections::BTreeMap;

use quorate_models::streams::{DELETED, StoredEvent, TOMBSTONE, last_position, read_stream, stream};
use quorate_store::{MissingLeaf, Tables};
use serde::Serialize;

use super::ProjectionHalt;
use super::engine::{Partitioning, ScriptManifest, SourceKind};
use super::storage::{PREFIX, ProjectionCheckpoint};
use crate::CallContext;
use crate::error::EventStoreError;
use crate::metadata::{limits, metadata_target};
use crate::reading::ALL;
use crate::record::{EventContent, LINK, category, id_text};

/// The maximum number of events scanned for one batch.
pub(super) const BATCH_EVENTS_MAX: usize = 512;
/// The size of events, or of partition states, above which a batch takes no more of them.
pub(super) const BATCH_BYTES: usize = 2 << 20;
/// The minimum number of events read from each stream when there are many source streams.
const EVENTS_PER_STREAM_MIN: usize = 16;

/// An event in the form that a script receives.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ScriptInput {
    /// The event's position or, if it was reached through a link, the link's position.
    #[serde(skip)]
    pub position: u64,
    pub stream_id: String,
    pub sequence_number: u64,
    pub partition: Option<String>,
    /// True if this projection wrote the event, so its causation metadata can be trusted.
    pub is_own: bool,
    event_id: String,
    event_type: String,
    category: Option<String>,
    created: String,
    is_json: bool,
    body_raw: String,
    metadata_raw: String,
    link_metadata_raw: String,
    /// The kind of deletion, if the event reports that its stream was deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<&'static str>,
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl ScriptInput {
    fn new(manifest: &ScriptManifest, stored: &StoredEvent, stream: &str, content: &EventContent) -> Self {
        let created = jiff::Timestamp::from_nanosecond(stored.row.created.into()).unwrap_or_default();
        Self {
            position: stored.position,
            stream_id: stream.to_owned(),
            sequence_number: stored.row.revision(),
            partition: Some(
                if manifest.partitioning == Partitioning::Stream { stream } else { "" }.to_owned(),
            ),
            event_id: id_text(&stored.row.id),
            event_type: content.kind().to_owned(),
            category: category(stream).map(str::to_owned),
            created: format!("{created:.3}"),
            is_json: content.is_json,
            body_raw: text(&content.data),
            metadata_raw: text(&content.custom),
            link_metadata_raw: String::new(),
            deleted: None,
            is_own: false,
        }
    }
}

impl ScriptManifest {
    /// Returns the streams or virtual streams to read. An empty result means `$all`, which is also needed for
    /// deletions because virtual streams do not contain them.
    fn streams(&self) -> Vec<String> {
        match self.source.kind {
            SourceKind::Streams => self.source.names.clone(),
            SourceKind::Categories if !self.handlers.contains("$deleted") => {
                self.source.names.iter().map(|name| format!("$ce-{name}")).collect()
            }
            _ => Vec::new(),
        }
    }

    fn accepts_stream(&self, stream: &str) -> bool {
        match self.source.kind {
            SourceKind::All => !stream.starts_with('$'),
            // A projection that read the internal projection streams would trigger itself forever.
            SourceKind::Streams => !stream.starts_with(PREFIX),
            SourceKind::Categories => self.source.names.iter().any(|name| category(stream) == Some(name)),
        }
    }

    fn accepts_type(&self, kind: &str) -> bool {
        self.handlers.is_empty() || self.handlers.contains("$any") || self.handlers.contains(kind)
    }
}

/// The next events of one source stream.
struct StreamPage {
    name: String,
    stored: Vec<StoredEvent>,
    /// The revision after these events.
    end: u64,
}

/// The input that follows a checkpoint.
#[derive(Default)]
pub(super) struct InputPage {
    pub inputs: Vec<ScriptInput>,
    /// The position up to which `inputs` is complete.
    horizon: u64,
    /// True if there is no input after `horizon` either.
    is_at_end: bool,
    /// True if the page covers any event outside the internal projection streams.
    pub has_user_events: bool,
    parts: Vec<StreamPage>,
}

impl InputPage {
    fn read_streams(
        tables: &Tables,
        names: &[String],
        from: &ProjectionCheckpoint,
    ) -> Result<Self, MissingLeaf> {
        let mut page = Self { horizon: last_position(tables), is_at_end: true, ..Self::default() };
        let per_stream = (BATCH_EVENTS_MAX / names.len()).max(EVENTS_PER_STREAM_MIN) as u64;
        for name in names {
            let row = stream(tables, name.as_bytes())?.unwrap_or_default();
            let before = from.next.get(name).copied().unwrap_or(0);
            let next = before.max(row.visible().start);
            let stored = read_stream(tables, &row, next, per_stream, false)?;
            let end = row.count.min(next + per_stream);
            if end < row.count {
                page.end_at(stored.last().map_or(0, |last| last.position).max(from.position));
            }
            page.has_user_events |= end > before && !name.starts_with(PREFIX);
            page.parts.push(StreamPage { name: name.clone(), stored, end });
        }
        Ok(page)
    }

    fn end_at(&mut self, position: u64) {
        self.horizon = self.horizon.min(position);
        self.is_at_end = false;
    }

    /// Keeps the first `count` inputs and leaves the rest for the next page.
    pub fn truncate(&mut self, count: usize) {
        if let Some(first_left) = self.inputs.get(count) {
            self.end_at(first_left.position - 1);
            self.inputs.truncate(count);
        }
    }

    /// Returns the checkpoint after this page.
    pub fn checkpoint_after(&self, from: &ProjectionCheckpoint) -> ProjectionCheckpoint {
        let next = |part: &StreamPage| {
            let remaining = part.stored.iter().find(|stored| stored.position > self.horizon);
            (part.name.clone(), remaining.map_or(part.end, |stored| stored.revision))
        };
        ProjectionCheckpoint {
            position: self.horizon,
            next: self.parts.iter().map(next).collect(),
            is_at_end: self.is_at_end,
            events: from.events + self.inputs.len() as u64,
            ..*from
        }
    }
}

impl CallContext {
    /// Reads the input that follows a checkpoint, up to position `until`.
    pub(super) async fn read_input_page(
        &self,
        manifest: &ScriptManifest,
        from: &ProjectionCheckpoint,
        until: Option<u64>,
    ) -> Result<InputPage, ProjectionHalt> {
        let names = manifest.streams();
        for name in names.iter().filter(|_| manifest.source.kind == SourceKind::Streams) {
            if name == ALL {
                return Err(ProjectionHalt::Fault(
                    "$all is not a stream; use fromAll() to read all events".to_owned(),
                ));
            }
            if !self.may_read(name).await? {
                return Err(ProjectionHalt::Fault(format!(
                    "the projection's owner may not read the stream '{name}'"
                )));
            }
        }
        let _pin = self.handle.store().pin();
        let (mut page, stored) = if names.is_empty() {
            let last = last_position(&self.handle.store().read());
            let all = self.page_of_all(from.position + 1, BATCH_EVENTS_MAX, false).await?;
            let horizon = if all.events.is_empty() { last } else { all.next - 1 };
            (InputPage { horizon, is_at_end: horizon >= last, ..InputPage::default() }, all.events)
        } else {
            let page = self.query_tables(|tables| InputPage::read_streams(tables, &names, from)).await?;
            // An event can appear in several virtual streams, so deduplicate by position.
            let all = page.parts.iter().flat_map(|part| &part.stored);
            let merged: BTreeMap<_, _> = all.map(|stored| (stored.position, stored.clone())).collect();
            (page, merged.into_values().collect())
        };
        if let Some(until) = until.filter(|until| *until <= page.horizon) {
            (page.horizon, page.is_at_end) = (until, true);
        }
        let (mut bytes, range) = (0, from.position + 1..=page.horizon);
        for stored in stored.iter().filter(|stored| range.contains(&stored.position)) {
            if bytes > BATCH_BYTES {
                page.end_at(stored.position - 1);
                break;
            }
            let (stream, content) = self.content(stored).await?;
            let stream = text(&stream);
            page.has_user_events |= !stream.starts_with(PREFIX);
            if let Some(input) = self.to_script_input(manifest, stored, &stream, &content).await? {
                let texts =
                    [&input.event_type, &input.body_raw, &input.metadata_raw, &input.link_metadata_raw];
                bytes += texts.map(String::len).iter().sum::<usize>();
                page.inputs.push(input);
            }
        }
        Ok(page)
    }

    async fn to_script_input(
        &self,
        manifest: &ScriptManifest,
        stored: &StoredEvent,
        stream: &str,
        content: &EventContent,
    ) -> Result<Option<ScriptInput>, EventStoreError> {
        let deletion = match metadata_target(stream) {
            _ if !manifest.handlers.contains("$deleted") => None,
            Some(deleted_stream) => {
                (limits(content).truncate_before == DELETED).then_some((deleted_stream, "soft"))
            }
            None => (stored.row.revision() == TOMBSTONE).then_some((stream, "hard")),
        };
        if let Some((deleted_stream, deletion_kind)) = deletion {
            let is_relevant =
                manifest.accepts_stream(deleted_stream) && self.may_read(deleted_stream).await?;
            return Ok(is_relevant.then(|| ScriptInput {
                deleted: Some(deletion_kind),
                ..ScriptInput::new(manifest, stored, deleted_stream, content)
            }));
        }
        let is_link = content.kind() == LINK;
        let accepts_links = manifest.source.kind != SourceKind::All || manifest.includes_links;
        let is_wanted = if is_link { accepts_links } else { manifest.accepts_type(content.kind()) };
        if !is_wanted
            || !manifest.accepts_stream(stream)
            || !self.is_readable_in_own_stream(stream.as_bytes(), stored).await?
        {
            return Ok(None);
        }
        if !is_link {
            return Ok(Some(ScriptInput::new(manifest, stored, stream, content)));
        }
        let target =
            self.resolve_link(content).await?.filter(|target| manifest.accepts_type(target.content.kind()));
        Ok(target.map(|target| ScriptInput {
            position: stored.position,
            link_metadata_raw: text(&content.custom),
            stream_id: text(&target.stream),
            // Take the partition and category from the link, since regrouping events is the purpose of links.
            ..ScriptInput::new(manifest, &target.stored, stream, &target.content)
        }))
    }
}
