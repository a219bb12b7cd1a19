//! Selects the input of a projection: the events of its sources that its owner may read, in position order.

use std::collections::BTreeMap;

use quorate_models::streams::{StoredEvent, TOMBSTONE, last_position, read_stream, stream};
use quorate_store::{MissingLeaf, Tables};
use serde::Serialize;
use serde::de::IgnoredAny;

use super::ProjectionHalt;
use super::engine::{Partitioning, ScriptManifest, SourceKind};
use super::storage::{PREFIX, ProjectionCheckpoint};
use crate::CallContext;
use crate::error::EventStoreError;
use crate::reading::ALL;
use crate::record::{EventContent, LINK, id_text};
use crate::virtual_streams::indexes::check_not_index;
use crate::virtual_streams::{CATEGORY_EVENTS, CATEGORY_STREAMS, ListedEvent, is_virtual_stream};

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
    /// The index of the source stream. An event that several sources list is an input for each of them.
    #[serde(skip)]
    source: usize,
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
    fn new(manifest: &ScriptManifest, event: &ListedEvent<'_>) -> Self {
        let ListedEvent { virtual_stream, stored, stream, content } = *event;
        let created = jiff::Timestamp::from_nanosecond(stored.row.created.into()).unwrap_or_default();
        let partition =
            if manifest.partitioning == Partitioning::Stream { event.subject_stream() } else { "" };
        Self {
            position: stored.position,
            source: 0,
            stream_id: stream.to_owned(),
            sequence_number: stored.row.revision(),
            partition: Some(partition.to_owned()),
            event_id: id_text(&stored.row.id),
            event_type: content.kind().to_owned(),
            category: virtual_stream.and_then(|name| name.strip_prefix(CATEGORY_EVENTS)).map(str::to_owned),
            created: format!("{created:.7}"),
            is_json: content.is_json,
            body_raw: text(&content.data),
            metadata_raw: text(&content.custom),
            link_metadata_raw: virtual_stream.map(|_| event.entry_metadata()).unwrap_or_default(),
            deleted: None,
            is_own: false,
        }
    }
}

impl ScriptManifest {
    /// Returns the streams or virtual streams to read. An empty result means `$all`.
    fn streams(&self) -> Vec<String> {
        let names = &self.source.names;
        match self.source.kind {
            SourceKind::All => Vec::new(),
            SourceKind::Streams => names.clone(),
            SourceKind::Categories => names.iter().map(|name| format!("{CATEGORY_EVENTS}{name}")).collect(),
        }
    }

    fn accepts_stream(&self, event: &ListedEvent<'_>) -> bool {
        match self.source.kind {
            SourceKind::All => !event.subject_stream().starts_with('$'),
            // A projection that read the internal projection streams would trigger itself forever.
            SourceKind::Streams | SourceKind::Categories => !event.stream.starts_with(PREFIX),
        }
    }

    fn accepts_any_type(&self) -> bool {
        self.handlers.is_empty() || self.handlers.contains("$any")
    }

