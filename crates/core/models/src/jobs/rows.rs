//! Helpers for the rows, bodies and names in the model's tables.
//!
//! Rows and bodies are encoded with postcard (<https://postcard.jamesmunns.com/wire-format>): fields in
//! declaration order, numbers as varints.

use bytes::Bytes;
use quorate_store::{BodyLocation, ResidentBody, RowRef, TableId, Tables};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ApplyCursor;

/// The maximum length of the name of a colony, executor, function, location, channel or other object.
pub const NAME_BYTES_MAX: usize = 255;

/// A client-supplied name of at most `NAME_BYTES_MAX` bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

/// The error for a name that is too long.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the name is {bytes} bytes long; the limit is {NAME_BYTES_MAX}")]
pub struct NameError {
    pub bytes: usize,
}

impl Name {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the lookup key of an object with this name within its colony.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        Self::keys(&[self])
    }

    /// Appends the name with a length prefix, so that no name's key is a prefix of another's.
    pub(super) fn put(&self, key: &mut Vec<u8>) {
        key.push(u8::try_from(self.0.len()).expect("name lengths are checked on construction"));
        key.extend_from_slice(self.0.as_bytes());
    }

    /// Returns the concatenated keys of one or more names.
    pub(super) fn keys(names: &[&Self]) -> Vec<u8> {
        let mut key = Vec::new();
        names.iter().for_each(|name| name.put(&mut key));
        key
    }

    /// Returns the name in lowercase, since locations are compared case-insensitively.
    #[must_use]
    pub fn to_lowercase(&self) -> Self {
        let lowercase = self.0.to_lowercase();
        // A few characters get longer in lowercase. If the result exceeds the limit, the name is compared
        // unchanged.
        if lowercase.len() > NAME_BYTES_MAX { self.clone() } else { Self(lowercase) }
    }
}

impl TryFrom<String> for Name {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        if text.len() > NAME_BYTES_MAX { Err(NameError { bytes: text.len() }) } else { Ok(Self(text)) }
    }
}

impl TryFrom<&str> for Name {
    type Error = NameError;

    fn try_from(text: &str) -> Result<Self, NameError> {
        text.to_owned().try_into()
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_allocvec(value).expect("the model's types are serializable")
}

/// Decodes a value that the model stored. This cannot fail, because the store verifies tables when it reads
/// them from disk.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> T {
    postcard::from_bytes(bytes).expect("the model encoded this value and the store verified it")
}

/// Reads one of the cluster-wide singleton rows, or returns the default if it was never set.
pub(super) fn read_singleton<T: DeserializeOwned + Default>(tables: &Tables, key: &[u8]) -> T {
    tables.get(super::tables::JOBS_SINGLETONS, key).map(|entry| decode(entry.row)).unwrap_or_default()
}

/// Returns a body if it is cached or was loaded for this command. Otherwise returns the location to load.
pub(super) fn body(
    tables: &Tables,
    cursor: &ApplyCursor,
    location: BodyLocation,
) -> Result<Bytes, BodyLocation> {
    match tables.body(location) {
        ResidentBody::Ready(bytes) => Ok(bytes),
        ResidentBody::Cold => cursor.loaded.get(&location).cloned().ok_or(location),
    }
}

/// Returns the longest prefix of the bodies whose total size is at most `bytes_max`.
pub(super) fn take_within_bytes(
    locations: impl IntoIterator<Item = BodyLocation>,
    bytes_max: u64,
) -> impl Iterator<Item = BodyLocation> {
    let mut bytes = 0;
    locations.into_iter().take_while(move |location| {
        // Count one more byte for the separating comma.
        bytes += u64::from(location.len) + 1;
        bytes <= bytes_max
    })
}

/// Removes a row and retires its body.
pub(super) fn remove(tables: &mut Tables, table: TableId, key: &[u8]) {
    let body = tables.get(table, key).and_then(|entry| entry.body);
    tables.remove(table, key);
    if let Some(body) = body {
        tables.retire(body);
    }
}

/// Writes a row and its body, replacing any previous ones.
pub(super) fn put_with_body(tables: &mut Tables, table: TableId, key: &[u8], row: &[u8], body: &[u8]) {
    let before = tables.get(table, key).and_then(|entry| entry.body);
    let location = tables.append(quorate_store::RecordOwners { first: (table, key), second: None }, &[body]);
    tables.put(table, key, row, Some(location));
    if let Some(before) = before {
        tables.retire(before);
    }
}

/// Returns up to `max` keys of a table that start with `prefix`.
pub(super) fn keys_with_prefix(tables: &Tables, table: TableId, prefix: &[u8], max: usize) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    if max == 0 {
        return keys;
    }
    tables.scan(table, prefix, None, &mut |key, _| {
        if !key.starts_with(prefix) {
            return std::ops::ControlFlow::Break(());
        }
        keys.push(key.to_vec());
        if keys.len() == max { std::ops::ControlFlow::Break(()) } else { std::ops::ControlFlow::Continue(()) }
    });
    keys
}

/// Returns the first key that starts with `prefix`.
pub(super) fn first_key(tables: &Tables, table: TableId, prefix: &[u8]) -> Option<Vec<u8>> {
    next_key(tables, table, prefix, prefix)
}

/// Returns the first key that starts with `prefix` and is not less than `from`.
pub(super) fn next_key(tables: &Tables, table: TableId, prefix: &[u8], from: &[u8]) -> Option<Vec<u8>> {
    let read = |key: &[u8], _: RowRef<'_>| key.starts_with(prefix).then(|| key.to_vec());
    crate::scans::first(tables, table, (from.max(prefix), None), read)?
}

/// Returns the last key that starts with `prefix`.
pub(super) fn last_key(tables: &Tables, table: TableId, prefix: &[u8]) -> Option<Vec<u8>> {
    let mut last = None;
    tables.scan_reverse(table, prefix, prefix_end(prefix).as_deref(), &mut |key, _| {
        last = Some(key.to_vec());
        std::ops::ControlFlow::Break(())
    });
    last
}

pub(super) fn count_with_prefix(tables: &Tables, table: TableId, prefix: &[u8]) -> u64 {
    tables.count(table, prefix, prefix_end(prefix).as_deref())
}

/// Returns the least key that is greater than `key`.
pub(super) fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}

/// Returns the first key after all keys that start with `prefix`, or `None` for the end of the table.
pub(super) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_are_taken_only_while_they_fit() {
        let location = |len| BodyLocation { segment: 1, offset: 0, len };
        let fits = |max| take_within_bytes([location(9), location(19), location(1)], max).count();
        assert_eq!([9, 10, 29, 30, 31, 32].map(fits), [0, 1, 1, 2, 2, 3]);
    }
}
