//! Mending a leaf: peers have other leaves, but the same rows.
//!
//! A peer is asked for the rows from the leaf's first key to its last one. Those that are pending here are left out; the
//! others must be as many, with the same hash, as the directory says of what counts in the leaf. Then they are the leaf's
//! rows, whatever the peer's leaves look like. A peer that is ahead or behind in this range is found out by that, too.
//!
//! Where bodies lie is this member's own knowledge, and was in the damaged leaf alone. Such rows say that their body is
//! lost ([`LOST_SEGMENT`]): whoever reads one is told that it is damaged, and it is mended as any other record.

use std::ops::ControlFlow;

use quorate_codec::{ByteReader, put_varint};

use super::fold::leaves_of;
use super::leaf::KeyValue;
use super::{DIRECTORY, LOST_SEGMENT, PAGED_KEY_BYTES_MAX, directory_of};
use crate::fields::put_bytes;
use crate::hash::row_hash;
use crate::mend::MendError;
use crate::record::FetchedRecord;
use crate::rows::encode_value;
use crate::{BodyError, Location, ROW_BYTES_MAX, Stamp, Store, TableId, Tables};

/// A key that no row of a directory has: it names the rows of a range, when they are asked for.
const RANGE: u8 = 2;
/// A peer that has more than this in the range does not have the same rows.
const ANSWER_BYTES_MAX: usize = 1 << 20;

fn question(first: &[u8], last: &[u8]) -> Vec<u8> {
    let mut key = vec![RANGE];
    put_bytes(&mut key, first);
    put_bytes(&mut key, last);
    key
}

fn read_question(table: TableId, key: &[u8]) -> Option<(TableId, &[u8], &[u8])> {
    let mut fields = ByteReader::new(key.strip_prefix(&[RANGE])?);
    let (first, last) = (fields.bytes()?, fields.bytes()?);
    let known = table.0 & DIRECTORY != 0 && fields.rest().is_empty() && last.len() <= PAGED_KEY_BYTES_MAX;
    known.then_some((TableId(table.0 & !DIRECTORY), first, last))
}

/// Is a peer to be asked for the rows of a range, and not for a record?
pub(crate) fn is_question(table: TableId, key: &[u8]) -> bool {
    read_question(table, key).is_some()
}

/// Rows as they go to a peer: of a body its length.
fn put_row(out: &mut Vec<u8>, key: &[u8], row: &[u8], body: Option<Location>) {
    put_bytes(out, key);
    put_bytes(out, row);
    match body {
        None => out.push(0),
        Some(at) => {
            out.push(1);
            put_varint(out, u64::from(at.len));
        }
    }
}

/// Rows of a peer, with places for their bodies where none lies.
fn read_rows(bytes: &[u8]) -> Option<Vec<KeyValue>> {
    let mut fields = ByteReader::new(bytes);
    let mut rows: Vec<KeyValue> = Vec::new();
    while !fields.rest().is_empty() {
        let (key, row) = (fields.bytes()?, fields.bytes()?);
        let body = match fields.u8()? {
            0 => None,
            1 => Some(fields.varint_u32()?),
            _ => return None,
        };
        let ascends = rows.last().is_none_or(|(last, _)| **last < *key);
        if !ascends || key.len() > PAGED_KEY_BYTES_MAX || row.len() > ROW_BYTES_MAX {
            return None;
        }
        // Different for different rows: it is what a lost body is known by.
        let offset = row_hash(key, b"") as u32;
        let body = body.map(|len| Location { segment: LOST_SEGMENT, offset, len });
        let mut value = Vec::new();
        encode_value(&mut value, body, row);
        rows.push((key.to_vec(), value));
    }
    Some(rows)
}

impl Store {
    /// The rows that a peer has lost with a leaf; `None` where there are too many for one.
    pub(crate) fn rows_for_peer(
        &self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<FetchedRecord>, BodyError> {
        let Some((base, first, last)) = read_question(table, key) else { return Ok(None) };
        let end = [last, &[0]].concat();
        let body = self.ask(|tables, loaded| {
            let (mut body, mut is_small) = (Vec::new(), true);
            tables.walk_in(base, (first, Some(&end)), false, loaded, &mut |key, entry| {
                put_row(&mut body, key, entry.row, entry.body);
                is_small = body.len() <= ANSWER_BYTES_MAX;
                if is_small { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            Ok(is_small.then_some(body))
        })?;
        Ok(body.map(|body| FetchedRecord {
            stamp: Stamp::default(),
            first: (table, key.to_vec()),
            second: None,
            row: Vec::new(),
            body: body.into(),
        }))
    }

    /// Puts a peer's rows in the place of a leaf that can't be read. Where it was, `None` if it is not needed any more.
    pub(crate) fn mend_leaf(
        &self,
        table: TableId,
        key: &[u8],
        at: Location,
        good: &FetchedRecord,
    ) -> Result<Option<Location>, MendError> {
        let Some((base, first, last)) = read_question(table, key) else { return Err(MendError::OtherOwner) };
        let rows = read_rows(&good.body).ok_or(MendError::OtherVersion)?;
        let mut tables = self.write();
        let Some(inward) = tables.place(at) else { return Ok(None) };
        if !tables.is_paged(base) {
            return Ok(None);
        }
        let spot = tables.leaf_of(base, first).filter(|spot| spot.at == inward && spot.last == last);
        let Some(spot) = spot else { return Ok(None) };
        tables.replace_damaged(base, &spot, rows)?;
        self.suspects().unmended.remove(&inward.segment);
        Ok(Some(at))
    }
}

impl Tables {
    /// How a peer is asked for the rows of the leaf that a directory's row `key` names; any other key stays as it is.
    pub(crate) fn asked_for(&self, table: TableId, key: &[u8]) -> Vec<u8> {
        let spot = self.spot_of(table, key);
        spot.map_or_else(|| key.to_vec(), |(_, spot)| question(&spot.first, &spot.last))
    }

    fn replace_damaged(
        &mut self,
        table: TableId,
        spot: &super::Spot,
        mut rows: Vec<KeyValue>,
    ) -> Result<(), MendError> {
        let end = [&spot.last[..], &[0]].concat();
        rows.retain(|(key, _)| !self.is_pending(table, key));
        let superseded = self.superseded_in(table, &spot.first, Some(&end));
        let directory = &self.rows[&directory_of(table)];
        let hidden = superseded.iter().fold(0u128, |sum, key| {
            let (_, row) = directory.get(&super::superseded_key(key)).expect("just seen");
            sum.wrapping_add(super::superseded_hash(row).expect("checked at the open, or written here"))
        });
        let hash = rows
            .iter()
            .fold(0u128, |sum, (key, value)| sum.wrapping_add(row_hash(key, crate::rows::known(value).1)));
        let counts = rows.len() + superseded.len() == spot.rows as usize;
        if !counts || hash != spot.hash.wrapping_sub(hidden) {
            return Err(MendError::OtherVersion);
        }
        let before = (self.len(table), self.hash(table));
        self.replace_leaves(table, std::slice::from_ref(spot), &leaves_of(rows, false));
        superseded.iter().for_each(|key| self.set_superseded(table, key, None));
        self.paged.get_mut(&table).expect("a paged table").absent.clear();
        assert_eq!(before, (self.len(table), self.hash(table)), "mending changes neither rows nor hash");
        Ok(())
    }
}
