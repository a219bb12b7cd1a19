//! Unsigned LEB128 varints: seven bits per byte, least significant group first. The high bit marks a
//! continuation.

/// The length of the longest varint, which holds 64 bits.
pub const VARINT_BYTES_MAX: usize = 10;

/// The reason why a varint could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VarintError {
    /// The input ends inside the varint.
    Truncated,
    /// The varint is longer than the caller allows, or its value exceeds 64 bits.
    Overflow,
}

/// Appends the shortest encoding of `value`, which takes 1 to 10 bytes.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends each of `values` as a varint.
#[inline]
pub fn put_varints<const N: usize>(out: &mut Vec<u8>, values: [u64; N]) {
    values.into_iter().for_each(|value| put_varint(out, value));
}

/// Decodes a varint of at most `bytes_max` bytes from the start of `bytes`, and advances `bytes` past it on
/// success.
#[inline]
pub(crate) fn take_varint(bytes: &mut &[u8], bytes_max: usize) -> Result<u64, VarintError> {
    let mut value = 0u64;
    for at in 0..bytes_max.min(VARINT_BYTES_MAX) {
        let byte = *bytes.get(at).ok_or(VarintError::Truncated)?;
        // The tenth byte holds only the 64th bit.
        if at == VARINT_BYTES_MAX - 1 && byte > 1 {
            break;
        }
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            *bytes = &bytes[at + 1..];
            return Ok(value);
        }
    }
    Err(VarintError::Overflow)
}

/// Maps 0, -1, 1, -2, ... to 0, 1, 2, 3, ..., so that a number of small magnitude has a short varint.
#[inline]
#[must_use]
pub fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

/// Reverses [`zigzag`].
#[inline]
#[must_use]
pub fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(mut bytes: &[u8], bytes_max: usize) -> Result<u64, VarintError> {
        take_varint(&mut bytes, bytes_max)
    }

    #[test]
    fn varints_round_trip() {
        for value in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX - 1, u64::MAX] {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, value);
            let mut rest = &bytes[..];
            assert_eq!(take_varint(&mut rest, VARINT_BYTES_MAX), Ok(value));
            assert!(rest.is_empty());
        }
    }

    #[test]
    fn the_encoding_is_leb128() {
        let mut bytes = Vec::new();
        put_varints(&mut bytes, [0, 127, 128, 300]);
        assert_eq!(bytes, [0, 0x7f, 0x80, 1, 0xac, 2]);
    }

    #[test]
    fn zigzag_round_trips_and_keeps_small_magnitudes_small() {
        assert_eq!([0, -1, 1, -2].map(zigzag), [0, 1, 2, 3]);
        for value in [0, -1, 1, i64::MIN, i64::MAX] {
            assert_eq!(unzigzag(zigzag(value)), value);
        }
    }

    #[test]
    fn truncated_and_oversized_varints_are_rejected() {
        assert_eq!(decode(&[], 10), Err(VarintError::Truncated));
        assert_eq!(decode(&[0x80], 10), Err(VarintError::Truncated));
        assert_eq!(decode(&[0xff; 11], 11), Err(VarintError::Overflow));
        let bit_65 = [0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 2];
        assert_eq!(decode(&bit_65, 10), Err(VarintError::Overflow));
        assert_eq!(decode(&[0x80, 0x80], 2), Err(VarintError::Overflow));
    }
}
