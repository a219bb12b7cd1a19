//! The Huffman code of HPACK (RFC 7541, appendix B). It is canonical: the lengths of the codes say what they are.

use super::Malformed;

const LENGTH_MAX: usize = 30;
/// The symbol that no text holds.
const END: usize = 256;

/// The length of each symbol's code, in bits.
#[rustfmt::skip]
const LENGTHS: [u8; END + 1] = [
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

/// The codes, by length.
struct Codes {
    /// Symbols in the order of their codes.
    symbols: [u16; END + 1],
    /// For each length, the place of its first symbol.
    places: [u16; LENGTH_MAX + 1],
    /// For each length, its first code, and the first code beyond it, as the upper bits of 32.
    firsts: [u32; LENGTH_MAX + 1],
    ends: [u64; LENGTH_MAX + 1],
}

const CODES: Codes = codes();

const fn codes() -> Codes {
    let mut codes = Codes {
        symbols: [0; END + 1],
        places: [0; LENGTH_MAX + 1],
        firsts: [0; LENGTH_MAX + 1],
        ends: [0; LENGTH_MAX + 1],
    };
    let (mut place, mut next, mut length) = (0, 0u64, 1);
    while length <= LENGTH_MAX {
        codes.places[length] = place as u16;
        codes.firsts[length] = next as u32;
        let mut symbol = 0;
        while symbol <= END {
            if LENGTHS[symbol] as usize == length {
                codes.symbols[place] = symbol as u16;
                place += 1;
                next += 1 << (32 - length);
            }
            symbol += 1;
        }
        codes.ends[length] = next;
        length += 1;
    }
    codes
}

/// Decodes a text and appends it.
pub(super) fn decode(coded: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
    /// The shortest code.
    const LENGTH_MIN: usize = 5;
    // Bits that were taken from `coded` and not yet used: the upper `held` of them.
    let (mut bits, mut held) = (0u64, 0usize);
    let mut coded = coded.iter();
    loop {
        while held <= 56 {
            let Some(byte) = coded.next() else { break };
            bits |= u64::from(*byte) << (56 - held);
            held += 8;
        }
        // What is beyond the text is padded with ones, which begin no short code.
        let next = ((bits | u64::MAX.checked_shr(held as u32).unwrap_or(0)) >> 32) as u32;
        let mut length = LENGTH_MIN;
        while u64::from(next) >= CODES.ends[length] {
            length += 1;
            if length > LENGTH_MAX {
                return Err(Malformed);
            }
        }
        if length > held {
            // The padding: fewer than eight bits, all of them ones.
            let ones = held < 8 && bits.leading_ones() as usize >= held;
            return if ones { Ok(()) } else { Err(Malformed) };
        }
        let place =
            usize::from(CODES.places[length]) + ((next - CODES.firsts[length]) >> (32 - length)) as usize;
        match CODES.symbols[place] {
            symbol if usize::from(symbol) == END => return Err(Malformed),
            symbol => out.push(symbol as u8),
        }
        bits <<= length;
        held -= length;
    }
}
