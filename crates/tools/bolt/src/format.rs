//! The byte layout of bbolt pages. All integers are little-endian.
//!
//! Every page starts with its ID (u64), flags (u16), element count (u16) and number of overflow pages (u32).
//! In a leaf or branch, `count` elements of 16 bytes follow, and then the data that they point to.
//!
//! - Leaf element: flags (u32; 1 marks a bucket), offset from the element to the key (u32), key length (u32),
//!   value length (u32). The value follows the key.
//! - Branch element: offset to the key (u32), key length (u32), child page ID (u64).

/// The size of a page header.
pub const HEADER_BYTES: usize = 16;
pub const ELEMENT_BYTES: usize = 16;
/// The size of a bucket header: the root page ID and the sequence number. In an inline bucket, the only page
/// follows this header.
pub const BUCKET_HEADER_BYTES: usize = 16;
/// The size of a meta page's content, which follows the page header.
pub const META_BYTES: usize = 64;

pub const FLAG_BRANCH: u16 = 0x01;
pub const FLAG_LEAF: u16 = 0x02;
pub const FLAG_META: u16 = 0x04;
pub const FLAG_FREELIST: u16 = 0x10;
/// The leaf element flag that marks a bucket.
pub const FLAG_BUCKET: u32 = 0x01;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const PAGE_BYTES_MIN: u32 = 512;
const PAGE_BYTES_MAX: u32 = 64 << 10;

pub(crate) fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    quorate_codec::u16_at(bytes, offset).expect("the slice is two bytes long")
}

pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    quorate_codec::u32_at(bytes, offset).expect("the slice is four bytes long")
}

pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    quorate_codec::u64_at(bytes, offset).expect("the slice is eight bytes long")
}

/// The header at the start of every page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageHeader {
    pub id: u64,
    pub flags: u16,
    pub count: u16,
    /// The number of additional pages that this page spans.
    pub overflow: u32,
}

impl PageHeader {
    #[must_use]
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Self {
        Self {
            id: u64_at(bytes, 0),
            flags: u16_at(bytes, 8),
            count: u16_at(bytes, 10),
            overflow: u32_at(bytes, 12),
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.to_le_bytes());
        out.extend_from_slice(&self.flags.to_le_bytes());
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&self.overflow.to_le_bytes());
    }
}

/// The entry point of the database. The first two pages each hold one; the valid one with the higher
/// transaction ID is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetaPage {
    pub page_bytes: u32,
    /// The ID of the root tree's root page.
    pub root: u64,
    pub freelist: u64,
    /// One more than the highest page ID in use.
    pub pages: u64,
    pub transaction: u64,
}

impl MetaPage {
    /// Decodes a meta page, or returns `None` if it is invalid.
    #[must_use]
    pub fn decode(bytes: &[u8; META_BYTES]) -> Option<Self> {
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

    pub fn encode(&self, out: &mut Vec<u8>) {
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

    /// Returns all possible page sizes, which are needed to locate the second meta page when the first is
    /// invalid.
    pub(crate) fn page_sizes() -> impl Iterator<Item = u32> {
        (PAGE_BYTES_MIN.ilog2()..=PAGE_BYTES_MAX.ilog2()).map(|bits| 1 << bits)
    }
}

/// Computes the 64-bit FNV-1a hash.
fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}
