//! Repairs a corrupt record by replacing it with a peer's copy.

use std::collections::BTreeMap;

use crate::paged::repair::is_range_request;
use crate::paged::{LoadedLeaves, MissingLeaf, OwnedRow};
use crate::read::{BodySource, DiskRecord};
use crate::record::{FetchedRecord, decode_head};
use crate::rows::{decode_trusted_value, scan_next_slice};
use crate::{BodyError, BodyLocation, RecordStamp, Store, TableId, Tables};

/// The maximum number of redirects from repaired records to their new locations.
const REDIRECTS_MAX: usize = 4096;

/// The reason why a peer's copy was rejected.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("the fetched record does not belong to the requested key; try another peer")]
    WrongOwner,
    #[error("the fetched record is a different version of the key; retry, or try another peer")]
    WrongVersion,
}

/// The known facts about an unreadable record, which are needed to request it from a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnreadableRecord {
    /// The rows that point to the record. If there are none, the record is no longer needed or has become
    /// readable again.
    pub owners: Vec<(TableId, Vec<u8>)>,
    /// The record's stamp, if its header is intact.
    pub stamp: Option<RecordStamp>,
}

/// The result of verifying a range of bodies.
#[derive(Clone, Debug, Default)]
pub struct VerifyResult {
    /// The keys whose bodies cannot be read, each with the body's location and the error.
    pub corrupt: Vec<(Vec<u8>, BodyLocation, BodyError)>,
    /// The key at which to continue, if more keys remain.
    pub next: Option<Vec<u8>>,
}

impl Store {
    /// Returns the record that the row of `table` and `key` points to, for a peer whose own copy is corrupt.
    /// If `stamp` is given, the record must have that stamp. Returns `None` if the row does not exist, has no
    /// body or has a different version. Blocks on disk I/O.
    pub fn fetch_record(
        &self,
        table: TableId,
        key: &[u8],
        stamp: Option<RecordStamp>,
    ) -> Result<Option<FetchedRecord>, BodyError> {
        if is_range_request(table, key) {
            return self.rows_for_peer(table, key);
        }
        // The record may move between the two lookups. The pin keeps its old location readable.
        let _pin = self.pin();
        let Some(OwnedRow { row, body: Some(at) }) = self.get_row(table, key)? else { return Ok(None) };
        let fetched = self.with_head(at, |head, body| {
            fetched(head.expect("the segment of an in-memory record is registered"), body, row.to_vec())
        })?;
        let is_match =
            stamp.is_none_or(|stamp| stamp == fetched.stamp) && fetched.owners().contains(table, key);
        Ok(is_match.then_some(fetched))
    }

    /// Identifies an unreadable record from its header. Returns `None` if the header is corrupt too, in which
    /// case [`Self::identify_by_rows`] must be used. Blocks on disk I/O.
    pub fn identify_by_header(&self, at: BodyLocation) -> Option<UnreadableRecord> {
        let _pin = self.pin();
        let source = self.read().find_body(at);
        let is_owner = |(table, key): (TableId, &[u8]), at| {
            // If the owner's leaf is corrupt too, ownership is unknown, so request the record anyway.
            self.query_blocking(|tables, loaded| tables.points_at(table, key, at, loaded)).unwrap_or(true)
        };
        let record = match source {
            BodySource::OnDisk(record) => record,
            BodySource::Lost => {
                let owner = self.read().leaf_cache().lost_body_owner(at);
                let owner = owner.filter(|(table, key)| is_owner((*table, key), at));
                return Some(UnreadableRecord { owners: owner.into_iter().collect(), stamp: None });
            }
            BodySource::InMemory(_) | BodySource::SegmentDeleted => return Some(UnreadableRecord::default()),
        };
        let bytes = record.read_head()?;
        let head = decode_head(&bytes, record.file.salt, record.at.offset)
            .expect("the header was validated when it was read");
        let owners: Vec<_> = head.owners.iter().filter(|&owner| is_owner(owner, record.at)).collect();
        let tables = self.read();
        let owners =
            owners.into_iter().map(|(table, key)| (table, tables.repair_request_key(table, key))).collect();
        Some(UnreadableRecord { owners, stamp: Some(head.stamp) })
    }

