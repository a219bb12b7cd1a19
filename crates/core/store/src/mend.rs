//! Mending: a damaged record is replaced by a peer's copy.

use std::collections::BTreeMap;

use crate::paged::mending::is_question;
use crate::paged::{Cold, Loaded, Row};
use crate::read::{Found, RecordAt};
use crate::record::{FetchedRecord, decode_head};
use crate::rows::{known, scan_some};
use crate::{BodyError, Location, Stamp, Store, TableId, Tables};

/// Places of mended records that are remembered.
const MOVED_MAX: usize = 4096;

/// Why a peer's copy was not taken.
#[derive(Debug, thiserror::Error)]
pub enum MendError {
    #[error("the fetched record does not belong to the key that was asked for; ask another peer")]
    OtherOwner,
    #[error("the fetched record is another version of the key; ask again, or another peer")]
    OtherVersion,
}

/// What is known of a record that can't be read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The rows that point at it. None: nobody needs it any more, or it can be read again.
    pub owners: Vec<(TableId, Vec<u8>)>,
    /// Which record it is, where its header is intact.
    pub stamp: Option<Stamp>,
}

/// What a check of bodies found.
#[derive(Clone, Debug, Default)]
pub struct Verified {
    /// Keys whose bodies cannot be served, and where those lie.
    pub damaged: Vec<(Vec<u8>, Location, BodyError)>,
    /// Where to go on, if there is more.
    pub next: Option<Vec<u8>>,
}

impl Store {
    /// The record that the row of `table` and `key` points at, for a peer that has lost it. With a stamp, only that
    /// very record. `None` where there is no such row, no body, or another version. Waits for the disk.
    pub fn record(
        &self,
        table: TableId,
        key: &[u8],
        stamp: Option<Stamp>,
    ) -> Result<Option<FetchedRecord>, BodyError> {
        if is_question(table, key) {
            return self.rows_for_peer(table, key);
        }
        // The record may be moved between the two looks: it stays readable where it was.
        let _pin = self.pin();
        let Some(Row { row, body: Some(at) }) = self.look(table, key)? else { return Ok(None) };
        let fetched = self.with_head(at, |head, body| {
            fetched(head.expect("a segment in memory is known"), body, row.to_vec())
        })?;
        let wanted =
            stamp.is_none_or(|stamp| stamp == fetched.stamp) && fetched.owners().contains(table, key);
        Ok(wanted.then_some(fetched))
    }

    /// What is known of a record that can't be read, by its header; `None` where that is damaged too, so that only
    /// [`Self::wanted_by_rows`] can tell. Waits for the disk.
    pub fn wanted_by_header(&self, at: Location) -> Option<Wanted> {
        let _pin = self.pin();
        let found = self.read().find(at);
        let points = |(table, key): (TableId, &[u8]), at| {
            // Where its leaf is damaged too, nobody knows: it is asked for all the same.
            self.ask(|tables, loaded| tables.points_at(table, key, at, loaded)).unwrap_or(true)
        };
        let record = match found {
            Found::OnDisk(record) => record,
            Found::Lost => {
                let owner = self.read().leaves().lost(at);
                let owner = owner.filter(|(table, key)| points((*table, key), at));
                return Some(Wanted { owners: owner.into_iter().collect(), stamp: None });
            }
            Found::Here(_) | Found::Gone => return Some(Wanted::default()),
        };
        let bytes = record.read_head()?;
        let head = decode_head(&bytes, record.file.salt, record.at.offset).expect("checked when it was read");
        let owners: Vec<_> = head.owners.iter().filter(|&owner| points(owner, record.at)).collect();
        let tables = self.read();
        let owners = owners.into_iter().map(|(table, key)| (table, tables.asked_for(table, key))).collect();
        Some(Wanted { owners, stamp: Some(head.stamp) })
    }

    /// Who needs the records at these places: looks through all rows, a slice in each hold of the lock.
    #[must_use]
    pub fn wanted_by_rows(&self, places: &[Location]) -> Vec<Wanted> {
        let mut found = vec![Wanted::default(); places.len()];
        let mut wanted: BTreeMap<Location, Vec<usize>> = BTreeMap::new();
        for (number, &at) in places.iter().enumerate() {
            if let Some(at) = self.read().place(at) {
                wanted.entry(at).or_default().push(number);
            }
        }
        let (mut table, mut from) = (TableId(0), Vec::new());
        loop {
            let tables = self.read();
            let done = tables.look_through(&mut table, &mut from, &mut |table, key, at| {
                for &number in wanted.get(&at).into_iter().flatten() {
                    found[number].owners.push((table, tables.asked_for(table, key)));
                }
            });
            if done {
                break;
            }
        }
        let paged: Vec<TableId> = self.read().paged.keys().copied().collect();
        for table in paged {
            self.each_leaf(table, &mut |leaf| {
                for (key, value) in leaf.to_rows() {
                    let Some(at) = known(&value).0 else { continue };
                    let is_there = || self.ask(|tables, loaded| tables.points_at(table, &key, at, loaded));
                    for &number in wanted.get(&at).into_iter().flatten() {
                        if is_there().unwrap_or(true) {
                            found[number].owners.push((table, key.clone()));
                        }
                    }
                }
            });
        }
        found
    }

