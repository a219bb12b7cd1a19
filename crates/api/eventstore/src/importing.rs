//! The `Imports` service, through which `quorate migrate eventstore` imports another server's events with
//! their positions, revisions and times.

use bytes::Bytes;
use prost::Message as _;
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::quorate::{Bookmark, ImportReq, Progress};
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::RecordedEvent;
use quorate_models::streams::{
    AppendPart, AppendRejection, Command, ImportedEvent, LimitsUpdate, StreamsImport, TOMBSTONE,
    import_progress, last_position,
};
use quorate_net::grpc::{self, Code, Status};

use super::access::{ADMINS, Requirement};
use super::appending::stream_name_of;
use super::deleting::TOMBSTONE_EVENT_TYPE;
use super::error::EventStoreError;
use super::metadata::{limits, metadata_target};
use super::record::{ProposedEvent, is_server_generated};
use super::render::NANOS_PER_TICK;
use super::virtual_streams::{ALL_STREAMS, is_virtual_stream};
use super::write_result::WriteError;
use super::{CallContext, RequestMessages, read_unary};

const IMPORT_REQUIREMENTS: [Requirement; 1] = [Requirement::Group(ADMINS)];
/// The distance from the source's last visible event to the first new one. A subscriber's checkpoint may lie beyond
/// that event, in records that a server hides from `$all`, and positions there are byte offsets.
const POSITION_MARGIN: u64 = 1 << 32;
/// The highest source position, which leaves space for the margin and for new events.
const SOURCE_POSITION_MAX: u64 = 1 << 61;
/// The names of a server's internal streams. Each also matches as a prefix followed by a dash.
const INTERNAL_STREAMS: &[&str] = &[
    "$authorization",
    "$autoscavenge",
    "$bc",
    "$ce",
    "$connectors",
    "$epoch",
    "$et",
    "$idx",
    "$mem",
    "$persistentSubscriptionConfig",
    "$persistentsubscription",
    "$policies",
    "$projections",
    "$scavengePoints",
    "$scavenges",
    "$stats",
    "$user",
    "$users",
];

/// Returns whether a stream of another server should be imported. That server's internal streams and the
/// links of its system projections are not.
#[must_use]
pub fn is_importable(stream: &str) -> bool {
    let target = metadata_target(stream).unwrap_or(stream);
    let first = target.split(['-', '/']).next().unwrap_or_default();
    let is_parked = first == "$persistentsubscription" && target.ends_with("-parked");
    is_parked
        || !(is_server_generated(stream) || is_virtual_stream(target) || INTERNAL_STREAMS.contains(&first))
}

fn check_position(position: u64) -> Result<u64, EventStoreError> {
    if position > SOURCE_POSITION_MAX {
        return Err(EventStoreError::invalid(format!(
            "cannot import position {position}, which exceeds 2^61"
        )));
    }
    Ok(position)
}

fn to_imported_event(recorded: RecordedEvent, bytes_max: usize) -> Result<ImportedEvent, EventStoreError> {
    let position = check_position(recorded.commit_position)?;
    let RecordedEvent { id, stream_identifier, stream_revision, metadata, custom_metadata, data, .. } =
        recorded;
    let name = stream_name_of(stream_identifier)?;
    if !is_importable(&name) {
        return Err(EventStoreError::reserved(&name));
    }
    let ticks = metadata.get("created").and_then(|ticks| ticks.parse::<i64>().ok());
    let ticks = ticks.ok_or_else(|| EventStoreError::missing_metadata("created"))?;
    let (event, content) =
        ProposedEvent { id, metadata, custom: custom_metadata, data }.into_event(bytes_max)?;
    // Early versions used 32-bit revisions.
    let is_tombstone = content.kind() == TOMBSTONE_EVENT_TYPE && stream_revision >= i32::MAX as u64;
    Ok(ImportedEvent {
        position,
        revision: if is_tombstone { TOMBSTONE } else { stream_revision },
        created: ticks.max(0).saturating_mul(NANOS_PER_TICK.cast_signed()).cast_unsigned(),
        event,
        virtual_streams_if_new: Vec::new(),
        metadata_for: metadata_target(&name)
            .map(|target| LimitsUpdate { stream: target.to_owned().into(), limits: limits(&content) }),
        stream: name.into(),
    })
}

impl CallContext {
    pub(super) async fn import_progress(&self) -> Result<Bytes, EventStoreError> {
        self.authorize(&IMPORT_REQUIREMENTS).await?;
        self.read_index().await?;
        let has_streams = self.stream_row(ALL_STREAMS).await?.is_some();
        let progress = import_progress(&self.handle.store().read());
        if progress.number == 0 && has_streams {
            let message = "the cluster already has streams; events can be imported only into a new cluster";
            return Err(Status::new(Code::FailedPrecondition, message).into());
        }
        let bookmark = Bookmark::decode(&progress.bookmark[..]).ok();
        let last_position = last_position(&self.handle.store().read());
        Ok(grpc::framed(&Progress { number: progress.number, bookmark, last_position }))
    }

    pub(super) async fn import(&self, messages: &mut RequestMessages) -> Result<Bytes, EventStoreError> {
        self.authorize(&IMPORT_REQUIREMENTS).await?;
        let ImportReq { number, bookmark, is_last, events } = read_unary(messages).await?;
        let events = events.into_iter().map(|event| to_imported_event(event, self.config.event_bytes_max));
        let events = events.collect::<Result<Vec<_>, _>>()?;
        let event_ids: Vec<(Bytes, u64)> =
            events.iter().map(|event| (event.stream.clone(), event.revision)).collect();
        let bookmark = bookmark.unwrap_or_default();
        let first_new_position = check_position(bookmark.commit_position)? + POSITION_MARGIN;
        let bookmark = bookmark.encode_to_vec().into();
        let import = Command::Import(StreamsImport { number, bookmark, is_last, first_new_position, events });
        let (index, state) = match self.write(&IMPORT_REQUIREMENTS, &import).await {
            Ok(_) => return Ok(grpc::framed(&Empty {})),
            Err(WriteError::Request(error)) => return Err(error),
            Err(WriteError::Conflict { part: AppendPart::Check(_), .. }) => {
                return Err(Status::new(Code::Aborted, "the import has advanced concurrently").into());
            }
            Err(WriteError::Conflict {
                part: AppendPart::Write(index),
                rejection: AppendRejection::WrongExpectedState(Some(last)),
            }) => (index, format!("is at revision {last}")),
            Err(WriteError::Conflict { part: AppendPart::Write(index), .. }) => {
                (index, "is tombstoned".to_owned())
            }
        };
        let (name, revision) = (String::from_utf8_lossy(&event_ids[index].0), event_ids[index].1);
        let message = format!(
            "cannot import event {revision}@{name}: its stream {state} in this cluster. Check whether \
             clients are writing to both clusters"
        );
        Err(Status::with(Code::FailedPrecondition, message).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_streams_are_not_imported() {
        let parked = "$persistentsubscription-a::g-parked";
        for stream in ["a-1", "$$a-1", "$settings", "$$$all", "$mine", "$userdata", "stats-1", parked] {
            assert!(is_importable(stream), "{stream}");
        }
        let checkpoint = "$persistentsubscription-a::g-checkpoint";
        for stream in
            ["$all", "$ce-a", "$$$ce-a", "$et", "$stats-h:1", "$$$stats-h:1", "$user-ann", checkpoint]
        {
            assert!(!is_importable(stream), "{stream}");
        }
    }
}
