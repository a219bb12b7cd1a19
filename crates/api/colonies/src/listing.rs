//! Reads lists from the tables in pages. The tables are unlocked, and other tasks run, between pages.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use quorate_models::jobs::{self, NamedObject, ObjectNumber, ScanCursor, StoredObject};
use quorate_store::Tables;

use super::ColoniesState;
use super::error::ColoniesError;

/// The maximum number of objects that are collected before their memory is reserved.
const UNRESERVED_OBJECTS_MAX: usize = 64;

/// Selects named objects of one colony.
#[derive(Clone, Copy)]
pub(super) struct ObjectQuery<'a> {
    pub colony: ObjectNumber,
    /// The start of the selected objects' keys.
    pub prefix: &'a [u8],
    pub is_reversed: bool,
    pub max: usize,
}

impl<'a> ObjectQuery<'a> {
    /// Selects all objects whose keys start with `prefix`, in key order.
    pub fn all(colony: ObjectNumber, prefix: &'a [u8]) -> Self {
        Self { colony, prefix, is_reversed: false, max: usize::MAX }
    }
}

/// Adds an item to a list, and stops the scan when the list has `max` items.
pub(super) fn push_up_to<T>(items: &mut Vec<T>, item: T, max: usize) -> ControlFlow<()> {
    if items.len() < max {
        items.push(item);
    }
    if items.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

impl ColoniesState {
    /// Calls `read_page` until its scan is finished.
    pub(super) async fn scan(&self, mut read_page: impl FnMut(&Tables, &mut ScanCursor)) {
        let mut cursor = ScanCursor::default();
        loop {
            read_page(&self.handle.store().read(), &mut cursor);
            if cursor.is_finished() {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns the objects of one kind in a colony whose keys start with `prefix`, oldest first.
    pub(super) async fn list_objects<O: NamedObject>(
        &self,
        colony: ObjectNumber,
        prefix: &[u8],
    ) -> Result<Vec<StoredObject<O>>, ColoniesError> {
        let mut objects = self.select_objects(ObjectQuery::all(colony, prefix), |_: &O| true).await?;
        objects.sort_unstable_by_key(|stored| stored.number);
        Ok(objects)
    }

    /// Returns the numbers of a colony's `max` oldest objects of one kind.
    pub(super) async fn oldest_objects<O: NamedObject>(
        &self,
        colony: ObjectNumber,
        max: usize,
    ) -> Result<BTreeSet<ObjectNumber>, ColoniesError> {
        let count = jobs::count_objects(&self.handle.store().read(), O::KIND, colony);
        self.reserve_parts(max.min(count as usize)).await?;
        let mut oldest = BTreeSet::new();
        self.scan(|tables, cursor| {
            jobs::visit_objects::<O>(tables, colony, b"", false, cursor, |stored| {
                oldest.insert(stored.number);
                if oldest.len() > max {
                    oldest.pop_last();
                }
                ControlFlow::Continue(())
            });
        })
        .await;
        Ok(oldest)
    }

    /// Returns the first object of one kind in a colony for which `is_match` returns true.
    pub(super) async fn first_object<O: NamedObject>(
        &self,
        colony: ObjectNumber,
        is_match: impl FnMut(&O) -> bool,
    ) -> Result<Option<StoredObject<O>>, ColoniesError> {
        Ok(self
            .select_objects(ObjectQuery { max: 1, ..ObjectQuery::all(colony, b"") }, is_match)
            .await?
            .pop())
    }

    /// Returns the selected objects for which `is_match` returns true, counting them against the response
    /// budget.
    pub(super) async fn select_objects<O: NamedObject>(
        &self,
        query: ObjectQuery<'_>,
        mut is_match: impl FnMut(&O) -> bool,
    ) -> Result<Vec<StoredObject<O>>, ColoniesError> {
        let (mut objects, mut reserved) = (Vec::new(), Ok(()));
        self.scan(|tables, cursor| {
            jobs::visit_objects::<O>(
                tables,
                query.colony,
                query.prefix,
                query.is_reversed,
                cursor,
                |stored| {
                    if !is_match(&stored.value) {
                        return ControlFlow::Continue(());
                    }
                    if (objects.len() + 1).is_multiple_of(UNRESERVED_OBJECTS_MAX) {
                        reserved =
                            self.reserve_bytes(UNRESERVED_OBJECTS_MAX * super::response_budget::PART_BYTES);
                    }
                    if reserved.is_err() {
                        ControlFlow::Break(())
                    } else {
                        push_up_to(&mut objects, stored, query.max)
                    }
                },
            );
        })
        .await;
        reserved?;
        Ok(objects)
    }
}
