//! Segment rewriting, which reclaims the space of segments with little live data.
//!
//! The live records are appended to the memtable again, with the same stamps and owners, and their rows are
//! pointed at the new locations. Row contents and hashes do not change. The checkpoint that contains the last
//! move drops the segment, and its file is deleted once no older pin remains.
//!
//! Invariants:
//!
//! - Only sealed, durable segments are rewritten, never one to which the active or frozen memtable still
//!   writes.
//! - A segment is dropped only after every record in it has been seen (the manifest has their count) and none
//!   is still owned. If a corrupt header hides records, the index is searched for rows that point into the
//!   segment.
//! - A record that is unreadable on disk but still in memory is moved from memory. Only a record that is
//!   available in neither counts as corrupt.

use std::collections::BTreeSet;

use crate::config::{CHUNK_BYTES, SEGMENT_BLOCK_BYTES};
use crate::paged::{LeafRef, LoadedLeaves, MissingLeaf};
use crate::read::DiskRecord;
use crate::record::{RECORD_HEADER_BYTES, RecordHead, decode_head};
use crate::rows::decode_trusted_value;
use crate::scan::{ScanWindow, SegmentScan};
use crate::{BodyLocation, Store, StoreConfig, StoreError, TableId, Tables};

/// The maximum number of rows checked, or records moved, per lock acquisition.
const RECORDS_PER_LOCK: usize = 64;
/// The last segment is sealed early only if its size is at least the maximum size divided by this number.
const TAIL_SEAL_SIZE_DIVISOR: u32 = 8;
/// The last segment is sealed early only if less than this percentage of it is live.
const TAIL_SEAL_LIVE_PERCENT: u64 = 25;
/// The maximum number of bytes moved per acquisition of the write lock, unless a single record is larger.
const BYTES_PER_LOCK: usize = 64 * 1024;

/// A live record that is corrupt. Fetch it from a peer and pass it to [`Store::repair`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptRecord {
    pub table: TableId,
    pub key: Vec<u8>,
    pub at: BodyLocation,
}

/// The result of one step of rewriting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RewriteStep {
    /// No segment is worth rewriting.
    Idle,
    /// The memtable has no capacity for moved records. Take a checkpoint, then call again.
    Full,
    /// The step made progress; call again.
    More,
    /// All live records of the segment have been moved to the memtable. Its space is reclaimed after the next
    /// checkpoint.
    Vacated { segment: u32 },
    /// The segment cannot be dropped until these records are repaired, and is skipped until then.
    Corrupt { segment: u32, records: Vec<CorruptRecord> },
}

/// The way in which a rewrite finds the live records of a segment, and its current position.
enum RewriteMode {
    /// Scanning the segment file.
    File { offset: u32, records: u32 },
    /// Scanning all rows, starting at this table and key.
    Index { table: TableId, key: Vec<u8> },
}

/// The state of a segment rewrite in progress.
pub(crate) struct SegmentRewrite {
    segment: u32,
    scan: SegmentScan,
    records: u32,
    mode: RewriteMode,
    corrupt: Vec<CorruptRecord>,
}

impl Store {
    /// Continues the current rewrite, or starts one on the segment with the least live data. Reads about
    /// `budget_bytes` from disk at most, and holds the write lock for at most 64 records or 64 KiB (or one
    /// larger record) at a time.
    pub fn rewrite_step(&self, budget_bytes: usize) -> Result<RewriteStep, StoreError> {
        self.background_writer().run_guarded(|writer| {
            {
                let tables = self.read();
                // When rewriting is behind, it may use memtable capacity that new writes are no longer
                // admitted to. Otherwise faster writers would take all capacity, and no space would be
                // reclaimed while they run.
                let divisor = if tables.is_mostly_dead() { 8 } else { 2 };
                if tables.memtable_capacity_left() < tables.config.memtable_bytes_max / divisor {
                    return Ok(RewriteStep::Full);
                }
            }
            let Some(mut rewriting) = writer.rewriting.take().or_else(|| self.choose_segment()) else {
                return Ok(RewriteStep::Idle);
            };
            let is_done = match rewriting.mode {
                RewriteMode::File { offset, records } => {
                    self.rewrite_file(&mut rewriting, offset, records, budget_bytes)
                }
                RewriteMode::Index { .. } => self.rewrite_index(&mut rewriting),
            };
            if is_done {
                return Ok(self.finish_rewriting(rewriting));
            }
            writer.rewriting = Some(rewriting);
            Ok(RewriteStep::More)
        })
    }

