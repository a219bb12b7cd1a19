//! The row encodings of the keys model's tables, as specified in `docs/formats/keys-tables.md`.
//!
//! Rows are as short as possible because all of them stay in memory. Revisions are stored as differences,
//! which are never negative: a version's creation and predecessor never come after it.
//!
//! The store verifies the bytes of every row before returning them, so a row that does not parse indicates a
//! bug. Decoding it panics, which stops only this member.

use bytes::Bytes;
use quorate_codec::{ByteReader, put_varint, put_varints, unzigzag, zigzag};
use quorate_ids::Revision;
use quorate_store::{KEY_BYTES_MAX, Tables};

use super::result::{EventKind, KeyMeta};
use crate::encoding::bit;
use crate::keys::tables::{HISTORY_KEYS, KEYS_META};
use crate::scans;

/// The maximum length of a user's key. It leaves space for the revision that precedes the key in
/// `HISTORY_KEYS`.
pub const USER_KEY_BYTES_MAX: usize = KEY_BYTES_MAX - REV_BYTES;
/// Keys up to this length are stored inside their `HISTORY` rows. Longer keys get a row in `HISTORY_KEYS`.
pub(super) const KEY_IN_ROW_BYTES_MAX: usize = 900;
pub(super) const REV_BYTES: usize = 12;
/// The revision of an empty store.
pub const REVISION_FIRST: Revision = Revision(1);

const META_REVISION: &[u8] = b"r";
const META_COMPACTED: &[u8] = b"c";
const META_IMPORTING: &[u8] = b"i";

/// Identifies a change by its revision and its sub-revision, as in etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rev {
    pub main: u64,
    pub sub: u32,
}

impl Rev {
    /// Returns the change's key in `HISTORY`. Keys sort in the order of the changes.
    pub(super) fn key(self) -> [u8; REV_BYTES] {
        let mut key = [0; REV_BYTES];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[8..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    pub(super) fn from_key(key: &[u8]) -> Self {
        let (main, sub) = key.split_at(8);
        Self {
            main: u64::from_be_bytes(main.try_into().expect("a HISTORY key has 12 bytes")),
            sub: u32::from_be_bytes(sub.try_into().expect("a HISTORY key has 12 bytes")),
        }
    }

    /// Returns the smallest `Rev` greater than this one.
    pub(super) fn next(self) -> Self {
        match self.sub.checked_add(1) {
            Some(sub) => Self { main: self.main, sub },
            None => Self { main: self.main + 1, sub: 0 },
        }
    }
}

/// A row of `KEYS`: the current version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyRow {
    pub rev: Rev,
    pub create_revision: u64,
    pub version: u64,
    pub lease: i64,
    pub value_len: u32,
}

impl KeyRow {
    pub(super) fn meta(&self) -> KeyMeta {
        KeyMeta {
            create_revision: Revision(self.create_revision),
            mod_revision: Revision(self.rev.main),
            version: self.version,
            lease: self.lease,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        let len_and_flags =
            u64::from(self.value_len) << 2 | u64::from(self.lease != 0) << 1 | u64::from(self.rev.sub != 0);
        put_varints(out, [self.rev.main, self.rev.main - self.create_revision, self.version, len_and_flags]);
        if self.rev.sub != 0 {
            put_varint(out, u64::from(self.rev.sub));
        }
        if self.lease != 0 {
            put_varint(out, zigzag(self.lease));
        }
    }

    pub(super) fn decode(row: &[u8]) -> Self {
        Self::parse(row).expect("a KEYS row is well formed")
    }

    fn parse(row: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(row);
        let main = reader.varint()?;
        let create_revision = main.checked_sub(reader.varint()?)?;
        let version = reader.varint()?;
        let len_and_flags = reader.varint()?;
        let sub = if len_and_flags & 1 != 0 { u32::try_from(reader.varint()?).ok()? } else { 0 };
        let lease = if len_and_flags & 2 != 0 { unzigzag(reader.varint()?) } else { 0 };
        let value_len = u32::try_from(len_and_flags >> 2).ok()?;
        reader.rest().is_empty().then_some(Self {
            rev: Rev { main, sub },
            create_revision,
            version,
            lease,
            value_len,
        })
    }
}

/// A row of `HISTORY`: one change to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HistoryRow<'a> {
    pub kind: EventKind,
    /// The previous change to the same key, if there was one above the compacted revision.
    pub previous: Option<Rev>,
    /// 0 for a delete, as are `version`, `lease` and `value_len`.
    pub create_revision: u64,
    pub version: u64,
    pub lease: i64,
    pub value_len: u32,
    /// `None` if the key is too long for the row; see [`history_key`].
    pub key: Option<&'a [u8]>,
}

const FLAG_DELETE: u8 = 1;
const FLAG_PREVIOUS: u8 = 2;
const FLAG_PREVIOUS_SUB: u8 = 4;
const FLAG_LEASE: u8 = 8;
const FLAG_LONG_KEY: u8 = 16;

impl<'a> HistoryRow<'a> {
    pub(super) fn for_put(row: &KeyRow, previous: Option<Rev>, key: &'a [u8]) -> Self {
        let KeyRow { create_revision, version, lease, value_len, .. } = *row;
        let key = (key.len() <= KEY_IN_ROW_BYTES_MAX).then_some(key);
        Self { kind: EventKind::Put, previous, create_revision, version, lease, value_len, key }
    }

