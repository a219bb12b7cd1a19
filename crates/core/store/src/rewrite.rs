//! Rewriting: a segment with little left alive gives its space back.
//!
//! Its live records are appended to the front anew (same stamp, same owners) and their rows point at the new place;
//! rows and hashes do not change. The segment goes with the checkpoint that holds the last of the moves, and is
//! unlinked once no pin is older. Invariants:
//!
//! - Only a sealed, durable segment is rewritten: none that the front or a frozen front still writes to.
//! - A segment is given up only when every record in it was seen (the manifest counts them) and none is owned any
//!   more. Where a damaged header hides records, the index is searched for rows that point into the segment.
//! - What can't be read from the file and is in memory still is moved from there; only what is in neither is damaged.

use std::collections::BTreeSet;

use crate::config::{PIECE_BYTES, SEGMENT_BLOCK_BYTES};
use crate::paged::{Cold, Loaded, Spot};
use crate::read::RecordAt;
use crate::record::{Head, RECORD_HEADER_BYTES, decode_head};
use crate::rows::known;
use crate::scan::{SegmentScan, Window};
use crate::{Location, Store, StoreConfig, StoreError, TableId, Tables};

/// Rows looked at, or records moved, in one hold of a lock.
const RECORDS_PER_LOCK: usize = 64;
/// The last segment is sealed early only once it has this part of a whole one's size,
const TAIL_SEALED_FROM: u32 = 8;
/// and less than this alive.
const TAIL_ALIVE_PERCENT: u64 = 25;
/// Bytes moved in one hold of the write lock, unless a single record is larger.
const BYTES_PER_LOCK: usize = 64 * 1024;

/// A record that is needed and damaged: fetch it from a peer and [`Store::mend`] it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRecord {
    pub table: TableId,
    pub key: Vec<u8>,
    pub at: Location,
}

/// What a step of rewriting came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RewriteStep {
    /// No segment is worth it.
    Idle,
    /// The front has no room for moved records: checkpoint, then call again.
    Full,
    /// A part is done, call again.
    More,
    /// All live records of a segment are in the front: its space comes back after the next checkpoint.
    Vacated { segment: u32 },
    /// A segment can't be given up before these are mended. It is left alone until then.
    Damaged { segment: u32, records: Vec<DamagedRecord> },
}

enum Mode {
    /// Going through the file.
    File { offset: u32, records: u32 },
    /// Going through all rows; from this table and key on.
    Index { table: TableId, key: Vec<u8> },
}

pub(crate) struct Rewriting {
    segment: u32,
    scan: SegmentScan,
    records: u32,
    mode: Mode,
    damaged: Vec<DamagedRecord>,
}

impl Store {
    /// Goes on rewriting, or starts with the segment that has the least alive. Reads at most about `budget_bytes`
    /// from disk; holds the write lock for at most 64 records or 64 KiB (or one record) at a time.
    pub fn rewrite_step(&self, budget_bytes: usize) -> Result<RewriteStep, StoreError> {
        self.keeper().work(|keeper| {
            {
                let tables = self.read();
                // Room that new data is not admitted to any more is left for this where it is behind: else those who write, and
                // are faster, would take all of it, and no space would come back while they do.
                let part = if tables.is_mostly_dead() { 8 } else { 2 };
                if tables.fronts_room() < tables.config.front_bytes_max / part {
                    return Ok(RewriteStep::Full);
                }
            }
            let Some(mut rewriting) = keeper.rewriting.take().or_else(|| self.choose_segment()) else {
                return Ok(RewriteStep::Idle);
            };
            let is_done = match rewriting.mode {
                Mode::File { offset, records } => {
                    self.rewrite_file(&mut rewriting, offset, records, budget_bytes)
                }
                Mode::Index { .. } => self.rewrite_index(&mut rewriting),
            };
            if is_done {
                return Ok(self.finish_rewriting(rewriting));
            }
            keeper.rewriting = Some(rewriting);
            Ok(RewriteStep::More)
        })
    }

