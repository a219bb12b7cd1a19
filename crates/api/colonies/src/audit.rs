//! The audit records of the Colonies API: removals, and changes to owners, users, executors and pauses.
//!
//! Invariant: a record contains only the fields listed here, so no key, argument or S3 secret can reach it.

use quorate_net::audit::{self, AuditGuard, quoted};
use serde_json::Value;

use super::dispatch::{HandlerResult, SignedCall};

const API: &str = "colonies";
/// The message types that change who may do what, besides those that start with `change`.
const CHANGES: [&str; 9] = [
    "addcolonymsg",
    "removecolonymsg",
    "addusermsg",
    "removeusermsg",
    "approveexecutormsg",
    "rejectexecutormsg",
    "pauseassignmentsmsg",
    "resumeassignmentsmsg",
    "removeexecutormsg",
];
/// The fields that identify an object, in a message or in the colony or user that it contains.
const IDENTIFYING_FIELDS: [&str; 21] = [
    "colonyname",
    "namespace",
    "name",
    "executorname",
    "locationname",
    "label",
    "kind",
    "state",
    "serverid",
    "colonyid",
    "userid",
    "executorid",
    "functionid",
    "processid",
    "processgraphid",
    "cronid",
    "generatorid",
    "fileid",
    "snapshotid",
    "blueprintid",
    "definitionid",
];

impl SignedCall {
    fn describe_object(&self) -> String {
        let nested =
            |field: &str| ["colony", "user"].iter().find_map(|object| self.message.value(object)?.get(field));
        let describe = |field: &&str| match self.message.value(field).or_else(|| nested(field))? {
            Value::String(text) if !text.is_empty() => Some(format!("{field}={}", quoted(text.as_bytes()))),
            Value::Number(number) => Some(format!("{field}={number}")),
            _ => None,
        };
        IDENTIFYING_FIELDS.iter().filter_map(describe).collect::<Vec<_>>().join(" ")
    }

    /// Begins the record of this call, if it is audited. The action is the message type.
    pub(super) fn begin_audit(&self, is_signer_known: impl FnOnce() -> bool) -> Option<Box<AuditGuard>> {
        let is_change = self.kind.starts_with("change") || CHANGES.contains(&self.kind.as_str());
        if !(is_change || self.kind.starts_with("remove")) || !is_signer_known() {
            return None;
        }
        let (signer, action) = (self.signer.to_string(), self.kind.trim_end_matches("msg").to_owned());
        let begin = if is_change { audit::change } else { audit::deletion };
        Some(Box::new(begin(API, Some(&signer), action, self.describe_object())))
    }
}

/// Writes the record, unless the call was rejected.
pub(super) fn finish(record: Option<Box<AuditGuard>>, result: &HandlerResult) {
    let Some(record) = record else { return };
    match result {
        Ok(_) => record.done(),
        // The member lost its leader or timed out, so the outcome is unknown.
        Err(error) if error.status > 500 => drop(record),
        Err(_) => record.discard(),
    }
}
