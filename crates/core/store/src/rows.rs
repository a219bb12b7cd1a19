//! The rows of one table, as an ordered map from key to *value*. A value is the location of the body, if any,
//! followed by the row's bytes. Run files store values in the same encoding.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_codec::{ByteReader, put_varint};

use crate::hash::row_hash;
use crate::ordered::{IndexBuilder, OrderedIndex};
use crate::{BodyLocation, ROW_BYTES_MAX, TableId};

const NO_BODY: u8 = 0;
const WITH_BODY: u8 = 1;
/// The maximum size of the prefix before a row: a flags byte and three varints.
pub(crate) const PREFIX_BYTES_MAX: usize = 1 + 3 * 5;

/// Encodes a value, replacing the contents of `out`. `body` must be an internal location, with the file's own
/// segment number.
pub(crate) fn encode_value(out: &mut Vec<u8>, body: Option<BodyLocation>, row: &[u8]) {
    out.clear();
    match body {
        None => out.push(NO_BODY),
        Some(at) => {
            out.push(WITH_BODY);
            put_varint(out, u64::from(at.segment));
            put_varint(out, u64::from(at.offset));
            put_varint(out, u64::from(at.len));
        }
    }
    out.extend_from_slice(row);
}

/// Decodes a value into its body location and row. Returns `None` if it is malformed.
pub(crate) fn decode_value(value: &[u8]) -> Option<(Option<BodyLocation>, &[u8])> {
    let mut fields = ByteReader::new(value);
    let body = match fields.u8()? {
        NO_BODY => None,
        WITH_BODY => Some(BodyLocation {
            segment: fields.varint_u32()?,
            offset: fields.varint_u32()?,
            len: fields.varint_u32()?,
        }),
        _ => return None,
    };
    (fields.rest().len() <= ROW_BYTES_MAX).then_some((body, fields.rest()))
}

/// Decodes an in-memory value, which was either written by [`encode_value`] or validated when it was read.
pub(crate) fn decode_trusted_value(value: &[u8]) -> (Option<BodyLocation>, &[u8]) {
    decode_value(value).expect("a value in memory is well formed")
}

type RowVisitor<'a> = dyn FnMut(&[u8], Option<BodyLocation>, &[u8]) -> ControlFlow<()> + 'a;

/// The in-memory rows of one table.
#[derive(Default)]
pub(crate) struct TableRows {
    index: OrderedIndex,
    /// The sum of [`logical_bytes`] over all rows.
    row_bytes: u64,
}

/// Returns the size of a key and its row. It excludes the body's location, which differs between members.
fn logical_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + decode_value(value).map_or(0, |(_, row)| row.len())) as u64
}

impl TableRows {
    pub(crate) fn row_bytes(&self) -> u64 {
        self.row_bytes
    }

    pub(crate) fn len(&self) -> u64 {
        self.index.len() as u64
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.index.memory_bytes()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<(Option<BodyLocation>, &[u8])> {
        self.index.get(key).map(decode_trusted_value)
    }

    /// Sets the value of `key`. If there was a previous value, stores it in `old` and returns true.
    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8], old: &mut Vec<u8>) -> bool {
        let replaced = self.index.insert(key, value, old);
        self.row_bytes += logical_bytes(key, value);
        if replaced {
            self.row_bytes -= logical_bytes(key, old);
        }
        replaced
    }

    /// Removes `key` and stores its value in `old`. Returns false if the key did not exist.
    pub(crate) fn remove(&mut self, key: &[u8], old: &mut Vec<u8>) -> bool {
        let removed = self.index.remove(key, old);
        if removed {
            self.row_bytes -= logical_bytes(key, old);
        }
        removed
    }

    /// Returns the key at the zero-based `position` in key order, with its value.
    pub(crate) fn nth(&self, position: u64) -> Option<(Vec<u8>, Option<BodyLocation>, &[u8])> {
        let (key, value) = self.index.nth(usize::try_from(position).ok()?)?;
        let (body, row) = decode_trusted_value(value);
        Some((key, body, row))
    }

    pub(crate) fn count(&self, from: &[u8], to: Option<&[u8]>) -> u64 {
        self.index.count(from, to) as u64
    }

    pub(crate) fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) {
        self.index.scan(from, to, &mut |key, value| {
            let (body, row) = decode_trusted_value(value);
            visit(key, body, row)
        });
    }

    pub(crate) fn scan_reverse(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) {
        self.index.scan_reverse(from, to, &mut |key, value| {
            let (body, row) = decode_trusted_value(value);
            visit(key, body, row)
        });
    }
}

/// The maximum number of rows that background work visits per acquisition of the tables' lock.
pub(crate) const ROWS_PER_LOCK: usize = 256;

/// Visits up to [`ROWS_PER_LOCK`] rows as one step of a pass over all tables, and advances `table` and
/// `from`. Returns true when the pass is complete.
pub(crate) fn scan_next_slice(
    tables: &BTreeMap<TableId, TableRows>,
    table: &mut TableId,
    from: &mut Vec<u8>,
    visit: &mut impl FnMut(TableId, &[u8], Option<BodyLocation>, &[u8]),
) -> bool {
    let Some((&current, rows)) = tables.range(*table..).next() else { return true };
    if current != *table {
        *table = current;
        from.clear();
    }
    let mut remaining = ROWS_PER_LOCK;
    let mut next = None;
    rows.scan(from, None, &mut |key, body, row| {
        if remaining == 0 {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        remaining -= 1;
        visit(current, key, body, row);
        ControlFlow::Continue(())
    });
    match (next, current.0.checked_add(1)) {
        (Some(key), _) => *from = key,
        (None, Some(after)) => {
            *table = TableId(after);
            from.clear();
        }
        (None, None) => return true,
    }
    false
}

/// Bulk-loads the rows of a table from keys in ascending order.
#[derive(Default)]
pub(crate) struct TableRowsBuilder {
    index: IndexBuilder,
    hash: u128,
    row_bytes: u64,
}

impl TableRowsBuilder {
    /// Adds a row. Returns `None` if `key` is not strictly greater than the previous key, or if `value` is
    /// malformed.
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let (_, row) = decode_value(value)?;
        self.hash = self.hash.wrapping_add(row_hash(key, row));
        self.row_bytes += logical_bytes(key, value);
        self.index.push(key, value).ok()
    }

    /// Returns the rows and their hash.
    pub(crate) fn finish(self) -> (TableRows, u128) {
        (TableRows { index: self.index.finish(), row_bytes: self.row_bytes }, self.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_bytes_ignore_locations_and_are_equal_after_loading() {
        let value = |offset, row: &[u8]| {
            let mut value = Vec::new();
            encode_value(&mut value, Some(BodyLocation { segment: 1, offset, len: 9 }), row);
            value
        };
        let (mut rows, mut old) = (TableRows::default(), Vec::new());
        rows.insert(b"key", &value(1, b"first"), &mut old);
        rows.insert(b"other", &value(2, b"x"), &mut old);
        rows.insert(b"key", &value(1 << 30, b"2nd"), &mut old);
        assert!(rows.remove(b"other", &mut old) && !rows.remove(b"other", &mut old));
        let mut builder = TableRowsBuilder::default();
        builder.push(b"key", &value(3, b"2nd")).expect("the value is well formed");
        assert_eq!([rows.row_bytes(), builder.finish().0.row_bytes()], [6, 6]);
    }
}
