//! Sets of keys that are made of ranges: what a user has a right to, what a transaction deletes.
//!
//! Invariant: the ranges are disjoint and do not touch, so a range is covered exactly where one of them covers it.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use quorate_models::keys::RangeEnd;

/// Start and end of each range; `None` has no end.
#[derive(Debug, Default)]
pub(super) struct Ranges(BTreeMap<Bytes, Option<Bytes>>);

impl Ranges {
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

    /// Adds a range, as one with those that it touches.
    fn merge(&mut self, mut from: Bytes, mut to: Option<Bytes>) {
        if let Some((before, end)) = self.0.range::<Bytes, _>(..=&from).next_back()
            && end.as_ref().is_none_or(|end| *end >= from)
        {
            from = before.clone();
        }
        while let Some(start) = self.0.range::<Bytes, _>(&from..).next().map(|(start, _)| start.clone())
            && to.as_ref().is_none_or(|to| start <= *to)
        {
            to = to.zip(self.0.remove(&start).flatten()).map(|(one, other)| one.max(other));
        }
        self.0.insert(from, to);
    }

    /// Whether all of this range is among them.
    pub fn cover(&self, key: &[u8], end: &RangeEnd) -> bool {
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
