//! The wire format of Raft messages, as specified in `docs/formats/raft-messages.md`.
//!
//! Decoding rejects anything that a correct member cannot have sent, so a [`crate::Message`] is always
//! internally consistent: entries are consecutive, terms do not decrease, and numbers are far from overflow.
//! The encoding is canonical: a decoded message encodes to the same bytes.

use bytes::Bytes;
use quorate_codec::{ByteReader, VarintError, put_varint};
use raft::eraftpb;

use crate::entry::{EntryKind, kind, payload, raft_entry};
use crate::membership::{Membership, MembershipError, SnapshotPoint};
use crate::message::MessageKind;
use crate::reads::ReadToken;
use crate::{ENTRY_BYTES_MAX, MEMBERS_MAX, MESSAGE_BYTES_MAX, NUMBER_MAX};

/// The first byte of every message.
pub const FORMAT_VERSION: u8 = 1;

/// The context with which the `raft` crate marks a vote request that belongs to a leadership transfer.
const TRANSFER_CONTEXT: &[u8] = raft::CAMPAIGN_TRANSFER;
/// The minimum encoded size of an entry: one byte each for kind, term and length.
const ENTRY_BYTES_MIN: usize = 3;

/// An error from decoding a Raft message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("raft message of {len} bytes exceeds the limit of {MESSAGE_BYTES_MAX} bytes")]
    TooLong { len: usize },
    #[error("raft message is truncated at byte {offset}")]
    Truncated { offset: usize },
    #[error("raft message has {extra} trailing bytes")]
    Trailing { extra: usize },
    #[error("raft message has format version {version}, but this binary supports version {FORMAT_VERSION}")]
    Version { version: u8 },
    #[error("raft message has unknown kind {kind}")]
    Kind { kind: u8 },
    #[error("raft message has unknown flags {flags:#04x}")]
    Flags { flags: u8 },
    #[error("raft message has a malformed or out-of-range number at byte {offset}")]
    Number { offset: usize },
    #[error("raft message has an invalid sender or receiver: from {from:x} to {to:x}")]
    Members { from: u64, to: u64 },
    #[error("raft message is inconsistent: {reason}")]
    Inconsistent { reason: &'static str },
    #[error("raft message has an entry of unknown kind {kind}")]
    EntryKind { kind: u8 },
    #[error(
        "raft message has an entry with {len} bytes of data, which is invalid for its kind or exceeds \
         the limit"
    )]
    EntryLength { len: u64 },
    #[error("raft message contains an invalid membership: {0}")]
    Membership(#[from] MembershipError),
}

/// Appends the encoding of `message` to `out`.
pub(crate) fn encode(message_kind: MessageKind, message: &eraftpb::Message, out: &mut Vec<u8>) {
    out.extend_from_slice(&[FORMAT_VERSION, message_kind as u8]);
    out.extend_from_slice(&message.from.to_le_bytes());
    out.extend_from_slice(&message.to.to_le_bytes());
    put_varint(out, message.term);
    match message_kind {
        MessageKind::Append => encode_append(message, out),
        MessageKind::AppendResponse => {
            out.push(message.reject.into());
            put_varint(out, message.index);
            put_varint(out, message.commit);
            if message.reject {
                put_varint(out, message.reject_hint);
                put_varint(out, message.log_term);
            }
        }
        MessageKind::RequestVote | MessageKind::RequestPreVote => {
            out.push((message.context == TRANSFER_CONTEXT).into());
            put_varint(out, message.index);
            put_varint(out, message.log_term);
            put_varint(out, message.commit);
            put_varint(out, message.commit_term);
        }
        MessageKind::RequestVoteResponse | MessageKind::RequestPreVoteResponse => {
            out.push(message.reject.into());
            put_varint(out, message.commit);
            put_varint(out, message.commit_term);
        }
        MessageKind::Snapshot => {
            let point = SnapshotPoint::from_raft(message.get_snapshot());
            put_varint(out, point.index.0);
            put_varint(out, point.term.0);
            for members in [&point.membership.voters, &point.membership.learners] {
                put_varint(out, members.len() as u64);
                members.iter().for_each(|id| out.extend_from_slice(&id.0.to_le_bytes()));
            }
        }
        MessageKind::Heartbeat | MessageKind::HeartbeatResponse => {
            out.push((!message.context.is_empty()).into());
            put_varint(out, message.commit);
            out.extend_from_slice(&message.context);
        }
        MessageKind::TimeoutNow => {}
        MessageKind::ReadIndex | MessageKind::ReadIndexResponse => {
            put_varint(out, message.index);
            if let Some(entry) = message.entries.first() {
                out.extend_from_slice(&entry.data);
            }
        }
    }
}

