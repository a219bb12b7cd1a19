//! Reading header blocks.
//!
//! Invariants: the table never holds more than was agreed on; a block costs time by its length, whatever it refers to.

use std::collections::VecDeque;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method};

use super::known::KNOWN;
use super::{ENTRY_BYTES, Malformed, TABLE_BYTES_MAX, huffman};

/// One header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) enum Field {
    Method(Method),
    Scheme,
    Authority(HeaderValue),
    Path(PathAndQuery),
    Header(HeaderName, HeaderValue),
    /// What no request may have: an unknown name with a colon, a capital letter, a line's end in a value.
    Wrong(Name),
}

/// What a header is called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) enum Name {
    Method,
    Scheme,
    Authority,
    Path,
    Header(HeaderName),
    Wrong,
}

impl Name {
    fn parse(name: &[u8]) -> Self {
        match name {
            b":method" => Self::Method,
            b":scheme" => Self::Scheme,
            b":authority" => Self::Authority,
            b":path" => Self::Path,
            // Refuses capital letters, and colons.
            name => HeaderName::from_lowercase(name).map_or(Self::Wrong, Self::Header),
        }
    }

    fn with(self, value: &[u8]) -> Field {
        let text = |value: &[u8]| HeaderValue::from_maybe_shared(Bytes::copy_from_slice(value)).ok();
        let field = match &self {
            Self::Method => Method::from_bytes(value).ok().map(Field::Method),
            Self::Scheme => (!value.is_empty()).then_some(Field::Scheme),
            Self::Authority => text(value).map(Field::Authority),
            Self::Path if value.starts_with(b"/") || value == b"*" => {
                PathAndQuery::from_maybe_shared(Bytes::copy_from_slice(value)).ok().map(Field::Path)
            }
            Self::Header(name) => text(value).map(|value| Field::Header(name.clone(), value)),
            Self::Path | Self::Wrong => None,
        };
        field.unwrap_or(Field::Wrong(self))
    }
}

impl Field {
    fn name(&self) -> Name {
        match self {
            Self::Method(_) => Name::Method,
            Self::Scheme => Name::Scheme,
            Self::Authority(_) => Name::Authority,
            Self::Path(_) => Name::Path,
            Self::Header(name, _) => Name::Header(name.clone()),
            Self::Wrong(name) => name.clone(),
        }
    }
}

struct Entry {
    field: Field,
    name_len: usize,
    bytes: usize,
}

/// What one client's header blocks are read with.
pub(in super::super) struct Decoder {
    /// The newest first.
    table: VecDeque<Entry>,
    table_bytes: usize,
    table_bytes_max: usize,
    /// Texts that were packed are unpacked here.
    text: Vec<u8>,
}

impl Decoder {
    pub(in super::super) fn new() -> Self {
        let table = VecDeque::new();
        Self { table, table_bytes: 0, table_bytes_max: TABLE_BYTES_MAX, text: Vec::new() }
    }

    /// Reads a whole block; `take` gets each header, and the bytes that it counts.
    pub(in super::super) fn decode(
        &mut self,
        mut block: &[u8],
        mut take: impl FnMut(&Field, usize),
    ) -> Result<(), Malformed> {
        let mut begun = false;
        while let Some(&first) = block.first() {
            if first & 0x80 != 0 {
                let index = number(&mut block, 7)?;
                self.at(index, &mut take)?;
            } else if first & 0xe0 == 0x20 {
                // A new bound for the table stands before all headers.
                let bytes_max = number(&mut block, 5)?;
                if begun || bytes_max > TABLE_BYTES_MAX {
                    return Err(Malformed);
                }
                self.table_bytes_max = bytes_max;
                self.evict(0);
                continue;
            } else {
                let kept = first & 0x40 != 0;
                let index = number(&mut block, if kept { 6 } else { 4 })?;
                let entry = self.literal(index, &mut block)?;
                take(&entry.field, entry.bytes);
                if kept {
                    self.keep(entry);
                }
            }
            begun = true;
        }
        self.text.shrink_to(TABLE_BYTES_MAX);
        Ok(())
    }

    /// A header that a table has.
    fn at(&self, index: usize, take: &mut impl FnMut(&Field, usize)) -> Result<(), Malformed> {
        if let Some((name, value)) = index.checked_sub(1).and_then(|at| KNOWN.get(at)) {
            let field = match index {
                2 => Field::Method(Method::GET),
                3 => Field::Method(Method::POST),
                _ => Name::parse(name.as_bytes()).with(value.as_bytes()),
            };
            take(&field, name.len() + value.len() + ENTRY_BYTES);
            return Ok(());
        }
        let entry = self.entry(index)?;
        take(&entry.field, entry.bytes);
        Ok(())
    }

    fn entry(&self, index: usize) -> Result<&Entry, Malformed> {
        index.checked_sub(KNOWN.len() + 1).and_then(|at| self.table.get(at)).ok_or(Malformed)
    }

    /// A header whose value stands in the block, and its name, too, where the index is 0.
    fn literal(&mut self, index: usize, block: &mut &[u8]) -> Result<Entry, Malformed> {
        let (name, name_len) = if index == 0 {
            let name = self.text(block)?;
            (Name::parse(name), name.len())
        } else if let Some((name, _)) = KNOWN.get(index - 1) {
            (Name::parse(name.as_bytes()), name.len())
        } else {
            let entry = self.entry(index)?;
            (entry.field.name(), entry.name_len)
        };
        let value = self.text(block)?;
        Ok(Entry { bytes: name_len + value.len() + ENTRY_BYTES, field: name.with(value), name_len })
    }

    /// The name or value that comes next, unpacked.
    fn text<'a, 'b: 'a>(&'a mut self, block: &mut &'b [u8]) -> Result<&'a [u8], Malformed> {
        let packed = block.first().ok_or(Malformed)? & 0x80 != 0;
        let len = number(block, 7)?;
        let text = block.split_off(..len).ok_or(Malformed)?;
        if !packed {
            return Ok(text);
        }
        self.text.clear();
        huffman::decode(text, &mut self.text)?;
        Ok(&self.text)
    }

    fn keep(&mut self, entry: Entry) {
        self.evict(entry.bytes);
        // One that is larger than the table empties it, and that is all.
        if entry.bytes <= self.table_bytes_max {
            self.table_bytes += entry.bytes;
            self.table.push_front(entry);
        }
    }

    /// Makes room for `bytes`.
    fn evict(&mut self, bytes: usize) {
        while self.table_bytes + bytes > self.table_bytes_max {
            let Some(oldest) = self.table.pop_back() else { return };
            self.table_bytes -= oldest.bytes;
        }
    }
}

/// A number whose first part is in the lower `bits` of the first byte.
fn number(block: &mut &[u8], bits: u32) -> Result<usize, Malformed> {
    /// More than any length or index that makes sense.
    const SHIFT_MAX: u32 = 21;
    let mask = (1usize << bits) - 1;
    let mut number = usize::from(*block.split_off_first().ok_or(Malformed)?) & mask;
    if number < mask {
        return Ok(number);
    }
    for shift in (0..=SHIFT_MAX).step_by(7) {
        let byte = block.split_off_first().ok_or(Malformed)?;
        number += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(Malformed)
}
