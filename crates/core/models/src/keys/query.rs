//! Range reads at a pinned revision, performed in slices.
//!
//! A reader pins a revision, calls [`range_slice`] under the store's read lock, releases the lock, and
//! repeats. Invariants:
//!
//! - The result is the key space at the pinned revision, regardless of writes between slices. A newer version
//!   is followed back along its chain in `HISTORY`, and a key deleted since is located through `GRAVEYARD`.
//! - `count` is exact whenever it is computed: it is the current number of keys minus the net number added
//!   after the pinned revision. At the current revision this takes O(log n) time, so the cost of a limited
//!   range is proportional to its limit.
//! - Every slice returns [`KeysError::Compacted`] if the pinned revision is below the compacted one.
//! - A slice visits at most `budget` rows of each table and follows at most `budget` chain links.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_store::{BodyLocation, ResidentBody, Store, Tables};

use super::command::{RangeEnd, RangeQuery, SortOrder, SortTarget};
use super::compact::purge_target;
use super::result::{EventKind, KeyMeta, KeyValue, KeysError, RangeResult, Value};
use super::rows::{
    HistoryRow, KeyRow, Rev, compacted_revision, current_revision, history_key, read_rev, split_key_and_value,
};
use crate::keys::tables::{GRAVEYARD, HISTORY, KEYS};

/// The number of keys that a read visits per acquisition of the store's lock.
pub const RANGE_SLICE_KEYS: usize = 256;
/// The total size of cached values that one range returns inline. Further values are returned as locations
/// and read when needed, so that a large result does not hold on to memory.
const INLINE_VALUES_BYTES_MAX: usize = 1 << 20;

/// The maximum size of a record that [`newest_version`] returns. Larger results must count against a memory
/// budget.
const FAST_PATH_BYTES_MAX: u32 = 64 << 10;

/// A point in the history, which may lie between two changes of one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadPoint {
    /// The first change that a read at this point does not see.
    before: Rev,
    /// Whether a history pin protects the point, so that it remains readable after it is compacted.
    is_pinned: bool,
}

impl ReadPoint {
    pub(super) fn at(revision: Revision) -> Self {
        Self { before: Rev { main: revision.0 + 1, sub: 0 }, is_pinned: false }
    }

    pub(super) fn pinned_before(before: Rev) -> Self {
        Self { before, is_pinned: true }
    }

    fn check_readable(self, tables: &Tables) -> Result<(), KeysError> {
        let requested = Revision(self.before.main - 1);
        if self.is_pinned && requested >= purge_target(tables) {
            return Ok(());
        }
        check_compacted(tables, requested)
    }
}

/// Whether a sliced operation has more work to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanProgress {
    More,
    Done,
}

/// The state of a range read between slices: its position and its results so far.
#[derive(Clone, Debug, Default)]
pub struct RangeResume {
    /// The results that have not been taken yet. They are in key order, or in reverse key order for a limited
    /// range with [`SortOrder::Descend`] by key.
    pub kvs: Vec<KeyValue>,
    /// The number of keys in the range. Exact once the range is complete.
    pub count: u64,
    /// Whether the limit excluded any keys. Valid once the range is complete.
    pub more: bool,
    phase: RangePhase,
    /// In a forward scan, the first unvisited key. In a backward scan, the exclusive upper bound of the
    /// unvisited keys.
    next: Option<Vec<u8>>,
    /// The change from which the version chain of the key at `next` is resumed.
    chain: Option<Rev>,
    matched: u64,
    inline_value_bytes: usize,
}

#[derive(Clone, Copy, Debug, Default)]
enum RangePhase {
    #[default]
    Walk,
    /// Scans the range only to count its keys.
    WalkToCount,
    /// Subtracts from `RangeResume::count` the keys that the changes from `next` to `last` added.
    Changes {
        next: Rev,
        last: Rev,
    },
    Done,
}

/// A half-open range of table keys.
pub(super) struct TableBounds {
    pub from: Bytes,
    pub to: Option<Bytes>,
}

impl TableBounds {
    pub(super) fn new(key: &Bytes, end: &RangeEnd) -> Self {
        let to = match end {
            RangeEnd::Single => Some(successor(key).into()),
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Unbounded => None,
        };
        Self { from: key.clone(), to }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        key >= &*self.from && self.to.as_ref().is_none_or(|to| key < &**to)
    }
}