    fn choose_segment(&self) -> Option<Rewriting> {
        let (unmended, condemned) = {
            let suspects = self.suspects();
            (suspects.unmended.clone(), suspects.condemned.clone())
        };
        let chosen = self.read().rewriting(&unmended, &condemned);
        chosen.or_else(|| {
            let sealed = self.write().seal_sparse_tail();
            if sealed { self.read().rewriting(&unmended, &condemned) } else { None }
        })
    }

    fn finish_rewriting(&self, rewriting: Rewriting) -> RewriteStep {
        let mut tables = self.write();
        let outward = rewriting.segment + tables.segment_base;
        if !rewriting.damaged.is_empty() {
            self.suspects().unmended.insert(rewriting.segment);
            return RewriteStep::Damaged { segment: outward, records: rewriting.damaged };
        }
        tables.segments.get_mut(&rewriting.segment).expect("a segment under rewriting is known").vacated =
            true;
        tables.front.vacated.push(rewriting.segment);
        RewriteStep::Vacated { segment: outward }
    }

    /// One window of the file, from `offset` on, before which lie so many `records`; true at its end.
    fn rewrite_file(&self, rewriting: &mut Rewriting, offset: u32, records: u32, budget: usize) -> bool {
        if offset >= rewriting.scan.end {
            if records != rewriting.records {
                rewriting.search_index();
            }
            return records == rewriting.records;
        }
        let Ok(window) = rewriting.scan.read_window(offset, budget.max(PIECE_BYTES)) else {
            // Not all of the file can be read; what still can is found from the index.
            rewriting.search_index();
            return false;
        };
        for slice in window.records.chunks(RECORDS_PER_LOCK) {
            self.move_slice(rewriting, offset, &window, slice);
        }
        rewriting.mode = Mode::File {
            offset: offset + window.used as u32,
            records: records + window.records.len() as u32,
        };
        if window.lost {
            rewriting.search_index();
        }
        false
    }

    fn move_slice(
        &self,
        rewriting: &mut Rewriting,
        offset: u32,
        window: &Window,
        slice: &[(usize, usize, usize)],
    ) {
        let (segment, salt) = (rewriting.segment, rewriting.scan.file.salt);
        let record = |&record: &(usize, usize, usize)| {
            let (offset, head, body) = window.record(record, offset, salt);
            (Location { segment, offset, len: body.len() as u32 }, head, body)
        };
        let mut loaded = Loaded::new();
        let mut live = Vec::new();
        for (at, head, body) in slice.iter().map(record) {
            match self.with_leaves(&mut loaded, |loaded| self.read().is_owned(&head, at, loaded)) {
                Ok(true) => live.push((at, head, body)),
                Ok(false) => {}
                Err(cold) => rewriting.needs(self.leaf_at(cold)),
            }
        }
        let (sound, damaged): (Vec<_>, Vec<_>) =
            live.into_iter().partition(|(_, head, body)| head.fits(body));
        let mut sound = sound.into_iter().peekable();
        while sound.peek().is_some() {
            let (mut held, mut missing) = (0, None);
            {
                let mut tables = self.write();
                while held < BYTES_PER_LOCK
                    && missing.is_none()
                    && let Some((at, head, body)) = sound.peek()
                {
                    match tables.move_record(head, body, *at, &loaded) {
                        Ok(bytes) => {
                            held += bytes;
                            sound.next();
                        }
                        Err(cold) => missing = Some(cold),
                    }
                }
            }
            if let Some(cold) = missing
                && self.fetch(cold, &mut loaded).is_err()
            {
                rewriting.needs(self.leaf_at(cold));
                sound.next();
            }
        }
        let base = self.read().segment_base;
        for (at, head, _) in damaged {
            if self.move_resident(at, &mut loaded) {
                continue;
            }
            let (table, key) = head.owners.first;
            let at = Location { segment: at.segment + base, ..at };
            rewriting.damaged.push(DamagedRecord { table, key: key.to_vec(), at });
        }
    }

    /// Tries again for as long as all that was missing is a leaf that can be read. An error is one that must be mended first.
    pub(crate) fn with_leaves<T>(
        &self,
        loaded: &mut Loaded,
        attempt: impl Fn(&Loaded) -> Result<T, Cold>,
    ) -> Result<T, Cold> {
        loop {
            match attempt(loaded) {
                Err(cold) if self.fetch(cold, loaded).is_ok() => {}
                ended => return ended,
            }
        }
    }

