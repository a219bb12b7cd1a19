//! Selects the keys that a request applies to.

use bytes::Bytes;

/// A single key or a range of keys. Any byte string converts to the single key with those bytes.
///
/// ```
/// use quorate_client::Keys;
///
/// assert_eq!(Keys::from("a"), Keys::one("a"));
/// assert_eq!(Keys::prefix("a"), Keys::range("a", "b"));
/// assert_eq!(Keys::prefix(""), Keys::all());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[must_use]
pub struct Keys {
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
}

/// As the start of a range, this is the smallest key. As the end, it means that the range is unbounded.
const ZERO_KEY: &[u8] = b"\0";

impl Keys {
    /// Selects a single key.
    pub fn one(key: impl AsRef<[u8]>) -> Self {
        Self { key: Bytes::copy_from_slice(key.as_ref()), range_end: Bytes::new() }
    }

    /// Selects the keys from `start` (inclusive) to `end` (exclusive).
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self { range_end: Bytes::copy_from_slice(end.as_ref()), ..Self::one(start) }
    }

    /// Selects all keys that start with `prefix`. An empty prefix selects all keys.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let prefix = prefix.as_ref();
        if prefix.is_empty() {
            return Self::all();
        }
        // The end is the prefix up to its last byte below 0xff, with that byte incremented. Without such a
        // byte the range is unbounded.
        let end = prefix.iter().rposition(|byte| *byte < u8::MAX).map(|last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end
        });
        Self::range(prefix, end.as_deref().unwrap_or(ZERO_KEY))
    }

    /// Selects the keys that start with `prefix` and are not less than `start`. To paginate, pass the last
    /// key of the previous page followed by a zero byte.
    pub fn prefix_from(prefix: impl AsRef<[u8]>, start: impl AsRef<[u8]>) -> Self {
        let all = Self::prefix(prefix);
        let start = start.as_ref();
        if *start <= all.key[..] { all } else { Self { key: Bytes::copy_from_slice(start), ..all } }
    }

    /// Selects `key` and all greater keys.
    pub fn starting_at(key: impl AsRef<[u8]>) -> Self {
        let key = key.as_ref();
        Self::range(if key.is_empty() { ZERO_KEY } else { key }, ZERO_KEY)
    }

    /// Selects all keys.
    pub fn all() -> Self {
        Self::range(ZERO_KEY, ZERO_KEY)
    }
}

impl<K: AsRef<[u8]>> From<K> for Keys {
    fn from(key: K) -> Self {
        Self::one(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_ends_at_the_first_key_without_the_prefix() {
        assert_eq!(Keys::prefix(b"a\xff\xff"), Keys::range(b"a\xff\xff", b"b"));
        assert_eq!(Keys::prefix(b"\xff\xff"), Keys::range(b"\xff\xff", b"\0"));
        assert_eq!(Keys::starting_at(""), Keys::all());
        assert_eq!(Keys::prefix_from("ab", "abc\0"), Keys::range("abc\0", "ac"));
        assert_eq!(Keys::prefix_from("ab", "a"), Keys::prefix("ab"));
        assert_eq!(Keys::prefix_from("", "x"), Keys::starting_at("x"));
    }
}
