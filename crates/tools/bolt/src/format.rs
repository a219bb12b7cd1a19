//! bbolt's pages, byte by byte. All numbers are little-endian.
//!
//! Any page begins with its number u64, flags u16, count u16 and how many further pages it takes u32. On a leaf and on a
//! branch `count` elements of 16 bytes follow, then what they point to. A leaf's element: flags u32 (1: a bucket), distance
//! from the element to the key u32, lengths of key and value u32; the value follows the key. A branch's: distance to the key
//! u32, its length u32, the child's page u64.

/// What a page begins with.
pub const HEADER_BYTES: usize = 16;
pub const ELEMENT_BYTES: usize = 16;
/// The root and the sequence number, of a bucket without pages its only page after them.
pub const BUCKET_BYTES: usize = 16;
/// Of a meta page, behind its header.
pub const META_BYTES: usize = 64;

pub const FLAG_BRANCH: u16 = 0x01;
pub const FLAG_LEAF: u16 = 0x02;
pub const FLAG_META: u16 = 0x04;
pub const FLAG_FREELIST: u16 = 0x10;
/// Of a leaf's element.
pub const FLAG_BUCKET: u32 = 0x01;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const PAGE_BYTES_MIN: u32 = 512;
const PAGE_BYTES_MAX: u32 = 64 << 10;

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    quorate_codec::u16_at(bytes, at).expect("two bytes")
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    quorate_codec::u32_at(bytes, at).expect("four bytes")
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    quorate_codec::u64_at(bytes, at).expect("eight bytes")
}

/// What a page says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub id: u64,
    pub flags: u16,
    pub count: u16,
    /// Pages that it takes besides its own.
    pub overflow: u32,
}

impl Header {
    #[must_use]
    pub fn read(bytes: &[u8; HEADER_BYTES]) -> Self {
        Self {
            id: u64_at(bytes, 0),
            flags: u16_at(bytes, 8),
            count: u16_at(bytes, 10),
            overflow: u32_at(bytes, 12),
        }
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.to_le_bytes());
        out.extend_from_slice(&self.flags.to_le_bytes());
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&self.overflow.to_le_bytes());
    }
}

/// Where everything begins. There are two, on the first two pages; the valid one with the greater transaction counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    pub page_bytes: u32,
    /// The page of the topmost tree's root.
    pub root: u64,
    pub freelist: u64,
    /// One more than the greatest page in use.
    pub pages: u64,
    pub transaction: u64,
}

impl Meta {
    /// `None`: it is not valid.
    #[must_use]
    pub fn read(bytes: &[u8; META_BYTES]) -> Option<Self> {
        let meta = Self {
            page_bytes: u32_at(bytes, 8),
            root: u64_at(bytes, 16),
            freelist: u64_at(bytes, 32),
            pages: u64_at(bytes, 40),
            transaction: u64_at(bytes, 48),
        };
        let valid = u32_at(bytes, 0) == MAGIC
            && u32_at(bytes, 4) == VERSION
            && u64_at(bytes, 56) == fnv(&bytes[..56])
            && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&meta.page_bytes)
            && meta.page_bytes.is_power_of_two();
        valid.then_some(meta)
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        for number in [MAGIC, VERSION, self.page_bytes, 0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.root, 0, self.freelist, self.pages, self.transaction] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let checksum = fnv(&out[start..]);
        out.extend_from_slice(&checksum.to_le_bytes());
    }

    /// The sizes that pages may have, for who has no valid first page to ask.
    pub(crate) fn page_sizes() -> impl Iterator<Item = u32> {
        (PAGE_BYTES_MIN.ilog2()..=PAGE_BYTES_MAX.ilog2()).map(|bits| 1 << bits)
    }
}

/// FNV-1a of 64 bits.
fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}
