//! Appends to one stream, or atomically to several.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::streams::append_req::options::ExpectedStreamRevision;
use quorate_eventstore_wire::eventstore::streams::{AppendReq, AppendResp, append_req, append_resp};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier};
use quorate_models::streams::{
    AppendCommand, AppendPart, AppendRejection, Command, ExpectedState, LimitsUpdate, NewEvent, StreamCheck,
    StreamRow, StreamWrite, stream,
};
use quorate_net::grpc::{self, Status};
use quorate_net::listener::BodyReservation;

use super::access::{ADMINS, Requirement, StreamPermission};
use super::error::EventStoreError;
use super::metadata::{limits, metadata_target};
use super::record::{EventContent, ProposedEvent, is_server_generated, linked_stream};
use super::write_result::{CommittedWrite, WriteError};
use super::{CallContext, EventStoreState, RequestMessages, shapes};

/// The maximum number of attempts to append to a soft-deleted stream that other clients are changing
/// concurrently.
const ATTEMPTS_MAX: usize = 8;

/// The outcome of an append to one stream.
pub(super) enum AppendOutcome {
    Done {
        revision: Option<u64>,
        position: u64,
    },
    /// The stream is not in the expected state. Contains its last revision.
    WrongExpectedVersion(Option<u64>),
}

/// The extra work that an append needs in order to recreate a soft-deleted stream.
struct StreamRecreation {
    /// The metadata write that makes the stream readable again, starting after `last_revision`.
    metadata: StreamWrite,
    /// The revision at which the stream was deleted. The append expects it, so that a concurrent write is
    /// detected.
    last_revision: Option<u64>,
}

/// Extracts and validates a stream name.
pub(super) fn stream_name_of(identifier: Option<StreamIdentifier>) -> Result<String, EventStoreError> {
    let name = identifier.map(|identifier| identifier.stream_name).unwrap_or_default();
    let name = String::from_utf8(name.to_vec())
        .map_err(|_| EventStoreError::invalid("the stream name is not valid UTF-8"))?;
    check_name(&name)?;
    Ok(name)
}

pub(super) fn check_name(name: &str) -> Result<(), EventStoreError> {
    let len = name.len();
    if len == 0 || len > quorate_models::streams::NAME_BYTES_MAX {
        return Err(EventStoreError::invalid(format!(
            "the stream name is {len} bytes long; it must be between 1 and 1024"
        )));
    }
    Ok(())
}

/// Returns the protocol's numeric form of an expected state, in which negative values stand for the special
/// states.
pub(super) fn expected_version_number(expected: ExpectedState) -> i64 {
    match expected {
        ExpectedState::Any | ExpectedState::EverExisted => -2,
        ExpectedState::NoStream => -1,
        ExpectedState::StreamExists => -4,
        ExpectedState::Revision(revision) => revision.cast_signed(),
    }
}

/// Converts a numeric expected version to an expected state. Returns `None` if it is not valid for an append.
pub(super) fn expected_from_number(number: i64) -> Option<ExpectedState> {
    Some(match number {
        -1 => ExpectedState::NoStream,
        -2 => ExpectedState::Any,
        -4 => ExpectedState::StreamExists,
        number => ExpectedState::Revision(u64::try_from(number).ok()?),
    })
}

pub(super) fn number_of_revision(revision: Option<u64>) -> i64 {
    revision.map_or(-1, u64::cast_signed)
}

/// The events of one append, collected as they arrive.
#[derive(Default)]
pub(super) struct AppendBatch {
    events: Vec<NewEvent>,
    last: EventContent,
    bytes: usize,
    /// The reservation in the shared memory budget for incomplete requests.
    reservation: Option<BodyReservation>,
}

impl AppendBatch {
    /// Adds an event, or fails if the append would exceed its limits.
    pub fn add(&mut self, shared: &EventStoreState, proposed: ProposedEvent) -> Result<(), EventStoreError> {
        let (event, content) = proposed.into_event(shared.config.event_bytes_max)?;
        self.bytes += event.record.len();
        if self.bytes > shared.config.append_bytes_max {
            return Err(EventStoreError::append_too_large(shared.config.append_bytes_max));
        }
        if self.events.len() == quorate_models::streams::EVENTS_PER_APPEND_MAX {
            return Err(EventStoreError::too_many_events());
        }
        self.events.push(event);
        self.last = content;
        Ok(())
    }

