//! Decoding of HPACK header blocks.
//!
//! Invariants:
//!
//! - The dynamic table never exceeds the negotiated size.
//! - Decoding time is proportional to the length of the block, regardless of which table entries it
//!   references.

use std::collections::VecDeque;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method};

use super::static_table::STATIC_TABLE;
use super::{ENTRY_OVERHEAD_BYTES, MalformedHeaderBlock, TABLE_BYTES_MAX, huffman};

/// A parsed request header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) enum HeaderField {
    Method(Method),
    Scheme,
    Authority(HeaderValue),
    Path(PathAndQuery),
    Header(HeaderName, HeaderValue),
    /// A header that is not allowed in a request: an unknown pseudo-header, an uppercase letter in the name,
    /// or a line break in the value.
    Invalid(FieldName),
}

/// A parsed header name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) enum FieldName {
    Method,
    Scheme,
    Authority,
    Path,
    Header(HeaderName),
    Invalid,
}

impl FieldName {
    fn parse(name: &[u8]) -> Self {
        match name {
            b":method" => Self::Method,
            b":scheme" => Self::Scheme,
            b":authority" => Self::Authority,
            b":path" => Self::Path,
            // `from_lowercase` rejects uppercase letters and colons.
            name => HeaderName::from_lowercase(name).map_or(Self::Invalid, Self::Header),
        }
    }

    fn with_value(self, value: &[u8]) -> HeaderField {
        let text = |value: &[u8]| HeaderValue::from_maybe_shared(Bytes::copy_from_slice(value)).ok();
        let field = match &self {
            Self::Method => Method::from_bytes(value).ok().map(HeaderField::Method),
            Self::Scheme => (!value.is_empty()).then_some(HeaderField::Scheme),
            Self::Authority => text(value).map(HeaderField::Authority),
            Self::Path if value.starts_with(b"/") || value == b"*" => {
                PathAndQuery::from_maybe_shared(Bytes::copy_from_slice(value)).ok().map(HeaderField::Path)
            }
            Self::Header(name) => text(value).map(|value| HeaderField::Header(name.clone(), value)),
            Self::Path | Self::Invalid => None,
        };
        field.unwrap_or(HeaderField::Invalid(self))
    }
}

impl HeaderField {
    fn name(&self) -> FieldName {
        match self {
            Self::Method(_) => FieldName::Method,
            Self::Scheme => FieldName::Scheme,
            Self::Authority(_) => FieldName::Authority,
            Self::Path(_) => FieldName::Path,
            Self::Header(name, _) => FieldName::Header(name.clone()),
            Self::Invalid(name) => name.clone(),
        }
    }
}

struct TableEntry {
    field: HeaderField,
    name_len: usize,
    bytes: usize,
}

/// The HPACK decoder of one connection.
pub(in super::super) struct HpackDecoder {
    /// The dynamic table, newest entry first.
    table: VecDeque<TableEntry>,
    table_bytes: usize,
    table_bytes_max: usize,
    /// Scratch buffer for Huffman-decoded strings.
    text: Vec<u8>,
}

impl HpackDecoder {
    pub(in super::super) fn new() -> Self {
        let table = VecDeque::new();
        Self { table, table_bytes: 0, table_bytes_max: TABLE_BYTES_MAX, text: Vec::new() }
    }

    /// Decodes a complete header block. Calls `on_field` with each header and its size as HPACK defines it.
    pub(in super::super) fn decode(
        &mut self,
        mut block: &[u8],
        mut on_field: impl FnMut(&HeaderField, usize),
    ) -> Result<(), MalformedHeaderBlock> {
        let mut has_headers = false;
        while let Some(&first) = block.first() {
            if first & 0x80 != 0 {
                let index = read_integer(&mut block, 7)?;
                self.decode_indexed(index, &mut on_field)?;
            } else if first & 0xe0 == 0x20 {
                // A dynamic table size update must precede all headers in the block.
                let bytes_max = read_integer(&mut block, 5)?;
                if has_headers || bytes_max > TABLE_BYTES_MAX {
                    return Err(MalformedHeaderBlock);
                }
                self.table_bytes_max = bytes_max;
                self.evict(0);
                continue;
            } else {
                let add_to_table = first & 0x40 != 0;
                let index = read_integer(&mut block, if add_to_table { 6 } else { 4 })?;
                let entry = self.decode_literal(index, &mut block)?;
                on_field(&entry.field, entry.bytes);
                if add_to_table {
                    self.insert(entry);
                }
            }
            has_headers = true;
        }
        self.text.shrink_to(TABLE_BYTES_MAX);
        Ok(())
    }

