//! The policy that decides which members may join a cluster without having been added first.

use quorate_models::is_auth_enabled;
use quorate_store::Tables;

use crate::mutants::planted;
use crate::request::MembershipRejection;

/// The join policy of a member, which determines the admissions that it takes part in and the merge offers
/// that it accepts. Each variant also allows everything that the earlier ones do.
///
/// The leader applies its own policy, regardless of that of the member that received the request. Except
/// under the last policy, no member can join by request while authentication is enabled in any API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum JoinPolicy {
    /// Admits only members that were added through a membership change.
    #[default]
    AddedOnly,
    /// Also admits members that a client names to this member, through `MemberHandle::merge` in the member
    /// crate.
    Named,
    /// Also admits members that request it on the peer port. In addition, this member abandons a cluster that
    /// holds only its bootstrap state when another cluster offers it a membership.
    Anyone,
    /// Also admits members while authentication is enabled, because the peer port requires a member's
    /// certificate.
    Authenticated,
}

impl JoinPolicy {
    /// Checks that this policy permits an admission that needs `required`.
    pub(crate) fn allows(self, required: Self) -> Result<(), MembershipRejection> {
        if self >= required || planted!(AdmitEveryJoin) {
            Ok(())
        } else {
            Err(MembershipRejection::JoinNotAllowed)
        }
    }

    /// Returns whether the state in `tables` allows joining by request. Authentication normally forbids it,
    /// because a member receives all data, regardless of permissions.
    #[must_use]
    pub fn is_open(self, tables: &Tables) -> bool {
        self >= Self::Authenticated || !is_auth_enabled(tables)
    }
}