    /// Waits until the memory for the collected events is reserved. Call this after each message that added
    /// events.
    pub async fn reserve_memory(&mut self, shared: &EventStoreState) -> Result<(), EventStoreError> {
        let reservation = self.reservation.get_or_insert_with(|| shared.config.bodies.reservation());
        Ok(reservation.grow_to(self.bytes).await.map_err(Status::from)?)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Converts the batch to a write to `stream`.
    pub fn into_write(self, stream: &str, expected: ExpectedState) -> Result<StreamWrite, EventStoreError> {
        if is_server_generated(stream) {
            return Err(EventStoreError::reserved(stream));
        }
        let metadata_of = metadata_target(stream).filter(|_| !self.events.is_empty());
        Ok(StreamWrite {
            stream: Bytes::copy_from_slice(stream.as_bytes()),
            expected,
            events: self.events,
            virtual_streams_if_new: Vec::new(),
            metadata_for: metadata_of.map(|target| LimitsUpdate {
                stream: Bytes::copy_from_slice(target.as_bytes()),
                limits: limits(&self.last),
            }),
        })
    }
}

impl CallContext {
    /// Adjusts a metadata write to a soft-deleted stream, so that it restores the stream but not its old
    /// events.
    pub(super) async fn keep_deleted_events_truncated(
        &self,
        write: &mut StreamWrite,
    ) -> Result<(), EventStoreError> {
        let Some(LimitsUpdate { stream: target, limits }) = &mut write.metadata_for else { return Ok(()) };
        let target: &[u8] = target;
        if let Some(row) =
            self.query_tables(|tables| stream(tables, target)).await?.filter(StreamRow::is_deleted)
        {
            limits.truncate_before = limits.truncate_before.max(row.count);
        }
        Ok(())
    }

    /// Returns the permissions that the caller needs for an append.
    fn append_requirements(&self, writes: &[StreamWrite], checks: &[StreamCheck]) -> Vec<Requirement> {
        let requirements_for = |permission, streams: &mut dyn Iterator<Item = &Bytes>| -> Vec<Requirement> {
            streams
                .map(|name| Requirement::Stream(permission, String::from_utf8_lossy(name).into_owned()))
                .collect()
        };
        let mut requirements =
            requirements_for(StreamPermission::Write, &mut writes.iter().map(|write| &write.stream));
        requirements
            .extend(requirements_for(StreamPermission::Read, &mut checks.iter().map(|check| &check.stream)));
        // A projection follows links with its owner's permissions, so a client must not link to streams that
        // it cannot read itself.
        if !self.caller.is_in(ADMINS) {
            let events = writes.iter().flat_map(|write| &write.events);
            let contents = events.filter_map(|event| EventContent::decode(event.record.clone()));
            let linked = contents
                .filter_map(|content| linked_stream(content.kind(), &content.data).map(str::to_owned));
            requirements.extend(linked.map(|name| Requirement::Stream(StreamPermission::Read, name)));
        }
        requirements
    }

    /// Appends to streams, restoring any that are soft-deleted. Indexes in the result refer only to the given
    /// writes.
    pub(super) async fn append_all(
        &self,
        mut writes: Vec<StreamWrite>,
        checks: Vec<StreamCheck>,
    ) -> Result<CommittedWrite, WriteError> {
        let requirements = self.append_requirements(&writes, &checks);
        if writes.iter().any(|write| write.metadata_for.is_some()) {
            self.read_index().await?;
            for write in &mut writes {
                self.keep_deleted_events_truncated(write).await?;
            }
        }
        // For each soft-deleted stream, the metadata write that must come first and the revision that it
        // assumes.
        let mut recreations: BTreeMap<usize, StreamRecreation> = BTreeMap::new();
        for _ in 0..ATTEMPTS_MAX {
            let metadata_writes = recreations.values().map(|recreation| recreation.metadata.clone());
            let client_writes =
                writes.iter().enumerate().map(|(index, write)| match recreations.get(&index) {
                    Some(StreamRecreation { last_revision, .. }) => StreamWrite {
                        expected: last_revision.map_or(ExpectedState::NoStream, ExpectedState::Revision),
                        ..write.clone()
                    },
                    None => write.clone(),
                });
            let append = AppendCommand {
                writes: metadata_writes.chain(client_writes).collect(),
                checks: checks.clone(),
            };
            let (part, rejection) = match self.write(&requirements, &Command::Append(append)).await {
                Ok(mut committed) => {
                    committed.revisions.drain(..recreations.len());
                    return Ok(committed);
                }
                Err(WriteError::Conflict { part, rejection }) => (part, rejection),
                Err(error) => return Err(error),
            };
            let index = match part {
                AppendPart::Check(_) => return Err(WriteError::Conflict { part, rejection }),
                AppendPart::Write(index) => index.checked_sub(recreations.len()),
            };
            match (index, rejection) {
                (Some(index), AppendRejection::NeedsUndelete(last)) => {
                    let name = String::from_utf8_lossy(&writes[index].stream).into_owned();
                    let write = self.truncation_write(&name, last.map_or(0, |last| last + 1)).await?;
                    recreations.insert(index, StreamRecreation { metadata: write, last_revision: last });
                }
                (Some(index), rejection) if !recreations.contains_key(&index) => {
                    return Err(WriteError::Conflict { part: AppendPart::Write(index), rejection });
                }
                // Another client changed one of the deleted streams first. Start over.
                _ => recreations.clear(),
            }
        }
        Err(EventStoreError::invalid(
            "the append failed after several attempts because the stream is being deleted and written \
             concurrently; retry later",
        )
        .into())
    }