/// Returns the smallest key greater than `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    let mut next_key = Vec::with_capacity(key.len() + 1);
    next_key.extend_from_slice(key);
    next_key.push(0);
    next_key
}

/// Returns the latest change in `HISTORY`, which contains every change above the compacted revision.
pub(super) fn newest_change(tables: &Tables) -> Option<Rev> {
    let mut newest = None;
    tables.scan_reverse(HISTORY, &[], None, &mut |key, _| {
        newest = Some(Rev::from_key(key));
        ControlFlow::Break(())
    });
    newest
}

/// Returns the revision at which a query reads, or an error if it is compacted or in the future.
pub fn resolve_revision(tables: &Tables, requested: Revision) -> Result<Revision, KeysError> {
    let current = current_revision(tables);
    if requested == Revision::ZERO {
        return Ok(current);
    }
    if requested > current {
        return Err(KeysError::FutureRevision { requested, current });
    }
    check_compacted(tables, requested)?;
    Ok(requested)
}

pub(super) fn check_compacted(tables: &Tables, requested: Revision) -> Result<(), KeysError> {
    let oldest = compacted_revision(tables);
    if requested < oldest { Err(KeysError::Compacted { requested, oldest }) } else { Ok(()) }
}

impl RangeQuery {
    /// Creates a query for the current version of one key.
    #[must_use]
    pub fn point(key: Bytes) -> Self {
        Self::new(key, RangeEnd::Single)
    }

    /// Creates a query for a range at the current revision, without limit, sorting or filters.
    #[must_use]
    pub fn new(key: Bytes, end: RangeEnd) -> Self {
        Self { key, end, ..Self::default() }
    }

    /// Returns whether the query filters by revision.
    #[must_use]
    pub fn has_revision_filter(&self) -> bool {
        [self.min_mod_revision, self.max_mod_revision, self.min_create_revision, self.max_create_revision]
            .iter()
            .any(|bound| *bound != Revision::ZERO)
    }

    /// Returns the limit if the scan itself may stop at it. Otherwise it applies later, because etcd sorts
    /// and filters before it truncates.
    fn scan_limit(&self) -> Option<u64> {
        let by_key = self.sort_target == SortTarget::Key;
        (self.limit > 0 && by_key && !self.has_revision_filter()).then_some(self.limit)
    }

    pub(super) fn is_reverse(&self) -> bool {
        self.sort_order == SortOrder::Descend && self.scan_limit().is_some()
    }

    /// Returns whether the order of the result depends on values.
    #[must_use]
    pub fn sorts_by_value(&self) -> bool {
        self.sort_target == SortTarget::Value && !self.count_only
    }
}

/// The fast path for reading the current version of one key with a single lookup. Returns `None` if
/// [`range_slice`] is required: for any other query, for a missing key, for a large value, or for a key
/// changed by a command that is still in progress.
#[must_use]
pub fn newest_version(tables: &Tables, query: &RangeQuery) -> Option<RangeResult> {
    let is_plain = query.revision == Revision::ZERO
        && !query.keys_only
        && !query.count_only
        && !query.has_revision_filter();
    if query.end != RangeEnd::Single || !is_plain {
        return None;
    }
    let (entry, revision) = (tables.get(KEYS, &query.key)?, current_revision(tables));
    let row = Some(KeyRow::decode(entry.row)).filter(|row| row.rev.main <= revision.0)?;
    let body = entry.body.filter(|body| body.len <= FAST_PATH_BYTES_MAX)?;
    let kv = KeyValue { key: query.key.clone(), meta: row.meta(), value: value_at(tables, body) };
    Some(RangeResult { revision, kvs: vec![kv], more: false, count: 1 })
}

/// Runs one slice of a range at `revision`, which must have been visible and not compacted when the caller
/// pinned it. [`super::RangeReader`] adds sorting, filters and any limit that follows them.
pub fn range_slice(
    tables: &Tables,
    query: &RangeQuery,
    revision: Revision,
    resume: &mut RangeResume,
    budget: usize,
) -> Result<ScanProgress, KeysError> {
    range_slice_at(tables, query, ReadPoint::at(revision), resume, budget)
}

