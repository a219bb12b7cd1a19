//! The log encoding of commands, as specified in `docs/formats/streams.md`.

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::{LogIndex, Term};

use super::command::{
    AppendCommand, BOOKMARK_BYTES_MAX, Command, EVENTS_PER_APPEND_MAX, ExpectedState, ImportedEvent,
    LimitsUpdate, NAME_BYTES_MAX, NewEvent, StreamCheck, StreamLimits, StreamWrite, StreamsImport,
};
use super::{EventChunk, SCAVENGE_NODE_BYTES_MAX, ScavengeCommand, UploadCommand};
use crate::Authorization;
use crate::encoding::{self, FieldError, put_bytes, put_optional};

pub(super) const APPEND: u8 = 1;
pub(super) const TOMBSTONE: u8 = 2;
/// All persistent subscription commands, encoded with postcard.
const SUBSCRIPTION: u8 = 3;
const RECLAIM: u8 = 4;
pub(super) const AUTHORIZED: u8 = 5;
const IMPORT: u8 = 6;
const UPLOAD: u8 = 7;
const UPLOAD_CHUNKS: u8 = 8;
const UPLOAD_APPEND: u8 = 9;
const UPLOAD_EXPIRE: u8 = 10;
/// All scavenge commands, encoded with postcard.
pub(super) const SCAVENGE: u8 = 11;
const VERSION: u8 = 1;
/// The maximum length of any list in a command, such as the streams written or checked, or an event's virtual
/// streams.
const LIST_LEN_MAX: usize = EVENTS_PER_APPEND_MAX;

/// The highest revision or position that can be imported. It leaves space for as many new events again.
const IMPORTED_REVISION_MAX: u64 = 1 << 62;

/// The reason why bytes cannot be decoded as a command of this model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("a streams command is truncated in {what}")]
    Truncated { what: &'static str },
    #[error("a streams command has {len} trailing bytes")]
    Trailing { len: usize },
    #[error("a streams command has kind {kind}, version {version}, which this binary does not support")]
    Unknown { kind: u8, version: u8 },
    #[error("a streams command has the invalid value {value} for {what}")]
    InvalidValue { what: &'static str, value: u64 },
    #[error("a persistent subscription command is malformed")]
    MalformedSubscription,
    #[error("a scavenge command is malformed")]
    MalformedScavenge,
}

impl From<FieldError> for DecodeError {
    fn from(error: FieldError) -> Self {
        match error {
            FieldError::Truncated { what } => Self::Truncated { what },
            FieldError::InvalidValue { what, value } => Self::InvalidValue { what, value },
        }
    }
}

fn put_all<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_varint(out, items.len() as u64);
    items.iter().for_each(|item| put(out, item));
}

fn put_name(out: &mut Vec<u8>, name: &Bytes) {
    put_bytes(out, name);
}

fn put_expected(out: &mut Vec<u8>, expected: ExpectedState) {
    match expected {
        ExpectedState::Any => out.push(0),
        ExpectedState::NoStream => out.push(1),
        ExpectedState::StreamExists => out.push(2),
        ExpectedState::EverExisted => out.push(3),
        ExpectedState::Revision(revision) => {
            out.push(4);
            put_varint(out, revision);
        }
    }
}

fn put_event(out: &mut Vec<u8>, event: &NewEvent) {
    out.extend_from_slice(&event.id);
    put_all(out, &event.virtual_streams, put_name);
    put_bytes(out, &event.record);
}

fn put_write(out: &mut Vec<u8>, write: &StreamWrite) {
    put_name(out, &write.stream);
    put_expected(out, write.expected);
    put_all(out, &write.events, put_event);
    put_all(out, &write.virtual_streams_if_new, put_name);
    put_metadata_for(out, write.metadata_for.as_ref());
}

fn put_imported(out: &mut Vec<u8>, imported: &ImportedEvent) {
    put_name(out, &imported.stream);
    put_varint(out, imported.position);
    put_varint(out, imported.revision);
    put_varint(out, imported.created);
    put_event(out, &imported.event);
    put_all(out, &imported.virtual_streams_if_new, put_name);
    put_metadata_for(out, imported.metadata_for.as_ref());
}

fn put_metadata_for(out: &mut Vec<u8>, metadata_for: Option<&LimitsUpdate>) {
    put_optional(out, metadata_for, |out, LimitsUpdate { stream, limits }| {
        put_name(out, stream);
        put_varint(out, limits.truncate_before);
        put_varint(out, limits.max_count);
        put_varint(out, limits.max_age_secs);
    });
}

