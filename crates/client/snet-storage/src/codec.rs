//! Codecs, which convert typed keys and values to and from bytes.

use std::fmt::Display;
use std::str::FromStr;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// An error from encoding or decoding a key or value.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct CodecError {
    reason: String,
}

impl CodecError {
    /// Creates an error with the given message.
    #[must_use]
    pub fn new(reason: impl Display) -> Self {
        Self { reason: reason.to_string() }
    }
}

/// Converts a type to and from bytes. The encoding is arbitrary, but `decode` must return the item that was
/// passed to `encode`.
///
/// If values are compared ([`crate::Typed::compare_and_swap`]), equal values must have equal encodings.
pub trait Codec<T>: Send + Sync {
    /// Encodes `item`.
    ///
    /// # Errors
    /// Fails if the item cannot be represented in this encoding. Retrying does not help.
    fn encode(&self, item: &T) -> Result<Bytes, CodecError>;
    /// Decodes an item.
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid encoding of `T`, for example because another codec wrote it.
    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError>;
}

/// A codec that uses JSON, through serde.
#[derive(Clone, Copy, Debug, Default)]
pub struct Json;

impl<T: Serialize + DeserializeOwned> Codec<T> for Json {
    fn encode(&self, item: &T) -> Result<Bytes, CodecError> {
        serde_json::to_vec(item).map(Bytes::from).map_err(CodecError::new)
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError> {
        serde_json::from_slice(bytes)
            .map_err(|error| CodecError::new(format!("not valid JSON for the expected type: {error}")))
    }
}

/// A codec that encodes with [`Display`] and decodes with [`FromStr`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Text;

impl<T> Codec<T> for Text
where
    T: Display + FromStr,
    T::Err: Display,
{
    fn encode(&self, item: &T) -> Result<Bytes, CodecError> {
        Ok(Bytes::from(item.to_string()))
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError> {
        std::str::from_utf8(bytes).map_err(CodecError::new)?.parse().map_err(CodecError::new)
    }
}

/// A codec that passes bytes through unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct Raw;

impl<T: AsRef<[u8]> + From<Vec<u8>>> Codec<T> for Raw {
    fn encode(&self, item: &T) -> Result<Bytes, CodecError> {
        Ok(Bytes::copy_from_slice(item.as_ref()))
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError> {
        Ok(T::from(bytes.to_vec()))
    }
}