fn encode_append(message: &eraftpb::Message, out: &mut Vec<u8>) {
    // Entry indexes are not encoded, because they follow from the message's index.
    assert!(
        message.entries.first().is_none_or(|first| first.index == message.index + 1),
        "the entries of an append must directly follow its index"
    );
    out.reserve(message.entries.iter().map(|entry| payload(entry).len() + 16).sum::<usize>() + 48);
    put_varint(out, message.index);
    put_varint(out, message.log_term);
    put_varint(out, message.commit);
    put_varint(out, message.entries.len() as u64);
    for entry in message.entries.iter() {
        let data = payload(entry);
        out.push(kind(entry).code());
        put_varint(out, entry.term);
        put_varint(out, data.len() as u64);
        out.extend_from_slice(data);
    }
}

/// Reads the fields of a message, and reports each failure as a [`DecodeError`] with its offset.
struct MessageDecoder<'a> {
    bytes: &'a Bytes,
    fields: ByteReader<'a>,
}

impl MessageDecoder<'_> {
    fn remaining(&self) -> usize {
        self.fields.rest().len()
    }

    fn offset(&self) -> usize {
        self.bytes.len() - self.remaining()
    }

    fn truncation_error(&self) -> DecodeError {
        DecodeError::Truncated { offset: self.bytes.len() }
    }

    fn byte(&mut self) -> Result<u8, DecodeError> {
        self.fields.u8().ok_or_else(|| self.truncation_error())
    }

    fn take(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        let taken = self.fields.take(len).ok_or_else(|| self.truncation_error())?;
        Ok(self.bytes.slice_ref(taken))
    }

    fn fixed_u64(&mut self) -> Result<u64, DecodeError> {
        self.fields.u64().ok_or_else(|| self.truncation_error())
    }

    /// Reads a varint, which must be in its shortest form and at most [`NUMBER_MAX`].
    fn varint(&mut self) -> Result<u64, DecodeError> {
        /// The length of [`NUMBER_MAX`] as a varint.
        const NUMBER_BYTES_MAX: usize = 9;
        let start = self.offset();
        let decoded = self.fields.varint_within(NUMBER_BYTES_MAX);
        let is_padded = matches!(self.bytes[start..self.offset()], [_, .., 0]);
        match decoded {
            Ok(number) if number <= NUMBER_MAX && !is_padded => Ok(number),
            Ok(_) | Err(VarintError::Overflow) => Err(DecodeError::Number { offset: start }),
            Err(VarintError::Truncated) => Err(self.truncation_error()),
        }
    }

    /// Reads a flags byte. Each message kind has at most one flag: rejection, leadership transfer or presence
    /// of a read token.
    fn flag(&mut self) -> Result<bool, DecodeError> {
        let flags = self.byte()?;
        if flags <= 1 { Ok(flags == 1) } else { Err(DecodeError::Flags { flags }) }
    }
}

fn require(condition: bool, reason: &'static str) -> Result<(), DecodeError> {
    if condition { Ok(()) } else { Err(DecodeError::Inconsistent { reason }) }
}

/// Decodes one message, which must span all of `bytes`.
pub(crate) fn decode(bytes: &Bytes) -> Result<(MessageKind, eraftpb::Message), DecodeError> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(DecodeError::TooLong { len: bytes.len() });
    }
    let mut reader = MessageDecoder { bytes, fields: ByteReader::new(bytes) };
    let version = reader.byte()?;
    if version != FORMAT_VERSION {
        return Err(DecodeError::Version { version });
    }
    let kind = reader.byte()?;
    let (message_kind, raft_type) = MessageKind::from_code(kind).ok_or(DecodeError::Kind { kind })?;
    let mut message =
        eraftpb::Message { from: reader.fixed_u64()?, to: reader.fixed_u64()?, ..Default::default() };
    message.set_msg_type(raft_type);
    message.term = reader.varint()?;
    if message.from == 0 || message.to == 0 || message.from == message.to {
        return Err(DecodeError::Members { from: message.from, to: message.to });
    }
    require(
        (message.term == 0) == (message_kind == MessageKind::ReadIndex),
        "the term must be 0 in a read request and nonzero otherwise",
    )?;
    decode_body(message_kind, &mut message, &mut reader)?;
    match reader.remaining() {
        0 => Ok((message_kind, message)),
        extra => Err(DecodeError::Trailing { extra }),
    }
}

