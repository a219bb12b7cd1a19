//! Repairs a corrupt leaf. Peers have the same rows, but in different leaves.
//!
//! The member requests the rows from the leaf's first key to its last. After removing those that are pending
//! locally, the rest must match the count and hash that the directory records for the leaf's live rows. If
//! so, they are the leaf's rows, however the peer's leaves are laid out. The same check detects a peer that
//! is ahead or behind in this range.
//!
//! Body locations are local to each member and were recorded only in the corrupt leaf. The repaired rows
//! therefore mark their bodies as lost ([`LOST_SEGMENT`]). Reading such a body reports corruption, and it is
//! then repaired like any other record.

use std::ops::ControlFlow;

use quorate_codec::{ByteReader, put_varint};

use super::fold::build_leaves;
use super::leaf::LeafRow;
use super::{LEAF_DIRECTORY_BIT, LOST_SEGMENT, PAGED_KEY_BYTES_MAX, directory_of};
use crate::fields::put_bytes;
use crate::hash::row_hash;
use crate::record::FetchedRecord;
use crate::repair::RepairError;
use crate::rows::encode_value;
use crate::{BodyError, BodyLocation, ROW_BYTES_MAX, RecordStamp, Store, TableId, Tables};

/// The key prefix of a request for a range of rows. No directory row uses it.
const RANGE_REQUEST_PREFIX: u8 = 2;
/// The limit on the size of a response. A peer with more data in the range cannot have the same rows.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

fn encode_range_request(first: &[u8], last: &[u8]) -> Vec<u8> {
    let mut key = vec![RANGE_REQUEST_PREFIX];
    put_bytes(&mut key, first);
    put_bytes(&mut key, last);
    key
}

fn decode_range_request(table: TableId, key: &[u8]) -> Option<(TableId, &[u8], &[u8])> {
    let mut fields = ByteReader::new(key.strip_prefix(&[RANGE_REQUEST_PREFIX])?);
    let (first, last) = (fields.bytes()?, fields.bytes()?);
    let is_valid =
        table.0 & LEAF_DIRECTORY_BIT != 0 && fields.rest().is_empty() && last.len() <= PAGED_KEY_BYTES_MAX;
    is_valid.then_some((TableId(table.0 & !LEAF_DIRECTORY_BIT), first, last))
}

/// Returns whether `table` and `key` request a range of rows rather than a single record.
pub(crate) fn is_range_request(table: TableId, key: &[u8]) -> bool {
    decode_range_request(table, key).is_some()
}

/// Encodes a row for a peer. Of the body, only the length is sent.
fn put_row(out: &mut Vec<u8>, key: &[u8], row: &[u8], body: Option<BodyLocation>) {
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

/// Decodes a peer's rows, and gives their bodies placeholder locations.
fn read_rows(bytes: &[u8]) -> Option<Vec<LeafRow>> {
    let mut fields = ByteReader::new(bytes);
    let mut rows: Vec<LeafRow> = Vec::new();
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
        // The offset identifies a lost body, so it must differ between rows.
        let offset = row_hash(key, b"") as u32;
        let body = body.map(|len| BodyLocation { segment: LOST_SEGMENT, offset, len });
        let mut value = Vec::new();
        encode_value(&mut value, body, row);
        rows.push((key.to_vec(), value));
    }
    Some(rows)
}

impl Store {
    /// Returns the rows that a peer lost with a corrupt leaf, or `None` if the range holds too many for one
    /// leaf.
    pub(crate) fn rows_for_peer(
        &self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<FetchedRecord>, BodyError> {
        let Some((base, first, last)) = decode_range_request(table, key) else { return Ok(None) };
        let end = [last, &[0]].concat();
        let body = self.query_blocking(|tables, loaded| {
            let (mut body, mut within_limit) = (Vec::new(), true);
            tables.walk_with(base, (first, Some(&end)), false, loaded, &mut |key, entry| {
                put_row(&mut body, key, entry.row, entry.body);
                within_limit = body.len() <= RESPONSE_BYTES_MAX;
                if within_limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            Ok(within_limit.then_some(body))
        })?;
        Ok(body.map(|body| FetchedRecord {
            stamp: RecordStamp::default(),
            first: (table, key.to_vec()),
            second: None,
            row: Vec::new(),
            body: body.into(),
        }))
    }

    /// Replaces an unreadable leaf with a peer's rows. Returns the leaf's old location, or `None` if it is no
    /// longer needed.
    pub(crate) fn repair_leaf(
        &self,
        table: TableId,
        key: &[u8],
        at: BodyLocation,
        copy: &FetchedRecord,
    ) -> Result<Option<BodyLocation>, RepairError> {
        let Some((base, first, last)) = decode_range_request(table, key) else {
            return Err(RepairError::WrongOwner);
        };
        let rows = read_rows(&copy.body).ok_or(RepairError::WrongVersion)?;
        let mut tables = self.write();
        let Some(internal) = tables.resolve_location(at) else { return Ok(None) };
        if !tables.is_paged(base) {
            return Ok(None);
        }
        let leaf_ref = tables
            .leaf_containing(base, first)
            .filter(|leaf_ref| leaf_ref.at == internal && leaf_ref.last == last);
        let Some(leaf_ref) = leaf_ref else { return Ok(None) };
        tables.replace_corrupt_leaf(base, &leaf_ref, rows)?;
        self.corrupt_files().awaiting_repair.remove(&internal.segment);
        Ok(Some(at))
    }
}

impl Tables {
    /// Returns the key with which to request a record from a peer: a range request if `key` is a leaf's
    /// directory row, and otherwise `key` itself.
    pub(crate) fn repair_request_key(&self, table: TableId, key: &[u8]) -> Vec<u8> {
        let leaf_ref = self.leaf_ref_for_row(table, key);
        leaf_ref.map_or_else(
            || key.to_vec(),
            |(_, leaf_ref)| encode_range_request(&leaf_ref.first, &leaf_ref.last),
        )
    }

    fn replace_corrupt_leaf(
        &mut self,
        table: TableId,
        leaf_ref: &super::LeafRef,
        mut rows: Vec<LeafRow>,
    ) -> Result<(), RepairError> {
        let end = [&leaf_ref.last[..], &[0]].concat();
        rows.retain(|(key, _)| !self.is_pending(table, key));
        let superseded = self.superseded_in(table, &leaf_ref.first, Some(&end));
        let directory = &self.rows[&directory_of(table)];
        let superseded_sum = superseded.iter().fold(0u128, |sum, key| {
            let (_, row) = directory.get(&super::superseded_key(key)).expect("the marker was just listed");
            sum.wrapping_add(super::superseded_hash(row).expect("a superseded marker holds a hash"))
        });
        let hash = rows.iter().fold(0u128, |sum, (key, value)| {
            sum.wrapping_add(row_hash(key, crate::rows::decode_trusted_value(value).1))
        });
        let count_matches = rows.len() + superseded.len() == leaf_ref.rows as usize;
        if !count_matches || hash != leaf_ref.hash.wrapping_sub(superseded_sum) {
            return Err(RepairError::WrongVersion);
        }
        let before = (self.len(table), self.hash(table));
        self.replace_leaves(table, std::slice::from_ref(leaf_ref), &build_leaves(rows, false));
        superseded.iter().for_each(|key| self.set_superseded(table, key, None));
        self.paged.get_mut(&table).expect("the table is paged").absent.clear();
        assert_eq!(
            before,
            (self.len(table), self.hash(table)),
            "repairing a leaf must not change the table's row count or hash"
        );
        Ok(())
    }
}
