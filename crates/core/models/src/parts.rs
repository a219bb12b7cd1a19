//! What the commands of all models are made of, as bytes: lengths, texts, and on whose behalf a command is.
//!
//! Invariants: reading never goes beyond the end and never panics; what is long is a slice of the input, not a copy.

use std::marker::PhantomData;

use bytes::Bytes;
use quorate_codec::{ByteReader, put_varint};

use crate::{AUTH_NAME_BYTES_MAX, AuthRevision, Authority};

/// `flag` where it is on, else nothing.
pub(crate) fn bit(on: bool, flag: u8) -> u8 {
    if on { flag } else { 0 }
}

/// Puts what says which of several things follows; `out` again, for that thing.
pub(crate) fn tagged<const N: usize>(out: &mut Vec<u8>, tag: [u8; N]) -> &mut Vec<u8> {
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

pub(crate) fn put_authority(out: &mut Vec<u8>, authority: &Authority) {
    put_varint(out, authority.revision.0);
    put_optional(out, authority.user.as_deref(), put_text);
}

/// Why a part can't be read. Each model says it in an error of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unreadable {
    Short { what: &'static str },
    Meaningless { what: &'static str, value: u64 },
}

/// Makes the `DecodeError` of a model: what can be wrong with any command, and then the variants given.
macro_rules! decode_error {
    ($model:literal, { $($own:tt)* }) => {
        /// Why bytes are no command of this model.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum DecodeError {
            #[error("a {} command ends in the middle of {what}", $model)]
            Short { what: &'static str },
            #[error("a {} command has {len} bytes behind its end", $model)]
            Trailing { len: usize },
            #[error("{} command kind {kind} version {version} is unknown; this member is too old for its cluster", $model)]
            Unknown { kind: u8, version: u8 },
            #[error("a {} command has the value {value} for {what}, which means nothing", $model)]
            Meaningless { what: &'static str, value: u64 },
            $($own)*
        }

        impl From<$crate::parts::Unreadable> for DecodeError {
            fn from(unreadable: $crate::parts::Unreadable) -> Self {
                match unreadable {
                    $crate::parts::Unreadable::Short { what } => Self::Short { what },
                    $crate::parts::Unreadable::Meaningless { what, value } => Self::Meaningless { what, value },
                }
            }
        }
    };
}
pub(crate) use decode_error;

/// A command's bytes, read from the front. `E` is the error of the model that reads.
pub(crate) struct Input<'a, E> {
    bytes: &'a Bytes,
    reader: ByteReader<'a>,
    error: PhantomData<fn() -> E>,
}

impl<'a, E: From<Unreadable>> Input<'a, E> {
    pub fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, reader: ByteReader::new(bytes), error: PhantomData }
    }

    /// How many bytes are not read yet.
    pub fn left(&self) -> usize {
        self.reader.rest().len()
    }

    /// What is not read yet.
    pub fn rest(&self) -> Bytes {
        self.bytes.slice(self.bytes.len() - self.left()..)
    }

    pub fn byte(&mut self, what: &'static str) -> Result<u8, E> {
        self.reader.u8().ok_or(Unreadable::Short { what }.into())
    }

    /// A byte of which only the bits of `mask` may be set.
    pub fn flags(&mut self, mask: u8, what: &'static str) -> Result<u8, E> {
        let flags = self.byte(what)?;
        if flags & !mask != 0 {
            return Err(Unreadable::Meaningless { what, value: u64::from(flags) }.into());
        }
        Ok(flags)
    }

    /// The one of `all`, which stand in the order of their numbers from 0, whose number the next byte is.
    pub fn one_of<T: Copy>(&mut self, all: &[T], what: &'static str) -> Result<T, E> {
        let number = self.byte(what)?;
        all.get(usize::from(number))
            .copied()
            .ok_or(Unreadable::Meaningless { what, value: number.into() }.into())
    }

    pub fn varint(&mut self, what: &'static str) -> Result<u64, E> {
        self.reader.varint().ok_or(Unreadable::Short { what }.into())
    }

    /// How many things follow. Each takes a byte at least, so a count beyond what is left is a lie.
    pub fn count(&mut self, what: &'static str) -> Result<usize, E> {
        let count = usize::try_from(self.varint(what)?).ok().filter(|count| *count <= self.left());
        count.ok_or(Unreadable::Short { what }.into())
    }

    pub fn slice(&mut self, what: &'static str) -> Result<Bytes, E> {
        let len = self.count(what)?;
        let start = self.bytes.len() - self.left();
        self.reader.take(len).ok_or(Unreadable::Short { what })?;
        Ok(self.bytes.slice(start..start + len))
    }

    /// A slice of so many bytes at most.
    pub fn bounded(&mut self, bytes_max: usize, what: &'static str) -> Result<Bytes, E> {
        let bytes = self.slice(what)?;
        if bytes.len() > bytes_max {
            return Err(Unreadable::Meaningless { what, value: bytes.len() as u64 }.into());
        }
        Ok(bytes)
    }

    pub fn text(&mut self, bytes_max: usize, what: &'static str) -> Result<String, E> {
        let bytes = self.bounded(bytes_max, what)?;
        String::from_utf8(bytes.to_vec())
            .map_err(|_| Unreadable::Meaningless { what, value: bytes.len() as u64 }.into())
    }

    pub fn optional<T>(
        &mut self,
        what: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        if self.flags(1, what)? == 0 { Ok(None) } else { read(self).map(Some) }
    }

    pub fn authority(&mut self) -> Result<Authority, E> {
        let revision = AuthRevision(self.varint("an auth revision")?);
        let user = self.optional("a user", |input| input.text(AUTH_NAME_BYTES_MAX, "a user"))?;
        Ok(Authority { revision, user })
    }
}

/// Kind and version of the command that a command on somebody's behalf carries, which is of the kind `authorised`; `None`
/// where it carries none.
pub(crate) fn carried(command: &Bytes, authorised: u8) -> Option<(u8, u8)> {
    let mut input = Input::<Unreadable>::new(command);
    if input.byte("its kind").ok()? != authorised {
        return None;
    }
    input.byte("its version").ok()?;
    input.authority().ok()?;
    Some((input.byte("a kind").ok()?, input.byte("a version").ok()?))
}
