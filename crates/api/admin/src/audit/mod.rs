//! The audit log (see `docs/audit-log.md`): its files, and the records of commands that several APIs propose.
//! An API begins a record with [`quorate_net::audit`].

mod files;
mod keys;

use quorate_ids::MemberId;
use quorate_member::MemberHandle;
use quorate_net::audit;
use quorate_replica::{Member, MembershipRequest, RequestError};

pub use files::{AUDIT_DIR, AuditLog};
pub use keys::KeysAudit;

/// Changes the membership on behalf of a client, and records that.
pub async fn change_membership(
    handle: &MemberHandle,
    api: &'static str,
    user: Option<&str>,
    request: MembershipRequest,
) -> Result<Vec<Member>, RequestError> {
    let named = |id: &MemberId| {
        let members = handle.members();
        let name = members.iter().find(|member| member.id == *id).map_or("", |member| &member.name);
        format!("{name} ({id})")
    };
    let (action, object) = match &request {
        MembershipRequest::Add { id, name, peer_urls, .. } => {
            ("member.add", format!("{name} ({id}) at {}", peer_urls.join(",")))
        }
        MembershipRequest::Remove { id } => ("member.remove", named(id)),
        MembershipRequest::Update { id, peer_urls } => {
            ("member.update", format!("{} at {}", named(id), peer_urls.join(",")))
        }
        MembershipRequest::Promote { id } => ("member.promote", named(id)),
        other => ("member.change", format!("{other:?}")),
    };
    let record = audit::change(api, user, action, object.trim_start().to_owned());
    record.finish(handle.change_membership(request).await)
}
