//! The audit records of the etcd v2 API: deletions of nodes, and changes to users and roles.

use quorate_models::tree::{AuthChange, Command, TreeResult};
use quorate_net::audit::{self, AuditGuard, quoted};
use quorate_replica::{AppliedResult, RequestError};

pub(crate) const API: &str = "etcd2";

/// Begins the record of a command, if it is audited. An authorized command names its own user.
pub(crate) fn begin(user: Option<&str>, command: &Command) -> Option<Box<AuditGuard>> {
    let guard = match command {
        Command::Authorized { authorization, command } => {
            return begin(authorization.user.as_deref(), command);
        }
        Command::Delete { path, recursive: true, .. } => {
            audit::deletion(API, user, "tree.delete-recursive", quoted(path.as_bytes()))
        }
        Command::Delete { path, .. } | Command::CompareAndDelete { path, .. } => {
            audit::deletion(API, user, "tree.delete", quoted(path.as_bytes()))
        }
        Command::ChangeAuth { change, .. } => {
            let list = |items: &Option<Vec<String>>| items.as_deref().unwrap_or_default().join(" ");
            let (action, object) = match change {
                AuthChange::PutUser(user) => {
                    ("user.set", format!("{} (roles: {})", user.name, list(&user.roles)))
                }
                AuthChange::RemoveUser(name) => ("user.remove", name.clone()),
                AuthChange::PutRole(role) => (
                    "role.set",
                    format!("{} (read: {}, write: {})", role.name, list(&role.read), list(&role.write)),
                ),
                AuthChange::RemoveRole(name) => ("role.remove", name.clone()),
                AuthChange::Enable { .. } => ("auth.enable", String::new()),
                AuthChange::Disable => ("auth.disable", String::new()),
            };
            audit::change(API, user, action, object)
        }
        _ => return None,
    };
    Some(Box::new(guard))
}

/// Writes the record, unless the command certainly had no effect.
pub(crate) fn finish(
    record: Option<Box<AuditGuard>>,
    result: &Result<AppliedResult<TreeResult>, RequestError>,
) {
    let Some(record) = record else { return };
    match result.as_ref().map(|applied| &applied.reply) {
        Ok(TreeResult::Rejected { .. } | TreeResult::StaleAuth { .. }) => record.discard(),
        Ok(_) => record.done(),
        Err(error) => record.fail(error),
    }
}
