//! Appending to one stream, or to several at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::streams::append_req::options::ExpectedStreamRevision;
use quorate_eventstore_wire::eventstore::streams::{AppendReq, AppendResp, append_req, append_resp};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier};
use quorate_models::streams::{
    AppendCommand, StreamCheck, Command, NewEvent, ExpectedState, LimitsUpdate, AppendPart, AppendRejection, StreamRow, StreamWrite, stream,
};
use quorate_net::grpc::{self, Status};
use quorate_net::listener::Share;

use super::access::{ADMINS, Need, Right};
use super::metadata::{governed, limits};
use super::record::{Content, Proposed, is_made, linked_stream, lists_when_new};
use super::refused::Refused;
use super::write_result::{CommittedWrite, WriteError};
use super::{Call, Incoming, Shared};

/// How often a deleted stream is tried that others write to, too.
const TRIES: usize = 8;

/// What became of an append.
pub(super) enum Appended {
    Done {
        revision: Option<u64>,
        position: u64,
    },
    /// The stream is another than the client takes it to be: its last revision.
    Unexpected(Option<u64>),
}

/// The extra work that an append needs in order to recreate a soft-deleted stream.
struct StreamRecreation {
    /// The metadata write that makes the stream readable again, starting after `last_revision`.
    metadata: StreamWrite,
    /// The revision at which the stream was deleted. The append expects it, so that a concurrent write is detected.
    last_revision: Option<u64>,
}

/// A stream's name, as text.
pub(super) fn name_of(identifier: Option<StreamIdentifier>) -> Result<String, Refused> {
    let name = identifier.map(|identifier| identifier.stream_name).unwrap_or_default();
    let name =
        String::from_utf8(name.to_vec()).map_err(|_| Refused::invalid("a stream's name is not UTF-8"))?;
    check_name(&name)?;
    Ok(name)
}

pub(super) fn check_name(name: &str) -> Result<(), Refused> {
    let len = name.len();
    if len == 0 || len > quorate_models::streams::NAME_BYTES_MAX {
        return Err(Refused::invalid(format!(
            "a stream's name has {len} bytes; from 1 to 1024 are possible"
        )));
    }
    Ok(())
}

/// The numbers that errors have for what is not a revision.
pub(super) fn number_of(expected: ExpectedState) -> i64 {
    match expected {
        ExpectedState::Any | ExpectedState::EverExisted => -2,
        ExpectedState::NoStream => -1,
        ExpectedState::StreamExists => -4,
        ExpectedState::Revision(revision) => revision.cast_signed(),
    }
}