    pub(super) fn for_delete(previous: Option<Rev>, key: &'a [u8]) -> Self {
        let key = (key.len() <= KEY_IN_ROW_BYTES_MAX).then_some(key);
        let kind = EventKind::Delete;
        Self { kind, previous, create_revision: 0, version: 0, lease: 0, value_len: 0, key }
    }

    pub(super) fn meta(&self, rev: Rev) -> KeyMeta {
        KeyMeta {
            create_revision: Revision(self.create_revision),
            mod_revision: Revision(rev.main),
            version: self.version,
            lease: self.lease,
        }
    }

    pub(super) fn encode(&self, rev: Rev, out: &mut Vec<u8>) {
        out.clear();
        let flags = bit(self.kind == EventKind::Delete, FLAG_DELETE)
            | bit(self.previous.is_some(), FLAG_PREVIOUS)
            | bit(self.previous.is_some_and(|previous| previous.sub != 0), FLAG_PREVIOUS_SUB)
            | bit(self.lease != 0, FLAG_LEASE)
            | bit(self.key.is_none(), FLAG_LONG_KEY);
        out.push(flags);
        if let Some(previous) = self.previous {
            put_varint(out, rev.main - previous.main);
            if previous.sub != 0 {
                put_varint(out, u64::from(previous.sub));
            }
        }
        if self.kind == EventKind::Put {
            put_varints(out, [rev.main - self.create_revision, self.version, u64::from(self.value_len)]);
            if self.lease != 0 {
                put_varint(out, zigzag(self.lease));
            }
        }
        out.extend_from_slice(self.key.unwrap_or_default());
    }

    pub(super) fn decode(rev: Rev, row: &'a [u8]) -> Self {
        Self::parse(rev, row).expect("a HISTORY row is well formed")
    }

    fn parse(rev: Rev, row: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader::new(row);
        let flags = reader.u8()?;
        let mut previous = None;
        if flags & FLAG_PREVIOUS != 0 {
            let main = rev.main.checked_sub(reader.varint()?)?;
            let sub = if flags & FLAG_PREVIOUS_SUB != 0 { u32::try_from(reader.varint()?).ok()? } else { 0 };
            previous = Some(Rev { main, sub });
        }
        let (kind, mut create_revision, mut version, mut lease, mut value_len) =
            (flags & FLAG_DELETE, 0, 0, 0, 0);
        if kind == 0 {
            create_revision = rev.main.checked_sub(reader.varint()?)?;
            version = reader.varint()?;
            value_len = u32::try_from(reader.varint()?).ok()?;
            if flags & FLAG_LEASE != 0 {
                lease = unzigzag(reader.varint()?);
            }
        }
        let kind = if kind == 0 { EventKind::Put } else { EventKind::Delete };
        let key = (flags & FLAG_LONG_KEY == 0).then_some(reader.rest());
        Some(Self { kind, previous, create_revision, version, lease, value_len, key })
    }

