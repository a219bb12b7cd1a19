//! Commands as bytes. `docs/formats/streams.md` is the specification.

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::{LogIndex, Term};

use super::command::{
    Append, BOOKMARK_BYTES_MAX, Check, Command, EVENTS_PER_APPEND_MAX, Event, Expected, Import, Imported,
    Limits, LimitsUpdate, NAME_BYTES_MAX, Write,
};
use super::{Piece, Upload};
use crate::Authority;
use crate::parts::{self, Unreadable, put_bytes, put_optional};

pub(super) const APPEND: u8 = 1;
pub(super) const TOMBSTONE: u8 = 2;
/// All about subscription groups, as postcard writes it.
const GROUP: u8 = 3;
const RECLAIM: u8 = 4;
pub(super) const AUTHORISED: u8 = 5;
const IMPORT: u8 = 6;
const UPLOAD: u8 = 7;
const UPLOAD_PIECES: u8 = 8;
const UPLOAD_APPEND: u8 = 9;
pub(super) const UPLOAD_EXPIRE: u8 = 10;
const VERSION: u8 = 1;
/// Streams that one command writes to or checks, and lists that one event is in.
const MANY_MAX: usize = EVENTS_PER_APPEND_MAX;

/// An imported stream has room for as many events again.
const IMPORTED_REVISION_MAX: u64 = 1 << 62;

/// Why bytes are no command of this model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("a command of the streams model ends in the middle of {what}")]
    Short { what: &'static str },
    #[error("a command of the streams model has {len} bytes behind its end")]
    Trailing { len: usize },
    #[error(
        "a command of the streams model has kind {kind}, version {version}, which this program does not know"
    )]
    Unknown { kind: u8, version: u8 },
    #[error("a command of the streams model has the value {value} for {what}, which means nothing")]
    Meaningless { what: &'static str, value: u64 },
    #[error("a command about a subscription group can't be read")]
    Group,
}

impl From<Unreadable> for DecodeError {
    fn from(unreadable: Unreadable) -> Self {
        match unreadable {
            Unreadable::Short { what } => Self::Short { what },
            Unreadable::Meaningless { what, value } => Self::Meaningless { what, value },
        }
    }
}

fn put_all<T>(out: &mut Vec<u8>, all: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_varint(out, all.len() as u64);
    all.iter().for_each(|one| put(out, one));
}

fn put_name(out: &mut Vec<u8>, name: &Bytes) {
    put_bytes(out, name);
}

fn put_expected(out: &mut Vec<u8>, expected: Expected) {
    match expected {
        Expected::Any => out.push(0),
        Expected::NoStream => out.push(1),
        Expected::StreamExists => out.push(2),
        Expected::Known => out.push(3),
        Expected::Revision(revision) => {
            out.push(4);
            put_varint(out, revision);
        }
    }
}

fn put_event(out: &mut Vec<u8>, event: &Event) {
    out.extend_from_slice(&event.id);
    put_all(out, &event.lists, put_name);
    put_bytes(out, &event.record);
}

fn put_write(out: &mut Vec<u8>, write: &Write) {
    put_name(out, &write.stream);
    put_expected(out, write.expected);
    put_all(out, &write.events, put_event);
    put_all(out, &write.lists_when_new, put_name);
    put_governs(out, write.governs.as_ref());
}

fn put_imported(out: &mut Vec<u8>, imported: &Imported) {
    put_name(out, &imported.stream);
    put_varint(out, imported.revision);
    put_varint(out, imported.created);
    put_event(out, &imported.event);
    put_all(out, &imported.lists_when_new, put_name);
    put_governs(out, imported.governs.as_ref());
}

fn put_governs(out: &mut Vec<u8>, governs: Option<&LimitsUpdate>) {
    put_optional(out, governs, |out, LimitsUpdate { stream, limits }| {
        put_name(out, stream);
        put_varint(out, limits.before);
        put_varint(out, limits.max_count);
        put_varint(out, limits.max_age_secs);
    });
}

fn put_append(out: &mut Vec<u8>, append: &Append) {
    let events: usize = append.writes.iter().map(|write| write.events.len()).sum();
    out.reserve(128 + 64 * events + append.record_bytes());
    put_all(out, &append.writes, put_write);
    put_all(out, &append.checks, |out, check| {
        put_name(out, &check.stream);
        put_expected(out, check.expected);
    });
}