    fn choose_segment(&self) -> Option<SegmentRewrite> {
        let (awaiting_repair, marked_for_rewrite) = {
            let corrupt_files = self.corrupt_files();
            (corrupt_files.awaiting_repair.clone(), corrupt_files.marked_for_rewrite.clone())
        };
        let chosen = self.read().start_rewrite(&awaiting_repair, &marked_for_rewrite);
        chosen.or_else(|| {
            let sealed = self.write().seal_sparse_tail();
            if sealed { self.read().start_rewrite(&awaiting_repair, &marked_for_rewrite) } else { None }
        })
    }

    fn finish_rewriting(&self, rewriting: SegmentRewrite) -> RewriteStep {
        let mut tables = self.write();
        let external_segment = rewriting.segment + tables.segment_base;
        if !rewriting.corrupt.is_empty() {
            self.corrupt_files().awaiting_repair.insert(rewriting.segment);
            return RewriteStep::Corrupt { segment: external_segment, records: rewriting.corrupt };
        }
        tables
            .segments
            .get_mut(&rewriting.segment)
            .expect("a segment that is being rewritten is registered")
            .vacated = true;
        tables.memtable.vacated.push(rewriting.segment);
        RewriteStep::Vacated { segment: external_segment }
    }

    /// Processes one window of the file, starting at `offset`. `records` is the number of records before that
    /// offset. Returns true once the entire file is done.
    fn rewrite_file(&self, rewriting: &mut SegmentRewrite, offset: u32, records: u32, budget: usize) -> bool {
        if offset >= rewriting.scan.end {
            if records != rewriting.records {
                rewriting.fall_back_to_index();
            }
            return records == rewriting.records;
        }
        let Ok(window) = rewriting.scan.read_window(offset, budget.max(CHUNK_BYTES)) else {
            // Part of the file is unreadable, so find the remaining records through the index.
            rewriting.fall_back_to_index();
            return false;
        };
        for slice in window.records.chunks(RECORDS_PER_LOCK) {
            self.move_slice(rewriting, offset, &window, slice);
        }
        rewriting.mode = RewriteMode::File {
            offset: offset + window.parsed_bytes as u32,
            records: records + window.records.len() as u32,
        };
        if window.hit_corrupt_header {
            rewriting.fall_back_to_index();
        }
        false
    }

    fn move_slice(
        &self,
        rewriting: &mut SegmentRewrite,
        offset: u32,
        window: &ScanWindow,
        slice: &[(usize, usize, usize)],
    ) {
        let (segment, salt) = (rewriting.segment, rewriting.scan.file.salt);
        let record = |&record: &(usize, usize, usize)| {
            let (offset, head, body) = window.record(record, offset, salt);
            (BodyLocation { segment, offset, len: body.len() as u32 }, head, body)
        };
        let mut loaded = LoadedLeaves::new();
        let mut live = Vec::new();
        for (at, head, body) in slice.iter().map(record) {
            match self.with_leaves(&mut loaded, |loaded| self.read().is_owned(&head, at, loaded)) {
                Ok(true) => live.push((at, head, body)),
                Ok(false) => {}
                Err(missing_leaf) => rewriting.require_repair(self.corrupt_leaf_record(missing_leaf)),
            }
        }
        let (intact, corrupt): (Vec<_>, Vec<_>) =
            live.into_iter().partition(|(_, head, body)| head.matches_body(body));
        let mut intact = intact.into_iter().peekable();
        while intact.peek().is_some() {
            let (mut moved_bytes, mut missing) = (0, None);
            {
                let mut tables = self.write();
                while moved_bytes < BYTES_PER_LOCK
                    && missing.is_none()
                    && let Some((at, head, body)) = intact.peek()
                {
                    match tables.move_record(head, body, *at, &loaded) {
                        Ok(bytes) => {
                            moved_bytes += bytes;
                            intact.next();
                        }
                        Err(missing_leaf) => missing = Some(missing_leaf),
                    }
                }
            }
            if let Some(missing_leaf) = missing
                && self.load_leaf(missing_leaf, &mut loaded).is_err()
            {
                rewriting.require_repair(self.corrupt_leaf_record(missing_leaf));
                intact.next();
            }
        }
        let base = self.read().segment_base;
        for (at, head, _) in corrupt {
            if self.move_resident(at, &mut loaded) {
                continue;
            }
            let (table, key) = head.owners.first;
            let at = BodyLocation { segment: at.segment + base, ..at };
            rewriting.corrupt.push(CorruptRecord { table, key: key.to_vec(), at });
        }
    }

    /// Runs `attempt`, loading each missing leaf and retrying. An error identifies a leaf that is unreadable
    /// and must be repaired first.
    pub(crate) fn with_leaves<T>(
        &self,
        loaded: &mut LoadedLeaves,
        attempt: impl Fn(&LoadedLeaves) -> Result<T, MissingLeaf>,
    ) -> Result<T, MissingLeaf> {
        loop {
            match attempt(loaded) {
                Err(missing_leaf) if self.load_leaf(missing_leaf, loaded).is_ok() => {}
                result => return result,
            }
        }
    }