    /// Returns the effect of this change on the number of keys. The first imported change to a key can be any
    /// of its changes, not only its creation.
    pub(super) fn keys_added(&self) -> i64 {
        match self.kind {
            EventKind::Put => i64::from(self.version == 1 || self.previous.is_none()),
            EventKind::Delete => -i64::from(self.previous.is_some()),
        }
    }
}

/// Returns the `HISTORY_KEYS` key that stores a long user key.
pub(super) fn long_key(rev: Rev, key: &[u8]) -> Vec<u8> {
    [&rev.key(), key].concat()
}

/// Returns the user key of a change, from its row or from `HISTORY_KEYS`.
pub(super) fn history_key(tables: &Tables, rev: Rev, row: &HistoryRow<'_>) -> Bytes {
    if let Some(key) = row.key {
        return Bytes::copy_from_slice(key);
    }
    let (from, to) = (rev.key(), rev.next().key());
    scans::first(tables, HISTORY_KEYS, (&from, Some(&to)), |key, _| Bytes::copy_from_slice(&key[REV_BYTES..]))
        .expect("a long key has a row in HISTORY_KEYS")
}

/// Encodes a row that refers to a change: a tombstone in `GRAVEYARD`, or the last imported change in
/// `KEYS_META`.
pub(super) fn write_rev(rev: Rev, out: &mut Vec<u8>) {
    out.clear();
    put_varints(out, [rev.main, u64::from(rev.sub)]);
}

pub(super) fn read_rev(row: &[u8]) -> Rev {
    let mut reader = ByteReader::new(row);
    let rev = reader.varint().zip(reader.varint().and_then(|sub| u32::try_from(sub).ok()));
    let (main, sub) = rev.expect("a row that refers to a change is well formed");
    Rev { main, sub }
}

fn read_revision(tables: &Tables, key: &[u8]) -> Option<Revision> {
    let entry = tables.get(KEYS_META, key)?;
    Some(Revision(ByteReader::new(entry.row).varint().expect("a KEYS_META row is well formed")))
}

fn write_revision(tables: &mut Tables, key: &[u8], revision: Revision, scratch: &mut Vec<u8>) {
    scratch.clear();
    put_varint(scratch, revision.0);
    tables.put(KEYS_META, key, scratch, None);
}

/// Returns the latest revision that readers may see.
#[must_use]
pub fn current_revision(tables: &Tables) -> Revision {
    read_revision(tables, META_REVISION).unwrap_or(REVISION_FIRST)
}

/// Returns the revision of the last compaction, or 0 if there was none. Reads below it are rejected.
#[must_use]
pub fn compacted_revision(tables: &Tables) -> Revision {
    read_revision(tables, META_COMPACTED).unwrap_or(Revision::ZERO)
}

/// Skips `amount` revisions in a restored backup, and marks all earlier ones as compacted.
pub(crate) fn bump_revision(tables: &mut Tables, amount: u64) {
    let (revision, mut scratch) = (Revision(current_revision(tables).0 + amount), Vec::new());
    set_current_revision(tables, revision, &mut scratch);
    set_compacted_revision(tables, revision, &mut scratch);
}

pub(super) fn set_current_revision(tables: &mut Tables, revision: Revision, scratch: &mut Vec<u8>) {
    write_revision(tables, META_REVISION, revision, scratch);
}

pub(super) fn set_compacted_revision(tables: &mut Tables, revision: Revision, scratch: &mut Vec<u8>) {
    write_revision(tables, META_COMPACTED, revision, scratch);
}

/// Returns the last imported change, if an import is in progress.
pub(super) fn last_imported_change(tables: &Tables) -> Option<Rev> {
    tables.get(KEYS_META, META_IMPORTING).map(|entry| read_rev(entry.row))
}

pub(super) fn set_last_imported_change(tables: &mut Tables, last: Option<Rev>, scratch: &mut Vec<u8>) {
    match last {
        Some(last) => {
            write_rev(last, scratch);
            tables.put(KEYS_META, META_IMPORTING, scratch, None);
        }
        None => {
            tables.remove(KEYS_META, META_IMPORTING);
        }
    }
}

/// The error for a record body that is not in this model's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a record of {len} bytes does not contain a key and a value; it belongs to another table")]
pub struct BodyShapeError {
    pub len: usize,
}

/// Splits a record's body into key and value without copying.
pub fn split_key_and_value(body: &Bytes) -> Result<(Bytes, Bytes), BodyShapeError> {
    let mut reader = ByteReader::new(body);
    let error = BodyShapeError { len: body.len() };
    let key_len = reader.varint().and_then(|len| usize::try_from(len).ok()).ok_or(error)?;
    let start = body.len() - reader.rest().len();
    if key_len > reader.rest().len() {
        return Err(error);
    }
    Ok((body.slice(start..start + key_len), body.slice(start + key_len..)))
}
