//! The stored state of projections. Each value is the last event of a stream that clients cannot write to.
//! See `docs/formats/projections.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_models::streams::{
    ExpectedState, LimitsUpdate, NewEvent, StreamCheck, StreamLimits, StreamRow, StreamWrite, read_stream,
    stream,
};
use quorate_net::grpc::{Code, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::EventStoreState;
use crate::error::EventStoreError;
use crate::record::EventContent;

/// The name prefix of these streams.
pub(crate) const PREFIX: &str = quorate_models::streams::PRIVATE_PREFIX;
pub(super) const CATALOG: &str = "$projections-$catalog";
/// The log of created and deleted projections. It exists only for clients, in Event Store's format.
pub(super) const REGISTRY: &str = "$projections-$all";

/// The number of bytes written to one of these streams after which the leader is prompted to reclaim the
/// space.
const OBSOLETE_BYTES_MAX: u64 = 16 << 20;

/// Returns the partition name, or its hash if it is too long to fit in a stream name next to the projection
/// name.
fn partition_segment(partition: &str) -> String {
    use sha2::{Digest as _, Sha256};
    const BYTES_MAX: usize = 768;
    if partition.len() <= BYTES_MAX {
        partition.to_owned()
    } else {
        format!("${:x}", Sha256::digest(partition))
    }
}

pub(super) fn definition_stream(name: &str) -> String {
    format!("{PREFIX}definition/{name}")
}

pub(super) fn checkpoint_stream(name: &str) -> String {
    format!("{PREFIX}checkpoint/{name}")
}

pub(super) fn state_stream(name: &str, partition: &str) -> String {
    format!("{PREFIX}state/{name}/{}", partition_segment(partition))
}

/// Returns the name of the virtual stream that lists all states, results and emitted events that a projection
/// wrote.
pub(super) fn written_events_stream(name: &str) -> String {
    format!("{PREFIX}written/{name}")
}

/// Returns the name of the default result stream, which a script can override.
pub(super) fn result_stream(name: &str, partition: &str) -> String {
    match partition {
        "" => format!("$projections-{name}-result"),
        _ => format!("$projections-{name}-{}-result", partition_segment(partition)),
    }
}

pub(super) fn tracking_stream(name: &str) -> String {
    format!("$projections-{name}-emittedstreams")
}

/// The existing projections by name, each with the number of events in its definition stream.
pub(super) type ProjectionCatalog = BTreeMap<String, u64>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ProjectionMode {
    #[default]
    Continuous,
    /// Processes only the events that existed when it started.
    OneTime,
    /// Like `OneTime`, but is deleted after some time.
    Transient,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ProjectionPhase {
    Running,
    Stopped,
    Aborted,
    Completed,
    Faulted(String),
    Deleting {
        emitted: bool,
    },
    #[default]
    Absent,
}

/// A projection's query, options and phase, as stored in its definition stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ProjectionDefinition {
    pub query: String,
    pub mode: ProjectionMode,
    pub phase: ProjectionPhase,
    /// The user whose permissions the projection has. `None` if authentication was disabled when its query
    /// was set.
    pub owner: Option<String>,
    pub emits: bool,
    pub tracks: bool,
    /// The number of times that the query was updated.
    pub version: u64,
    /// A number that changes with every reset.
    pub epoch: u64,
    /// The last position that the projection reads.
    pub until: Option<u64>,
    /// The number of events in [`written_events_stream`] that belong to earlier projections of the same name.
    pub inherited: u64,
}

/// A projection's progress, as stored in its checkpoint stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ProjectionCheckpoint {
    pub epoch: u64,
    /// The position up to which all events have been processed.
    pub position: u64,
    /// The next revision of each stream or virtual stream that is read. Empty if the projection reads `$all`.
    pub next: BTreeMap<String, u64>,
    /// True if there was nothing more to read.
    pub is_at_end: bool,
    /// The number of events passed to the script.
    pub events: u64,
    /// The time spent processing them.
    pub time_us: u64,
    /// The revision at which this epoch starts in [`written_events_stream`].
    pub written_from: u64,
}