fn put_append(out: &mut Vec<u8>, append: &AppendCommand) {
    let events: usize = append.writes.iter().map(|write| write.events.len()).sum();
    out.reserve(128 + 64 * events + append.record_bytes());
    put_all(out, &append.writes, put_write);
    put_all(out, &append.checks, |out, check| {
        put_name(out, &check.stream);
        put_expected(out, check.expected);
    });
}

fn encode_upload(upload: &UploadCommand) -> Vec<u8> {
    let head = |kind, number| {
        let mut out = vec![kind, VERSION];
        put_varint(&mut out, number);
        out
    };
    match upload {
        UploadCommand::Begin { bytes } => head(UPLOAD, *bytes),
        UploadCommand::Chunks { upload, chunks } => {
            let mut out = head(UPLOAD_CHUNKS, upload.0);
            out.reserve(chunks.iter().map(|chunk| chunk.bytes.len() + 16).sum());
            put_all(&mut out, chunks, |out, chunk| {
                put_varint(out, chunk.event.into());
                put_varint(out, chunk.number.into());
                put_bytes(out, &chunk.bytes);
            });
            out
        }
        UploadCommand::Append { upload, append } => {
            let mut out = head(UPLOAD_APPEND, upload.0);
            put_append(&mut out, append);
            out
        }
        UploadCommand::Expire => vec![UPLOAD_EXPIRE, VERSION],
    }
}

#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let mut out;
    match command {
        Command::Append(append) => {
            out = vec![APPEND, VERSION];
            put_append(&mut out, append);
        }
        Command::Tombstone { stream, expected, event } => {
            out = vec![TOMBSTONE, VERSION];
            put_name(&mut out, stream);
            put_expected(&mut out, *expected);
            put_event(&mut out, event);
        }
        Command::Subscription(command) => {
            let encoded = postcard::to_extend(command, vec![SUBSCRIPTION, VERSION]);
            out = encoded.expect("the model's types are serializable");
        }
        Command::Scavenge(command) => {
            let encoded = postcard::to_extend(command, vec![SCAVENGE, VERSION]);
            out = encoded.expect("the model's types are serializable");
        }
        Command::Reclaim { term, from } => {
            out = vec![RECLAIM, VERSION];
            put_varint(&mut out, term.0);
            put_name(&mut out, from);
        }
        Command::Import(import) => {
            out = vec![IMPORT, VERSION];
            put_varint(&mut out, import.number);
            put_bytes(&mut out, &import.bookmark);
            out.push(import.is_last.into());
            put_varint(&mut out, import.first_new_position);
            put_all(&mut out, &import.events, put_imported);
        }
        Command::Upload(upload) => out = encode_upload(upload),
        Command::Authorized { authorization, command } => return encode_authorized(authorization, command),
    }
    out.into()
}

/// Encodes a command, wrapped in `authorization`.
#[must_use]
pub fn encode_authorized(authorization: &Authorization, command: &Command) -> Bytes {
    let command = encode(command);
    let mut out = Vec::with_capacity(command.len() + 64);
    out.extend_from_slice(&[AUTHORIZED, VERSION]);
    encoding::put_authorization(&mut out, authorization);
    out.extend_from_slice(&command);
    out.into()
}

type Input<'a> = encoding::CommandReader<'a, DecodeError>;