    /// Puts a peer's copy in the place of the damaged record at `at`, which was asked for under `table` and `key`.
    /// Whatever the damaged record still tells must agree with the copy; where its header tells nothing, the copy must
    /// carry the row that points at it. From then on `at` leads to the new place. Returns that; `None` if no row
    /// points at the record any more, so that it needs no mending.
    pub fn mend(
        &self,
        table: TableId,
        key: &[u8],
        at: Location,
        good: &FetchedRecord,
    ) -> Result<Option<Location>, MendError> {
        if !good.owners().contains(table, key) {
            return Err(MendError::OtherOwner);
        }
        if is_question(table, key) {
            return self.mend_leaf(table, key, at, good);
        }
        if good.body.len() != at.len as usize {
            return Err(MendError::OtherVersion);
        }
        let found = self.read().find(at);
        let is_known = match found {
            Found::OnDisk(record) => check_against(&record, good)?,
            Found::Lost => false,
            Found::Here(_) | Found::Gone => return Ok(None),
        };
        let put = |loaded: &Loaded| self.write().put_mended((table, key), at, good, is_known, loaded);
        // A row whose leaf can't be read now can't be compared either.
        let moved = self.with_leaves(&mut Loaded::new(), put).map_err(|_| MendError::OtherVersion)??;
        if let Some((from, _)) = moved {
            self.suspects().unmended.remove(&from.segment);
        }
        Ok(moved.map(|(_, to)| to))
    }

    /// The damaged record that was at `at` is readable again, or not needed any more: its segment may be rewritten.
    pub fn settled(&self, at: Location) {
        let inward = self.read().inward(at);
        if let Some(inward) = inward {
            self.suspects().unmended.remove(&inward.segment);
        }
    }

    /// Reads the bodies of up to `keys_max` keys of `table` from `from` on, for a check of all that is stored. Waits
    /// for the disk.
    pub fn verify(&self, table: TableId, from: &[u8], keys_max: usize) -> Result<Verified, BodyError> {
        let _pin = self.pin();
        let mut rows = self.rows(table, (from, None), false, keys_max.saturating_add(1))?;
        let next = if rows.len() > keys_max { rows.pop().map(|(key, _)| key) } else { None };
        let mut damaged = Vec::new();
        for (key, row) in rows {
            match row.body.map(|at| (at, self.load(at))) {
                Some((_, Err(error @ BodyError::Io { .. }))) => return Err(error),
                Some((at, Err(error))) => damaged.push((key, at, error)),
                Some((_, Ok(_))) | None => {}
            }
        }
        Ok(Verified { damaged, next })
    }
}

/// Where a record was, in the folder, and where it is now.
type Moved = Option<(Location, Location)>;

impl Tables {
    /// Puts a copy in the place of the damaged record at `at`, if a row still points there. Nothing changed where a leaf is
    /// missing.
    fn put_mended(
        &mut self,
        (table, key): (TableId, &[u8]),
        at: Location,
        good: &FetchedRecord,
        is_known: bool,
        loaded: &Loaded,
    ) -> Result<Result<Moved, MendError>, Cold> {
        let Some(inward) = self.place(at) else { return Ok(Ok(None)) };
        let owners = good.owners();
        let mut pointing = Vec::new();
        for owner in owners.iter() {
            if self.points_at(owner.0, owner.1, inward, loaded)? {
                pointing.push(owner);
            }
        }
        if pointing.is_empty() {
            return Ok(Ok(None));
        }
        let same_row = self.look_in(table, key, loaded)?.is_some_and(|found| found.row == good.row);
        let fits = is_known || pointing.contains(&(table, key)) && same_row;
        if !fits {
            return Ok(Err(MendError::OtherVersion));
        }
        let to = self.append_stamped(good.stamp, owners, &[&good.body]);
        for (table, key) in pointing {
            self.repoint(table, key, to, loaded);
        }
        self.retire_inward(inward);
        self.lead_on(inward, to);
        Ok(Ok(Some((inward, self.outward(Some(to)).expect("given")))))
    }

    /// From now on the place of a record that was mended leads to the new one. Bounded: the oldest segments' go first.
    fn lead_on(&mut self, from: Location, to: Location) {
        if self.moved.len() >= MOVED_MAX {
            self.moved.pop_first();
        }
        self.moved.insert(from, to);
    }

    /// Visits the bodies of the next rows, from this table and key on; true behind the last row of all tables.
    pub(crate) fn look_through(
        &self,
        table: &mut TableId,
        from: &mut Vec<u8>,
        visit: &mut dyn FnMut(TableId, &[u8], Location),
    ) -> bool {
        scan_some(&self.rows, table, from, &mut |table, key, body, _| {
            if let Some(at) = body {
                visit(table, key, at);
            }
        })
    }
}

fn fetched(head: &crate::record::Head<'_>, body: bytes::Bytes, row: Vec<u8>) -> FetchedRecord {
    let owned = |(table, key): (TableId, &[u8])| (table, key.to_vec());
    FetchedRecord {
        stamp: head.stamp,
        first: owned(head.owners.first),
        second: head.owners.second.map(owned),
        row,
        body,
    }
}

/// Where the damaged record's head is intact (true), the copy must be that very record.
fn check_against(record: &RecordAt, good: &FetchedRecord) -> Result<bool, MendError> {
    let Some(bytes) = record.read_head() else { return Ok(false) };
    let head = decode_head(&bytes, record.file.salt, record.at.offset).expect("checked when it was read");
    let owners = good.owners();
    if head.owners.first != owners.first || head.owners.second != owners.second {
        return Err(MendError::OtherOwner);
    }
    if head.stamp != good.stamp || !head.fits(&good.body) {
        return Err(MendError::OtherVersion);
    }
    Ok(true)
}