    /// Finds the owners of the records at `locations` by scanning all rows, one slice per lock acquisition.
    #[must_use]
    pub fn identify_by_rows(&self, locations: &[BodyLocation]) -> Vec<UnreadableRecord> {
        let mut records = vec![UnreadableRecord::default(); locations.len()];
        let mut positions_by_location: BTreeMap<BodyLocation, Vec<usize>> = BTreeMap::new();
        for (number, &at) in locations.iter().enumerate() {
            if let Some(at) = self.read().resolve_location(at) {
                positions_by_location.entry(at).or_default().push(number);
            }
        }
        let (mut table, mut from) = (TableId(0), Vec::new());
        loop {
            let tables = self.read();
            let done = tables.scan_body_locations(&mut table, &mut from, &mut |table, key, at| {
                for &number in positions_by_location.get(&at).into_iter().flatten() {
                    records[number].owners.push((table, tables.repair_request_key(table, key)));
                }
            });
            if done {
                break;
            }
        }
        let paged: Vec<TableId> = self.read().paged.keys().copied().collect();
        for table in paged {
            self.for_each_leaf(table, &mut |leaf| {
                for (key, value) in leaf.to_rows() {
                    let Some(at) = decode_trusted_value(&value).0 else { continue };
                    let still_points_here =
                        || self.query_blocking(|tables, loaded| tables.points_at(table, &key, at, loaded));
                    for &number in positions_by_location.get(&at).into_iter().flatten() {
                        if still_points_here().unwrap_or(true) {
                            records[number].owners.push((table, key.clone()));
                        }
                    }
                }
            });
        }
        records
    }

    /// Replaces the corrupt record at `at` with a peer's copy, which was requested under `table` and `key`.
    ///
    /// The copy must agree with whatever is still readable of the corrupt record. If the header is
    /// unreadable, the copy must instead carry the same row as the one that points to the record. Afterwards,
    /// `at` redirects to the new location, which is returned. Returns `None` if no row points to the record
    /// any more, so that it needs no repair.
    pub fn repair(
        &self,
        table: TableId,
        key: &[u8],
        at: BodyLocation,
        copy: &FetchedRecord,
    ) -> Result<Option<BodyLocation>, RepairError> {
        if !copy.owners().contains(table, key) {
            return Err(RepairError::WrongOwner);
        }
        if is_range_request(table, key) {
            return self.repair_leaf(table, key, at, copy);
        }
        if copy.body.len() != at.len as usize {
            return Err(RepairError::WrongVersion);
        }
        let source = self.read().find_body(at);
        let header_matches = match source {
            BodySource::OnDisk(record) => check_against_header(&record, copy)?,
            BodySource::Lost => false,
            BodySource::InMemory(_) | BodySource::SegmentDeleted => return Ok(None),
        };
        let put =
            |loaded: &LoadedLeaves| self.write().put_repaired((table, key), at, copy, header_matches, loaded);
        // A row whose leaf is unreadable cannot be compared with the copy.
        let moved =
            self.with_leaves(&mut LoadedLeaves::new(), put).map_err(|_| RepairError::WrongVersion)??;
        if let Some((from, _)) = moved {
            self.corrupt_files().awaiting_repair.remove(&from.segment);
        }
        Ok(moved.map(|(_, to)| to))
    }

    /// Reports that the corrupt record at `at` is readable again or no longer needed, so that its segment may
    /// be rewritten.
    pub fn mark_resolved(&self, at: BodyLocation) {
        let internal = self.read().to_internal(at);
        if let Some(internal) = internal {
            self.corrupt_files().awaiting_repair.remove(&internal.segment);
        }
    }

