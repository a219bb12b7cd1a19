//! Encoding of HPACK header blocks.
//!
//! The few headers that every response has are added to the client's dynamic table once, and take one byte
//! each after that. Entries are never evicted: a header that does not fit in the table is sent as a literal
//! every time.

use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};

use super::static_table::{STATIC_TABLE, status_index};
use super::{ENTRY_OVERHEAD_BYTES, TABLE_BYTES_MAX};

/// The headers that are added to the dynamic table, because they have few distinct values.
const INDEXED_HEADERS: [HeaderName; 2] = [CONTENT_TYPE, HeaderName::from_static("grpc-status")];

pub(in super::super) struct HpackEncoder {
    /// The entries that this encoder has added to the client's dynamic table, oldest first.
    table: Vec<(HeaderName, HeaderValue)>,
    table_bytes: usize,
    /// The table size that the client allows.
    table_bytes_max: usize,
    /// True if the client has reduced the table size and the next block must start with a size update.
    size_update_pending: bool,
}

impl HpackEncoder {
    pub(in super::super) fn new() -> Self {
        Self {
            table: Vec::new(),
            table_bytes: 0,
            table_bytes_max: TABLE_BYTES_MAX,
            size_update_pending: false,
        }
    }

    /// Applies the table size from the client's SETTINGS frame.
    pub(in super::super) fn set_table_bytes_max(&mut self, bytes_max: u32) {
        if (bytes_max as usize) < self.table_bytes_max {
            // This is rare, so stop using the dynamic table altogether.
            (self.table_bytes_max, self.table_bytes, self.size_update_pending) = (0, 0, true);
            self.table.clear();
        }
    }

    /// Starts the header block of a response and writes its status.
    pub(in super::super) fn put_status(&mut self, out: &mut Vec<u8>, status: StatusCode) {
        const STATUS_INDEX: usize = 8;
        self.begin(out);
        match status_index(status.as_u16()) {
            Some(index) => out.push(0x80 | index),
            None => {
                put_integer(out, 0, 4, STATUS_INDEX);
                put_string(out, status.as_str().as_bytes());
            }
        }
    }

    /// Starts a header block (response headers or trailers) by writing any pending table size update.
    pub(in super::super) fn begin(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.size_update_pending) {
            put_integer(out, 0x20, 5, 0);
        }
    }

    pub(in super::super) fn put(&mut self, out: &mut Vec<u8>, headers: &HeaderMap) {
        for (name, value) in headers {
            self.put_header(out, name, value);
        }
    }

    pub(in super::super) fn put_header(&mut self, out: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue) {
        let use_table = INDEXED_HEADERS.contains(name);
        if use_table
            && let Some(position) = self
                .table
                .iter()
                .position(|(entry_name, entry_value)| entry_name == name && entry_value == value)
        {
            // The newest entry has the lowest index.
            return put_integer(out, 0x80, 7, STATIC_TABLE.len() + self.table.len() - position);
        }
        let bytes = name.as_str().len() + value.len() + ENTRY_OVERHEAD_BYTES;
        let use_table = use_table && self.table_bytes + bytes <= self.table_bytes_max;
        let index = STATIC_TABLE
            .iter()
            .position(|(entry_name, _)| entry_name == name)
            .map_or(0, |position| position + 1);
        if use_table {
            put_integer(out, 0x40, 6, index);
            self.table.push((name.clone(), value.clone()));
            self.table_bytes += bytes;
        } else {
            put_integer(out, 0, 4, index);
        }
        if index == 0 {
            put_string(out, name.as_str().as_bytes());
        }
        put_string(out, value.as_bytes());
    }
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    put_integer(out, 0, 7, text.len());
    out.extend_from_slice(text);
}

/// Writes an HPACK integer whose prefix is the low `bits` bits of the first byte. `flags` supplies the high
/// bits.
fn put_integer(out: &mut Vec<u8>, flags: u8, bits: u32, number: usize) {
    let mask = (1usize << bits) - 1;
    if number < mask {
        return out.push(flags | number as u8);
    }
    out.push(flags | mask as u8);
    let mut rest = number - mask;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}