pub(super) fn range_slice_at(
    tables: &Tables,
    query: &RangeQuery,
    point: ReadPoint,
    resume: &mut RangeResume,
    budget: usize,
) -> Result<ScanProgress, KeysError> {
    assert!(budget > 0, "the slice budget must be positive");
    point.check_readable(tables)?;
    let bounds = TableBounds::new(&query.key, &query.end);
    let slice = RangeSlice { tables, query, before: point.before, bounds, budget };
    match resume.phase {
        RangePhase::Walk if query.count_only => slice.start_count(resume),
        RangePhase::Walk | RangePhase::WalkToCount => slice.walk(resume),
        RangePhase::Changes { next, last } => slice.count_changes(resume, next, last),
        RangePhase::Done => {}
    }
    Ok(if matches!(resume.phase, RangePhase::Done) { ScanProgress::Done } else { ScanProgress::More })
}

impl RangeResume {
    /// Takes the results so far, for immediate use. Later slices may then return inline values again.
    pub fn take_results(&mut self) -> Vec<KeyValue> {
        self.inline_value_bytes = 0;
        std::mem::take(&mut self.kvs)
    }
}

/// The inputs of one slice of a range read.
struct RangeSlice<'a> {
    tables: &'a Tables,
    query: &'a RangeQuery,
    /// The first change that the read does not see.
    before: Rev,
    bounds: TableBounds,
    budget: usize,
}

/// A key that may have a version at the pinned revision.
enum Candidate {
    Current(KeyRow, Option<BodyLocation>),
    /// Follow the version chain from this change, which is newer than the pinned revision.
    Chain(Rev),
}

/// The candidates from a scan of one table, and the last key visited if the scan stopped at its budget.
struct CandidateScan {
    candidates: Vec<(Vec<u8>, Candidate)>,
    last_visited: Option<Vec<u8>>,
}

