//! IDs assigned by another system. An imported object keeps its original ID as an alias.
//!
//! Invariant: an alias has two rows, one keyed by ID and one by object number, distinguished by key length.
//! Both are removed with the object.

use quorate_store::Tables;

use super::ids::{ObjectId, ObjectNumber, Salt};
use super::tables::JOBS_ALIASES;

/// Returns the ID by which clients know an object.
#[must_use]
pub fn id_of(tables: &Tables, salt: Salt, number: ObjectNumber) -> ObjectId {
    alias(tables, number).unwrap_or_else(|| ObjectId::new(salt, number))
}

/// Returns the object that was imported with this ID.
#[must_use]
pub fn number_by_alias(tables: &Tables, id: ObjectId) -> Option<ObjectNumber> {
    tables.get(JOBS_ALIASES, &id.0).map(|entry| ObjectNumber::from_key(entry.row))
}

fn alias(tables: &Tables, number: ObjectNumber) -> Option<ObjectId> {
    tables.get(JOBS_ALIASES, &number.key()).map(|entry| super::rows::decode(entry.row))
}

/// Adds an alias, unless another object already has that ID.
pub(super) fn add(tables: &mut Tables, number: ObjectNumber, id: Option<ObjectId>) {
    if let Some(id) = id.filter(|id| number_by_alias(tables, *id).is_none()) {
        tables.put(JOBS_ALIASES, &id.0, &number.key(), None);
        tables.put(JOBS_ALIASES, &number.key(), &id.0, None);
    }
}

pub(super) fn remove(tables: &mut Tables, number: ObjectNumber) {
    if let Some(id) = alias(tables, number) {
        tables.remove(JOBS_ALIASES, &id.0);
        tables.remove(JOBS_ALIASES, &number.key());
    }
}
