//! The fields of frames, member lists, questions about joining and checkpoints' records: little-endian numbers, and bytes
//! and lists behind their length.
//!
//! Invariants: reading never goes beyond the end and never panics; a count reserves no memory; bytes that are read from
//! [`Bytes`] are a slice of it, not a copy.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_ids::MemberId;

pub fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("a field below the frame limit"));
    out.put_slice(bytes);
}

pub fn put_string(out: &mut BytesMut, text: &str) {
    put_bytes(out, text.as_bytes());
}

pub fn put_strings(out: &mut BytesMut, texts: &[String]) {
    out.put_u32_le(texts.len() as u32);
    texts.iter().for_each(|text| put_string(out, text));
}

/// Reads fields from the front.
pub struct Reader<B, E> {
    pub rest: B,
    /// What is said of a field that can't be read.
    pub error: E,
}

impl<B: Buf, E: Copy> Reader<B, E> {
    pub fn u8(&mut self) -> Result<u8, E> {
        self.rest.try_get_u8().map_err(|_| self.error)
    }

    pub fn u16(&mut self) -> Result<u16, E> {
        self.rest.try_get_u16_le().map_err(|_| self.error)
    }

    pub fn u32(&mut self) -> Result<u32, E> {
        self.rest.try_get_u32_le().map_err(|_| self.error)
    }

    pub fn u64(&mut self) -> Result<u64, E> {
        self.rest.try_get_u64_le().map_err(|_| self.error)
    }

    pub fn u128(&mut self) -> Result<u128, E> {
        self.rest.try_get_u128_le().map_err(|_| self.error)
    }

    pub fn id(&mut self) -> Result<MemberId, E> {
        self.u64().map(MemberId)
    }

    pub fn bytes(&mut self) -> Result<Bytes, E> {
        let len = self.u32()? as usize;
        if len <= self.rest.remaining() { Ok(self.rest.copy_to_bytes(len)) } else { Err(self.error) }
    }

    pub fn string(&mut self) -> Result<String, E> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| self.error)
    }

    pub fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, E>) -> Result<Vec<T>, E> {
        (0..self.u32()?).map(|_| item(self)).collect()
    }

    pub fn strings(&mut self) -> Result<Vec<String>, E> {
        self.list(Self::string)
    }

    /// What was read, if nothing follows it.
    pub fn end<T>(self, read: T) -> Result<T, E> {
        if self.rest.has_remaining() { Err(self.error) } else { Ok(read) }
    }
}