fn read_list<T>(
    input: &mut Input<'_>,
    what: &'static str,
    read: impl Fn(&mut Input<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = input.count(what)?;
    if count > LIST_LEN_MAX {
        return Err(DecodeError::InvalidValue { what, value: count as u64 });
    }
    (0..count).map(|_| read(input)).collect()
}

fn name(input: &mut Input<'_>) -> Result<Bytes, DecodeError> {
    input.bounded_slice(NAME_BYTES_MAX, "a stream's name")
}

fn expected(input: &mut Input<'_>) -> Result<ExpectedState, DecodeError> {
    let what = "an expected stream state";
    Ok(match input.byte(what)? {
        0 => ExpectedState::Any,
        1 => ExpectedState::NoStream,
        2 => ExpectedState::StreamExists,
        3 => ExpectedState::EverExisted,
        4 => ExpectedState::Revision(input.varint("a revision")?),
        other => return Err(DecodeError::InvalidValue { what, value: other.into() }),
    })
}

fn event(input: &mut Input<'_>) -> Result<NewEvent, DecodeError> {
    let mut id = [0; 16];
    for byte in &mut id {
        *byte = input.byte("an event's id")?;
    }
    let virtual_streams = read_list(input, "the virtual streams of an event", name)?;
    Ok(NewEvent { id, virtual_streams, record: input.slice("an event")? })
}

fn write(input: &mut Input<'_>) -> Result<StreamWrite, DecodeError> {
    let stream = name(input)?;
    let expected = expected(input)?;
    let events = read_list(input, "events", event)?;
    let virtual_streams_if_new = read_list(input, "the virtual streams of a stream", name)?;
    Ok(StreamWrite {
        stream,
        expected,
        events,
        virtual_streams_if_new,
        metadata_for: read_metadata_for(input)?,
    })
}

fn append(input: &mut Input<'_>) -> Result<AppendCommand, DecodeError> {
    let writes = read_list(input, "writes", write)?;
    let events: usize = writes.iter().map(|write| write.events.len()).sum();
    if events > EVENTS_PER_APPEND_MAX {
        return Err(DecodeError::InvalidValue { what: "the number of events", value: events as u64 });
    }
    let check = |input: &mut Input<'_>| Ok(StreamCheck { stream: name(input)?, expected: expected(input)? });
    Ok(AppendCommand { writes, checks: read_list(input, "checks", check)? })
}

fn read_chunk(input: &mut Input<'_>) -> Result<EventChunk, DecodeError> {
    let mut number = |what| {
        let value = input.varint(what)?;
        u16::try_from(value).map_err(|_| DecodeError::InvalidValue { what, value })
    };
    Ok(EventChunk {
        event: number("the event index of a chunk")?,
        number: number("a chunk number")?,
        bytes: input.slice("a chunk")?,
    })
}

fn upload(input: &mut Input<'_>, kind: u8) -> Result<UploadCommand, DecodeError> {
    let what = "an upload ID";
    Ok(match kind {
        UPLOAD => UploadCommand::Begin { bytes: input.varint("the length of an upload")? },
        UPLOAD_CHUNKS => UploadCommand::Chunks {
            upload: LogIndex(input.varint(what)?),
            chunks: read_list(input, "chunks", read_chunk)?,
        },
        UPLOAD_APPEND => {
            UploadCommand::Append { upload: LogIndex(input.varint(what)?), append: append(input)? }
        }
        _ => UploadCommand::Expire,
    })
}

fn imported_position(input: &mut Input<'_>) -> Result<u64, DecodeError> {
    match input.varint("a position")? {
        value if value > IMPORTED_REVISION_MAX => {
            Err(DecodeError::InvalidValue { what: "a position", value })
        }
        position => Ok(position),
    }
}

fn imported(input: &mut Input<'_>) -> Result<ImportedEvent, DecodeError> {
    let (stream, position) = (name(input)?, imported_position(input)?);
    let (revision, created) = (input.varint("a revision")?, input.varint("a time")?);
    if revision > IMPORTED_REVISION_MAX && revision != super::TOMBSTONE {
        return Err(DecodeError::InvalidValue { what: "a revision", value: revision });
    }
    if i64::try_from(created).is_err() {
        return Err(DecodeError::InvalidValue { what: "a time", value: created });
    }
    let (event, virtual_streams_if_new) =
        (event(input)?, read_list(input, "the virtual streams of a stream", name)?);
    Ok(ImportedEvent {
        stream,
        position,
        revision,
        created,
        event,
        virtual_streams_if_new,
        metadata_for: read_metadata_for(input)?,
    })
}

fn read_metadata_for(input: &mut Input<'_>) -> Result<Option<LimitsUpdate>, DecodeError> {
    input.optional("a stream metadata target", |input| {
        let stream = name(input)?;
        let (before, max_count) = (input.varint("a revision")?, input.varint("a count")?);
        Ok(LimitsUpdate {
            stream,
            limits: StreamLimits {
                truncate_before: before,
                max_count,
                max_age_secs: input.varint("an age")?,
            },
        })
    })
}

fn scavenge(fields: &[u8]) -> Result<ScavengeCommand, DecodeError> {
    match postcard::take_from_bytes(fields) {
        Ok((ScavengeCommand::Start { request, .. }, _)) if request.node.len() > SCAVENGE_NODE_BYTES_MAX => {
            Err(DecodeError::InvalidValue {
                what: "the length of an address",
                value: request.node.len() as u64,
            })
        }
        Ok((command, [])) => Ok(command),
        _ => Err(DecodeError::MalformedScavenge),
    }
}

/// Decodes a command. Long fields are slices of `bytes`.
pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    let mut input = Input::new(bytes);
    let (kind, version) = (input.byte("its kind")?, input.byte("its version")?);
    let command = match (kind, version) {
        (APPEND, VERSION) => Command::Append(append(&mut input)?),
        (TOMBSTONE, VERSION) => {
            let (stream, expected) = (name(&mut input)?, expected(&mut input)?);
            Command::Tombstone { stream, expected, event: event(&mut input)? }
        }
        (SUBSCRIPTION, VERSION) => {
            return match postcard::take_from_bytes(&bytes[2..]) {
                Ok((command, [])) => Ok(Command::Subscription(command)),
                _ => Err(DecodeError::MalformedSubscription),
            };
        }
        (SCAVENGE, VERSION) => return scavenge(&bytes[2..]).map(Command::Scavenge),
        (RECLAIM, VERSION) => {
            let term = Term(input.varint("a term")?);
            Command::Reclaim { term, from: input.bounded_slice(NAME_BYTES_MAX, "a stream's name")? }
        }
        (IMPORT, VERSION) => Command::Import(StreamsImport {
            number: input.varint("an import sequence number")?,
            bookmark: input.bounded_slice(BOOKMARK_BYTES_MAX, "a bookmark")?,
            is_last: input.optional("an import's last-batch flag", |_| Ok(()))?.is_some(),
            first_new_position: imported_position(&mut input)?,
            events: read_list(&mut input, "events", imported)?,
        }),
        (UPLOAD..=UPLOAD_EXPIRE, VERSION) => Command::Upload(upload(&mut input, kind)?),
        (AUTHORIZED, VERSION) => {
            let authorization = input.authorization()?;
            let rest = input.rest();
            let what = "the inner command of an authorized command";
            // Check the kind before decoding. Otherwise wrappers could nest as deeply as the input length
            // allows.
            return match *rest.first().ok_or(DecodeError::Truncated { what })? {
                kind @ (AUTHORIZED | RECLAIM) => {
                    Err(DecodeError::InvalidValue { what, value: u64::from(kind) })
                }
                _ => Ok(Command::Authorized { authorization, command: Box::new(decode(&rest)?) }),
            };
        }
        _ => return Err(DecodeError::Unknown { kind, version }),
    };
    match input.remaining() {
        0 => Ok(command),
        len => Err(DecodeError::Trailing { len }),
    }
}

