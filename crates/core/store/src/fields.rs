//! Writes the length-prefixed fields of the store's files.

/// Appends a little-endian `u32` length and then `bytes`, as [`quorate_codec::ByteReader::bytes`] reads them.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&u32::try_from(bytes.len()).expect("the caller limits the length").to_le_bytes());
    out.extend_from_slice(bytes);
}