    /// Returns whether the script has a handler for an event. As in Event Store, it never receives an event
    /// that is marked as JSON and is not.
    fn accepts(&self, content: &EventContent) -> bool {
        (self.accepts_any_type() || self.handlers.contains(content.kind()))
            && (!content.is_json || serde_json::from_slice::<IgnoredAny>(&content.data).is_ok())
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
    /// The number of leading sources for which `inputs` also covers the position after `horizon`.
    sources_ahead: usize,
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

    /// Leaves the event at `position` of the source with this index, and all later ones, for the next page.
    fn end_before(&mut self, position: u64, source: usize) {
        self.end_at(position - 1);
        self.sources_ahead = source;
    }

    /// Keeps the first `count` inputs and leaves the rest for the next page.
    pub fn truncate(&mut self, count: usize) {
        if let Some(first_left) = self.inputs.get(count) {
            self.end_before(first_left.position, first_left.source);
            self.inputs.truncate(count);
        }
    }

    /// Returns the checkpoint after this page.
    pub fn checkpoint_after(&self, from: &ProjectionCheckpoint) -> ProjectionCheckpoint {
        let next = |(source, part): (usize, &StreamPage)| {
            let horizon = self.horizon + u64::from(source < self.sources_ahead);
            let remaining = part.stored.iter().find(|stored| stored.position > horizon);
            (part.name.clone(), remaining.map_or(part.end, |stored| stored.revision))
        };
        ProjectionCheckpoint {
            position: self.horizon,
            next: self.parts.iter().enumerate().map(next).collect(),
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
            check_not_index(name)?;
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
            let events = all.events.into_iter().map(|stored| ((stored.position, 0), stored)).collect();
            (InputPage { horizon, is_at_end: horizon >= last, ..InputPage::default() }, events)
        } else {
            let page = self.query_tables(|tables| InputPage::read_streams(tables, &names, from)).await?;
            let mut merged = BTreeMap::new();
            for (source, part) in page.parts.iter().enumerate() {
                merged.extend(part.stored.iter().map(|stored| ((stored.position, source), stored.clone())));
            }
            (page, merged)
        };
        if let Some(until) = until.filter(|until| *until <= page.horizon) {
            (page.horizon, page.is_at_end) = (until, true);
        }
        let (mut bytes, range) = (0, from.position + 1..=page.horizon);
        for (&(_, source), stored) in stored.iter().filter(|(_, stored)| range.contains(&stored.position)) {
            if bytes > BATCH_BYTES {
                page.end_before(stored.position, source);
                break;
            }
            let (stream, content) = self.content(stored).await?;
            let stream = text(&stream);
            page.has_user_events |= !stream.starts_with(PREFIX);
            let virtual_stream = names.get(source).map(String::as_str).filter(|name| is_virtual_stream(name));
            let event = ListedEvent { virtual_stream, stored, stream: &stream, content: &content };
            if let Some(input) = self.to_script_input(manifest, &event).await? {
                let texts =
                    [&input.event_type, &input.body_raw, &input.metadata_raw, &input.link_metadata_raw];
                bytes += texts.map(String::len).iter().sum::<usize>();
                page.inputs.push(ScriptInput { source, ..input });
            }
        }
        Ok(page)
    }

    async fn to_script_input(
        &self,
        manifest: &ScriptManifest,
        event: &ListedEvent<'_>,
    ) -> Result<Option<ScriptInput>, EventStoreError> {
        let ListedEvent { virtual_stream, stored, stream, content } = *event;
        if !manifest.accepts_stream(event) {
            return Ok(None);
        }
        if let Some(name) = virtual_stream.filter(|name| name.starts_with(CATEGORY_STREAMS)) {
            let reference =
                ListedEvent { virtual_stream: None, stored, stream: name, content: &event.entry() };
            let input =
                ScriptInput { sequence_number: stored.revision, ..ScriptInput::new(manifest, &reference) };
            return Ok(manifest.accepts(reference.content).then_some(input));
        }
        if event.is_deletion() {
            let is_relevant =
                manifest.handlers.contains("$deleted") && self.may_read(event.subject_stream()).await?;
            let deleted = Some(if stored.row.revision() == TOMBSTONE { "hard" } else { "soft" });
            return Ok(is_relevant.then(|| ScriptInput { deleted, ..ScriptInput::new(manifest, event) }));
        }
        let (reads_all, is_link) = (manifest.source.kind == SourceKind::All, content.kind() == LINK);
        let resolves = is_link && !reads_all;
        if !resolves && (!manifest.accepts(content) || (is_link && !manifest.includes_links)) {
            return Ok(None);
        }
        // Event Store reads its log for these, and the log has deleted events until they are scavenged.
        let includes_deleted =
            if reads_all { manifest.accepts_any_type() } else { resolves && virtual_stream.is_some() };
        let is_readable = if includes_deleted {
            self.may_read(stream).await?
        } else {
            self.is_readable_in_own_stream(stream.as_bytes(), stored).await?
        };
        if !is_readable || !resolves {
            return Ok(is_readable.then(|| ScriptInput::new(manifest, event)));
        }
        let Some(target) = self.resolve_link(content).await? else { return Ok(None) };
        // Take the partition and category from the link, since regrouping events is the purpose of links.
        let resolved = ListedEvent { stored: &target.stored, content: &target.content, ..*event };
        Ok(manifest.accepts(&target.content).then(|| ScriptInput {
            position: stored.position,
            link_metadata_raw: text(&content.custom),
            stream_id: text(&target.stream),
            ..ScriptInput::new(manifest, &resolved)
        }))
    }
}
