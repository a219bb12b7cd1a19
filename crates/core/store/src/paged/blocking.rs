//! Blocking reads of paged tables. A query that reports a missing leaf is retried after that leaf is loaded.
//! Each query retains the leaves loaded for it, so it always completes, however small the cache is.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::leaf::Leaf;
use super::read::MissingLeaf;
use super::{LeafRef, LoadedLeaves, OwnedRow};
use crate::{BodyError, BodyLocation, RowRef, Store, TableId, Tables};

/// A record's first owner and its body. The owner is `None` if the segment has been deleted but the body is
/// still in memory.
type OwnedBody = (Option<(TableId, Vec<u8>)>, Bytes);

impl Store {
    /// Like [`Tables::get_row`], but blocks on disk I/O if necessary.
    pub fn get_row(&self, table: TableId, key: &[u8]) -> Result<Option<OwnedRow>, BodyError> {
        self.query_blocking(|tables, loaded| tables.get_row_with(table, key, loaded))
    }

    /// Like [`Tables::count_rows`], but blocks on disk I/O if necessary.
    pub fn count_rows(&self, table: TableId, from: &[u8], to: Option<&[u8]>) -> Result<u64, BodyError> {
        self.query_blocking(|tables, loaded| tables.count_rows_with(table, from, to, loaded))
    }

    /// Like [`Tables::nth`], but blocks on disk I/O if necessary.
    pub fn nth(&self, table: TableId, position: u64) -> Result<Option<(Vec<u8>, OwnedRow)>, BodyError> {
        self.query_blocking(|tables, loaded| tables.nth_with(table, position, loaded))
    }

    /// Returns the first `rows_max` rows of `[from, to)`, or the last ones in descending order if `reverse`
    /// is set. Blocks on disk I/O if necessary. A row that changes concurrently appears in either its old or
    /// its new state.
    pub fn rows(
        &self,
        table: TableId,
        range: (&[u8], Option<&[u8]>),
        reverse: bool,
        rows_max: usize,
    ) -> Result<Vec<(Vec<u8>, OwnedRow)>, BodyError> {
        let _pin = self.pin();
        let (mut from, mut to) = (range.0.to_vec(), range.1.map(<[u8]>::to_vec));
        let (mut collected, mut loaded) = (Vec::new(), LoadedLeaves::new());
        while collected.len() < rows_max {
            let before = collected.len();
            let mut visit = |key: &[u8], entry: RowRef<'_>| {
                collected.push((
                    key.to_vec(),
                    OwnedRow { row: Bytes::copy_from_slice(entry.row), body: entry.body },
                ));
                if collected.len() < rows_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            let walked = self.read().walk_with(table, (&from, to.as_deref()), reverse, &loaded, &mut visit);
            let Err(missing_leaf) = walked else { break };
            if let Some((last, _)) = collected.last().filter(|_| collected.len() > before) {
                // The leaves already traversed are not needed again.
                loaded.clear();
                if reverse {
                    to = Some(last.clone());
                } else {
                    from = [&last[..], &[0]].concat();
                }
            }
            self.load_leaf(missing_leaf, &mut loaded)?;
        }
        Ok(collected)
    }

    /// Visits each readable leaf of a paged table, in order.
    pub(crate) fn for_each_leaf(&self, table: TableId, visit: &mut dyn FnMut(&Leaf)) {
        let _pin = self.pin();
        let mut next = self.read().leaf_after(table, None);
        while let Some(leaf_ref) = next {
            if let Ok(leaf) = self.read_leaf_uncached(&leaf_ref) {
                visit(&leaf);
            }
            next = self.read().leaf_after(table, Some(&leaf_ref.first));
        }
    }

    /// Runs `query`, loading missing leaves and retrying until it succeeds.
    pub(crate) fn query_blocking<T>(
        &self,
        query: impl Fn(&Tables, &LoadedLeaves) -> Result<T, MissingLeaf>,
    ) -> Result<T, BodyError> {
        let _pin = self.pin();
        let mut loaded = LoadedLeaves::new();
        loop {
            let result = query(&self.read(), &loaded);
            match result {
                Ok(value) => return Ok(value),
                Err(missing_leaf) => self.load_leaf(missing_leaf, &mut loaded)?,
            }
        }
    }

    /// Loads a missing leaf into `loaded`. If the directory no longer lists it, the retried query finds its
    /// replacement.
    pub(crate) fn load_leaf(
        &self,
        missing_leaf: MissingLeaf,
        loaded: &mut LoadedLeaves,
    ) -> Result<(), BodyError> {
        let (owner, body) = self.read_owner_and_body(missing_leaf.0)?;
        if let Some((at, leaf)) = self.cache_leaf(missing_leaf.0, owner, &body, false)? {
            loaded.insert(at, leaf);
        }
        Ok(())
    }

    /// Reads a record's first owner and its body.
    fn read_owner_and_body(&self, at: BodyLocation) -> Result<OwnedBody, BodyError> {
        self.with_head(at, |head, body| {
            (head.map(|head| (head.owners.first.0, head.owners.first.1.to_vec())), body)
        })
    }

    /// Implements [`Self::load`] for stores with paged tables. If the record is a leaf, it is held for the
    /// current command.
    pub(crate) fn load_for_command(&self, at: BodyLocation) -> Result<Bytes, BodyError> {
        let (owner, body) = self.read_owner_and_body(at)?;
        self.cache_leaf(at, owner, &body, true)?;
        Ok(body)
    }

    /// Validates a leaf against the directory and caches it. Returns `None` if the record is not a leaf or is
    /// no longer needed.
    fn cache_leaf(
        &self,
        at: BodyLocation,
        owner: Option<(TableId, Vec<u8>)>,
        body: &Bytes,
        held: bool,
    ) -> Result<Option<(BodyLocation, Arc<Leaf>)>, BodyError> {
        let Some((table, key)) = owner else { return Ok(None) };
        let tables = self.read();
        let Some(internal) = tables.resolve_location(at) else { return Ok(None) };
        let leaf_ref = tables.leaf_ref_for_row(table, &key).filter(|(_, leaf_ref)| leaf_ref.at == internal);
        let Some((_, leaf_ref)) = leaf_ref else { return Ok(None) };
        // Copy the body, because a slice would retain the entire read buffer.
        let leaf = decode_leaf(Bytes::copy_from_slice(body), &leaf_ref, at)?;
        tables.leaf_cache().insert(internal, leaf.clone(), held);
        Ok(Some((internal, leaf)))
    }

    /// Reads a leaf for background work, without adding it to the cache.
    pub(crate) fn read_leaf_uncached(&self, leaf_ref: &LeafRef) -> Result<Arc<Leaf>, BodyError> {
        let at = {
            let tables = self.read();
            if let Some(leaf) = tables.leaf_cache().peek(leaf_ref.at) {
                return Ok(leaf);
            }
            tables.to_external(Some(leaf_ref.at)).expect("a location was passed")
        };
        let (_, body) = self.read_owner_and_body(at)?;
        decode_leaf(body, leaf_ref, at)
    }
}

/// Decodes the body read at `at`, and checks that it is the leaf that `leaf_ref` describes.
fn decode_leaf(body: Bytes, leaf_ref: &LeafRef, at: BodyLocation) -> Result<Arc<Leaf>, BodyError> {
    let leaf = Leaf::decode(body).filter(|leaf| leaf_ref.matches(leaf)).map(Arc::new);
    let reason = "the leaf does not match its entry in the index";
    let corrupt = || BodyError::Corrupt { segment: at.segment, offset: at.offset, reason };
    leaf.ok_or_else(corrupt)
}
