//! Service Imports: events of another server come in with their revisions and times, for `quorate migrate eventstore`.

use bytes::Bytes;
use prost::Message as _;
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::quorate::{Bookmark, ImportReq, Progress};
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::RecordedEvent;
use quorate_models::streams::{
    Command, StreamsImport, ImportedEvent, LimitsUpdate, AppendPart, AppendRejection, TOMBSTONE, import_progress, stream,
};
use quorate_net::grpc::{self, Code, Status};

use super::access::{ADMINS, Need};
use super::appending::name_of;
use super::deleting::ENDED;
use super::metadata::{governed, limits};
use super::record::{Proposed, is_list, is_made, lists_when_new};
use super::refused::Refused;
use super::shown::NANOS_PER_TICK;
use super::write_result::WriteError;
use super::{Call, Incoming, only};

const IMPORTS: [Need; 1] = [Need::Group(ADMINS)];
/// Streams in which servers keep their own affairs: by these names, or with a dash and more behind.
const SERVERS_OWN: &[&str] = &[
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

/// Whether the events of another server's stream belong here: not what that one keeps for itself, nor the links of lists.
#[must_use]
pub fn is_imported(stream: &str) -> bool {
    let about = governed(stream).unwrap_or(stream);
    let first = about.split(['-', '/']).next().unwrap_or_default();
    let is_parked = first == "$persistentsubscription" && about.ends_with("-parked");
    is_parked || !(is_made(stream) || is_list(about) || SERVERS_OWN.contains(&first))
}

fn imported(recorded: RecordedEvent, bytes_max: usize) -> Result<ImportedEvent, Refused> {
    let RecordedEvent { id, stream_identifier, stream_revision, metadata, custom_metadata, data, .. } =
        recorded;
    let name = name_of(stream_identifier)?;
    if !is_imported(&name) {
        return Err(Refused::reserved(&name));
    }
    let ticks = metadata.get("created").and_then(|ticks| ticks.parse::<i64>().ok());
    let ticks = ticks.ok_or_else(|| Refused::lacks_metadata("created"))?;
    let (event, content) =
        Proposed { id, metadata, custom: custom_metadata, data }.event(&name, bytes_max)?;
    // The first generations counted in 32 bits.
    let ends = content.kind() == ENDED && stream_revision >= i32::MAX as u64;
    Ok(ImportedEvent {
        revision: if ends { TOMBSTONE } else { stream_revision },
        created: ticks.max(0).saturating_mul(NANOS_PER_TICK.cast_signed()).cast_unsigned(),
        event,
        virtual_streams_if_new: lists_when_new(&name),
        metadata_for: governed(&name)
            .map(|about| LimitsUpdate { stream: about.to_owned().into(), limits: limits(&content) }),
        stream: name.into(),
    })
}

impl Call {
    pub(super) async fn import_progress(&self) -> Result<Bytes, Refused> {
        self.allow(&IMPORTS).await?;
        self.fresh().await?;
        let tables = self.handle.store().read();
        let progress = import_progress(&tables);
        if progress.number == 0 && stream(&tables, b"$streams").is_some() {
            let message = "the cluster has streams of its own: events are brought into a new one";
            return Err(Status::new(Code::FailedPrecondition, message).into());
        }
        let bookmark = Bookmark::decode(&progress.bookmark[..]).ok();
        Ok(grpc::framed(&Progress { number: progress.number, bookmark }))
    }

    pub(super) async fn import(&self, messages: &mut Incoming) -> Result<Bytes, Refused> {
        self.allow(&IMPORTS).await?;
        let ImportReq { number, bookmark, is_last, events } = only(messages).await?;
        let events = events.into_iter().map(|event| imported(event, self.config.event_bytes_max));
        let events = events.collect::<Result<Vec<_>, _>>()?;
        let places: Vec<(Bytes, u64)> =
            events.iter().map(|event| (event.stream.clone(), event.revision)).collect();
        let bookmark = bookmark.unwrap_or_default().encode_to_vec().into();
        let import = Command::Import(StreamsImport { number, bookmark, is_last, events });
        let (at, why) = match self.write(&IMPORTS, &import).await {
            Ok(_) => return Ok(grpc::framed(&Empty {})),
            Err(WriteError::Request(refused)) => return Err(refused),
            Err(WriteError::Conflict { place: AppendPart::Check(_), .. }) => {
                return Err(Status::new(Code::Aborted, "the import has come further meanwhile").into());
            }
            Err(WriteError::Conflict {
                place: AppendPart::Write(at),
                refusal: AppendRejection::WrongExpectedState(Some(last)),
            }) => (at, format!("is at revision {last}")),
            Err(WriteError::Conflict { place: AppendPart::Write(at), .. }) => (at, "is tombstoned".to_owned()),
        };
        let (name, revision) = (String::from_utf8_lossy(&places[at].0), places[at].1);
        let message = format!(
            "event {revision}@{name} can't be brought: its stream {why} here. Do clients write to both?"
        );
        Err(Status::with(Code::FailedPrecondition, message).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_server_keeps_for_itself_stays_there() {
        let parked = "$persistentsubscription-a::g-parked";
        for stream in ["a-1", "$$a-1", "$settings", "$$$all", "$mine", "$userdata", "stats-1", parked] {
            assert!(is_imported(stream), "{stream}");
        }
        let checkpoint = "$persistentsubscription-a::g-checkpoint";
        for stream in
            ["$all", "$ce-a", "$$$ce-a", "$et", "$stats-h:1", "$$$stats-h:1", "$user-ann", checkpoint]
        {
            assert!(!is_imported(stream), "{stream}");
        }
    }
}
