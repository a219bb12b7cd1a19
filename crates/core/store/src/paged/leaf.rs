//! A leaf of a paged table: rows in key order, stored as the body of one record. `docs/formats/store.md`
//! describes the layout.
//!
//! Every [`Leaf`] is validated on construction: it has at least one row, its keys ascend, and all values are
//! well formed.

use bytes::Bytes;
use quorate_codec::{ByteReader, put_varint};

use super::PAGED_KEY_BYTES_MAX;
use crate::hash::row_hash;
use crate::rows::decode_value;

/// A leaf is closed once its rows reach this size.
pub(crate) const LEAF_BYTES: usize = 8 * 1024;
const HEADER_BYTES: usize = 4;

/// A key and its encoded value, which consists of the body location, if any, and the row.
pub(crate) type LeafRow = (Vec<u8>, Vec<u8>);

/// Returns an upper bound on the size of a row in a leaf.
pub(crate) fn row_bytes(row: &LeafRow) -> usize {
    2 + 2 + row.0.len() + row.1.len()
}

/// Encodes a leaf from `rows`, which must be in strictly ascending order.
pub(crate) fn encode(rows: &[LeafRow]) -> Vec<u8> {
    let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
        panic!("a leaf must have at least one row")
    };
    let shared = first.0.iter().zip(&last.0).take_while(|(a, b)| a == b).count();
    let mut out = Vec::with_capacity(LEAF_BYTES + LEAF_BYTES / 4);
    out.extend_from_slice(
        &u16::try_from(rows.len()).expect("a leaf has fewer than 65,536 rows").to_le_bytes(),
    );
    out.extend_from_slice(&u16::try_from(shared).expect("a key is shorter than 64 KiB").to_le_bytes());
    out.extend_from_slice(&first.0[..shared]);
    let offsets = out.len();
    out.resize(offsets + 2 * rows.len(), 0);
    let start = out.len();
    for (at, (key, value)) in rows.iter().enumerate() {
        let offset = u16::try_from(out.len() - start).expect("a leaf is smaller than 64 KiB");
        out[offsets + 2 * at..offsets + 2 * at + 2].copy_from_slice(&offset.to_le_bytes());
        put_varint(&mut out, (key.len() - shared) as u64);
        out.extend_from_slice(&key[shared..]);
        out.extend_from_slice(value);
    }
    out
}

/// A validated, immutable leaf of a paged table.
pub(crate) struct Leaf {
    bytes: Bytes,
    rows: usize,
    prefix_len: usize,
    hash: u128,
}

impl Leaf {
    /// Validates and wraps an encoded leaf. Returns `None` if it is malformed.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let mut fields = ByteReader::new(&bytes);
        let (rows, prefix_len) = (usize::from(fields.u16()?), usize::from(fields.u16()?));
        fields.take(prefix_len)?;
        fields.take(2 * rows)?;
        let mut leaf = Self { rows, prefix_len, hash: 0, bytes: bytes.clone() };
        if rows == 0 || leaf.offset(0) != 0 {
            return None;
        }
        let (mut key, mut before) = (Vec::new(), Vec::new());
        for at in 0..rows {
            let (suffix, value) = leaf.try_entry(at)?;
            let (_, row) = decode_value(value)?;
            key.clear();
            key.extend_from_slice(leaf.prefix());
            key.extend_from_slice(suffix);
            if key.len() > PAGED_KEY_BYTES_MAX || (at > 0 && before >= key) {
                return None;
            }
            leaf.hash = leaf.hash.wrapping_add(row_hash(&key, row));
            std::mem::swap(&mut key, &mut before);
        }
        Some(leaf)
    }

    /// Returns the number of rows.
    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the sum of the row hashes.
    pub(crate) fn hash(&self) -> u128 {
        self.hash
    }

    /// Returns the encoded leaf, which is the body of its record.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of::<Self>() + 64
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[HEADER_BYTES..HEADER_BYTES + self.prefix_len]
    }

    fn offset(&self, at: usize) -> usize {
        let position = HEADER_BYTES + self.prefix_len + 2 * at;
        usize::from(u16::from_le_bytes([self.bytes[position], self.bytes[position + 1]]))
    }

    /// Returns the byte range of entry `at`, without validating it.
    fn span(&self, at: usize) -> (usize, usize) {
        let start = HEADER_BYTES + self.prefix_len + 2 * self.rows;
        let end = if at + 1 < self.rows { start + self.offset(at + 1) } else { self.bytes.len() };
        (start + self.offset(at), end)
    }

    fn try_entry(&self, at: usize) -> Option<(&[u8], &[u8])> {
        let (from, to) = self.span(at);
        let mut fields = ByteReader::new(self.bytes.get(from..to)?);
        let suffix_len = fields.varint_u32()? as usize;
        let suffix = fields.take(suffix_len)?;
        Some((suffix, fields.rest()))
    }

    fn entry(&self, at: usize) -> (&[u8], &[u8]) {
        self.try_entry(at).expect("the leaf was validated on construction")
    }

    /// Returns the value of entry `at`.
    pub(crate) fn value(&self, at: usize) -> &[u8] {
        self.entry(at).1
    }

    /// Replaces the contents of `key` with the key of entry `at`.
    pub(crate) fn key_into(&self, at: usize, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(self.prefix());
        key.extend_from_slice(self.entry(at).0);
    }

    pub(crate) fn key(&self, at: usize) -> Vec<u8> {
        let mut key = Vec::new();
        self.key_into(at, &mut key);
        key
    }

    /// Returns the position of `key`, or as an error the position at which it would be inserted.
    pub(crate) fn locate(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.rows });
        };
        let (mut low, mut high) = (0, self.rows);
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.entry(middle).0.cmp(suffix) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// Returns all rows in key order.
    pub(crate) fn to_rows(&self) -> Vec<LeafRow> {
        (0..self.rows).map(|at| (self.key(at), self.value(at).to_vec())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BodyLocation;
    use crate::rows::encode_value;

    fn rows(count: u32) -> Vec<LeafRow> {
        let row = |n: u32| {
            let mut value = Vec::new();
            let body = n.is_multiple_of(3).then_some(BodyLocation { segment: n, offset: n * 7, len: n });
            encode_value(&mut value, body, &n.to_le_bytes()[..n as usize % 5]);
            (format!("shared/{:04}", n * 2).into_bytes(), value)
        };
        (0..count).map(row).collect()
    }

    #[test]
    fn locate_finds_exactly_the_stored_rows() {
        for count in [1, 2, 3, 200] {
            let rows = rows(count);
            let leaf = Leaf::decode(encode(&rows).into()).expect("the leaf is valid");
            assert_eq!(leaf.to_rows(), rows);
            for (at, (key, value)) in rows.iter().enumerate() {
                assert_eq!((leaf.locate(key), leaf.value(at)), (Ok(at), &value[..]));
                assert_eq!(leaf.locate(&[&key[..], b"\0"].concat()), Err(at + 1));
            }
            assert_eq!((leaf.locate(b""), leaf.locate(b"t")), (Err(0), Err(rows.len())));
        }
    }

    #[test]
    fn corrupt_leaf_never_causes_panic() {
        let bytes = encode(&rows(20));
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                if let Some(leaf) = Leaf::decode(changed.into()) {
                    let rows = leaf.to_rows();
                    assert!(rows.windows(2).all(|pair| pair[0].0 < pair[1].0));
                }
            }
            assert!(Leaf::decode(bytes[..at].to_vec().into()).is_none_or(|leaf| !leaf.to_rows().is_empty()));
        }
    }
}