    /// A leaf that can't be read, as a record to be mended.
    fn leaf_at(&self, Cold(at): Cold) -> DamagedRecord {
        let wanted = self.wanted_by_header(at).unwrap_or_default().owners.into_iter().next();
        let (table, key) = wanted.unwrap_or_default();
        DamagedRecord { table, key, at }
    }

    /// Moves a record that can't be read from its file, but is in memory still: nobody mends what can be read here. False
    /// where it is not, or its leaf can't be read.
    fn move_resident(&self, at: Location, loaded: &mut Loaded) -> bool {
        self.with_leaves(loaded, |loaded| self.write().move_resident(at, loaded).transpose())
            .is_ok_and(|moved| moved.is_some())
    }

    /// One slice of the index; true behind the last row.
    fn rewrite_index(&self, rewriting: &mut Rewriting) -> bool {
        let Mode::Index { table, key } = &mut rewriting.mode else { unreachable!("the caller looked") };
        let mut found: Vec<InSegment> = Vec::new();
        let mut leaves = Vec::new();
        let done = self.read().search(rewriting.segment, table, key, &mut found, &mut leaves);
        for (table, spot) in leaves {
            self.search_leaf(rewriting, table, &spot, &mut found);
        }
        let mut loaded = Loaded::new();
        for (table, key, record) in found {
            // A sector that cannot be read is as good as a damaged one: a peer has the record.
            if let Ok(read) = record.read() {
                let (head, body) = (read.head(), read.body());
                if head.owners.contains(table, &key) {
                    let attempt = |loaded: &Loaded| self.write().move_record(&head, &body, record.at, loaded);
                    if let Err(cold) = self.with_leaves(&mut loaded, attempt) {
                        rewriting.needs(self.leaf_at(cold));
                    }
                    continue;
                }
            }
            if self.move_resident(record.at, &mut loaded) {
                continue;
            }
            let at = Location { segment: record.outward_segment, ..record.at };
            rewriting.damaged.push(DamagedRecord { table, key, at });
        }
        done
    }

    /// Looks through a leaf of a paged table for rows that point into the segment.
    fn search_leaf(
        &self,
        rewriting: &mut Rewriting,
        table: TableId,
        spot: &Spot,
        found: &mut Vec<InSegment>,
    ) {
        let Ok(leaf) = self.leaf_to_fold(spot) else {
            let at = self.read().outward(Some(spot.at)).expect("given");
            return rewriting.needs(self.leaf_at(Cold(at)));
        };
        let tables = self.read();
        for (key, value) in leaf.to_rows() {
            let at = known(&value).0.filter(|at| at.segment == rewriting.segment);
            let record = at.and_then(|at| tables.record_at(at));
            found.extend(record.map(|record| (table, key, record)));
        }
    }
}

/// A row that points into the segment, and the record there.
type InSegment = (TableId, Vec<u8>, RecordAt);

impl Rewriting {
    /// The segment can't be given up before this is mended.
    fn needs(&mut self, record: DamagedRecord) {
        if !self.damaged.contains(&record) {
            self.damaged.push(record);
        }
    }

    fn search_index(&mut self) {
        self.damaged.clear();
        self.mode = Mode::Index { table: TableId(0), key: Vec::new() };
    }
}

