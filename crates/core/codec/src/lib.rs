//! The primitives of Quorate's binary formats: varints, and a bounds-checked reader for byte slices.
//!
//! The WAL, the store, the Raft messages, the peer frames and the models' commands all decode through
//! [`ByteReader`]. Each format adds its own error type and validation. Fixed-width integers are
//! little-endian.

#![forbid(unsafe_code)]

mod reader;
mod varint;

pub use reader::{ByteReader, u16_at, u32_at, u64_at};
pub use varint::{VARINT_BYTES_MAX, VarintError, put_varint, put_varints, unzigzag, zigzag};
