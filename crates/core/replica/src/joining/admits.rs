//! Whom a cluster takes in without having been told to by its member list.

use quorate_models::is_auth_enabled;
use quorate_store::Tables;

use crate::mutants::planted;
use crate::request::MembershipRefusal;

/// Whom this member has a part in admitting, and whose word moves it. Each one allows what those before it do.
///
/// Whoever leads judges newcomers by its own setting, whatever the member that they asked has; and but for the last
/// one nobody joins by request while clients are asked who they are, in any of the APIs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Admits {
    /// Only who was added by a change of the member list.
    #[default]
    Added,
    /// Also who is named to this member by those whom it serves: `Handle::absorb` of the member.
    Named,
    /// Also who asks on the peer port. And this member itself gives up a cluster that holds nothing but its founding, where a
    /// member of another one says that it was admitted there.
    Anyone,
    /// Also while clients are asked who they are: the peer port lets nobody in who is no member's program, by its certificate.
    Proven,
}

impl Admits {
    /// Whether a member with this setting has a part in admissions that need `least`.
    pub(crate) fn allows(self, least: Self) -> Result<(), MembershipRefusal> {
        if self >= least || planted!(AdmitUnasked) { Ok(()) } else { Err(MembershipRefusal::Closed) }
    }

    /// Whether the tables of a member allow that anybody joins by request: not where clients are asked who they are, because a
    /// member has all that they may not see.
    #[must_use]
    pub fn is_open(self, tables: &Tables) -> bool {
        self >= Self::Proven || !is_auth_enabled(tables)
    }
}