fn encode_upload(upload: &Upload) -> Vec<u8> {
    let head = |kind, number| {
        let mut out = vec![kind, VERSION];
        put_varint(&mut out, number);
        out
    };
    match upload {
        Upload::Begin { bytes } => head(UPLOAD, *bytes),
        Upload::Pieces { upload, pieces } => {
            let mut out = head(UPLOAD_PIECES, upload.0);
            out.reserve(pieces.iter().map(|piece| piece.bytes.len() + 16).sum());
            put_all(&mut out, pieces, |out, piece| {
                put_varint(out, piece.event.into());
                put_varint(out, piece.number.into());
                put_bytes(out, &piece.bytes);
            });
            out
        }
        Upload::Append { upload, append } => {
            let mut out = head(UPLOAD_APPEND, upload.0);
            put_append(&mut out, append);
            out
        }
        Upload::Expire => vec![UPLOAD_EXPIRE, VERSION],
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
        Command::Group(command) => {
            let written = postcard::to_extend(command, vec![GROUP, VERSION]);
            out = written.expect("the model's types can be written");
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
            put_all(&mut out, &import.events, put_imported);
        }
        Command::Upload(upload) => out = encode_upload(upload),
        Command::Authorised { authority, command } => return encode_for(authority, command),
    }
    out.into()
}

/// Encodes a command on somebody's behalf.
#[must_use]
pub fn encode_for(authority: &Authority, command: &Command) -> Bytes {
    let command = encode(command);
    let mut out = Vec::with_capacity(command.len() + 64);
    out.extend_from_slice(&[AUTHORISED, VERSION]);
    parts::put_authority(&mut out, authority);
    out.extend_from_slice(&command);
    out.into()
}

type Input<'a> = parts::Input<'a, DecodeError>;

fn all<T>(
    input: &mut Input<'_>,
    what: &'static str,
    read: impl Fn(&mut Input<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = input.count(what)?;
    if count > MANY_MAX {
        return Err(DecodeError::Meaningless { what, value: count as u64 });
    }
    (0..count).map(|_| read(input)).collect()
}

fn name(input: &mut Input<'_>) -> Result<Bytes, DecodeError> {
    input.bounded(NAME_BYTES_MAX, "a stream's name")
}

fn expected(input: &mut Input<'_>) -> Result<Expected, DecodeError> {
    let what = "what a stream is taken to be";
    Ok(match input.byte(what)? {
        0 => Expected::Any,
        1 => Expected::NoStream,
        2 => Expected::StreamExists,
        3 => Expected::Known,
        4 => Expected::Revision(input.varint("a revision")?),
        other => return Err(DecodeError::Meaningless { what, value: other.into() }),
    })
}

fn event(input: &mut Input<'_>) -> Result<Event, DecodeError> {
    let mut id = [0; 16];
    for byte in &mut id {
        *byte = input.byte("an event's id")?;
    }
    let lists = all(input, "the lists of an event", name)?;
    Ok(Event { id, lists, record: input.slice("an event")? })
}

fn write(input: &mut Input<'_>) -> Result<Write, DecodeError> {
    let stream = name(input)?;
    let expected = expected(input)?;
    let events = all(input, "events", event)?;
    let lists_when_new = all(input, "the lists of a stream", name)?;
    Ok(Write { stream, expected, events, lists_when_new, governs: governs(input)? })
}

fn append(input: &mut Input<'_>) -> Result<Append, DecodeError> {
    let writes = all(input, "writes", write)?;
    let events: usize = writes.iter().map(|write| write.events.len()).sum();
    if events > EVENTS_PER_APPEND_MAX {
        return Err(DecodeError::Meaningless { what: "the number of events", value: events as u64 });
    }
    let check = |input: &mut Input<'_>| Ok(Check { stream: name(input)?, expected: expected(input)? });
    Ok(Append { writes, checks: all(input, "checks", check)? })
}

fn piece(input: &mut Input<'_>) -> Result<Piece, DecodeError> {
    let mut number = |what| {
        let value = input.varint(what)?;
        u16::try_from(value).map_err(|_| DecodeError::Meaningless { what, value })
    };
    Ok(Piece {
        event: number("the event of a piece")?,
        number: number("the number of a piece")?,
        bytes: input.slice("a piece")?,
    })
}

fn upload(input: &mut Input<'_>, kind: u8) -> Result<Upload, DecodeError> {
    let what = "the name of an upload";
    Ok(match kind {
        UPLOAD => Upload::Begin { bytes: input.varint("the length of an upload")? },
        UPLOAD_PIECES => {
            Upload::Pieces { upload: LogIndex(input.varint(what)?), pieces: all(input, "pieces", piece)? }
        }
        UPLOAD_APPEND => Upload::Append { upload: LogIndex(input.varint(what)?), append: append(input)? },
        _ => Upload::Expire,
    })
}

fn imported(input: &mut Input<'_>) -> Result<Imported, DecodeError> {
    let (stream, revision, created) = (name(input)?, input.varint("a revision")?, input.varint("a time")?);
    if revision > IMPORTED_REVISION_MAX && revision != super::TOMBSTONE {
        return Err(DecodeError::Meaningless { what: "a revision", value: revision });
    }
    if i64::try_from(created).is_err() {
        return Err(DecodeError::Meaningless { what: "a time", value: created });
    }
    let (event, lists_when_new) = (event(input)?, all(input, "the lists of a stream", name)?);
    Ok(Imported { stream, revision, created, event, lists_when_new, governs: governs(input)? })
}

fn governs(input: &mut Input<'_>) -> Result<Option<LimitsUpdate>, DecodeError> {
    input.optional("what governs a stream", |input| {
        let stream = name(input)?;
        let (before, max_count) = (input.varint("a revision")?, input.varint("a count")?);
        Ok(LimitsUpdate {
            stream,
            limits: Limits { before, max_count, max_age_secs: input.varint("an age")? },
        })
    })
}

/// Decodes a command; what is long is a slice of `bytes`.
pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    let mut input = Input::new(bytes);
    let (kind, version) = (input.byte("its kind")?, input.byte("its version")?);
    let command = match (kind, version) {
        (APPEND, VERSION) => Command::Append(append(&mut input)?),
        (TOMBSTONE, VERSION) => {
            let (stream, expected) = (name(&mut input)?, expected(&mut input)?);
            Command::Tombstone { stream, expected, event: event(&mut input)? }
        }
        (GROUP, VERSION) => {
            return match postcard::take_from_bytes(&bytes[2..]) {
                Ok((command, [])) => Ok(Command::Group(command)),
                _ => Err(DecodeError::Group),
            };
        }
        (RECLAIM, VERSION) => {
            let term = Term(input.varint("a term")?);
            Command::Reclaim { term, from: input.bounded(NAME_BYTES_MAX, "a stream's name")? }
        }
        (IMPORT, VERSION) => Command::Import(Import {
            number: input.varint("the number of an import")?,
            bookmark: input.bounded(BOOKMARK_BYTES_MAX, "a bookmark")?,
            is_last: input.optional("the end of an import", |_| Ok(()))?.is_some(),
            events: all(&mut input, "events", imported)?,
        }),
        (UPLOAD..=UPLOAD_EXPIRE, VERSION) => Command::Upload(upload(&mut input, kind)?),
        (AUTHORISED, VERSION) => {
            let authority = input.authority()?;
            let rest = input.rest();
            let what = "a command on somebody's behalf";
            // Looked at before it is decoded: commands within commands would nest as deep as their bytes allow.
            return match *rest.first().ok_or(DecodeError::Short { what })? {
                kind @ (AUTHORISED | RECLAIM) => {
                    Err(DecodeError::Meaningless { what, value: u64::from(kind) })
                }
                _ => Ok(Command::Authorised { authority, command: Box::new(decode(&rest)?) }),
            };
        }
        _ => return Err(DecodeError::Unknown { kind, version }),
    };
    match input.left() {
        0 => Ok(command),
        len => Err(DecodeError::Trailing { len }),
    }
}