/// What a stream is taken to be, by that number; `None`: it says nothing that an append can expect.
pub(super) fn expected_of(number: i64) -> Option<ExpectedState> {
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

/// The events of one append, on their way in.
#[derive(Default)]
pub(super) struct Batch {
    events: Vec<NewEvent>,
    last: Content,
    bytes: usize,
    /// The memory that all clients share for what has not come whole.
    share: Option<Share>,
}

impl Batch {
    /// Refuses what is more than one append may be.
    pub fn add(&mut self, shared: &Shared, stream: &str, proposed: Proposed) -> Result<(), Refused> {
        let (event, content) = proposed.event(stream, shared.config.event_bytes_max)?;
        self.bytes += event.record.len();
        if self.bytes > shared.config.append_bytes_max {
            return Err(Refused::append_too_large(shared.config.append_bytes_max));
        }
        if self.events.len() == quorate_models::streams::EVENTS_PER_APPEND_MAX {
            return Err(Refused::too_many_events(shared.config.append_bytes_max));
        }
        self.events.push(event);
        self.last = content;
        Ok(())
    }

    /// Waits for room for what it holds. To be asked after each message that brought more.
    pub async fn find_room(&mut self, shared: &Shared) -> Result<(), Refused> {
        let share = self.share.get_or_insert_with(|| shared.config.bodies.share());
        Ok(share.grow_to(self.bytes).await.map_err(Status::from)?)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// What its stream gets.
    pub fn write(self, stream: &str, expected: ExpectedState) -> Result<StreamWrite, Refused> {
        if is_made(stream) {
            return Err(Refused::reserved(stream));
        }
        let governs = governed(stream).filter(|_| !self.events.is_empty());
        Ok(StreamWrite {
            stream: Bytes::copy_from_slice(stream.as_bytes()),
            expected,
            events: self.events,
            virtual_streams_if_new: lists_when_new(stream),
            metadata_for: governs.map(|governed| LimitsUpdate {
                stream: Bytes::copy_from_slice(governed.as_bytes()),
                limits: limits(&self.last),
            }),
        })
    }
}

impl Call {
    /// New metadata bring a deleted stream back, but not the events that it had.
    pub(super) fn keep_deleted_events_away(&self, write: &mut StreamWrite) {
        if let Some(LimitsUpdate { stream: governed, limits }) = &mut write.metadata_for
            && let Some(row) = stream(&self.handle.store().read(), governed).filter(StreamRow::is_deleted)
        {
            limits.truncate_before = limits.truncate_before.max(row.count);
        }
    }

    /// Returns the rights that the caller needs for an append.
    fn required_rights(&self, writes: &[StreamWrite], checks: &[StreamCheck]) -> Vec<Need> {
        let needs = |right, streams: &mut dyn Iterator<Item = &Bytes>| -> Vec<Need> {
            streams.map(|name| Need::Stream(right, String::from_utf8_lossy(name).into_owned())).collect()
        };
        let mut needed = needs(Right::Write, &mut writes.iter().map(|write| &write.stream));
        needed.extend(needs(Right::Read, &mut checks.iter().map(|check| &check.stream)));
        // A projection follows links with its owner's rights: nobody has it fetch what he may not read himself.
        if !self.caller.is_in(ADMINS) {
            let events = writes.iter().flat_map(|write| &write.events);
            let contents = events.filter_map(|event| Content::read(event.record.clone()));
            let linked = contents
                .filter_map(|content| linked_stream(content.kind(), &content.data).map(str::to_owned));
            needed.extend(linked.map(|name| Need::Stream(Right::Read, name)));
        }
        needed
    }

    /// Appends to streams, and brings back those that were deleted. Places in the answer count these writes alone.
    pub(super) async fn append_all(
        &self,
        mut writes: Vec<StreamWrite>,
        checks: Vec<StreamCheck>,
    ) -> Result<CommittedWrite, WriteError> {
        let needed = self.required_rights(&writes, &checks);
        if writes.iter().any(|write| write.metadata_for.is_some()) {
            self.fresh().await?;
            writes.iter_mut().for_each(|write| self.keep_deleted_events_away(write));
        }
        // What has to be said of deleted streams first, and which revision that is about.
        let mut back: BTreeMap<usize, StreamRecreation> = BTreeMap::new();
        for _ in 0..TRIES {
            let before = back.values().map(|recreation| recreation.metadata.clone());
            let own = writes.iter().enumerate().map(|(at, write)| match back.get(&at) {
                Some(StreamRecreation { last_revision, .. }) => StreamWrite {
                    expected: last_revision.map_or(ExpectedState::NoStream, ExpectedState::Revision),
                    ..write.clone()
                },
                None => write.clone(),
            });
            let append = AppendCommand { writes: before.chain(own).collect(), checks: checks.clone() };
            let (place, refusal) = match self.write(&needed, &Command::Append(append)).await {
                Ok(mut committed) => {
                    committed.revisions.drain(..back.len());
                    return Ok(committed);
                }
                Err(WriteError::Conflict { place, refusal }) => (place, refusal),
                Err(error) => return Err(error),
            };
            let at = match place {
                AppendPart::Check(_) => return Err(WriteError::Conflict { place, refusal }),
                AppendPart::Write(at) => at.checked_sub(back.len()),
            };
            match (at, refusal) {
                (Some(at), AppendRejection::NeedsUndelete(last)) => {
                    let name = String::from_utf8_lossy(&writes[at].stream).into_owned();
                    let write = self.cut_off(&name, last.map_or(0, |last| last + 1)).await?;
                    back.insert(at, StreamRecreation { metadata: write, last_revision: last });
                }
                (Some(at), refusal) if !back.contains_key(&at) => {
                    return Err(WriteError::Conflict { place: AppendPart::Write(at), refusal });
                }
                // Others were quicker with one of the deleted streams: looked at anew, as if nothing was known.
                _ => back.clear(),
            }
        }
        Err(Refused::invalid("others delete the stream and write to it all the time").into())
    }

    pub(super) async fn append_to(
        &self,
        stream: &str,
        expected: ExpectedState,
        mut batch: Batch,
    ) -> Result<Appended, Refused> {
        // Its memory is in use until it is in the log.
        let _share = batch.share.take();
        let write = batch.write(stream, expected)?;
        match self.append_all(vec![write], Vec::new()).await {
            Ok(CommittedWrite { position, revisions }) => {
                Ok(Appended::Done { revision: revisions[0], position })
            }
            Err(WriteError::Conflict { refusal: AppendRejection::WrongExpectedState(actual), .. }) => {
                Ok(Appended::Unexpected(actual))
            }
            Err(WriteError::Conflict { .. }) => Err(Refused::deleted(stream)),
            Err(WriteError::Request(refused)) => Err(refused),
        }
    }

    pub(super) async fn append(&self, messages: &mut Incoming) -> Result<Bytes, Refused> {
        let mut target = None;
        let mut batch = Batch::default();
        while let Some(message) = messages.next().await? {
            match (grpc::decode::<AppendReq>(message)?.content, &target) {
                (Some(append_req::Content::Options(options)), None) => {
                    let expected = match options.expected_stream_revision {
                        Some(ExpectedStreamRevision::Revision(revision)) => ExpectedState::Revision(revision),
                        Some(ExpectedStreamRevision::NoStream(_)) => ExpectedState::NoStream,
                        Some(ExpectedStreamRevision::Any(_)) => ExpectedState::Any,
                        Some(ExpectedStreamRevision::StreamExists(_)) => ExpectedState::StreamExists,
                        None => {
                            return Err(Refused::invalid(
                                "the request does not say what it expects of the stream",
                            ));
                        }
                    };
                    let stream = name_of(options.stream_identifier)?;
                    // Before it may send more.
                    self.allow(&[Need::Stream(Right::Write, stream.clone())]).await?;
                    target = Some((stream, expected));
                }
                (Some(append_req::Content::ProposedMessage(event)), Some((stream, _))) => {
                    let append_req::ProposedMessage { id, metadata, custom_metadata, data } = event;
                    batch.add(self, stream, Proposed { id, metadata, custom: custom_metadata, data })?;
                    batch.find_room(self).await?;
                }
                _ => return Err(Refused::invalid("the request begins with its options, and has them once")),
            }
        }
        let (stream, expected) = target.ok_or_else(|| Refused::invalid("the request has no options"))?;
        let result = match self.append_to(&stream, expected, batch).await? {
            Appended::Done { revision, position } => {
                append_resp::Result::Success(success(revision, position))
            }
            Appended::Unexpected(actual) => {
                append_resp::Result::WrongExpectedVersion(conflict(expected, actual))
            }
        };
        Ok(grpc::framed(&AppendResp { result: Some(result) }))
    }
}

fn success(revision: Option<u64>, position: u64) -> append_resp::Success {
    use append_resp::success::{CurrentRevisionOption, PositionOption};
    let at = append_resp::Position { commit_position: position, prepare_position: position };
    append_resp::Success {
        current_revision_option: Some(match revision {
            Some(revision) => CurrentRevisionOption::CurrentRevision(revision),
            None => CurrentRevisionOption::NoStream(Empty {}),
        }),
        position_option: Some(PositionOption::Position(at)),
    }
}

/// A conflict, as clients of any version read it.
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
            ExpectedState::Revision(revision) => Some(ExpectedRevisionOption2060::ExpectedRevision2060(revision)),
            ExpectedState::StreamExists => Some(ExpectedRevisionOption2060::StreamExists2060(empty)),
            ExpectedState::Any | ExpectedState::EverExisted => Some(ExpectedRevisionOption2060::Any2060(empty)),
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