    /// Describes an unreadable leaf as a record to repair.
    fn corrupt_leaf_record(&self, MissingLeaf(at): MissingLeaf) -> CorruptRecord {
        let owner = self.identify_by_header(at).unwrap_or_default().owners.into_iter().next();
        let (table, key) = owner.unwrap_or_default();
        CorruptRecord { table, key, at }
    }

    /// Moves a record that is unreadable on disk but still in memory. Such a record would never be repaired
    /// from a peer, because local reads of it succeed. Returns false if it is not in memory or its owner's
    /// leaf is unreadable.
    fn move_resident(&self, at: BodyLocation, loaded: &mut LoadedLeaves) -> bool {
        self.with_leaves(loaded, |loaded| self.write().move_resident(at, loaded).transpose())
            .is_ok_and(|moved| moved.is_some())
    }

    /// Processes one slice of the index. Returns true after the last row.
    fn rewrite_index(&self, rewriting: &mut SegmentRewrite) -> bool {
        let RewriteMode::Index { table, key } = &mut rewriting.mode else {
            unreachable!("the caller checked the mode")
        };
        let mut matches: Vec<OwnedRecord> = Vec::new();
        let mut leaves = Vec::new();
        let done = self.read().search_rows(rewriting.segment, table, key, &mut matches, &mut leaves);
        for (table, leaf_ref) in leaves {
            self.search_leaf(rewriting, table, &leaf_ref, &mut matches);
        }
        let mut loaded = LoadedLeaves::new();
        for (table, key, record) in matches {
            // An unreadable sector is treated like a corrupt one: a peer has the record.
            if let Ok(read) = record.read() {
                let (head, body) = (read.head(), read.body());
                if head.owners.contains(table, &key) {
                    let attempt =
                        |loaded: &LoadedLeaves| self.write().move_record(&head, &body, record.at, loaded);
                    if let Err(missing_leaf) = self.with_leaves(&mut loaded, attempt) {
                        rewriting.require_repair(self.corrupt_leaf_record(missing_leaf));
                    }
                    continue;
                }
            }
            if self.move_resident(record.at, &mut loaded) {
                continue;
            }
            let at = BodyLocation { segment: record.external_segment, ..record.at };
            rewriting.corrupt.push(CorruptRecord { table, key, at });
        }
        done
    }

    /// Searches a leaf of a paged table for rows that point into the segment.
    fn search_leaf(
        &self,
        rewriting: &mut SegmentRewrite,
        table: TableId,
        leaf_ref: &LeafRef,
        matches: &mut Vec<OwnedRecord>,
    ) {
        let Ok(leaf) = self.read_leaf_uncached(leaf_ref) else {
            let at = self.read().to_external(Some(leaf_ref.at)).expect("a location was passed");
            return rewriting.require_repair(self.corrupt_leaf_record(MissingLeaf(at)));
        };
        let tables = self.read();
        for (key, value) in leaf.to_rows() {
            let at = decode_trusted_value(&value).0.filter(|at| at.segment == rewriting.segment);
            let record = at.and_then(|at| tables.record_at(at));
            matches.extend(record.map(|record| (table, key, record)));
        }
    }
}

/// The table and key of a row that points into the segment, and the record to which it points.
type OwnedRecord = (TableId, Vec<u8>, DiskRecord);

impl SegmentRewrite {
    /// Notes that `record` must be repaired before the segment can be dropped.
    fn require_repair(&mut self, record: CorruptRecord) {
        if !self.corrupt.contains(&record) {
            self.corrupt.push(record);
        }
    }

    fn fall_back_to_index(&mut self) {
        self.corrupt.clear();
        self.mode = RewriteMode::Index { table: TableId(0), key: Vec::new() };
    }
}