fn decode_body(
    message_kind: MessageKind,
    message: &mut eraftpb::Message,
    reader: &mut MessageDecoder<'_>,
) -> Result<(), DecodeError> {
    match message_kind {
        MessageKind::Append => decode_append(message, reader)?,
        MessageKind::AppendResponse => {
            message.reject = reader.flag()?;
            message.index = reader.varint()?;
            message.commit = reader.varint()?;
            if message.reject {
                message.reject_hint = reader.varint()?;
                message.log_term = reader.varint()?;
                require(
                    message.reject_hint <= message.index,
                    "the rejection hint exceeds the rejected index",
                )?;
            }
        }
        MessageKind::RequestVote | MessageKind::RequestPreVote => {
            if reader.flag()? {
                message.context = Bytes::from_static(TRANSFER_CONTEXT);
            }
            message.index = reader.varint()?;
            message.log_term = reader.varint()?;
            message.commit = reader.varint()?;
            message.commit_term = reader.varint()?;
            require(
                (message.index == 0) == (message.log_term == 0),
                "the log index and log term must both be 0 or both be nonzero",
            )?;
            require(message.log_term <= message.term, "the log term exceeds the message's term")?;
            require(
                message.commit <= message.index && message.commit_term <= message.log_term,
                "the commit index or term is past the end of the log",
            )?;
        }
        MessageKind::RequestVoteResponse | MessageKind::RequestPreVoteResponse => {
            message.reject = reader.flag()?;
            message.commit = reader.varint()?;
            message.commit_term = reader.varint()?;
        }
        MessageKind::Snapshot => decode_snapshot(message, reader)?,
        MessageKind::Heartbeat | MessageKind::HeartbeatResponse => {
            let has_read_token = reader.flag()?;
            message.commit = reader.varint()?;
            if has_read_token {
                message.context = reader.take(ReadToken::BYTES)?;
            }
        }
        MessageKind::TimeoutNow => {}
        MessageKind::ReadIndex | MessageKind::ReadIndexResponse => {
            message.index = reader.varint()?;
            let token = reader.take(ReadToken::BYTES)?;
            let requester =
                ReadToken::from_bytes(&token).expect("the slice has the length of a read token").member.0;
            let expected = if message_kind == MessageKind::ReadIndex { message.from } else { message.to };
            require(requester == expected, "the read token names a different requester")?;
            require(
                message_kind == MessageKind::ReadIndexResponse || message.index == 0,
                "a read request must have index 0",
            )?;
            message.set_entries(vec![eraftpb::Entry { data: token, ..Default::default() }].into());
        }
    }
    Ok(())
}

fn decode_append(message: &mut eraftpb::Message, reader: &mut MessageDecoder<'_>) -> Result<(), DecodeError> {
    message.index = reader.varint()?;
    message.log_term = reader.varint()?;
    message.commit = reader.varint()?;
    require(
        (message.index == 0) == (message.log_term == 0),
        "the log index and log term must both be 0 or both be nonzero",
    )?;
    require(message.log_term <= message.term, "the log term exceeds the message's term")?;
    let count = reader.varint()?;
    let capacity = usize::try_from(count).unwrap_or(usize::MAX);
    if capacity > reader.remaining() / ENTRY_BYTES_MIN {
        return Err(reader.truncation_error());
    }
    require(message.index + count <= NUMBER_MAX, "the last entry's index is out of range")?;
    let mut entries = Vec::with_capacity(capacity);
    let mut term = message.log_term.max(1);
    for index in message.index + 1..=message.index + count {
        let kind = reader.byte()?;
        let kind = EntryKind::from_code(kind).ok_or(DecodeError::EntryKind { kind })?;
        let entry_term = reader.varint()?;
        require(
            entry_term >= term && entry_term <= message.term,
            "an entry's term is lower than its predecessor's or higher than the message's",
        )?;
        term = entry_term;
        let len = reader.varint()?;
        let valid_len =
            usize::try_from(len).ok().filter(|len| *len <= ENTRY_BYTES_MAX && kind.is_valid_len(*len));
        let data = reader.take(valid_len.ok_or(DecodeError::EntryLength { len })?)?;
        entries.push(raft_entry(kind, term, index, data));
    }
    message.set_entries(entries.into());
    Ok(())
}

fn decode_snapshot(
    message: &mut eraftpb::Message,
    reader: &mut MessageDecoder<'_>,
) -> Result<(), DecodeError> {
    let (index, term) = (reader.varint()?, reader.varint()?);
    require(index > 0 && term > 0, "the snapshot has index 0 or term 0")?;
    require(term <= message.term, "the snapshot's term exceeds the message's term")?;
    let mut lists = [Vec::new(), Vec::new()];
    for list in &mut lists {
        let count = reader.varint()?;
        if count > MEMBERS_MAX as u64 {
            return Err(MembershipError::TooMany.into());
        }
        for _ in 0..count {
            list.push(quorate_ids::MemberId(reader.fixed_u64()?));
        }
    }
    let [voters, learners] = lists;
    let membership = Membership { voters, learners };
    membership.validate()?;
    require(!membership.is_empty(), "the snapshot has no members")?;
    let point =
        SnapshotPoint { index: quorate_ids::LogIndex(index), term: quorate_ids::Term(term), membership };
    message.set_snapshot(point.to_raft());
    Ok(())
}
