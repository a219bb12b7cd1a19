//! Rows, bodies and names: what every table of the model is made of.
//!
//! Rows and bodies are written by postcard (<https://postcard.jamesmunns.com/wire-format>): fields in their order, numbers as
//! varints.

use bytes::Bytes;
use quorate_store::{Body, Location, TableId, Tables};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Cursor;

/// Bytes of a name: of a colony, an executor, a function, a location, a channel, and so on.
pub const NAME_BYTES_MAX: usize = 255;

/// What a thing is called by clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

/// A name that can't be one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a name has {bytes} bytes; at most {NAME_BYTES_MAX} are possible")]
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

    /// What a thing of this name is found by in its colony.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        Self::keys(&[self])
    }

    /// The length before the name, so that no name's key begins as another's.
    pub(super) fn put(&self, key: &mut Vec<u8>) {
        key.push(u8::try_from(self.0.len()).expect("names are bounded where they are made"));
        key.extend_from_slice(self.0.as_bytes());
    }

    /// The key of one or more names after each other.
    pub(super) fn keys(names: &[&Self]) -> Vec<u8> {
        let mut key = Vec::new();
        names.iter().for_each(|name| name.put(&mut key));
        key
    }

    /// As a location is compared: whatever the case of its letters.
    #[must_use]
    pub fn folded(&self) -> Self {
        let folded = self.0.to_lowercase();
        // Few letters grow when they are made small; a name that is too long then is compared as it is.
        if folded.len() > NAME_BYTES_MAX { self.clone() } else { Self(folded) }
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

pub(super) fn write<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_allocvec(value).expect("the model's types can be written")
}

/// What the model wrote. Tables are checked where they are read from disk.
pub(super) fn read<T: DeserializeOwned>(bytes: &[u8]) -> T {
    postcard::from_bytes(bytes).expect("the model wrote it, and the store checked it")
}

/// One of the few rows that the whole cluster has; the default where it was never set.
pub(super) fn mark<T: DeserializeOwned + Default>(tables: &Tables, key: &[u8]) -> T {
    tables.get(super::tables::JOBS_MARKS, key).map(|entry| read(entry.row)).unwrap_or_default()
}

/// A body, if it is in memory or was loaded for this command.
pub(super) fn body(tables: &Tables, cursor: &Cursor, at: Location) -> Result<Bytes, Location> {
    match tables.body(at) {
        Body::Ready(bytes) => Ok(bytes),
        Body::Cold => cursor.loaded.get(&at).cloned().ok_or(at),
    }
}

/// What a cron or a generator hands on to the first processes of a workflow, of which each gets a copy: all copies together, in bytes.
pub(super) const COPIED_BYTES_MAX: u64 = 128 << 20;

/// The bodies from the first on that are at most `bytes_max` long together.
pub(super) fn fitting(
    places: impl IntoIterator<Item = Location>,
    bytes_max: u64,
) -> impl Iterator<Item = Location> {
    let mut bytes = 0;
    places.into_iter().take_while(move |at| {
        // And a comma between them.
        bytes += u64::from(at.len) + 1;
        bytes <= bytes_max
    })
}

/// Removes a row, and lets its body go.
pub(super) fn remove(tables: &mut Tables, table: TableId, key: &[u8]) {
    let body = tables.get(table, key).and_then(|entry| entry.body);
    tables.remove(table, key);
    if let Some(body) = body {
        tables.retire(body);
    }
}

/// Sets a row and its body, in place of those before.
pub(super) fn put_with_body(tables: &mut Tables, table: TableId, key: &[u8], row: &[u8], body: &[u8]) {
    let before = tables.get(table, key).and_then(|entry| entry.body);
    let at = tables.append(quorate_store::Owners { first: (table, key), second: None }, &[body]);
    tables.put(table, key, row, Some(at));
    if let Some(before) = before {
        tables.retire(before);
    }
}

/// Up to `max` keys of a table that begin with `prefix`.
pub(super) fn keys_below(tables: &Tables, table: TableId, prefix: &[u8], max: usize) -> Vec<Vec<u8>> {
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

/// The key after all that begin with `prefix`; `None`: the table's end.
pub(super) fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_handed_on_than_fits() {
        let place = |len| Location { segment: 1, offset: 0, len };
        let fits = |max| fitting([place(9), place(19), place(1)], max).count();
        assert_eq!([9, 10, 29, 30, 31, 32].map(fits), [0, 1, 1, 2, 2, 3]);
    }
}