#[cfg(test)]
mod tests {
    use super::super::subscriptions::SubscriptionCommand;
    use super::*;

    #[test]
    fn commands_round_trip_and_corrupt_encodings_are_rejected() {
        let name = |text: &'static str| Bytes::from_static(text.as_bytes());
        let event = NewEvent { id: [7; 16], virtual_streams: vec![name("$ce-a")], record: name("record") };
        let append = AppendCommand {
            writes: vec![StreamWrite {
                stream: name("a-1"),
                expected: ExpectedState::Revision(300),
                events: vec![event.clone(); 2],
                virtual_streams_if_new: vec![name("$streams")],
                metadata_for: Some(LimitsUpdate {
                    stream: name("b"),
                    limits: StreamLimits { truncate_before: 1, max_count: 2, max_age_secs: 3 },
                }),
            }],
            checks: vec![StreamCheck { stream: name("c"), expected: ExpectedState::EverExisted }],
        };
        let tombstone = Command::Tombstone { stream: name("a"), expected: ExpectedState::Any, event };
        let renew = Command::Subscription(SubscriptionCommand::Renew { session: [9; 16] });
        let reclaim = Command::Reclaim { term: Term(300), from: name("a") };
        let authorization = Authorization { revision: crate::AuthRevision(300), user: Some("u".to_owned()) };
        let authorized = Command::Authorized { authorization, command: Box::new(tombstone.clone()) };
        for command in [Command::Append(append), tombstone, renew, reclaim, authorized] {
            let bytes = encode(&command);
            assert_eq!(decode(&bytes), Ok(command));
            for len in 0..bytes.len() {
                assert!(decode(&bytes.slice(..len)).is_err(), "{len}");
            }
            assert!(decode(&[&bytes[..], b"x"].concat().into()).is_err());
        }
    }
}