    /// Decodes an indexed header, which refers to the static or the dynamic table.
    fn decode_indexed(
        &self,
        index: usize,
        on_field: &mut impl FnMut(&HeaderField, usize),
    ) -> Result<(), MalformedHeaderBlock> {
        if let Some((name, value)) = index.checked_sub(1).and_then(|offset| STATIC_TABLE.get(offset)) {
            let field = match index {
                2 => HeaderField::Method(Method::GET),
                3 => HeaderField::Method(Method::POST),
                _ => FieldName::parse(name.as_bytes()).with_value(value.as_bytes()),
            };
            on_field(&field, name.len() + value.len() + ENTRY_OVERHEAD_BYTES);
            return Ok(());
        }
        let entry = self.entry(index)?;
        on_field(&entry.field, entry.bytes);
        Ok(())
    }

    fn entry(&self, index: usize) -> Result<&TableEntry, MalformedHeaderBlock> {
        index
            .checked_sub(STATIC_TABLE.len() + 1)
            .and_then(|offset| self.table.get(offset))
            .ok_or(MalformedHeaderBlock)
    }

    /// Decodes a header with a literal value. If `index` is 0, the name is also a literal.
    fn decode_literal(
        &mut self,
        index: usize,
        block: &mut &[u8],
    ) -> Result<TableEntry, MalformedHeaderBlock> {
        let (name, name_len) = if index == 0 {
            let name = self.text(block)?;
            (FieldName::parse(name), name.len())
        } else if let Some((name, _)) = STATIC_TABLE.get(index - 1) {
            (FieldName::parse(name.as_bytes()), name.len())
        } else {
            let entry = self.entry(index)?;
            (entry.field.name(), entry.name_len)
        };
        let value = self.text(block)?;
        Ok(TableEntry {
            bytes: name_len + value.len() + ENTRY_OVERHEAD_BYTES,
            field: name.with_value(value),
            name_len,
        })
    }

    /// Reads the next string literal, and decompresses it if it is Huffman-coded.
    fn text<'a, 'b: 'a>(&'a mut self, block: &mut &'b [u8]) -> Result<&'a [u8], MalformedHeaderBlock> {
        let is_huffman_coded = block.first().ok_or(MalformedHeaderBlock)? & 0x80 != 0;
        let len = read_integer(block, 7)?;
        let text = block.split_off(..len).ok_or(MalformedHeaderBlock)?;
        if !is_huffman_coded {
            return Ok(text);
        }
        self.text.clear();
        huffman::decode(text, &mut self.text)?;
        Ok(&self.text)
    }

    fn insert(&mut self, entry: TableEntry) {
        self.evict(entry.bytes);
        // An entry that is larger than the table empties the table and is not inserted.
        if entry.bytes <= self.table_bytes_max {
            self.table_bytes += entry.bytes;
            self.table.push_front(entry);
        }
    }

    /// Evicts the oldest entries until `bytes` more bytes fit in the table.
    fn evict(&mut self, bytes: usize) {
        while self.table_bytes + bytes > self.table_bytes_max {
            let Some(oldest) = self.table.pop_back() else { return };
            self.table_bytes -= oldest.bytes;
        }
    }
}

/// Reads an HPACK integer whose prefix is the low `bits` bits of the first byte.
fn read_integer(block: &mut &[u8], bits: u32) -> Result<usize, MalformedHeaderBlock> {
    /// Large enough for any plausible length or index.
    const SHIFT_MAX: u32 = 21;
    let mask = (1usize << bits) - 1;
    let mut value = usize::from(*block.split_off_first().ok_or(MalformedHeaderBlock)?) & mask;
    if value < mask {
        return Ok(value);
    }
    for shift in (0..=SHIFT_MAX).step_by(7) {
        let byte = block.split_off_first().ok_or(MalformedHeaderBlock)?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(MalformedHeaderBlock)
}
