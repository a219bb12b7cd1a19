//! Bounds-checked reading of fields from a byte slice.

use crate::varint::{VARINT_BYTES_MAX, VarintError, take_varint};

/// Reads consecutive fields from a byte slice.
///
/// No method panics, allocates or reads past the end. A method returns `None` if the input is too short or
/// the field is malformed; the reader's position is then unspecified.
#[derive(Clone, Copy, Debug)]
pub struct ByteReader<'a> {
    rest: &'a [u8],
}

impl<'a> ByteReader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[inline]
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the bytes that have not been read yet.
    #[inline]
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Reads the next `len` bytes.
    #[inline]
    pub fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(taken)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(*taken)
    }

    /// Reads one byte.
    #[inline]
    pub fn u8(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a little-endian `u16`.
    #[inline]
    pub fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    /// Reads a little-endian `u32`.
    #[inline]
    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a little-endian `u64`.
    #[inline]
    pub fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a little-endian `u128`.
    #[inline]
    pub fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }

    /// Reads a `u32` length, and then that many bytes.
    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.u32()?;
        self.take(len as usize)
    }

    /// Reads a varint of up to 64 bits. The encoding need not be the shortest.
    #[inline]
    pub fn varint(&mut self) -> Option<u64> {
        self.varint_within(VARINT_BYTES_MAX).ok()
    }

    /// Reads a varint of up to 32 bits in at most five bytes.
    #[inline]
    pub fn varint_u32(&mut self) -> Option<u32> {
        u32::try_from(self.varint_within(5).ok()?).ok()
    }

    /// Reads a varint of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// The error distinguishes input that ends too early from a varint that is too long.
    #[inline]
    pub fn varint_within(&mut self, bytes_max: usize) -> Result<u64, VarintError> {
        take_varint(&mut self.rest, bytes_max)
    }
}

/// Returns the little-endian `u16` at `offset`, or `None` if it is out of bounds.
#[inline]
#[must_use]
pub fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    ByteReader::new(bytes.get(offset..)?).u16()
}

/// Returns the little-endian `u32` at `offset`, or `None` if it is out of bounds.
#[inline]
#[must_use]
pub fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    ByteReader::new(bytes.get(offset..)?).u32()
}

/// Returns the little-endian `u64` at `offset`, or `None` if it is out of bounds.
#[inline]
#[must_use]
pub fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    ByteReader::new(bytes.get(offset..)?).u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_in_order_as_little_endian() {
        let mut reader = ByteReader::new(&[7, 1, 2, 2, 0, 0, 0, b'h', b'i', 0xac, 2, 9]);
        assert_eq!(reader.u8(), Some(7));
        assert_eq!(reader.u16(), Some(0x0201));
        assert_eq!(reader.bytes(), Some(&b"hi"[..]));
        assert_eq!(reader.varint(), Some(300));
        assert_eq!(reader.rest(), [9]);
    }

    #[test]
    fn reads_past_the_end_fail() {
        assert_eq!(ByteReader::new(&[]).u8(), None);
        assert_eq!(ByteReader::new(&[0; 7]).u64(), None);
        assert_eq!(ByteReader::new(&[0; 15]).u128(), None);
        assert_eq!(ByteReader::new(&[0; 3]).take(usize::MAX), None);
        assert_eq!(ByteReader::new(&[2, 0, 0, 0, 1]).bytes(), None);
    }

    #[test]
    fn a_32_bit_varint_is_limited_in_value_and_length() {
        assert_eq!(ByteReader::new(&[0xff, 0xff, 0xff, 0xff, 0x0f]).varint_u32(), Some(u32::MAX));
        assert_eq!(ByteReader::new(&[0x80, 0x80, 0x80, 0x80, 0x10]).varint_u32(), None);
        let padded_zero = [0x80, 0x80, 0x80, 0x80, 0x80, 0];
        assert_eq!(ByteReader::new(&padded_zero).varint_u32(), None);
        assert_eq!(ByteReader::new(&padded_zero).varint(), Some(0));
    }

    #[test]
    fn reads_at_an_offset_are_bounds_checked() {
        let bytes = [0, 1, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!((u16_at(&bytes, 0), u32_at(&bytes, 1), u64_at(&bytes, 1)), (Some(256), Some(1), Some(1)));
        assert_eq!(u64_at(&bytes, 2), None);
        assert_eq!(u16_at(&bytes, usize::MAX), None);
    }
}
