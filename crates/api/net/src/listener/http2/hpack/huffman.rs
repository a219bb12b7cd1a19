//! The Huffman code of HPACK (RFC 7541, appendix B). The code is canonical, so the code lengths determine the
//! codes.

use super::MalformedHeaderBlock;

const LENGTH_MAX: usize = 30;
/// The end-of-string (EOS) symbol, which must not appear in a string.
const EOS: usize = 256;

/// The length of each symbol's code, in bits.
#[rustfmt::skip]
const LENGTHS: [u8; EOS + 1] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7,
    7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20, 22, 22, 23, 23, 21,
    23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24,
    21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
];

/// Decoding tables, indexed by code length.
struct DecodeTables {
    /// The symbols, sorted by code.
    symbols: [u16; EOS + 1],
    /// For each length, the index in `symbols` of the first symbol with that length.
    first_indexes: [u16; LENGTH_MAX + 1],
    /// For each length, the first code and (in `ends`) the code after the last one, left-aligned in 32 bits.
    first_codes: [u32; LENGTH_MAX + 1],
    ends: [u64; LENGTH_MAX + 1],
}

const CODES: DecodeTables = codes();

const fn codes() -> DecodeTables {
    let mut codes = DecodeTables {
        symbols: [0; EOS + 1],
        first_indexes: [0; LENGTH_MAX + 1],
        first_codes: [0; LENGTH_MAX + 1],
        ends: [0; LENGTH_MAX + 1],
    };
    let (mut index, mut next, mut length) = (0, 0u64, 1);
    while length <= LENGTH_MAX {
        codes.first_indexes[length] = index as u16;
        codes.first_codes[length] = next as u32;
        let mut symbol = 0;
        while symbol <= EOS {
            if LENGTHS[symbol] as usize == length {
                codes.symbols[index] = symbol as u16;
                index += 1;
                next += 1 << (32 - length);
            }
            symbol += 1;
        }
        codes.ends[length] = next;
        length += 1;
    }
    codes
}

/// Decodes a Huffman-coded string and appends it to `out`.
pub(super) fn decode(encoded: &[u8], out: &mut Vec<u8>) -> Result<(), MalformedHeaderBlock> {
    /// The length of the shortest code, in bits.
    const LENGTH_MIN: usize = 5;
    // The high `bit_count` bits of `bits` have been read from `encoded` but not yet decoded.
    let (mut bits, mut bit_count) = (0u64, 0usize);
    let mut encoded = encoded.iter();
    loop {
        while bit_count <= 56 {
            let Some(byte) = encoded.next() else { break };
            bits |= u64::from(*byte) << (56 - bit_count);
            bit_count += 8;
        }
        // Pad past the end of the input with ones. No short code consists only of ones.
        let next = ((bits | u64::MAX.checked_shr(bit_count as u32).unwrap_or(0)) >> 32) as u32;
        let mut length = LENGTH_MIN;
        while u64::from(next) >= CODES.ends[length] {
            length += 1;
            if length > LENGTH_MAX {
                return Err(MalformedHeaderBlock);
            }
        }
        if length > bit_count {
            // The remaining bits are padding, which must be fewer than eight bits, all ones.
            let is_valid_padding = bit_count < 8 && bits.leading_ones() as usize >= bit_count;
            return if is_valid_padding { Ok(()) } else { Err(MalformedHeaderBlock) };
        }
        let index = usize::from(CODES.first_indexes[length])
            + ((next - CODES.first_codes[length]) >> (32 - length)) as usize;
        match CODES.symbols[index] {
            symbol if usize::from(symbol) == EOS => return Err(MalformedHeaderBlock),
            symbol => out.push(symbol as u8),
        }
        bits <<= length;
        bit_count -= length;
    }
}
