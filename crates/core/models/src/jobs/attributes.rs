//! Attributes: what executors and users note on a process.
//!
//! Clients work out the id of an attribute themselves, so a table maps each ID to its process.

use quorate_store::Tables;
use sha3::{Digest as _, Sha3_256};

use super::aliases::id_of;
use super::ids::{Id, Number};
use super::reply::Reply;
use super::rows::{self, Name};
use super::tables::{JOBS_ATTRIBUTE_IDS, JOBS_ATTRIBUTES};
use super::turn::{ApplyContext, Done, Stop};
use super::work;

/// The id that clients give an attribute of the process with this id.
#[must_use]
pub fn attribute_id(process: impl std::fmt::Display, key: &str, kind: i64) -> Id {
    Id(Sha3_256::digest(format!("{process}{key}{kind}")).into())
}

/// The process that has an attribute.
#[must_use]
pub fn process_with(tables: &Tables, attribute: Id) -> Option<Number> {
    tables.get(JOBS_ATTRIBUTE_IDS, &attribute.0).map(|entry| Number::of_key(entry.row))
}

/// The executor that runs a process sets one, in place of what it was before.
pub(super) fn add_attribute(
    context: &mut ApplyContext<'_>,
    process: Number,
    (kind, key): (u8, &Name),
    value: &str,
) -> Done {
    work::running_process(context, process)?;
    put_attribute(context, process, (kind, key), value);
    Ok(Reply::Done)
}

pub(super) fn put_attribute(
    context: &mut ApplyContext<'_>,
    process: Number,
    (kind, key): (u8, &Name),
    value: &str,
) {
    let key = [&process.key()[..], &[kind], key.as_str().as_bytes()].concat();
    rows::put_with_body(context.tables, JOBS_ATTRIBUTES, &key, &[], value.as_bytes());
    let id = id_of_attribute(context, &key);
    context.tables.put(JOBS_ATTRIBUTE_IDS, &id.0, &process.key(), None);
}

/// Of the row with this key: process, kind, name.
fn id_of_attribute(context: &ApplyContext<'_>, key: &[u8]) -> Id {
    attribute_id(
        id_of(context.tables, context.meta.salt, Number::of_key(key)),
        &String::from_utf8_lossy(&key[9..]),
        key[8].into(),
    )
}

pub(super) fn forget_attributes(context: &mut ApplyContext<'_>, process: Number) -> Result<(), Stop> {
    while let Some(key) = rows::keys_below(context.tables, JOBS_ATTRIBUTES, &process.key(), 1).pop() {
        context.spend()?;
        let id = id_of_attribute(context, &key);
        if process_with(context.tables, id).is_some() {
            context.tables.remove(JOBS_ATTRIBUTE_IDS, &id.0);
        }
        rows::remove(context.tables, JOBS_ATTRIBUTES, &key);
    }
    Ok(())
}
