//! HPACK, the header compression format of HTTP/2 (RFC 7541).
//!
//! The decoder's dynamic table stores headers in parsed form, so a header that a client repeats is parsed
//! only once.

mod decode;
mod encode;
mod huffman;
mod static_table;
#[cfg(test)]
mod tests;

pub(super) use decode::{HeaderField, HpackDecoder};
pub(super) use encode::HpackEncoder;

/// The default size limit of the dynamic table. This server never advertises a larger one.
const TABLE_BYTES_MAX: usize = 4096;
/// The overhead that a table entry counts in addition to its name and value.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The error for a header block that cannot be decoded. The dynamic tables of client and server are out of
/// sync afterwards, so the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MalformedHeaderBlock;