#[cfg(test)]
mod tests {
    use super::super::groups::GroupCommand;
    use super::*;

    #[test]
    fn commands_come_back_and_damaged_ones_are_errors() {
        let name = |text: &'static str| Bytes::from_static(text.as_bytes());
        let event = Event { id: [7; 16], lists: vec![name("$ce-a")], record: name("record") };
        let append = Append {
            writes: vec![Write {
                stream: name("a-1"),
                expected: Expected::Revision(300),
                events: vec![event.clone(); 2],
                lists_when_new: vec![name("$streams")],
                governs: Some(LimitsUpdate {
                    stream: name("b"),
                    limits: Limits { before: 1, max_count: 2, max_age_secs: 3 },
                }),
            }],
            checks: vec![Check { stream: name("c"), expected: Expected::Known }],
        };
        let tombstone = Command::Tombstone { stream: name("a"), expected: Expected::Any, event };
        let renew = Command::Group(GroupCommand::Renew { session: [9; 16] });
        let reclaim = Command::Reclaim { term: Term(300), from: name("a") };
        let authority = Authority { revision: crate::AuthRevision(300), user: Some("u".to_owned()) };
        let on_behalf = Command::Authorised { authority, command: Box::new(tombstone.clone()) };
        for command in [Command::Append(append), tombstone, renew, reclaim, on_behalf] {
            let bytes = encode(&command);
            assert_eq!(decode(&bytes), Ok(command));
            for len in 0..bytes.len() {
                assert!(decode(&bytes.slice(..len)).is_err(), "{len}");
            }
            assert!(decode(&[&bytes[..], b"x"].concat().into()).is_err());
        }
    }
}