    pub(super) async fn append_to(
        &self,
        stream: &str,
        expected: ExpectedState,
        mut batch: AppendBatch,
    ) -> Result<AppendOutcome, EventStoreError> {
        // Hold the memory reservation until the append is in the log.
        let _reservation = batch.reservation.take();
        let write = batch.into_write(stream, expected)?;
        match self.append_all(vec![write], Vec::new()).await {
            Ok(CommittedWrite { position, revisions }) => {
                Ok(AppendOutcome::Done { revision: revisions[0], position })
            }
            Err(WriteError::Conflict { rejection: AppendRejection::WrongExpectedState(actual), .. }) => {
                Ok(AppendOutcome::WrongExpectedVersion(actual))
            }
            Err(WriteError::Conflict { .. }) => Err(EventStoreError::deleted(stream)),
            Err(WriteError::Request(rejected)) => Err(rejected),
        }
    }

    pub(super) async fn append(&self, messages: &mut RequestMessages) -> Result<Bytes, EventStoreError> {
        let mut target = None;
        let mut batch = AppendBatch::default();
        while let Some(message) = messages.next().await? {
            match (grpc::decode_nested::<AppendReq>(message, &shapes::APPEND)?.content, &target) {
                (Some(append_req::Content::Options(options)), None) => {
                    let expected = match options.expected_stream_revision {
                        Some(ExpectedStreamRevision::Revision(revision)) => ExpectedState::Revision(revision),
                        Some(ExpectedStreamRevision::NoStream(_)) => ExpectedState::NoStream,
                        Some(ExpectedStreamRevision::Any(_)) => ExpectedState::Any,
                        Some(ExpectedStreamRevision::StreamExists(_)) => ExpectedState::StreamExists,
                        None => {
                            return Err(EventStoreError::invalid(
                                "the request has no expected stream revision",
                            ));
                        }
                    };
                    let stream = stream_name_of(options.stream_identifier)?;
                    // Authorize before accepting any events.
                    self.authorize(&[Requirement::Stream(StreamPermission::Write, stream.clone())]).await?;
                    target = Some((stream, expected));
                }
                (Some(append_req::Content::ProposedMessage(event)), Some(_)) => {
                    let append_req::ProposedMessage { id, metadata, custom_metadata, data } = event;
                    batch.add(self, ProposedEvent { id, metadata, custom: custom_metadata, data })?;
                    batch.reserve_memory(self).await?;
                }
                _ => {
                    return Err(EventStoreError::invalid(
                        "the options must be sent exactly once, as the first message of the request",
                    ));
                }
            }
        }
        let (stream, expected) =
            target.ok_or_else(|| EventStoreError::invalid("the request has no options"))?;
        let result = match self.append_to(&stream, expected, batch).await? {
            AppendOutcome::Done { revision, position } => {
                append_resp::Result::Success(success(revision, position))
            }
            AppendOutcome::WrongExpectedVersion(actual) => {
                append_resp::Result::WrongExpectedVersion(conflict(expected, actual))
            }
        };
        Ok(grpc::framed(&AppendResp { result: Some(result) }))
    }
}

fn success(revision: Option<u64>, position: u64) -> append_resp::Success {
    use append_resp::success::{CurrentRevisionOption, PositionOption};
    let log_position = append_resp::Position { commit_position: position, prepare_position: position };
    append_resp::Success {
        current_revision_option: Some(match revision {
            Some(revision) => CurrentRevisionOption::CurrentRevision(revision),
            None => CurrentRevisionOption::NoStream(Empty {}),
        }),
        position_option: Some(PositionOption::Position(log_position)),
    }
}

/// Builds a wrong-expected-version response that clients of all versions can read.
fn conflict(expected: ExpectedState, actual: Option<u64>) -> append_resp::WrongExpectedVersion {
    use append_resp::wrong_expected_version::{
        CurrentRevisionOption, CurrentRevisionOption2060, ExpectedRevisionOption, ExpectedRevisionOption2060,
    };
    let empty = Empty {};
    append_resp::WrongExpectedVersion {
        current_revision_option_20_6_0: Some(match actual {
            Some(revision) => CurrentRevisionOption2060::CurrentRevision2060(revision),
            None => CurrentRevisionOption2060::NoStream2060(empty),
        }),
        expected_revision_option_20_6_0: match expected {
            ExpectedState::Revision(revision) => {
                Some(ExpectedRevisionOption2060::ExpectedRevision2060(revision))
            }
            ExpectedState::StreamExists => Some(ExpectedRevisionOption2060::StreamExists2060(empty)),
            ExpectedState::Any | ExpectedState::EverExisted => {
                Some(ExpectedRevisionOption2060::Any2060(empty))
            }
            ExpectedState::NoStream => None,
        },
        current_revision_option: Some(match actual {
            Some(revision) => CurrentRevisionOption::CurrentRevision(revision),
            None => CurrentRevisionOption::CurrentNoStream(empty),
        }),
        expected_revision_option: Some(match expected {
            ExpectedState::Revision(revision) => ExpectedRevisionOption::ExpectedRevision(revision),
            ExpectedState::StreamExists => ExpectedRevisionOption::ExpectedStreamExists(empty),
            ExpectedState::Any | ExpectedState::EverExisted => ExpectedRevisionOption::ExpectedAny(empty),
            ExpectedState::NoStream => ExpectedRevisionOption::ExpectedNoStream(empty),
        }),
    }
}
