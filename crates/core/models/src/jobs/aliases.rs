//! Ids that another system gave out: what was imported keeps its own.
//!
//! Invariant: an alias has two rows, by id and by number, which the length of their keys tells apart; both go with the thing.

use quorate_store::Tables;

use super::ids::{Id, Number, Salt};
use super::tables::JOBS_ALIASES;

/// What clients call a thing.
#[must_use]
pub fn id_of(tables: &Tables, salt: Salt, number: Number) -> Id {
    alias(tables, number).unwrap_or_else(|| Id::new(salt, number))
}

/// The thing that was imported with this id.
#[must_use]
pub fn imported_as(tables: &Tables, id: Id) -> Option<Number> {
    tables.get(JOBS_ALIASES, &id.0).map(|entry| Number::of_key(entry.row))
}

fn alias(tables: &Tables, number: Number) -> Option<Id> {
    tables.get(JOBS_ALIASES, &number.key()).map(|entry| super::rows::read(entry.row))
}

/// An id that is taken stays with the thing that has it.
pub(super) fn add(tables: &mut Tables, number: Number, id: Option<Id>) {
    if let Some(id) = id.filter(|id| imported_as(tables, *id).is_none()) {
        tables.put(JOBS_ALIASES, &id.0, &number.key(), None);
        tables.put(JOBS_ALIASES, &number.key(), &id.0, None);
    }
}

pub(super) fn remove(tables: &mut Tables, number: Number) {
    if let Some(id) = alias(tables, number) {
        tables.remove(JOBS_ALIASES, &id.0);
        tables.remove(JOBS_ALIASES, &number.key());
    }
}
