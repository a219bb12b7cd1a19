//! The audit records of the commands of the `keys` model: deletions, and changes to users, roles and alarms.
//!
//! Invariant: a record names keys, never values, passwords or their hashes.

use quorate_member::MemberHandle;
use quorate_models::accounts::{self, Permission, UsersChange};
use quorate_models::keys::{Command, DeleteRange, KeysResult, Op, OpResult, RangeEnd, Txn, TxnResult};
use quorate_net::audit::{self, AuditGuard, quoted};
use quorate_replica::{AppliedResult, RequestError};

use crate::alarms::alarm_name;

/// The record of a command that is being proposed. It is empty for commands that are not audited.
#[must_use]
pub struct KeysAudit<'a>(Option<(Box<AuditGuard>, &'a Command)>);

fn describe_range(DeleteRange { key, end, .. }: &DeleteRange) -> String {
    match end {
        RangeEnd::Single => quoted(key),
        RangeEnd::Before(end) => format!("from {} to {}", quoted(key), quoted(end)),
        RangeEnd::Unbounded => format!("from {}", quoted(key)),
    }
}

/// Collects the deletions of both branches of a transaction.
fn possible_deletions(txn: &Txn, ranges: &mut Vec<String>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::DeleteRange(delete) => ranges.push(describe_range(delete)),
            Op::Txn(nested) => possible_deletions(nested, ranges),
            Op::Range(_) | Op::Put(_) => {}
        }
    }
}

fn describe_deletion(delete: &DeleteRange, count: u64) -> Option<String> {
    let suffix = if delete.end == RangeEnd::Single { String::new() } else { format!(" ({count} keys)") };
    (count > 0).then(|| describe_range(delete) + &suffix)
}

/// Collects the deletions that a transaction carried out.
fn actual_deletions(txn: &Txn, result: &TxnResult, ranges: &mut Vec<String>) {
    let ops = if result.succeeded { &txn.success } else { &txn.failure };
    for pair in ops.iter().zip(&result.responses) {
        match pair {
            (Op::DeleteRange(delete), OpResult::DeleteRange(result)) => {
                ranges.extend(describe_deletion(delete, result.deleted))
            }
            (Op::Txn(nested), OpResult::Txn(result)) => actual_deletions(nested, result, ranges),
            _ => {}
        }
    }
}

fn describe_users_change(handle: &MemberHandle, change: &UsersChange) -> (&'static str, String) {
    match change {
        UsersChange::PutUser(user) => {
            let old = accounts::user(&handle.store().read(), &user.name);
            let is_new_password = old.as_ref().is_some_and(|old| old.password != user.password);
            let password = if is_new_password { ", new password" } else { "" };
            let disabled = if user.is_disabled { ", disabled" } else { "" };
            let object = format!("{} (roles: {}{password}{disabled})", user.name, user.roles.join(" "));
            (if old.is_some() { "user.change" } else { "user.add" }, object)
        }
        UsersChange::RemoveUser(name) => ("user.remove", name.clone()),
        UsersChange::PutRole(role) => {
            let describe = |Permission { access, key, end }: &Permission| {
                let end = if end.is_empty() { String::new() } else { format!(" to {}", quoted(end)) };
                format!("{access:?} {}{end}", quoted(key))
            };
            let permissions: Vec<String> = role.permissions.iter().map(describe).collect();
            let exists = accounts::role(&handle.store().read(), &role.name).is_some();
            (
                if exists { "role.change" } else { "role.add" },
                format!("{} ({})", role.name, permissions.join(", ")),
            )
        }
        UsersChange::RemoveRole(name) => ("role.remove", name.clone()),
        UsersChange::Enable { .. } => ("auth.enable", String::new()),
        UsersChange::Disable => ("auth.disable", String::new()),
    }
}

impl<'a> KeysAudit<'a> {
    /// Call this just before `command` is proposed. For a put it does nothing.
    pub fn begin(handle: &MemberHandle, api: &'static str, user: Option<&str>, command: &'a Command) -> Self {
        let deletion = |action, object| audit::deletion(api, user, action, object);
        let guard = match command {
            Command::DeleteRange(delete) => deletion("key.delete", describe_range(delete)),
            Command::Txn(txn) => {
                let mut ranges = Vec::new();
                possible_deletions(txn, &mut ranges);
                if ranges.is_empty() {
                    return Self(None);
                }
                deletion("key.delete", ranges.join(", "))
            }
            Command::LeaseRevoke { id } => deletion("lease.revoke", format!("{id:x}")),
            Command::Compact { revision } => {
                deletion("key.compact", format!("before revision {}", revision.0))
            }
            Command::Alarm { activate, member, alarm } => {
                let action = if *activate { "alarm.activate" } else { "alarm.disarm" };
                audit::change(api, user, action, format!("{} of member {member:x}", alarm_name(*alarm)))
            }
            Command::ChangeUsers { change, .. } => {
                let (action, object) = describe_users_change(handle, change);
                audit::change(api, user, action, object)
            }
            _ => return Self(None),
        };
        Self(Some((Box::new(guard), command)))
    }

    /// Writes the record, unless the command certainly had no effect.
    pub fn finish(self, result: &Result<AppliedResult<KeysResult>, RequestError>) {
        let Some((mut guard, command)) = self.0 else { return };
        let reply = match result.as_ref().map(|applied| &applied.reply) {
            Ok(KeysResult::Deferred(deferred)) => deferred.outline(),
            Ok(reply) => reply,
            Err(error) => return guard.fail(error),
        };
        let mut ranges = Vec::new();
        match (command, reply) {
            (_, KeysResult::Rejected { .. } | KeysResult::StaleAuth { .. }) => return guard.discard(),
            (Command::DeleteRange(delete), KeysResult::DeleteRange(result)) => {
                ranges.extend(describe_deletion(delete, result.deleted));
            }
            (Command::Txn(txn), KeysResult::Txn(result)) => actual_deletions(txn, result, &mut ranges),
            _ => return guard.done(),
        }
        guard.set_object(ranges.join(", "));
        guard.done_if(!ranges.is_empty());
    }
}
