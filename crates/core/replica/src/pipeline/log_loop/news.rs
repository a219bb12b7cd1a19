//! What an operator reads of elections and of the member list.

use super::*;

impl LogLoop {
    fn listed_name(&self, id: MemberId) -> Option<&str> {
        self.roster.members.get(id).map(|member| member.name.as_str()).filter(|name| !name.is_empty())
    }

    pub(super) fn log_role(&self, role: Role, leader: Option<MemberId>, term: Term) {
        let news = match (role, leader) {
            (Role::Leader, _) => "this member leads",
            (Role::Follower, Some(_)) => "following a leader",
            (Role::Follower, None) => "no leader is known; requests wait until a majority has elected one",
            (Role::PreCandidate, _) => {
                "no leader is heard; asking whether a majority would elect this member"
            }
            (Role::Candidate, _) => "standing for election",
        };
        let name = leader.and_then(|id| self.listed_name(id));
        tracing::info!(leader = leader.map(tracing::field::display), name, term = term.0, "{news}");
    }

    /// `request` was carried out.
    pub(super) fn log_membership(&self, request: &MembershipRequest) {
        use MembershipRequest::{Add, Demote, Join, Meet, Promote, Publish, Remove, Update};
        let (news, id, urls) = match request {
            Add { id, peer_urls, is_learner: false, .. } => ("added a voter", id, Some(peer_urls)),
            Add { id, peer_urls, .. } | Join { id, peer_urls, .. } => {
                ("added a learner", id, Some(peer_urls))
            }
            Remove { id } => ("took a member off the list", id, None),
            Update { id, peer_urls } => ("a member has new peer URLs", id, Some(peer_urls)),
            Promote { id } => ("a learner became a voter", id, None),
            Demote { id, .. } => ("a voter became a learner", id, None),
            Publish { id, client_urls, .. } => ("a member told its client URLs", id, Some(client_urls)),
            Meet { id, incarnation } => {
                return tracing::debug!(member = %id, ?incarnation, "noted a member's data folder");
            }
        };
        let name = self.listed_name(*id);
        tracing::info!(member = %id, name, urls = urls.map(|urls| urls.join(",")), "{news}");
    }
}
