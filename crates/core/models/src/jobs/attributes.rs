//! Attributes: key-value pairs that executors and users attach to a process.
//!
//! Clients compute an attribute's ID themselves, so a table maps each ID to its process.

use quorate_store::Tables;
use sha3::{Digest as _, Sha3_256};

use super::aliases::id_of;
use super::apply_context::{ActionResult, ApplyContext, StepResult};
use super::ids::{ObjectId, ObjectNumber};
use super::process::Process;
use super::query::get_process;
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::tables::{JOBS_ATTRIBUTE_IDS, JOBS_ATTRIBUTES};
use super::{indexes, lifecycle, space};

/// The maximum accounted size of a process's attributes. Every response that contains the process has them all.
const ATTRIBUTE_BYTES_MAX: u64 = 16 << 20;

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
    let running = lifecycle::running_process(context, process)?;
    let replaced =
        space::accounted_bytes(context.tables, JOBS_ATTRIBUTES, &attribute_key(process, kind, key));
    if running.attribute_bytes - replaced + space::accounted_len(value.len()) > ATTRIBUTE_BYTES_MAX {
        return Err(JobsRejection::TooLarge { what: "bytes of attributes", max: ATTRIBUTE_BYTES_MAX }.into());
    }
    put_attribute(context, process, (kind, key), value);
    Ok(JobsResult::Done)
}

pub(super) fn put_attribute(
    context: &mut ApplyContext<'_>,
    process: ObjectNumber,
    (kind, key): (u8, &Name),
    value: &str,
) {
    let id = attribute_id(id_of(context.tables, context.meta.salt, process), key.as_str(), kind.into());
    let key = attribute_key(process, kind, key);
    let before = get_process(context.tables, process).expect("an attribute is added to an existing process");
    let replaced = space::accounted_bytes(context.tables, JOBS_ATTRIBUTES, &key);
    let attribute_bytes = before.attribute_bytes - replaced + space::accounted_len(value.len());
    indexes::put_process_row(context.tables, process, &Process { attribute_bytes, ..before });
    // The row holds the ID, because it cannot be computed once the process and its alias are removed.
    rows::put_with_body(context.tables, JOBS_ATTRIBUTES, &key, &id.0, value.as_bytes());
    context.tables.put(JOBS_ATTRIBUTE_IDS, &id.0, &process.key(), None);
}

fn attribute_key(process: ObjectNumber, kind: u8, key: &Name) -> Vec<u8> {
    [&process.key()[..], &[kind], key.as_str().as_bytes()].concat()
}

pub(super) fn remove_attributes(context: &mut ApplyContext<'_>, process: ObjectNumber) -> StepResult {
    while let Some(key) = rows::first_key(context.tables, JOBS_ATTRIBUTES, &process.key()) {
        context.spend(2)?;
        let entry = context.tables.get(JOBS_ATTRIBUTES, &key).expect("the key was just returned by a scan");
        let id: ObjectId = rows::decode(entry.row);
        if process_of_attribute(context.tables, id) == Some(process) {
            context.tables.remove(JOBS_ATTRIBUTE_IDS, &id.0);
        }
        rows::remove(context.tables, JOBS_ATTRIBUTES, &key);
    }
    Ok(())
}
