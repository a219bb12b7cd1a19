//! The `/log` endpoint, which lists the Raft log's entries in human-readable form.

use quorate_ids::LogIndex;
use quorate_models::ModelId;
use quorate_models::accounts::UsersChange;
use quorate_models::keys::{self, Command, DeleteRange, Op, Put, RangeEnd};
use quorate_replica::{LogContent, LogEntry, MembershipRequest};
use serde_json::{Value, json};

use super::parameters::Parameters;
use super::{BalsaResponse, BalsaState};

const ENTRIES_DEFAULT: u64 = 100;
const ENTRIES_MAX: u64 = 1000;
/// The maximum number of bytes displayed of a key or value.
const DISPLAYED_BYTES_MAX: usize = 64;

impl BalsaState {
    pub(super) async fn log(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&["from", "limit"])?;
        let from = parameters.number("from", 0, u64::MAX)?.unwrap_or(0);
        let limit = parameters.number("limit", 1, ENTRIES_MAX)?.unwrap_or(ENTRIES_DEFAULT);
        let entries_max = usize::try_from(limit).unwrap_or(usize::MAX);
        let view = self.handle.log_view(LogIndex(from), entries_max).await?;
        let entries: Vec<Value> = view.entries.iter().map(|entry| self.describe_entry(entry)).collect();
        Ok(BalsaResponse::ok(&json!({
            "first": view.first.0,
            "last": view.last.0,
            "committed": view.committed.0,
            "entries": entries,
        })))
    }

    fn describe_entry(&self, entry: &LogEntry) -> Value {
        let (kind, description) = match &entry.content {
            LogContent::NewTerm => ("noop", format!("a leader begins term {}", entry.term)),
            LogContent::Membership(request) => ("configuration", describe_membership_change(request)),
            LogContent::Command { model: ModelId::KEYS, command } => match keys::decode(command) {
                Ok(command) => ("command", self.describe_command(&command)),
                Err(error) => ("command", format!("{} bytes that cannot be decoded: {error}", command.len())),
            },
            LogContent::Command { model, command } => {
                ("command", format!("{} bytes for model {}", command.len(), model.0))
            }
            LogContent::Unknown { reason } => ("unknown", reason.clone()),
        };
        json!({ "index": entry.index.0, "term": entry.term.0, "kind": kind, "what": description })
    }

    fn describe_command(&self, command: &Command) -> String {
        match command {
            Command::Authorized { authorization: authority, command } => {
                let user = authority.user.as_deref().unwrap_or("the member");
                format!("{} for {user:?}", self.describe_command(command))
            }
            Command::ChangeUsers { change, .. } => describe_users_change(change),
            Command::Put(put) => self.describe_put(put),
            Command::DeleteRange(delete) => self.describe_delete(delete),
            Command::Txn(txn) => {
                let branch =
                    |ops: &[Op]| ops.iter().map(|op| self.describe_op(op)).collect::<Vec<_>>().join("; ");
                let (success, failure) = (branch(&txn.success), branch(&txn.failure));
                format!("TXN of {} compares: [{success}] else [{failure}]", txn.compare.len())
            }
            Command::Move(moving) => {
                let (from, to) = (self.display_key(&moving.from), self.display_key(&moving.to));
                format!("MOVE prefix {from:?} to {to:?}")
            }
            Command::Compact { revision } => format!("COMPACT through revision {}", revision.0),
            Command::LeaseGrant { id, ttl_seconds } => format!("LEASE {id:x} of {ttl_seconds} s"),
            Command::LeaseRevoke { id } => format!("LEASE {id:x} revoked"),
            Command::LeaseExpire { ids, .. } => {
                let ids: Vec<String> = ids.iter().map(|id| format!("{id:x}")).collect();
                format!("LEASE {} expired", ids.join(", "))
            }
            Command::Import(import) => format!("IMPORT of {} changes", import.changes.len()),
            Command::EndImport { revision, .. } => format!("IMPORT ends at revision {}", revision.0),
            Command::Alarm { activate, member, alarm } => {
                let action = if *activate { "raised" } else { "cleared" };
                format!("ALARM {alarm} of member {member:x} {action}")
            }
        }
    }

    fn describe_op(&self, op: &Op) -> String {
        match op {
            Op::Range(query) => format!("GET {}", self.display_key(&query.key)),
            Op::Put(put) => self.describe_put(put),
            Op::DeleteRange(delete) => self.describe_delete(delete),
            Op::Txn(txn) => format!("a transaction of {} operations", txn.success.len() + txn.failure.len()),
        }
    }

    fn describe_put(&self, put: &Put) -> String {
        let lease = if put.lease == 0 { String::new() } else { format!(" lease {:x}", put.lease) };
        format!("SET {} = {}{lease}", self.display_key(&put.key), truncate_for_display(&put.value))
    }

    fn describe_delete(&self, delete: &DeleteRange) -> String {
        let key = self.display_key(&delete.key);
        match &delete.end {
            RangeEnd::Single => format!("DELETE {key}"),
            RangeEnd::Before(end) => format!("DELETE from {key} to before {}", self.display_key(end)),
            RangeEnd::Unbounded => format!("DELETE from {key} on"),
        }
    }

    /// Formats a key as balsa's clients know it. A key outside balsa's prefix is displayed with a leading
    /// slash.
    fn display_key(&self, key: &[u8]) -> String {
        match key.strip_prefix(self.config.prefix.as_bytes()) {
            Some(unprefixed) => truncate_for_display(unprefixed),
            None => format!("/{}", truncate_for_display(key)),
        }
    }
}

