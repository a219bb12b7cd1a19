//! Reading paged tables where one may wait for the disk: leaves that are missing are loaded, then the question is asked
//! again. A question keeps what was loaded for it, so it always comes to its end, however small the cache is.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::leaf::Leaf;
use super::read::Cold;
use super::{Loaded, Row, Spot};
use crate::{BodyError, Entry, Location, Store, TableId, Tables};

/// A record's first owner, and its body. Nobody owns what lies in a segment that was removed; it may be in memory still.
type OwnedBody = (Option<(TableId, Vec<u8>)>, Bytes);

impl Store {
    /// As [`Tables::look`], waiting for the disk where it must.
    pub fn look(&self, table: TableId, key: &[u8]) -> Result<Option<Row>, BodyError> {
        self.ask(|tables, loaded| tables.look_in(table, key, loaded))
    }

    /// As [`Tables::count_rows`], waiting for the disk where it must.
    pub fn count_rows(&self, table: TableId, from: &[u8], to: Option<&[u8]>) -> Result<u64, BodyError> {
        self.ask(|tables, loaded| tables.count_in(table, from, to, loaded))
    }

    /// As [`Tables::nth`], waiting for the disk where it must.
    pub fn nth(&self, table: TableId, position: u64) -> Result<Option<(Vec<u8>, Row)>, BodyError> {
        self.ask(|tables, loaded| tables.nth_in(table, position, loaded))
    }

    /// The first `rows_max` rows of `[from, to)`, or the last ones from the end down, waiting for the disk where it must.
    /// A row that changes meanwhile is seen as it was before or as it is afterwards.
    pub fn rows(
        &self,
        table: TableId,
        range: (&[u8], Option<&[u8]>),
        reverse: bool,
        rows_max: usize,
    ) -> Result<Vec<(Vec<u8>, Row)>, BodyError> {
        let _pin = self.pin();
        let (mut from, mut to) = (range.0.to_vec(), range.1.map(<[u8]>::to_vec));
        let (mut found, mut loaded) = (Vec::new(), Loaded::new());
        while found.len() < rows_max {
            let before = found.len();
            let mut visit = |key: &[u8], entry: Entry<'_>| {
                found.push((key.to_vec(), Row { row: Bytes::copy_from_slice(entry.row), body: entry.body }));
                if found.len() < rows_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            let walked = self.read().walk_in(table, (&from, to.as_deref()), reverse, &loaded, &mut visit);
            let Err(cold) = walked else { break };
            if let Some((last, _)) = found.last().filter(|_| found.len() > before) {
                // Nothing that was passed is needed again.
                loaded.clear();
                if reverse {
                    to = Some(last.clone());
                } else {
                    from = [&last[..], &[0]].concat();
                }
            }
            self.fetch(cold, &mut loaded)?;
        }
        Ok(found)
    }

    /// Visits each leaf of a paged table that can be read, one after the other.
    pub(crate) fn each_leaf(&self, table: TableId, visit: &mut dyn FnMut(&Leaf)) {
        let _pin = self.pin();
        let mut next = self.read().leaf_after(table, None);
        while let Some(spot) = next {
            if let Ok(leaf) = self.leaf_to_fold(&spot) {
                visit(&leaf);
            }
            next = self.read().leaf_after(table, Some(&spot.first));
        }
    }

    /// Asks until no leaf is missing.
    pub(crate) fn ask<T>(
        &self,
        question: impl Fn(&Tables, &Loaded) -> Result<T, Cold>,
    ) -> Result<T, BodyError> {
        let _pin = self.pin();
        let mut loaded = Loaded::new();
        loop {
            let asked = question(&self.read(), &loaded);
            match asked {
                Ok(answer) => return Ok(answer),
                Err(cold) => self.fetch(cold, &mut loaded)?,
            }
        }
    }

    /// Loads a leaf to go on with. Where the directory does not name it any more, the next question will tell.
    pub(crate) fn fetch(&self, cold: Cold, loaded: &mut Loaded) -> Result<(), BodyError> {
        let (owner, body) = self.owned_body(cold.0)?;
        if let Some((at, leaf)) = self.keep_leaf(cold.0, owner, &body, false)? {
            loaded.insert(at, leaf);
        }
        Ok(())
    }

    /// A record's body and its first owner.
    fn owned_body(&self, at: Location) -> Result<OwnedBody, BodyError> {
        self.with_head(at, |head, body| {
            (head.map(|head| (head.owners.first.0, head.owners.first.1.to_vec())), body)
        })
    }

    /// [`Self::load`] where there are paged tables: a leaf is kept for the command that asks for it.
    pub(crate) fn load_for_command(&self, at: Location) -> Result<Bytes, BodyError> {
        let (owner, body) = self.owned_body(at)?;
        self.keep_leaf(at, owner, &body, true)?;
        Ok(body)
    }

    /// Checks a leaf against the directory and puts it into the cache. `None` where the record is no leaf, or one that is
    /// not needed any more.
    fn keep_leaf(
        &self,
        at: Location,
        owner: Option<(TableId, Vec<u8>)>,
        body: &Bytes,
        held: bool,
    ) -> Result<Option<(Location, Arc<Leaf>)>, BodyError> {
        let Some((table, key)) = owner else { return Ok(None) };
        let tables = self.read();
        let Some(inward) = tables.place(at) else { return Ok(None) };
        let spot = tables.spot_of(table, &key).filter(|(_, spot)| spot.at == inward);
        let Some((_, spot)) = spot else { return Ok(None) };
        // A copy of its own: else it would keep what was read along with it in memory.
        let leaf = leaf_in(Bytes::copy_from_slice(body), &spot, at)?;
        tables.leaves().insert(inward, leaf.clone(), held);
        Ok(Some((inward, leaf)))
    }

    /// A leaf of the directory, for background work, which does not push others out of the cache.
    pub(crate) fn leaf_to_fold(&self, spot: &Spot) -> Result<Arc<Leaf>, BodyError> {
        let at = {
            let tables = self.read();
            if let Some(leaf) = tables.leaves().peek(spot.at) {
                return Ok(leaf);
            }
            tables.outward(Some(spot.at)).expect("given")
        };
        let (_, body) = self.owned_body(at)?;
        leaf_in(body, spot, at)
    }
}

/// The leaf in the body that was read at `at`, if it is the one that `spot` means.
fn leaf_in(body: Bytes, spot: &Spot, at: Location) -> Result<Arc<Leaf>, BodyError> {
    let leaf = Leaf::decode(body).filter(|leaf| spot.fits(leaf)).map(Arc::new);
    let what = "the leaf there is not the one that the index means";
    let corrupt = || BodyError::Corrupt { segment: at.segment, offset: at.offset, what };
    leaf.ok_or_else(corrupt)
}
