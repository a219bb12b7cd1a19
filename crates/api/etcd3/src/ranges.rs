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