/// The value that a stream held when it had `count` events.
pub(crate) struct VersionedValue<T> {
    pub value: T,
    pub count: u64,
}

/// Returns a check that the stream still has exactly `count` events.
pub(crate) fn check_unchanged(stream: &str, count: u64) -> StreamCheck {
    let expected = count.checked_sub(1).map_or(ExpectedState::NoStream, ExpectedState::Revision);
    StreamCheck { stream: stream.to_owned().into(), expected }
}

/// Returns a write without events that limits one of these streams to its last event and truncates it before
/// revision `before`.
pub(super) fn limit_write(stream: &str, before: u64) -> StreamWrite {
    let stream = Bytes::from(stream.to_owned());
    let metadata_for = Some(LimitsUpdate {
        stream: stream.clone(),
        limits: StreamLimits { truncate_before: before, max_count: 1, max_age_secs: 0 },
    });
    StreamWrite {
        stream,
        expected: ExpectedState::Any,
        events: Vec::new(),
        virtual_streams_if_new: Vec::new(),
        metadata_for,
    }
}

/// Returns a write that replaces the value of a stream that has `count` events.
pub(super) fn replace_write(stream: &str, count: u64, content: &EventContent) -> StreamWrite {
    let (mut write, record) = (limit_write(stream, count), content.encode());
    // Set the limits only occasionally, because each time the leader scans all streams.
    let interval = (OBSOLETE_BYTES_MAX / (record.len() as u64).next_power_of_two()).max(1);
    write.metadata_for.take_if(|_| !count.is_multiple_of(interval));
    write.events.push(NewEvent {
        id: quorate_tls::random().to_be_bytes(),
        virtual_streams: Vec::new(),
        record,
    });
    write
}

/// Returns the write that adds an event about a projection to the [`REGISTRY`].
pub(super) fn registry_write(kind: &'static str, name: &str) -> StreamWrite {
    let content = EventContent { kind: kind.into(), data: name.to_owned().into(), ..EventContent::default() };
    StreamWrite { metadata_for: None, ..replace_write(REGISTRY, 0, &content) }
}

pub(super) fn json_content(kind: &'static str, value: &impl Serialize) -> EventContent {
    let data = serde_json::to_vec(value).expect("all map keys are strings").into();
    EventContent { is_json: true, kind: kind.into(), custom: Bytes::new(), data }
}

impl EventStoreState {
    pub(super) async fn stream_row_or_default(&self, name: &str) -> Result<StreamRow, EventStoreError> {
        Ok(self.stream_row(name).await?.unwrap_or_default())
    }

    /// Returns the last event of a stream, if it is readable.
    pub(super) async fn latest_event(
        &self,
        name: &str,
    ) -> Result<VersionedValue<Option<EventContent>>, EventStoreError> {
        let _pin = self.handle.store().pin();
        // Read the row and the event in one query, because the next append frees this event.
        let lookup = self.query_tables(|tables| {
            let row = stream(tables, name.as_bytes())?.unwrap_or_default();
            let last = row.visible().next_back().unwrap_or(row.count);
            Ok((row.count, read_stream(tables, &row, last, 1, false)?.pop()))
        });
        Ok(match lookup.await? {
            (count, Some(stored)) => VersionedValue { value: Some(self.content(&stored).await?.1), count },
            (count, None) => VersionedValue { value: None, count },
        })
    }

    pub(crate) async fn load_value<T: DeserializeOwned + Default>(
        &self,
        name: &str,
    ) -> Result<VersionedValue<T>, EventStoreError> {
        let VersionedValue { value, count } = self.latest_event(name).await?;
        let value =
            value.map(|content| serde_json::from_slice(&content.data)).transpose().map_err(|error| {
                Status::with(
                    Code::DataLoss,
                    format!("this version cannot parse the last event of {name}: {error}"),
                )
            })?;
        Ok(VersionedValue { value: value.unwrap_or_default(), count })
    }
}
