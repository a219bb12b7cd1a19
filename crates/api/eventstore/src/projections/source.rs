//! Which events a projection is given: those of its sources that its owner can read, in the order of their positions.

use std::collections::BTreeMap;

use quorate_models::streams::{DELETED, StoredEvent, TOMBSTONE, last_position, read_stream, stream};
use quorate_store::{MissingLeaf, Tables};
use serde::Serialize;

use super::Halt;
use super::engine::{Partitioning, Shape, SourceKind};
use super::kept::{Checkpoint, PREFIX};
use crate::Call;
use crate::metadata::{governed, limits};
use crate::reading::ALL;
use crate::record::{Content, LINK, category, id_text};
use crate::refused::Refused;

/// Events that are looked at for one batch.
pub(super) const BATCH_EVENTS_MAX: usize = 512;
/// A batch takes no further event, nor the state of a further partition, once it has so much of them.
pub(super) const BATCH_BYTES: usize = 2 << 20;
/// Events that are looked up in each of many streams.
const OF_EACH_MIN: usize = 16;

/// An event as a script sees it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Input {
    /// Of the link, where one led to it.
    #[serde(skip)]
    pub position: u64,
    pub stream_id: String,
    pub sequence_number: u64,
    pub partition: Option<String>,
    /// This projection wrote it: what it says of its causes is true.
    pub is_own: bool,
    event_id: String,
    event_type: String,
    category: Option<String>,
    created: String,
    is_json: bool,
    body_raw: String,
    metadata_raw: String,
    link_metadata_raw: String,
    /// It says that its stream was deleted, and how.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<&'static str>,
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Input {
    fn new(shape: &Shape, found: &StoredEvent, stream: &str, content: &Content) -> Self {
        let created = jiff::Timestamp::from_nanosecond(found.row.created.into()).unwrap_or_default();
        Self {
            position: found.position,
            stream_id: stream.to_owned(),
            sequence_number: found.row.revision(),
            partition: Some(if shape.partitioning == Partitioning::Stream { stream } else { "" }.to_owned()),
            event_id: id_text(&found.row.id),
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

impl Shape {
    /// The streams or lists that are read; none: all events are, since no list has deletions.
    fn streams(&self) -> Vec<String> {
        match self.source.kind {
            SourceKind::Streams => self.source.names.clone(),
            SourceKind::Categories if !self.handlers.contains("$deleted") => {
                self.source.names.iter().map(|name| format!("$ce-{name}")).collect()
            }
            _ => Vec::new(),
        }
    }

    fn takes_stream(&self, stream: &str) -> bool {
        match self.source.kind {
            SourceKind::All => !stream.starts_with('$'),
            // It would never come to rest.
            SourceKind::Streams => !stream.starts_with(PREFIX),
            SourceKind::Categories => self.source.names.iter().any(|name| category(stream) == Some(name)),
        }
    }

    fn takes_type(&self, kind: &str) -> bool {
        self.handlers.is_empty() || self.handlers.contains("$any") || self.handlers.contains(kind)
    }
}

/// The next events of one stream.
struct Part {
    name: String,
    found: Vec<StoredEvent>,
    /// The revision behind them.
    end: u64,
}

/// What follows a checkpoint.
#[derive(Default)]
pub(super) struct Page {
    pub inputs: Vec<Input>,
    /// Up to this position there are no others.
    horizon: u64,
    /// Nor behind it.
    is_at_end: bool,
    /// It has passed something else than what projections keep for themselves.
    pub has_news: bool,
    parts: Vec<Part>,
}

impl Page {
    fn of_streams(tables: &Tables, names: &[String], from: &Checkpoint) -> Result<Self, MissingLeaf> {
        let mut page = Self { horizon: last_position(tables), is_at_end: true, ..Self::default() };
        let of_each = (BATCH_EVENTS_MAX / names.len()).max(OF_EACH_MIN) as u64;
        for name in names {
            let row = stream(tables, name.as_bytes()).unwrap_or_default();
            let before = from.next.get(name).copied().unwrap_or(0);
            let next = before.max(row.visible().start);
            let found = read_stream(tables, &row, next, of_each, false)?;
            let end = row.count.min(next + of_each);
            if end < row.count {
                page.end_at(found.last().map_or(0, |last| last.position).max(from.position));
            }
            page.has_news |= end > before && !name.starts_with(PREFIX);
            page.parts.push(Part { name: name.clone(), found, end });
        }
        Ok(page)
    }

    fn end_at(&mut self, position: u64) {
        self.horizon = self.horizon.min(position);
        self.is_at_end = false;
    }

    /// Leaves the inputs behind the first `count` to the next page.
    pub fn truncate(&mut self, count: usize) {
        if let Some(first_left) = self.inputs.get(count) {
            self.end_at(first_left.position - 1);
            self.inputs.truncate(count);
        }
    }

    /// The checkpoint behind this page.
    pub fn passed(&self, from: &Checkpoint) -> Checkpoint {
        let next = |part: &Part| {
            let left = part.found.iter().find(|found| found.position > self.horizon);
            (part.name.clone(), left.map_or(part.end, |found| found.revision))
        };
        Checkpoint {
            position: self.horizon,
            next: self.parts.iter().map(next).collect(),
            is_at_end: self.is_at_end,
            events: from.events + self.inputs.len() as u64,
            ..*from
        }
    }
}

impl Call {
    /// What follows a checkpoint, up to a position.
    pub(super) async fn page(
        &self,
        shape: &Shape,
        from: &Checkpoint,
        until: Option<u64>,
    ) -> Result<Page, Halt> {
        let names = shape.streams();
        for name in names.iter().filter(|_| shape.source.kind == SourceKind::Streams) {
            if name == ALL {
                return Err(Halt::Fault("$all is no stream: fromAll() reads all events".to_owned()));
            }
            if !self.may_read(name).await? {
                return Err(Halt::Fault(format!("its owner may not read the stream '{name}'")));
            }
        }
        let _pin = self.handle.store().pin();
        let (mut page, found) = if names.is_empty() {
            let last = last_position(&self.handle.store().read());
            let all = self.page_of_all(from.position + 1, BATCH_EVENTS_MAX, false).await?;
            let horizon = if all.events.is_empty() { last } else { all.next - 1 };
            (Page { horizon, is_at_end: horizon >= last, ..Page::default() }, all.events)
        } else {
            let page = self.ask(|tables| Page::of_streams(tables, &names, from)).await?;
            // One event may be in several lists.
            let all = page.parts.iter().flat_map(|part| &part.found);
            let merged: BTreeMap<_, _> = all.map(|found| (found.position, found.clone())).collect();
            (page, merged.into_values().collect())
        };
        if let Some(until) = until.filter(|until| *until <= page.horizon) {
            (page.horizon, page.is_at_end) = (until, true);
        }
        let (mut bytes, wanted) = (0, from.position + 1..=page.horizon);
        for found in found.iter().filter(|found| wanted.contains(&found.position)) {
            if bytes > BATCH_BYTES {
                page.end_at(found.position - 1);
                break;
            }
            let (stream, content) = self.content(found).await?;
            let stream = text(&stream);
            page.has_news |= !stream.starts_with(PREFIX);
            if let Some(input) = self.input(shape, found, &stream, &content).await? {
                let texts =
                    [&input.event_type, &input.body_raw, &input.metadata_raw, &input.link_metadata_raw];
                bytes += texts.map(String::len).iter().sum::<usize>();
                page.inputs.push(input);
            }
        }
        Ok(page)
    }

    async fn input(
        &self,
        shape: &Shape,
        found: &StoredEvent,
        stream: &str,
        content: &Content,
    ) -> Result<Option<Input>, Refused> {
        let deletion = match governed(stream) {
            _ if !shape.handlers.contains("$deleted") => None,
            Some(about) => (limits(content).truncate_before == DELETED).then_some((about, "soft")),
            None => (found.row.revision() == TOMBSTONE).then_some((stream, "hard")),
        };
        if let Some((about, how)) = deletion {
            let counts = shape.takes_stream(about) && self.may_read(about).await?;
            return Ok(
                counts.then(|| Input { deleted: Some(how), ..Input::new(shape, found, about, content) })
            );
        }
        let is_link = content.kind() == LINK;
        let takes_links = shape.source.kind != SourceKind::All || shape.includes_links;
        let is_wanted = if is_link { takes_links } else { shape.takes_type(content.kind()) };
        if !is_wanted || !shape.takes_stream(stream) || !self.is_shown(stream.as_bytes(), found).await? {
            return Ok(None);
        }
        if !is_link {
            return Ok(Some(Input::new(shape, found, stream, content)));
        }
        let target = self.linked(content).await?.filter(|target| shape.takes_type(target.content.kind()));
        Ok(target.map(|target| Input {
            position: found.position,
            link_metadata_raw: text(&content.custom),
            stream_id: text(&target.stream),
            // Partition and category are those of the link: that is what links are made for.
            ..Input::new(shape, &target.found, stream, &target.content)
        }))
    }
}
