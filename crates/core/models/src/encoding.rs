//! Encoding primitives shared by the commands of all models: lengths, strings and the authorizing user.
//!
//! Invariants: decoding never reads past the end of the input and never panics. Long fields are slices of the
//! input, not copies.

use std::marker::PhantomData;

use bytes::Bytes;
use quorate_codec::{ByteReader, put_varint};

use crate::{AUTH_NAME_BYTES_MAX, AuthRevision, Authorization};

/// Returns `flag` if `on` is true, and 0 otherwise.
pub(crate) fn bit(on: bool, flag: u8) -> u8 {
    if on { flag } else { 0 }
}

/// Appends a variant tag, and returns `out` so that the caller can append the variant's fields.
pub(crate) fn put_tag<const N: usize>(out: &mut Vec<u8>, tag: [u8; N]) -> &mut Vec<u8> {
    out.extend_from_slice(&tag);
    out
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(crate) fn put_text(out: &mut Vec<u8>, text: &str) {
    put_bytes(out, text.as_bytes());
}

pub(crate) fn put_optional<T: ?Sized>(
    out: &mut Vec<u8>,
    value: Option<&T>,
    put: impl FnOnce(&mut Vec<u8>, &T),
) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

pub(crate) fn put_authorization(out: &mut Vec<u8>, authorization: &Authorization) {
    put_varint(out, authorization.revision.0);
    put_optional(out, authorization.user.as_deref(), put_text);
}

/// The reason why a field cannot be decoded. Each model converts it to its own error type.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldError {
    Truncated { what: &'static str },
    InvalidValue { what: &'static str, value: u64 },
}

/// Defines a model's `DecodeError`, with the variants common to all models followed by the given ones.
macro_rules! decode_error {
    ($model:literal, { $($own:tt)* }) => {
        /// The reason why bytes cannot be decoded as a command of this model.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum DecodeError {
            #[error("a {} command is truncated in {what}", $model)]
            Truncated { what: &'static str },
            #[error("a {} command has {len} trailing bytes", $model)]
            Trailing { len: usize },
            #[error("{} command kind {kind} version {version} is unknown; this member is too old for its cluster", $model)]
            Unknown { kind: u8, version: u8 },
            #[error("a {} command has the invalid value {value} for {what}", $model)]
            InvalidValue { what: &'static str, value: u64 },
            $($own)*
        }

        impl From<$crate::encoding::FieldError> for DecodeError {
            fn from(error: $crate::encoding::FieldError) -> Self {
                match error {
                    $crate::encoding::FieldError::Truncated { what } => Self::Truncated { what },
                    $crate::encoding::FieldError::InvalidValue { what, value } => Self::InvalidValue { what, value },
                }
            }
        }
    };
}
pub(crate) use decode_error;

/// A decoder that reads a command's bytes in order. `E` is the error type of the model.
pub(crate) struct CommandReader<'a, E> {
    bytes: &'a Bytes,
    reader: ByteReader<'a>,
    error: PhantomData<fn() -> E>,
}

impl<'a, E: From<FieldError>> CommandReader<'a, E> {
    pub fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, reader: ByteReader::new(bytes), error: PhantomData }
    }

    /// Returns the number of unread bytes.
    pub fn remaining(&self) -> usize {
        self.reader.rest().len()
    }

    /// Returns the unread bytes.
    pub fn rest(&self) -> Bytes {
        self.bytes.slice(self.bytes.len() - self.remaining()..)
    }

    pub fn byte(&mut self, what: &'static str) -> Result<u8, E> {
        self.reader.u8().ok_or(FieldError::Truncated { what }.into())
    }

    /// Reads a byte in which only the bits of `mask` may be set.
    pub fn flags(&mut self, mask: u8, what: &'static str) -> Result<u8, E> {
        let flags = self.byte(what)?;
        if flags & !mask != 0 {
            return Err(FieldError::InvalidValue { what, value: u64::from(flags) }.into());
        }
        Ok(flags)
    }

    /// Reads a byte and returns the element of `all` at that index.
    pub fn one_of<T: Copy>(&mut self, all: &[T], what: &'static str) -> Result<T, E> {
        let number = self.byte(what)?;
        all.get(usize::from(number))
            .copied()
            .ok_or(FieldError::InvalidValue { what, value: number.into() }.into())
    }

    pub fn varint(&mut self, what: &'static str) -> Result<u64, E> {
        self.reader.varint().ok_or(FieldError::Truncated { what }.into())
    }

    /// Reads an item count. Each item takes at least one byte, so a count greater than the remaining length
    /// is invalid.
    pub fn count(&mut self, what: &'static str) -> Result<usize, E> {
        let count = usize::try_from(self.varint(what)?).ok().filter(|count| *count <= self.remaining());
        count.ok_or(FieldError::Truncated { what }.into())
    }

    pub fn slice(&mut self, what: &'static str) -> Result<Bytes, E> {
        let len = self.count(what)?;
        let start = self.bytes.len() - self.remaining();
        self.reader.take(len).ok_or(FieldError::Truncated { what })?;
        Ok(self.bytes.slice(start..start + len))
    }

    /// Reads a slice of at most `bytes_max` bytes.
    pub fn bounded_slice(&mut self, bytes_max: usize, what: &'static str) -> Result<Bytes, E> {
        let bytes = self.slice(what)?;
        if bytes.len() > bytes_max {
            return Err(FieldError::InvalidValue { what, value: bytes.len() as u64 }.into());
        }
        Ok(bytes)
    }

    pub fn text(&mut self, bytes_max: usize, what: &'static str) -> Result<String, E> {
        let bytes = self.bounded_slice(bytes_max, what)?;
        String::from_utf8(bytes.to_vec())
            .map_err(|_| FieldError::InvalidValue { what, value: bytes.len() as u64 }.into())
    }

    pub fn optional<T>(
        &mut self,
        what: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        if self.flags(1, what)? == 0 { Ok(None) } else { read(self).map(Some) }
    }

    pub fn authorization(&mut self) -> Result<Authorization, E> {
        let revision = AuthRevision(self.varint("an auth revision")?);
        let user = self.optional("a user", |input| input.text(AUTH_NAME_BYTES_MAX, "a user"))?;
        Ok(Authorization { revision, user })
    }
}

/// Returns the kind and version of the inner command if `command` is a wrapper of kind `wrapper_kind`, and
/// `None` otherwise.
pub(crate) fn inner_command_kind(command: &Bytes, wrapper_kind: u8) -> Option<(u8, u8)> {
    let mut input = CommandReader::<FieldError>::new(command);
    if input.byte("its kind").ok()? != wrapper_kind {
        return None;
    }
    input.byte("its version").ok()?;
    input.authorization().ok()?;
    Some((input.byte("a kind").ok()?, input.byte("a version").ok()?))
}
