//! Complete range reads: filters, sorting and the limit, on top of the scan in `query`.
//!
//! Invariants:
//!
//! - Each key is visited once, and is filtered and ranked in the slice that follows its scan. Sorting `n`
//!   keys takes O(n log n) time in total, and no single slice sorts them all.
//! - A range with a limit holds no more than that many results, plus one slice.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_store::{BodyLocation, Store, Tables};

use super::command::{RangeEnd, RangeQuery, SortOrder, SortTarget};
use super::ops::LoadedBodies;
use super::query::{
    RangeResume, ReadPoint, ScanProgress, newest_version, range_slice_at, resolve_revision, value_in,
};
use super::result::{KeyMeta, KeyValue, KeysError, RangeResult, Value};
use super::rows::current_revision;
use super::sliced_read::{
    LOOKUPS_PER_SLICE, ReadStep, SlicedRead, bodies_bytes, first_bodies, read_blocking,
};

/// The memory of one result apart from its key and value: its slot, and the overhead of two allocations.
const RESULT_BYTES: usize = size_of::<KeyValue>() + 32;
/// The additional memory of a result while it is being sorted, in a B-tree whose nodes may be half empty.
const RANKED_BYTES: usize = 2 * size_of::<(SortKey, KeyValue)>();

/// A range, and the point in the history at which to read it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PlannedRange {
    pub query: RangeQuery,
    pub point: ReadPoint,
    /// The store's revision, as reported in the result.
    pub revision: Revision,
}

/// The position of a result in the sort order. Ties stay in ascending key order, in both directions.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    rank: Rank,
    scan_position: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Number(u64),
    Ascending(Bytes),
    Descending(Reverse<Bytes>),
}

/// A range read in progress.
#[derive(Debug)]
pub struct RangeReader {
    plan: PlannedRange,
    resume: RangeResume,
    is_scan_done: bool,
    /// The scanned keys that passed the filters and are not among the results yet.
    queued: VecDeque<KeyValue>,
    loaded: LoadedBodies,
    requested_bytes: usize,
    /// The results, if the scan produces them in the requested order.
    in_order: Vec<KeyValue>,
    /// The results otherwise.
    ranked: BTreeMap<SortKey, KeyValue>,
    /// The number of keys that were added to the results, including those that the limit excludes.
    matched: u64,
    result_bytes: usize,
}

impl RangeReader {
    /// Starts a range at the current or requested revision.
    pub fn start(tables: &Tables, query: &RangeQuery) -> Result<Self, KeysError> {
        let point = ReadPoint::at(resolve_revision(tables, query.revision)?);
        Ok(Self::new(PlannedRange { query: query.clone(), point, revision: current_revision(tables) }))
    }

    fn new(plan: PlannedRange) -> Self {
        Self {
            plan,
            resume: RangeResume::default(),
            is_scan_done: false,
            queued: VecDeque::new(),
            loaded: LoadedBodies::new(),
            requested_bytes: 0,
            in_order: Vec::new(),
            ranked: BTreeMap::new(),
            matched: 0,
            result_bytes: 0,
        }
    }

    fn scan(&mut self, tables: &Tables, budget: usize) -> Result<(), KeysError> {
        let PlannedRange { query, point, .. } = &self.plan;
        self.is_scan_done =
            range_slice_at(tables, query, *point, &mut self.resume, budget)? == ScanProgress::Done;
        self.queued.extend(self.resume.kvs.drain(..).filter(|kv| passes_filters(query, &kv.meta)));
        Ok(())
    }

    /// Moves queued keys to the results, up to the first one whose value must be loaded for sorting.
    fn add_queued(&mut self) -> Result<(), KeysError> {
        while let Some(mut kv) = self.queued.pop_front() {
            if self.plan.query.sorts_by_value()
                && let Value::Stored(location) = kv.value
            {
                let Some(body) = self.loaded.remove(&location) else {
                    self.queued.push_front(kv);
                    return Ok(());
                };
                kv.value = Value::Inline(value_in(&body)?);
            }
            self.add(kv);
        }
        Ok(())
    }

    fn add(&mut self, kv: KeyValue) {
        self.matched += 1;
        let is_over_limit = self.is_over_limit();
        let Some(rank) = self.rank(&kv) else {
            if !is_over_limit {
                self.result_bytes += result_bytes(&kv);
                self.in_order.push(kv);
            }
            return;
        };
        self.result_bytes += result_bytes(&kv) + RANKED_BYTES;
        self.ranked.insert(SortKey { rank, scan_position: self.matched }, kv);
        if is_over_limit && let Some((_, last)) = self.ranked.pop_last() {
            self.result_bytes -= result_bytes(&last) + RANKED_BYTES;
        }
    }

    fn is_over_limit(&self) -> bool {
        self.plan.query.limit > 0 && self.matched > self.plan.query.limit
    }