impl Tables {
    /// The segment that is most worth rewriting, if one is.
    fn rewriting(&self, unmended: &BTreeSet<u32>, condemned: &BTreeSet<u32>) -> Option<Rewriting> {
        let writing = |number: u32| {
            let frozen = self.frozen.iter().flat_map(|frozen| &frozen.front.extents);
            self.tail.is_some_and(|(tail, _)| tail == number)
                || self.front.extents.iter().chain(frozen).any(|extent| extent.segment == number)
        };
        let sealed = || {
            self.segments.iter().filter(move |&(&number, segment)| {
                segment.durable_bytes > 0
                    && !segment.vacated
                    && !unmended.contains(&number)
                    && !writing(number)
            })
        };
        let StoreConfig { rewrite_below_percent, small_segments_max, segment_bytes_max, .. } = self.config;
        let sparse = sealed()
            .filter(|(_, s)| {
                s.weight_live.saturating_mul(100) < s.weight_total * u64::from(rewrite_below_percent)
            })
            .min_by_key(|(_, s)| (s.weight_live.saturating_mul(1000) / s.weight_total.max(1), s.weight_live));
        let small = || sealed().filter(|(_, s)| s.durable_bytes < segment_bytes_max / 8);
        let mut damaged = sealed().filter(|(number, _)| condemned.contains(number));
        let chosen = damaged.next();
        let chosen = chosen
            .or(sparse)
            .or_else(|| if small().count() > small_segments_max { small().next() } else { None });
        chosen.map(|(&number, segment)| Rewriting {
            segment: number,
            scan: SegmentScan { file: segment.file.clone(), end: segment.durable_bytes },
            records: segment.durable_records,
            mode: Mode::File { offset: SEGMENT_BLOCK_BYTES, records: 0 },
            damaged: Vec::new(),
        })
    }

    /// The segment that is being extended is not rewritten. Where hardly anything of it is alive, it is not extended any
    /// more: else it would keep its space until much more was written. True if it can be rewritten at once.
    fn seal_sparse_tail(&mut self) -> bool {
        let Some((number, _)) = self.tail else { return false };
        let Some(segment) = self.segments.get(&number) else { return false };
        let is_large = segment.durable_bytes >= self.config.segment_bytes_max / TAIL_SEALED_FROM;
        if !is_large || segment.weight_live.saturating_mul(100 / TAIL_ALIVE_PERCENT) >= segment.weight_total {
            return false;
        }
        self.tail = None;
        true
    }

    fn is_owned(&self, head: &Head<'_>, at: Location, loaded: &Loaded) -> Result<bool, Cold> {
        for (table, key) in head.owners.iter() {
            if self.points_at(table, key, at, loaded)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves a record to the front if it is still owned; the bytes that it takes there. Nothing changed where a leaf is
    /// missing.
    fn move_record(
        &mut self,
        head: &Head<'_>,
        body: &[u8],
        at: Location,
        loaded: &Loaded,
    ) -> Result<usize, Cold> {
        let mut pointing = Vec::new();
        for (table, key) in head.owners.iter() {
            if self.points_at(table, key, at, loaded)? {
                pointing.push((table, key));
            }
        }
        if pointing.is_empty() {
            return Ok(0);
        }
        let to = self.append_stamped(head.stamp, head.owners, &[body]);
        for (table, key) in pointing {
            self.repoint(table, key, to, loaded);
        }
        self.retire_inward(at);
        Ok(RECORD_HEADER_BYTES + body.len())
    }

    /// Where the record is in memory still, what moving it came to.
    fn move_resident(&mut self, at: Location, loaded: &Loaded) -> Option<Result<usize, Cold>> {
        let (head, body) = self.resident_head(at).zip(self.resident_body(at))?;
        let salt = self.segments.get(&at.segment).expect("a segment in memory is known").file.salt;
        let head = decode_head(&head, salt, at.offset).expect("what is in memory was encoded here");
        Some(self.move_record(&head, &body, at, loaded))
    }

    /// Looks at the next rows for those that point into `segment`, and for leaves, which have more of them; true behind the last row of all tables.
    fn search(
        &self,
        segment: u32,
        table: &mut TableId,
        from: &mut Vec<u8>,
        found: &mut Vec<InSegment>,
        leaves: &mut Vec<(TableId, Spot)>,
    ) -> bool {
        self.look_through(table, from, &mut |table, key, at| {
            leaves.extend(self.spot_of(table, key));
            if at.segment == segment {
                found.extend(self.record_at(at).map(|record| (table, key.to_vec(), record)));
            }
        })
    }

    /// A record that lies on disk, if at all.
    pub(crate) fn record_at(&self, at: Location) -> Option<RecordAt> {
        let known = self.segments.get(&at.segment)?;
        let outward_segment = at.segment + self.segment_base;
        Some(RecordAt { file: known.file.clone(), at, end: known.durable_bytes, outward_segment })
    }
}
