//! HPACK, which packs the headers of HTTP/2 (RFC 7541).
//!
//! What a client sends again and again is parsed once: the decoder's table holds headers as requests have them.

mod decode;
mod encode;
mod huffman;
mod known;
#[cfg(test)]
mod tests;

pub(super) use decode::{Decoder, Field};
pub(super) use encode::Encoder;

/// What a table may hold where nothing else was agreed on; we never ask for more.
const TABLE_BYTES_MAX: usize = 4096;
/// What an entry counts beyond its name and value.
const ENTRY_BYTES: usize = 32;

/// A header block that can't be read. The tables of both sides differ from here on: the connection is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;