    /// Returns the rank of the key that was matched last, or `None` if the scan's order is the requested one.
    fn rank(&self, kv: &KeyValue) -> Option<Rank> {
        let query = &self.plan.query;
        let descends = query.sort_order == SortOrder::Descend;
        let number = match query.sort_target {
            SortTarget::Key if !descends || query.is_reverse() => return None,
            SortTarget::Key => self.matched,
            SortTarget::Version => kv.meta.version,
            SortTarget::Create => kv.meta.create_revision.0,
            SortTarget::Mod => kv.meta.mod_revision.0,
            SortTarget::Value => {
                let value = kv.value.inline_or_location().expect("a value is loaded before it is ranked");
                return Some(if descends {
                    Rank::Descending(Reverse(value))
                } else {
                    Rank::Ascending(value)
                });
            }
        };
        Some(Rank::Number(if descends { u64::MAX - number } else { number }))
    }

    fn finish(&mut self) -> RangeResult {
        let mut kvs = std::mem::take(&mut self.in_order);
        self.result_bytes -= self.ranked.len() * RANKED_BYTES;
        kvs.extend(std::mem::take(&mut self.ranked).into_values());
        if self.plan.query.keys_only && self.plan.query.sorts_by_value() {
            kvs.iter_mut().for_each(|kv| kv.value = Value::Absent);
            self.result_bytes = kvs.iter().map(result_bytes).sum();
        }
        let more = self.resume.more || self.is_over_limit();
        RangeResult { revision: self.plan.revision, kvs, more, count: self.resume.count }
    }
}

impl SlicedRead for RangeReader {
    type Output = RangeResult;

    fn step(&mut self, tables: &Tables, budget: usize) -> Result<ReadStep<RangeResult>, KeysError> {
        if self.queued.is_empty() && !self.is_scan_done {
            self.scan(tables, budget)?;
        }
        self.add_queued()?;
        let needed = first_bodies(self.queued.iter().filter_map(|kv| kv.value.inline_or_location().err()));
        self.requested_bytes = bodies_bytes(&needed);
        Ok(if !needed.is_empty() {
            ReadStep::NeedBodies(needed)
        } else if self.is_scan_done {
            ReadStep::Done(self.finish())
        } else {
            ReadStep::More
        })
    }

    fn loaded(&mut self, location: BodyLocation, body: Bytes) {
        self.loaded.insert(location, body);
    }

    fn held_bytes(&self) -> usize {
        self.result_bytes + self.requested_bytes
    }
}

fn passes_filters(query: &RangeQuery, meta: &KeyMeta) -> bool {
    let within = |revision: Revision, min: Revision, max: Revision| {
        revision >= min && (max == Revision::ZERO || revision <= max)
    };
    within(meta.mod_revision, query.min_mod_revision, query.max_mod_revision)
        && within(meta.create_revision, query.min_create_revision, query.max_create_revision)
}

fn result_bytes(kv: &KeyValue) -> usize {
    // An inline value shares the allocation of its record's body, which also contains the key.
    let body_bytes = if let Value::Inline(value) = &kv.value { kv.key.len() + value.len() } else { 0 };
    RESULT_BYTES + kv.key.len() + body_bytes
}

/// Reads several ranges, one after another.
#[derive(Debug)]
pub(super) struct RangeSequence {
    current: Option<RangeReader>,
    remaining: std::vec::IntoIter<PlannedRange>,
    results: Vec<RangeResult>,
    result_bytes: usize,
}

impl RangeSequence {
    pub(super) fn new(plans: Vec<PlannedRange>) -> Self {
        let mut remaining = plans.into_iter();
        let current = remaining.next().map(RangeReader::new);
        Self { current, remaining, results: Vec::new(), result_bytes: 0 }
    }
}

impl SlicedRead for RangeSequence {
    type Output = Vec<RangeResult>;

    fn step(&mut self, tables: &Tables, budget: usize) -> Result<ReadStep<Self::Output>, KeysError> {
        let mut lookups_left = budget.min(LOOKUPS_PER_SLICE);
        while let Some(reader) = &mut self.current {
            if lookups_left == 0 {
                return Ok(ReadStep::More);
            }
            match reader.step(tables, budget)? {
                ReadStep::Done(result) => self.results.push(result),
                ReadStep::More => return Ok(ReadStep::More),
                ReadStep::NeedBodies(locations) => return Ok(ReadStep::NeedBodies(locations)),
            }
            // A range may have used the whole budget even if it returned nothing.
            lookups_left = if reader.plan.query.end == RangeEnd::Single { lookups_left - 1 } else { 0 };
            self.result_bytes += reader.held_bytes();
            self.current = self.remaining.next().map(RangeReader::new);
        }
        Ok(ReadStep::Done(std::mem::take(&mut self.results)))
    }

    fn loaded(&mut self, location: BodyLocation, body: Bytes) {
        if let Some(reader) = &mut self.current {
            reader.loaded(location, body);
        }
    }

    fn held_bytes(&self) -> usize {
        self.result_bytes + self.current.as_ref().map_or(0, RangeReader::held_bytes)
    }
}

/// Reads a complete range at the current or requested revision. Uncached values are returned as
/// [`Value::Stored`], so hold a [`Store::pin`] from before this call until they have been read.
pub fn range(store: &Store, query: &RangeQuery) -> Result<RangeResult, KeysError> {
    let _pin = store.pin();
    let tables = store.read();
    if let Some(result) = newest_version(&tables, query) {
        return Ok(result);
    }
    let reader = RangeReader::start(&tables, query)?;
    drop(tables);
    read_blocking(store, reader)
}
