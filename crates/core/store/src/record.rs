//! The record format: a body with its owners and the stamp of the command that wrote it.
//! `docs/formats/store.md` describes the layout.
//!
//! The header has its own checksum, seeded with the segment's salt and the record's offset, so a record read
//! from the wrong location fails verification. The body has a separate checksum. If only the body is corrupt,
//! the owners and stamp remain trustworthy, and the header identifies the correct replacement.

use bytes::Bytes;
use quorate_codec::ByteReader;
use quorate_ids::LogIndex;

use crate::{BODY_BYTES_MAX, BodyLocation, KEY_BYTES_MAX, RecordOwners, RecordStamp, TableId};

pub(crate) const RECORD_HEADER_BYTES: usize = 36;
const KIND_ONE_OWNER: u8 = 0xa1;
const KIND_TWO_OWNERS: u8 = 0xa2;

/// Returns the amount that a record contributes to a segment's live and total weight. It excludes the keys,
/// so that it can be computed from the location alone.
pub(crate) fn weight(at: BodyLocation) -> u64 {
    RECORD_HEADER_BYTES as u64 + u64::from(at.len)
}

pub(crate) fn record_bytes(owners: &RecordOwners<'_>, body_len: usize) -> usize {
    RECORD_HEADER_BYTES + owners.first.1.len() + owners.second.map_or(0, |(_, key)| key.len()) + body_len
}

/// Encodes the record's head, which consists of the header and the keys.
pub(crate) fn encode_head(
    out: &mut Vec<u8>,
    salt_and_offset: (u32, u32),
    stamp: RecordStamp,
    owners: &RecordOwners<'_>,
    body_len: usize,
    body_crc: u32,
) {
    let (salt, offset) = salt_and_offset;
    let (second_table, second_key) = owners.second.map_or((0, &b""[..]), |(table, key)| (table.0, key));
    let kind = if owners.second.is_some() { KIND_TWO_OWNERS } else { KIND_ONE_OWNER };
    out.clear();
    out.extend_from_slice(&[kind, owners.first.0.0, second_table, 0]);
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&body_crc.to_le_bytes());
    out.extend_from_slice(
        &u32::try_from(body_len).expect("the length is at most BODY_BYTES_MAX").to_le_bytes(),
    );
    out.extend_from_slice(&stamp.index.0.to_le_bytes());
    out.extend_from_slice(&stamp.ordinal.to_le_bytes());
    out.extend_from_slice(&(owners.first.1.len() as u32).to_le_bytes());
    out.extend_from_slice(&(second_key.len() as u32).to_le_bytes());
    assert_eq!(out.len(), RECORD_HEADER_BYTES);
    out.extend_from_slice(owners.first.1);
    out.extend_from_slice(second_key);
    let crc = head_crc(salt, offset, out);
    out[4..8].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the checksum of the salt, the offset and the head, excluding the checksum field.
fn head_crc(salt: u32, offset: u32, head: &[u8]) -> u32 {
    let mut first = [0u8; 12];
    first[..4].copy_from_slice(&salt.to_le_bytes());
    first[4..8].copy_from_slice(&offset.to_le_bytes());
    first[8..].copy_from_slice(&head[..4]);
    crc32c::crc32c_append(crc32c::crc32c(&first), &head[8..])
}

/// The lengths in a header. They are within their limits, but the checksum has not been verified yet.
pub(crate) struct RecordLengths {
    pub(crate) head: usize,
    pub(crate) body: usize,
}

/// Reads the lengths from a header. Returns `None` if the bytes cannot be a valid header.
pub(crate) fn lengths(header: &[u8]) -> Option<RecordLengths> {
    let mut fields = ByteReader::new(header);
    let kind = fields.u8()?;
    fields.take(11)?;
    let body = fields.u32()? as usize;
    fields.take(12)?;
    let (first, second) = (fields.u32()? as usize, fields.u32()? as usize);
    let owners_are_valid = kind == KIND_TWO_OWNERS || (kind == KIND_ONE_OWNER && second == 0);
    let within_limits = body <= BODY_BYTES_MAX && first <= KEY_BYTES_MAX && second <= KEY_BYTES_MAX;
    (owners_are_valid && within_limits)
        .then_some(RecordLengths { head: RECORD_HEADER_BYTES + first + second, body })
}

/// A verified record header with its keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordHead<'a> {
    pub(crate) owners: RecordOwners<'a>,
    pub(crate) stamp: RecordStamp,
    pub(crate) body_len: u32,
    pub(crate) body_crc: u32,
}

/// Decodes and verifies `head`, which must be exactly the header and keys of the record at `offset` in the
/// segment with `salt`.
pub(crate) fn decode_head(head: &[u8], salt: u32, offset: u32) -> Option<RecordHead<'_>> {
    let lengths = lengths(head)?;
    if head.len() != lengths.head || head[3] != 0 {
        return None;
    }
    let mut fields = ByteReader::new(head);
    let kind = fields.u8()?;
    let (first_table, second_table) = (TableId(fields.u8()?), TableId(fields.u8()?));
    fields.u8()?;
    if fields.u32()? != head_crc(salt, offset, head) {
        return None;
    }
    let (body_crc, body_len) = (fields.u32()?, fields.u32()?);
    let stamp = RecordStamp { index: LogIndex(fields.u64()?), ordinal: fields.u32()? };
    let (first_len, second_len) = (fields.u32()? as usize, fields.u32()? as usize);
    let first = (first_table, fields.take(first_len)?);
    let second_key = fields.take(second_len)?;
    let second = (kind == KIND_TWO_OWNERS).then_some((second_table, second_key));
    Some(RecordHead { owners: RecordOwners { first, second }, stamp, body_len, body_crc })
}

impl RecordHead<'_> {
    /// Returns whether `body` has the recorded length and checksum.
    pub(crate) fn matches_body(&self, body: &[u8]) -> bool {
        let checksum_matches =
            crate::mutants::planted!(SkipBodyCheck) || crc32c::crc32c(body) == self.body_crc;
        body.len() == self.body_len as usize && checksum_matches
    }
}

/// A record sent to a peer whose own copy is corrupt. See [`crate::Store::fetch_record`] and
/// [`crate::Store::repair`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedRecord {
    pub stamp: RecordStamp,
    pub first: (TableId, Vec<u8>),
    pub second: Option<(TableId, Vec<u8>)>,
    /// The row of the requested owner, which must be identical on both members.
    pub row: Vec<u8>,
    pub body: Bytes,
}

impl FetchedRecord {
    pub(crate) fn owners(&self) -> RecordOwners<'_> {
        RecordOwners {
            first: (self.first.0, &self.first.1),
            second: self.second.as_ref().map(|(table, key)| (*table, key.as_slice())),
        }
    }
}
