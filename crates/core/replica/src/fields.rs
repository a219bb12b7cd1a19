//! Field encoding for frames, member lists, join requests and checkpoint metadata: little-endian integers,
//! and length-prefixed byte strings and lists.
//!
//! Invariants: reading never goes past the end and never panics; a decoded count does not preallocate memory;
//! byte strings read from [`Bytes`] share its memory.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_codec::ByteReader;
use quorate_ids::MemberId;

/// Appends fields to a buffer.
#[derive(Default)]
pub struct FieldWriter(pub BytesMut);

impl FieldWriter {
    /// Writes bytes without a length prefix.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.put_slice(bytes);
        self
    }

    pub fn u8(&mut self, number: u8) -> &mut Self {
        self.raw(&[number])
    }

    pub fn flag(&mut self, is_set: bool) -> &mut Self {
        self.u8(is_set.into())
    }

    pub fn u16(&mut self, number: u16) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub fn u32(&mut self, number: u32) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub fn u64(&mut self, number: u64) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub fn u128(&mut self, number: u128) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    /// Writes a length-prefixed byte string or string.
    pub fn bytes(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        let bytes = bytes.as_ref();
        self.u32(u32::try_from(bytes.len()).expect("a field is smaller than the frame limit")).raw(bytes)
    }

    pub fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        item: impl Fn(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let items = items.into_iter();
        self.u32(u32::try_from(items.len()).expect("a list has fewer than 2^32 items"));
        items.fold(self, item)
    }

    pub fn strings(&mut self, texts: &[String]) -> &mut Self {
        self.list(texts, Self::bytes)
    }

    /// Returns everything written.
    pub fn finish(&mut self) -> Bytes {
        std::mem::take(&mut self.0).freeze()
    }
}

/// Reads fields with a [`ByteReader`], and reports every failure as the same error of the format that is
/// being decoded.
pub struct FieldDecoder<'a, E> {
    fields: ByteReader<'a>,
    /// The input, if it is reference-counted. Byte fields then share its memory.
    shared: Option<&'a Bytes>,
    error: E,
}

impl<'a, E: Copy> FieldDecoder<'a, E> {
    /// Creates a decoder that copies byte fields out of `bytes`.
    pub fn new(bytes: &'a [u8], error: E) -> Self {
        Self { fields: ByteReader::new(bytes), shared: None, error }
    }

    /// Creates a decoder that returns byte fields as slices of `bytes`.
    pub fn shared(bytes: &'a Bytes, error: E) -> Self {
        Self { shared: Some(bytes), ..Self::new(bytes, error) }
    }

    /// Returns the bytes that have not been read yet.
    pub fn rest(&self) -> Bytes {
        self.to_bytes(self.fields.rest())
    }

    fn to_bytes(&self, field: &[u8]) -> Bytes {
        self.shared.map_or_else(|| Bytes::copy_from_slice(field), |input| input.slice_ref(field))
    }

    pub fn u8(&mut self) -> Result<u8, E> {
        self.fields.u8().ok_or(self.error)
    }

    pub fn u16(&mut self) -> Result<u16, E> {
        self.fields.u16().ok_or(self.error)
    }

    pub fn u32(&mut self) -> Result<u32, E> {
        self.fields.u32().ok_or(self.error)
    }

    pub fn u64(&mut self) -> Result<u64, E> {
        self.fields.u64().ok_or(self.error)
    }

    pub fn u128(&mut self) -> Result<u128, E> {
        self.fields.u128().ok_or(self.error)
    }

    pub fn id(&mut self) -> Result<MemberId, E> {
        self.u64().map(MemberId)
    }

    pub fn bytes(&mut self) -> Result<Bytes, E> {
        self.fields.bytes().map(|field| self.to_bytes(field)).ok_or(self.error)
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

    /// Returns `value` if all input has been consumed, and the error otherwise.
    pub fn finish<T>(self, value: T) -> Result<T, E> {
        if self.fields.rest().is_empty() { Ok(value) } else { Err(self.error) }
    }
}
