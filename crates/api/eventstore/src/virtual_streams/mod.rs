//! Virtual streams: what the system projections of Event Store would write, without storing link events.
//!
//! [`rules`] decides which virtual streams list an event, just before the event is proposed. The streams model
//! stores only its position in each of them. This module builds the entry that a reader sees, and [`indexes`]
//! serves KurrentDB's secondary indexes from the same lists.

pub(crate) mod indexes;
mod json_syntax;
pub(crate) mod rules;

use quorate_models::streams::{DELETED, StoredEvent, TOMBSTONE};
use serde::Serialize;

use crate::deleting::TOMBSTONE_EVENT_TYPE;
use crate::metadata::{METADATA_EVENT_TYPE, limits, metadata_target};
use crate::record::{EventContent, LINK, STREAM_REFERENCE, id_text};

/// The first event of every stream.
pub(crate) const ALL_STREAMS: &str = "$streams";
/// The name prefixes of the events of a category, the streams of a category, the events of a type, and the
/// events with a correlation ID.
pub(crate) const CATEGORY_EVENTS: &str = "$ce-";
pub(crate) const CATEGORY_STREAMS: &str = "$category-";
const EVENT_TYPE: &str = "$et-";
const CORRELATION: &str = "$bc-";
/// The deletions of all streams.
const DELETIONS: &str = "$et-$deleted";
/// The default metadata property that groups related events.
const CORRELATION_PROPERTY: &str = "$correlationId";

/// Returns whether this is a virtual stream, which consists of events of other streams.
pub(crate) fn is_virtual_stream(stream: &str) -> bool {
    let prefixes = [CATEGORY_EVENTS, CATEGORY_STREAMS, EVENT_TYPE, CORRELATION, indexes::PREFIX];
    stream == ALL_STREAMS || prefixes.iter().any(|prefix| stream.starts_with(prefix))
}

/// Returns whether an event of `stream` records a soft or permanent deletion.
fn is_deletion(stream: &str, content: &EventContent) -> bool {
    match metadata_target(stream) {
        Some(_) => content.kind() == METADATA_EVENT_TYPE && limits(content).truncate_before == DELETED,
        None => content.kind() == TOMBSTONE_EVENT_TYPE,
    }
}

/// An event as it was read from a stream, a virtual stream or `$all`. If it was reclaimed, its content is
/// empty.
pub(crate) struct ListedEvent<'a> {
    /// The virtual stream that it was read from, if any.
    pub virtual_stream: Option<&'a str>,
    pub stored: &'a StoredEvent,
    /// The name of the stream that it was appended to.
    pub stream: &'a str,
    pub content: &'a EventContent,
}

/// The metadata of an entry, with the properties that Event Store's projections write.
#[derive(Serialize)]
struct EntryMetadata<'a> {
    #[serde(rename = "$v")]
    projection_version: &'static str,
    #[serde(rename = "$c")]
    commit_position: u64,
    #[serde(rename = "$p")]
    prepare_position: u64,
    #[serde(rename = "$o", skip_serializing_if = "Option::is_none")]
    original_stream: Option<&'a str>,
    #[serde(rename = "$deleted", skip_serializing_if = "Option::is_none")]
    deleted: Option<i8>,
    #[serde(rename = "$eventTimestamp", skip_serializing_if = "Option::is_none")]
    event_timestamp: Option<String>,
    #[serde(rename = "$causedBy")]
    caused_by: String,
    #[serde(rename = "$correlationId", skip_serializing_if = "Option::is_none")]
    correlation_id: Option<String>,
}

impl<'a> ListedEvent<'a> {
    fn is_listed_in(&self, prefix: &str) -> bool {
        self.virtual_stream.is_some_and(|name| name.starts_with(prefix))
    }

    /// Returns the event's stream or, for a metadata event, the stream that it describes.
    pub fn subject_stream(&self) -> &'a str {
        metadata_target(self.stream).unwrap_or(self.stream)
    }

    /// Returns whether the event records that [`Self::subject_stream`] was deleted.
    pub fn is_deletion(&self) -> bool {
        // The names tell it too, which matters once the content is reclaimed.
        self.stored.row.revision() == TOMBSTONE
            || self.virtual_stream == Some(DELETIONS)
            || (self.is_listed_in(CATEGORY_EVENTS) && metadata_target(self.stream).is_some())
            || is_deletion(self.stream, self.content)
    }

    /// Returns the data of a link to this event.
    pub fn link_data(&self) -> String {
        format!("{}@{}", self.stored.row.revision(), self.stream)
    }

    /// Returns the entry that stands for the event in its virtual stream.
    pub fn entry(&self) -> EventContent {
        let (kind, data) = if self.is_listed_in(CATEGORY_STREAMS) {
            (STREAM_REFERENCE, self.stream.to_owned().into())
        } else if self.is_listed_in(CATEGORY_EVENTS) && self.content.kind() == LINK {
            // Readers resolve only one link, so the entry points to where the event points.
            (LINK, self.content.data.clone())
        } else if self.is_listed_in(EVENT_TYPE) {
            // For a metadata event, Event Store names the described stream here, and consumers rely on that.
            (LINK, format!("{}@{}", self.stored.row.revision(), self.subject_stream()).into())
        } else {
            (LINK, self.link_data().into())
        };
        EventContent { is_json: false, kind: kind.into(), custom: self.entry_metadata().into(), data }
    }

    pub fn entry_metadata(&self) -> String {
        let is_in_category = self.is_listed_in(CATEGORY_EVENTS);
        let created = || jiff::Timestamp::from_nanosecond(self.stored.row.created.into()).unwrap_or_default();
        let metadata = EntryMetadata {
            projection_version: "0:-1:0:4",
            commit_position: self.stored.position,
            prepare_position: self.stored.position,
            original_stream: is_in_category.then(|| self.subject_stream()),
            deleted: ((is_in_category || self.is_listed_in(EVENT_TYPE)) && self.is_deletion()).then_some(-1),
            event_timestamp: self.is_listed_in(CORRELATION).then(|| format!("{:.6}", created())),
            caused_by: id_text(&self.stored.row.id),
            correlation_id: rules::correlation_id(&self.content.custom, CORRELATION_PROPERTY),
        };
        serde_json::to_string(&metadata).expect("strings and numbers are serializable")
    }
}