fn truncate_for_display(bytes: &[u8]) -> String {
    if bytes.len() <= DISPLAYED_BYTES_MAX {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    format!("{}... ({} bytes)", String::from_utf8_lossy(&bytes[..DISPLAYED_BYTES_MAX]), bytes.len())
}

fn describe_membership_change(request: &MembershipRequest) -> String {
    match request {
        MembershipRequest::Add { id, name, peer_urls, is_learner } => {
            let suffrage = if *is_learner { "Nonvoter" } else { "Voter" };
            format!("add {suffrage} {name} ({id}) at {}", peer_urls.join(", "))
        }
        MembershipRequest::Join { id, name, peer_urls, .. } => {
            format!("add Nonvoter {name} ({id}) at {}", peer_urls.join(", "))
        }
        MembershipRequest::Remove { id } => format!("remove {id}"),
        MembershipRequest::Update { id, peer_urls } | MembershipRequest::Move { id, peer_urls, .. } => {
            format!("{id} is at {}", peer_urls.join(", "))
        }
        MembershipRequest::Promote { id } => format!("{id} becomes a Voter"),
        MembershipRequest::Demote { id, .. } => format!("{id} becomes a Nonvoter"),
        MembershipRequest::Publish { id, name, client_urls } => {
            format!("{id} is {name} and serves clients at {}", client_urls.join(", "))
        }
        MembershipRequest::SkipEntry { index } => format!("entry {index} is skipped"),
        MembershipRequest::RecordIncarnation { id, incarnation } => {
            format!("{id} has the data directory ID {incarnation}")
        }
    }
}

/// Describes a change to users or roles by name only, without password hashes or secrets.
fn describe_users_change(change: &UsersChange) -> String {
    match change {
        UsersChange::PutUser(user) => format!("USER {:?}", user.name),
        UsersChange::RemoveUser(name) => format!("REMOVE USER {name:?}"),
        UsersChange::PutRole(role) => format!("ROLE {:?}", role.name),
        UsersChange::RemoveRole(name) => format!("REMOVE ROLE {name:?}"),
        UsersChange::Enable { .. } => "ENABLE AUTHENTICATION".to_owned(),
        UsersChange::Disable => "DISABLE AUTHENTICATION".to_owned(),
    }
}
