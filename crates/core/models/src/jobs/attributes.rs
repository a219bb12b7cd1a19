//! Attributes: key-value pairs that executors and users attach to a process.
//!
//! Clients compute an attribute's ID themselves, so a table maps each ID to its process.

use quorate_store::Tables;
use sha3::{Digest as _, Sha3_256};

use super::aliases::id_of;
use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::ids::{ObjectId, ObjectNumber};
use super::lifecycle;
use super::result::JobsResult;
use super::rows::{self, Name};
use super::tables::{JOBS_ATTRIBUTE_IDS, JOBS_ATTRIBUTES};

/// Computes an attribute's ID from its process ID, key and kind, in the same way as clients do.
#[must_use]
pub fn attribute_id(process: impl std::fmt::Display, key: &str, kind: i64) -> ObjectId {
    ObjectId(Sha3_256::digest(format!("{process}{key}{kind}")).into())
}

/// Returns the process to which an attribute belongs.
#[must_use]
pub fn process_of_attribute(tables: &Tables, attribute: ObjectId) -> Option<ObjectNumber> {
    tables.get(JOBS_ATTRIBUTE_IDS, &attribute.0).map(|entry| ObjectNumber::from_key(entry.row))
}

/// Sets an attribute, replacing any previous value. Only the executor that runs the process may do so.
pub(super) fn add_attribute(
    context: &mut ApplyContext<'_>,
    process: ObjectNumber,
    (kind, key): (u8, &Name),
    value: &str,
) -> ActionResult {
    lifecycle::running_process(context, process)?;
    put_attribute(context, process, (kind, key), value);
    Ok(JobsResult::Done)
}

pub(super) fn put_attribute(
    context: &mut ApplyContext<'_>,
    process: ObjectNumber,
    (kind, key): (u8, &Name),
    value: &str,
) {
    let key = [&process.key()[..], &[kind], key.as_str().as_bytes()].concat();
    rows::put_with_body(context.tables, JOBS_ATTRIBUTES, &key, &[], value.as_bytes());
    let id = id_of_attribute(context, &key);
    context.tables.put(JOBS_ATTRIBUTE_IDS, &id.0, &process.key(), None);
}

/// Returns the ID of the attribute with this row key, which consists of process, kind and name.
fn id_of_attribute(context: &ApplyContext<'_>, key: &[u8]) -> ObjectId {
    attribute_id(
        id_of(context.tables, context.meta.salt, ObjectNumber::from_key(key)),
        &String::from_utf8_lossy(&key[9..]),
        key[8].into(),
    )
}

pub(super) fn remove_attributes(
    context: &mut ApplyContext<'_>,
    process: ObjectNumber,
) -> Result<(), ActionStop> {
    while let Some(key) = rows::keys_with_prefix(context.tables, JOBS_ATTRIBUTES, &process.key(), 1).pop() {
        context.charge_record()?;
        let id = id_of_attribute(context, &key);
        if process_of_attribute(context.tables, id).is_some() {
            context.tables.remove(JOBS_ATTRIBUTE_IDS, &id.0);
        }
        rows::remove(context.tables, JOBS_ATTRIBUTES, &key);
    }
    Ok(())
}
