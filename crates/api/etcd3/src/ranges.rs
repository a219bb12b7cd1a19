//! A set of keys represented as ranges, such as a user's permissions or a transaction's deletes.
//!
//! Invariant: the ranges are disjoint and not adjacent, so the set covers a range exactly if one of its
//! ranges does.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use quorate_models::keys::RangeEnd;

/// A set of key ranges, as a map from start to exclusive end. `None` means unbounded.
#[derive(Debug, Default)]
pub(super) struct KeyRangeSet(BTreeMap<Bytes, Option<Bytes>>);

impl KeyRangeSet {
    pub fn add(&mut self, key: &Bytes, end: &RangeEnd) {
        match end {
            RangeEnd::Single => self.merge(key.clone(), Some([&key[..], b"\0"].concat().into())),
            RangeEnd::Before(end) if end <= key => {}
            RangeEnd::Before(end) => self.merge(key.clone(), Some(end.clone())),
            RangeEnd::Unbounded => self.merge(key.clone(), None),
        }
    }

    pub fn add_all(&mut self, other: Self) {
        other.0.into_iter().for_each(|(from, to)| self.merge(from, to));
    }

    /// Adds a range, merging it with any that it overlaps or touches.
    fn merge(&mut self, mut from: Bytes, mut to: Option<Bytes>) {
        if let Some((before, end)) = self.0.range::<Bytes, _>(..=&from).next_back()
            && end.as_ref().is_none_or(|end| *end >= from)
        {
            from = before.clone();
        }
        while let Some(start) = self.0.range::<Bytes, _>(&from..).next().map(|(start, _)| start.clone())
            && to.as_ref().is_none_or(|to| start <= *to)
        {
            to = to.zip(self.0.remove(&start).flatten()).map(|(a, b)| a.max(b));
        }
        self.0.insert(from, to);
    }

    /// Returns whether the set contains all keys of a sorted collection. `first_key_from` returns the first key
    /// that is not less than its argument, and is called at most once for each range and once more.
    pub fn covers_all(&self, mut first_key_from: impl FnMut(&[u8]) -> Option<Bytes>) -> bool {
        let mut from: &[u8] = &[];
        while let Some(key) = first_key_from(from) {
            match self.0.range::<Bytes, _>(..=&key).next_back() {
                Some((_, None)) => return true,
                Some((_, Some(to))) if key < *to => from = to,
                _ => return false,
            }
        }
        true
    }

    /// Returns whether the set contains the whole range.
    pub fn covers(&self, key: &[u8], end: &RangeEnd) -> bool {
        let at_or_before = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        let Some((_, to)) = at_or_before else { return false };
        let Some(to) = to else { return true };
        match end {
            RangeEnd::Single => key < &to[..],
            RangeEnd::Before(end) => key < &to[..] && end <= to,
            RangeEnd::Unbounded => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collection_is_checked_with_one_lookup_per_range() {
        let mut set = KeyRangeSet::default();
        set.add(&"a".into(), &RangeEnd::Before("b".into()));
        set.add(&"c".into(), &RangeEnd::Single);
        set.add(&"x".into(), &RangeEnd::Unbounded);
        let covers = |keys: &[&'static str]| {
            let mut lookups = 0;
            let covers = set.covers_all(|from| {
                lookups += 1;
                keys.iter().find(|key| key.as_bytes() >= from).map(|key| Bytes::from(*key))
            });
            assert!(lookups <= 3, "{lookups} lookups");
            covers
        };
        assert!(covers(&[]) && covers(&["a", "a1", "a2", "a3", "c", "x", "y"]));
        assert!(!covers(&["0"]) && !covers(&["a", "b"]) && !covers(&["a", "c", "c0", "x"]));
    }
}
