//! Writing header blocks.
//!
//! The few headers that each answer has are put into the table of the client once; after that they cost a byte. Nothing is
//! ever evicted: what does not fit is written out each time.

use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};

use super::known::{KNOWN, status_index};
use super::{ENTRY_BYTES, TABLE_BYTES_MAX};

/// Headers that have few values.
const KEPT: [HeaderName; 2] = [CONTENT_TYPE, HeaderName::from_static("grpc-status")];

pub(in super::super) struct Encoder {
    /// What we put into the client's table, the oldest first.
    table: Vec<(HeaderName, HeaderValue)>,
    table_bytes: usize,
    /// What the client lets us use of its table.
    table_bytes_max: usize,
    /// The client wants a smaller table and has to be told that it is.
    shrunk: bool,
}

impl Encoder {
    pub(in super::super) fn new() -> Self {
        Self { table: Vec::new(), table_bytes: 0, table_bytes_max: TABLE_BYTES_MAX, shrunk: false }
    }

    /// The client has a table of so many bytes.
    pub(in super::super) fn set_table_bytes_max(&mut self, bytes_max: u32) {
        if (bytes_max as usize) < self.table_bytes_max {
            // Rare; then it has none.
            (self.table_bytes_max, self.table_bytes, self.shrunk) = (0, 0, true);
            self.table.clear();
        }
    }

    /// Begins an answer's headers.
    pub(in super::super) fn put_status(&mut self, out: &mut Vec<u8>, status: StatusCode) {
        const STATUS_INDEX: usize = 8;
        self.begin(out);
        match status_index(status.as_u16()) {
            Some(index) => out.push(0x80 | index),
            None => {
                put_number(out, 0, 4, STATUS_INDEX);
                put_text(out, status.as_str().as_bytes());
            }
        }
    }

    /// Begins a block: a status or trailers.
    pub(in super::super) fn begin(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.shrunk) {
            put_number(out, 0x20, 5, 0);
        }
    }

    pub(in super::super) fn put(&mut self, out: &mut Vec<u8>, headers: &HeaderMap) {
        for (name, value) in headers {
            self.put_one(out, name, value);
        }
    }

    pub(in super::super) fn put_one(&mut self, out: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue) {
        let kept = KEPT.contains(name);
        if kept && let Some(at) = self.table.iter().position(|(known, has)| known == name && has == value) {
            // The newest has the lowest index.
            return put_number(out, 0x80, 7, KNOWN.len() + self.table.len() - at);
        }
        let bytes = name.as_str().len() + value.len() + ENTRY_BYTES;
        let kept = kept && self.table_bytes + bytes <= self.table_bytes_max;
        let index = KNOWN.iter().position(|(known, _)| known == name).map_or(0, |at| at + 1);
        if kept {
            put_number(out, 0x40, 6, index);
            self.table.push((name.clone(), value.clone()));
            self.table_bytes += bytes;
        } else {
            put_number(out, 0, 4, index);
        }
        if index == 0 {
            put_text(out, name.as_str().as_bytes());
        }
        put_text(out, value.as_bytes());
    }
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_number(out, 0, 7, text.len());
    out.extend_from_slice(text);
}

/// A number whose first part has the lower `bits` of a byte; `flags` has the upper ones.
fn put_number(out: &mut Vec<u8>, flags: u8, bits: u32, number: usize) {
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
