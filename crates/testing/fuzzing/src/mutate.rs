//! Deterministic mutations of fuzz inputs.

/// A small pseudo-random number generator (SplitMix64). Its output depends only on the seed.
#[derive(Clone, Debug)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        if bound == 0 { 0 } else { (self.next_u64() % bound as u64) as usize }
    }
}

/// Boundary values that tend to break the handling of lengths and counts.
const BOUNDARY_VALUES: [u64; 14] = [
    0,
    1,
    7,
    0x7f,
    0x80,
    0xff,
    0xffff,
    0x7fff_ffff,
    0x8000_0000,
    0xffff_fffe,
    0xffff_ffff,
    1 << 62,
    i64::MAX as u64,
    u64::MAX,
];

/// Returns `input` with one to four mutations. Spliced bytes are taken from `other`.
#[must_use]
pub fn mutated(input: &[u8], other: &[u8], rng: &mut SplitMix64) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..=rng.below(4) {
        mutate_once(&mut bytes, other, rng);
    }
    bytes
}

fn mutate_once(bytes: &mut Vec<u8>, other: &[u8], rng: &mut SplitMix64) {
    let offset = rng.below(bytes.len());
    let len = 1 + rng.below(16);
    let end = (offset + len).min(bytes.len());
    match rng.below(9) {
        0 if !bytes.is_empty() => bytes[offset] ^= 1 << rng.below(8),
        1 if !bytes.is_empty() => bytes[offset] = rng.next_u64() as u8,
        2 => overwrite_with_boundary_value(bytes, offset, 4, rng),
        3 => overwrite_with_boundary_value(bytes, offset, 8, rng),
        4 => drop(bytes.drain(offset..end)),
        5 => {
            let duplicate = bytes[offset..end].to_vec();
            bytes.splice(offset..offset, duplicate);
        }
        6 => bytes.truncate(offset),
        7 => {
            let from = rng.below(other.len());
            let fragment = other[from..(from + len).min(other.len())].to_vec();
            bytes.splice(offset..offset, fragment);
        }
        _ => bytes.insert(offset, rng.next_u64() as u8),
    }
}

/// Writes a boundary value of four or eight bytes, in either byte order.
fn overwrite_with_boundary_value(bytes: &mut [u8], offset: usize, width: usize, rng: &mut SplitMix64) {
    let boundary = BOUNDARY_VALUES[rng.below(BOUNDARY_VALUES.len())];
    let (little, big) = (boundary.to_le_bytes(), boundary.to_be_bytes());
    let boundary = if rng.below(2) == 0 { &little[..width] } else { &big[8 - width..] };
    for (byte, new) in bytes[offset..].iter_mut().zip(boundary) {
        *byte = *new;
    }
}