impl Tables {
    /// Starts a rewrite of the segment that is most worth rewriting, if there is one.
    fn start_rewrite(
        &self,
        awaiting_repair: &BTreeSet<u32>,
        marked_for_rewrite: &BTreeSet<u32>,
    ) -> Option<SegmentRewrite> {
        let is_being_written = |number: u32| {
            let frozen = self.frozen.iter().flat_map(|frozen| &frozen.memtable.extents);
            self.tail.is_some_and(|(tail, _)| tail == number)
                || self.memtable.extents.iter().chain(frozen).any(|extent| extent.segment == number)
        };
        let sealed = || {
            self.segments.iter().filter(move |&(&number, segment)| {
                segment.durable_bytes > 0
                    && !segment.vacated
                    && !awaiting_repair.contains(&number)
                    && !is_being_written(number)
            })
        };
        let StoreConfig { rewrite_below_percent, small_segments_max, segment_bytes_max, .. } = self.config;
        let sparse = sealed()
            .filter(|(_, s)| {
                s.weight_live.saturating_mul(100) < s.weight_total * u64::from(rewrite_below_percent)
            })
            .min_by_key(|(_, s)| (s.weight_live.saturating_mul(1000) / s.weight_total.max(1), s.weight_live));
        let small = || sealed().filter(|(_, s)| s.durable_bytes < segment_bytes_max / 8);
        let mut corrupt = sealed().filter(|(number, _)| marked_for_rewrite.contains(number));
        let chosen = corrupt.next();
        let chosen = chosen
            .or(sparse)
            .or_else(|| if small().count() > small_segments_max { small().next() } else { None });
        chosen.map(|(&number, segment)| SegmentRewrite {
            segment: number,
            scan: SegmentScan { file: segment.file.clone(), end: segment.durable_bytes },
            records: segment.durable_records,
            mode: RewriteMode::File { offset: SEGMENT_BLOCK_BYTES, records: 0 },
            corrupt: Vec::new(),
        })
    }

    /// Seals the segment that is being extended if very little of it is live. That segment is never
    /// rewritten, so it would otherwise hold its space until much more data was written. Returns whether it
    /// was sealed.
    fn seal_sparse_tail(&mut self) -> bool {
        let Some((number, _)) = self.tail else { return false };
        let Some(segment) = self.segments.get(&number) else { return false };
        let is_large = segment.durable_bytes >= self.config.segment_bytes_max / TAIL_SEAL_SIZE_DIVISOR;
        if !is_large
            || segment.weight_live.saturating_mul(100 / TAIL_SEAL_LIVE_PERCENT) >= segment.weight_total
        {
            return false;
        }
        self.tail = None;
        true
    }

    pub(crate) fn is_owned(
        &self,
        head: &RecordHead<'_>,
        at: BodyLocation,
        loaded: &LoadedLeaves,
    ) -> Result<bool, MissingLeaf> {
        for (table, key) in head.owners.iter() {
            if self.points_at(table, key, at, loaded)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves a record to the memtable if it is still owned, and returns the number of bytes added. Changes
    /// nothing if a required leaf is not loaded.
    fn move_record(
        &mut self,
        head: &RecordHead<'_>,
        body: &[u8],
        at: BodyLocation,
        loaded: &LoadedLeaves,
    ) -> Result<usize, MissingLeaf> {
        let mut live_owners = Vec::new();
        for (table, key) in head.owners.iter() {
            if self.points_at(table, key, at, loaded)? {
                live_owners.push((table, key));
            }
        }
        if live_owners.is_empty() {
            return Ok(0);
        }
        let to = self.append_stamped(head.stamp, head.owners, &[body]);
        for (table, key) in live_owners {
            self.repoint(table, key, to, loaded);
        }
        self.retire_internal(at);
        Ok(RECORD_HEADER_BYTES + body.len())
    }

    /// Moves a record from memory. Returns `None` if it is not resident.
    fn move_resident(
        &mut self,
        at: BodyLocation,
        loaded: &LoadedLeaves,
    ) -> Option<Result<usize, MissingLeaf>> {
        let (head, body) = self.resident_head(at).zip(self.resident_body(at))?;
        let salt = self
            .segments
            .get(&at.segment)
            .expect("the segment of an in-memory record is registered")
            .file
            .salt;
        let head = decode_head(&head, salt, at.offset).expect("an in-memory head was encoded by this store");
        Some(self.move_record(&head, &body, at, loaded))
    }

    /// Searches the next slice of rows for those that point into `segment`, and collects leaves, which hold
    /// further rows. Returns true after the last row of the last table.
    fn search_rows(
        &self,
        segment: u32,
        table: &mut TableId,
        from: &mut Vec<u8>,
        matches: &mut Vec<OwnedRecord>,
        leaves: &mut Vec<(TableId, LeafRef)>,
    ) -> bool {
        self.scan_body_locations(table, from, &mut |table, key, at| {
            leaves.extend(self.leaf_ref_for_row(table, key));
            if at.segment == segment {
                matches.extend(self.record_at(at).map(|record| (table, key.to_vec(), record)));
            }
        })
    }

    /// Returns a reference to the on-disk record at the internal location `at`, if its segment exists.
    pub(crate) fn record_at(&self, at: BodyLocation) -> Option<DiskRecord> {
        let segment = self.segments.get(&at.segment)?;
        let external_segment = at.segment + self.segment_base;
        Some(DiskRecord { file: segment.file.clone(), at, end: segment.durable_bytes, external_segment })
    }
}