    /// Verifies the bodies of up to `keys_max` keys of `table`, starting at `from`, as one step of a scrub.
    /// Blocks on disk I/O.
    pub fn verify_bodies(
        &self,
        table: TableId,
        from: &[u8],
        keys_max: usize,
    ) -> Result<VerifyResult, BodyError> {
        let _pin = self.pin();
        let mut rows = self.rows(table, (from, None), false, keys_max.saturating_add(1))?;
        let next = if rows.len() > keys_max { rows.pop().map(|(key, _)| key) } else { None };
        let mut corrupt = Vec::new();
        for (key, row) in rows {
            match row.body.map(|at| (at, self.load(at))) {
                Some((_, Err(error @ BodyError::Io { .. }))) => return Err(error),
                Some((at, Err(error))) => corrupt.push((key, at, error)),
                Some((_, Ok(_))) | None => {}
            }
        }
        Ok(VerifyResult { corrupt, next })
    }
}

/// The old (internal) and new (external) location of a record, if it was moved.
type RecordMove = Option<(BodyLocation, BodyLocation)>;

impl Tables {
    /// Replaces the corrupt record at `at` with a copy, if a row still points to it. Changes nothing if a
    /// required leaf is not loaded.
    fn put_repaired(
        &mut self,
        (table, key): (TableId, &[u8]),
        at: BodyLocation,
        copy: &FetchedRecord,
        header_matches: bool,
        loaded: &LoadedLeaves,
    ) -> Result<Result<RecordMove, RepairError>, MissingLeaf> {
        let Some(internal) = self.resolve_location(at) else { return Ok(Ok(None)) };
        let owners = copy.owners();
        let mut live_owners = Vec::new();
        for owner in owners.iter() {
            if self.points_at(owner.0, owner.1, internal, loaded)? {
                live_owners.push(owner);
            }
        }
        if live_owners.is_empty() {
            return Ok(Ok(None));
        }
        let same_row = self.get_row_with(table, key, loaded)?.is_some_and(|local| local.row == copy.row);
        let is_match = header_matches || live_owners.contains(&(table, key)) && same_row;
        if !is_match {
            return Ok(Err(RepairError::WrongVersion));
        }
        let to = self.append_stamped(copy.stamp, owners, &[&copy.body]);
        for (table, key) in live_owners {
            self.repoint(table, key, to, loaded);
        }
        self.retire_internal(internal);
        self.add_redirect(internal, to);
        Ok(Ok(Some((internal, self.to_external(Some(to)).expect("a location was passed")))))
    }

    /// Redirects the old location of a repaired record to the new one. At the limit, the redirects of the
    /// oldest segments are dropped first.
    fn add_redirect(&mut self, from: BodyLocation, to: BodyLocation) {
        if self.redirects.len() >= REDIRECTS_MAX {
            self.redirects.pop_first();
        }
        self.redirects.insert(from, to);
    }

    /// Visits the body locations of the next slice of rows, starting at `table` and `from`. Returns true
    /// after the last row of the last table.
    pub(crate) fn scan_body_locations(
        &self,
        table: &mut TableId,
        from: &mut Vec<u8>,
        visit: &mut dyn FnMut(TableId, &[u8], BodyLocation),
    ) -> bool {
        scan_next_slice(&self.rows, table, from, &mut |table, key, body, _| {
            if let Some(at) = body {
                visit(table, key, at);
            }
        })
    }
}

fn fetched(head: &crate::record::RecordHead<'_>, body: bytes::Bytes, row: Vec<u8>) -> FetchedRecord {
    let owned = |(table, key): (TableId, &[u8])| (table, key.to_vec());
    FetchedRecord {
        stamp: head.stamp,
        first: owned(head.owners.first),
        second: head.owners.second.map(owned),
        row,
        body,
    }
}

/// Checks the copy against the corrupt record's header. Returns true if that header is intact and matches,
/// and false if it is unreadable.
fn check_against_header(record: &DiskRecord, copy: &FetchedRecord) -> Result<bool, RepairError> {
    let Some(bytes) = record.read_head() else { return Ok(false) };
    let head = decode_head(&bytes, record.file.salt, record.at.offset)
        .expect("the header was validated when it was read");
    let owners = copy.owners();
    if head.owners.first != owners.first || head.owners.second != owners.second {
        return Err(RepairError::WrongOwner);
    }
    if head.stamp != copy.stamp || !head.matches_body(&copy.body) {
        return Err(RepairError::WrongVersion);
    }
    Ok(true)
}