impl RangeSlice<'_> {
    /// Returns the latest change, unless the read sees it. If there is one, the read must look up earlier
    /// versions.
    fn newest_unseen_change(&self) -> Option<Rev> {
        newest_change(self.tables).filter(|newest| *newest >= self.before)
    }

    fn walk(&self, resume: &mut RangeResume) {
        let done = if self.newest_unseen_change().is_some() {
            self.walk_past(resume)
        } else {
            self.walk_current(resume)
        };
        if !done {
            return;
        }
        if !matches!(resume.phase, RangePhase::WalkToCount) && self.limit_reached(resume) {
            self.start_count(resume);
        } else {
            resume.count = resume.matched;
            self.finish(resume);
        }
    }

    fn finish(&self, resume: &mut RangeResume) {
        resume.phase = RangePhase::Done;
        resume.more =
            self.query.scan_limit().is_some_and(|limit| !self.query.count_only && resume.count > limit);
    }

    fn limit_reached(&self, resume: &RangeResume) -> bool {
        self.query.scan_limit().is_some_and(|limit| resume.matched >= limit)
    }

    fn should_stop_at_limit(&self, resume: &RangeResume) -> bool {
        matches!(resume.phase, RangePhase::Walk) && self.limit_reached(resume)
    }

    /// Returns the unvisited part of the range.
    fn unvisited_bounds<'b>(&'b self, next: Option<&'b [u8]>) -> (&'b [u8], Option<&'b [u8]>) {
        let (from, to) = (&*self.bounds.from, self.bounds.to.as_deref());
        match next {
            Some(next) if self.query.is_reverse() => (from, Some(next)),
            Some(next) => (next, to),
            None => (from, to),
        }
    }

    fn scan(
        &self,
        table: quorate_store::TableId,
        next: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], quorate_store::RowRef<'_>) -> ControlFlow<()>,
    ) {
        let (from, to) = self.unvisited_bounds(next);
        if self.query.is_reverse() {
            self.tables.scan_reverse(table, from, to, visit);
        } else {
            self.tables.scan(table, from, to, visit);
        }
    }

    fn next_after(&self, key: &[u8]) -> Vec<u8> {
        if self.query.is_reverse() { key.to_vec() } else { successor(key) }
    }

    /// Scans when no row of `KEYS` is newer than the pinned revision. Returns whether the scan is complete.
    fn walk_current(&self, resume: &mut RangeResume) -> bool {
        let next = resume.next.take();
        resume.chain = None;
        let mut visited = 0;
        let mut stopped_at = None;
        self.scan(KEYS, next.as_deref(), &mut |key, entry| {
            let row = KeyRow::decode(entry.row);
            self.emit(resume, key, row.meta(), entry.body);
            visited += 1;
            if self.should_stop_at_limit(resume) {
                return ControlFlow::Break(());
            }
            if visited == self.budget {
                stopped_at = Some(self.next_after(key));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        resume.next = stopped_at;
        resume.next.is_none()
    }

    /// Scans when some rows are newer than the pinned revision. Returns whether the scan is complete.
    fn walk_past(&self, resume: &mut RangeResume) -> bool {
        let next = resume.next.take();
        let keys = self.candidates(KEYS, next.as_deref());
        let tombstones = self.candidates(GRAVEYARD, next.as_deref());
        let before = |a: &[u8], b: &[u8]| if self.query.is_reverse() { a > b } else { a < b };
        // The merged order is known only up to the key that both table scans have reached.
        let horizon = [keys.last_visited, tombstones.last_visited]
            .into_iter()
            .flatten()
            .reduce(|a, b| if before(&a, &b) { a } else { b });
        let mut candidates = keys.candidates;
        candidates.extend(tombstones.candidates);
        candidates
            .sort_unstable_by(|(a, _), (b, _)| if self.query.is_reverse() { b.cmp(a) } else { a.cmp(b) });
        let mut links = self.budget;
        for (key, candidate) in candidates {
            if horizon.as_ref().is_some_and(|horizon| before(horizon, &key)) {
                break;
            }
            match candidate {
                Candidate::Current(row, body) => self.emit(resume, &key, row.meta(), body),
                Candidate::Chain(newest) => {
                    let from = resume.chain.take().unwrap_or(newest);
                    match version_at(self.tables, from, self.before, &mut links) {
                        ChainLookup::Version(meta, body) => self.emit(resume, &key, meta, Some(body)),
                        ChainLookup::Absent => {}
                        ChainLookup::Continue(rev) => {
                            resume.chain = Some(rev);
                            // Resume at this key, since its chain is not finished.
                            resume.next = Some(if self.query.is_reverse() { successor(&key) } else { key });
                            return false;
                        }
                    }
                }
            }
            if self.should_stop_at_limit(resume) {
                return true;
            }
        }
        resume.next = horizon.map(|horizon| self.next_after(&horizon));
        resume.next.is_none()
    }

    fn candidates(&self, table: quorate_store::TableId, next: Option<&[u8]>) -> CandidateScan {
        let mut scanned = CandidateScan { candidates: Vec::new(), last_visited: None };
        let mut visited = 0;
        self.scan(table, next, &mut |key, entry| {
            visited += 1;
            let candidate = if table == GRAVEYARD {
                let rev = read_rev(entry.row);
                (rev >= self.before).then_some(Candidate::Chain(rev))
            } else {
                let row = KeyRow::decode(entry.row);
                let is_newer = row.rev >= self.before;
                Some(if is_newer { Candidate::Chain(row.rev) } else { Candidate::Current(row, entry.body) })
            };
            scanned.candidates.extend(candidate.map(|candidate| (key.to_vec(), candidate)));
            if visited == self.budget {
                scanned.last_visited = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        scanned
    }

    fn emit(&self, resume: &mut RangeResume, key: &[u8], meta: KeyMeta, body: Option<BodyLocation>) {
        resume.matched += 1;
        if matches!(resume.phase, RangePhase::WalkToCount) {
            return;
        }
        let body = body.expect("a version has a body");
        let key = Bytes::copy_from_slice(key);
        if self.query.keys_only && !self.query.sorts_by_value() {
            resume.kvs.push(KeyValue { key, meta, value: Value::Absent });
            return;
        }
        let value = if resume.inline_value_bytes + body.len as usize <= INLINE_VALUES_BYTES_MAX {
            value_at(self.tables, body)
        } else {
            Value::Stored(body)
        };
        if let Value::Inline(bytes) = &value {
            resume.inline_value_bytes += bytes.len();
        }
        resume.kvs.push(KeyValue { key, meta, value });
    }

    /// Counts the current keys. If there are changes after the pinned revision, chooses the cheaper way to
    /// correct the count.
    fn start_count(&self, resume: &mut RangeResume) {
        let (from, to) = (&*self.bounds.from, self.bounds.to.as_deref());
        let current_count = self.tables.count(KEYS, from, to);
        let Some(last) = self.newest_unseen_change() else {
            resume.count = current_count;
            return self.finish(resume);
        };
        let next = self.before;
        let changes = self.tables.count(HISTORY, &next.key(), None);
        if changes > current_count + self.tables.count(GRAVEYARD, from, to) {
            // The range has fewer rows than there are changes, so rescan it from the start and only count.
            resume.matched = 0;
            resume.next = None;
            resume.chain = None;
            resume.phase = RangePhase::WalkToCount;
        } else {
            resume.count = current_count;
            resume.phase = RangePhase::Changes { next, last };
        }
    }

    fn count_changes(&self, resume: &mut RangeResume, next: Rev, last: Rev) {
        let mut visited = 0;
        let mut resume_at = None;
        self.tables.scan(HISTORY, &next.key(), Some(&last.next().key()), &mut |key, entry| {
            let rev = Rev::from_key(key);
            let row = HistoryRow::decode(rev, entry.row);
            let added = row.keys_added();
            if added != 0 {
                let inside = match row.key {
                    Some(key) => self.bounds.contains(key),
                    None => self.bounds.contains(&history_key(self.tables, rev, &row)),
                };
                if inside {
                    resume.count = resume.count.wrapping_sub(added as u64);
                }
            }
            visited += 1;
            if visited == self.budget {
                resume_at = Some(rev.next());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        match resume_at {
            Some(next) => resume.phase = RangePhase::Changes { next, last },
            None => self.finish(resume),
        }
    }
}

/// The state of a key at a revision, according to its version chain.
pub(super) enum ChainLookup {
    Version(KeyMeta, BodyLocation),
    Absent,
    /// The link budget is exhausted. Continue from this change.
    Continue(Rev),
}

/// Follows a key's version chain from a change back to the last version before `before`, using at most
/// `links` links.
pub(super) fn version_at(tables: &Tables, from: Rev, before: Rev, links: &mut usize) -> ChainLookup {
    let mut rev = from;
    loop {
        if *links == 0 {
            return ChainLookup::Continue(rev);
        }
        *links -= 1;
        // A missing row is below the compacted revision. Every version that a reader may still see is
        // present.
        let Some(entry) = tables.get(HISTORY, &rev.key()) else { return ChainLookup::Absent };
        let row = HistoryRow::decode(rev, entry.row);
        if rev < before {
            return match row.kind {
                EventKind::Put => {
                    ChainLookup::Version(row.meta(rev), entry.body.expect("a version has a body"))
                }
                EventKind::Delete => ChainLookup::Absent,
            };
        }
        match row.previous {
            Some(previous) => rev = previous,
            None => return ChainLookup::Absent,
        }
    }
}

/// Returns the value if it is cached, and its location otherwise.
pub(super) fn value_at(tables: &Tables, location: BodyLocation) -> Value {
    match tables.body(location) {
        ResidentBody::Ready(body) => {
            split_key_and_value(&body).map_or(Value::Stored(location), |(_, value)| Value::Inline(value))
        }
        ResidentBody::Cold => Value::Stored(location),
    }
}

/// Returns the bytes of a value. This may read from disk, so never call it while holding the store's lock.
pub fn load_value(store: &Store, value: &Value) -> Result<Bytes, KeysError> {
    value.inline_or_location().or_else(|location| value_in(&store.load(location).map_err(unreadable_error)?))
}

/// Extracts the value from a version's body.
pub fn value_in(body: &Bytes) -> Result<Bytes, KeysError> {
    split_key_and_value(body).map(|(_, value)| value).map_err(unreadable_error)
}

/// Returns the error for a body that cannot be read.
pub fn unreadable_error(error: impl ToString) -> KeysError {
    KeysError::Unreadable { reason: error.to_string() }
}
