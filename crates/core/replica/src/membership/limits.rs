//! The limits on the member list. They keep it small enough for a checkpoint's metadata, whatever requests
//! are committed.
//!
//! All members must reject the same requests, so a change to a limit needs a new feature version.

use quorate_store::METADATA_BYTES_MAX;

use super::{MemberList, MembershipRequest};
use crate::request::MembershipRejection;

/// The maximum number of voters and learners together.
pub const MEMBERS_MAX: usize = quorate_consensus::MEMBERS_MAX;
/// The maximum number of current and removed members together. The list retains the IDs of removed members.
pub const MEMBER_IDS_MAX: usize = 100_000;
/// The maximum length of a member's name.
pub const NAME_BYTES_MAX: usize = 1024;
/// The maximum number of a member's peer URLs, and of its client URLs.
pub const URLS_MAX: usize = 64;
/// The maximum total length of a member's peer URLs, and of its client URLs.
pub const URLS_BYTES_MAX: usize = 4096;

/// An upper bound on what one member adds to the metadata, including IDs, flags and length prefixes.
const MEMBER_BYTES_MAX: usize = 64 + NAME_BYTES_MAX + 2 * (URLS_BYTES_MAX + 4 * URLS_MAX);
// A quarter is left for the rest of the metadata.
const _: () = assert!(MEMBERS_MAX * MEMBER_BYTES_MAX + MEMBER_IDS_MAX * 8 <= METADATA_BYTES_MAX / 4 * 3);

/// Checks the size of a member's name and URLs.
pub fn check_attributes(
    name: &str,
    peer_urls: &[String],
    client_urls: &[String],
) -> Result<(), MembershipRejection> {
    let fits = |urls: &[String]| {
        urls.len() <= URLS_MAX && urls.iter().map(String::len).sum::<usize>() <= URLS_BYTES_MAX
    };
    if name.len() > NAME_BYTES_MAX {
        Err(MembershipRejection::NameTooLong)
    } else if !fits(peer_urls) || !fits(client_urls) {
        Err(MembershipRejection::UrlsTooLong)
    } else {
        Ok(())
    }
}

fn check_counts(members: usize, removed: usize) -> Result<(), MembershipRejection> {
    if members > MEMBERS_MAX {
        Err(MembershipRejection::TooManyMembers)
    } else if members + removed > MEMBER_IDS_MAX {
        Err(MembershipRejection::TooManyRemoved)
    } else {
        Ok(())
    }
}

impl MembershipRequest {
    /// Checks the limits that do not depend on the member list.
    pub fn check_limits(&self) -> Result<(), MembershipRejection> {
        match self {
            Self::Add { name, peer_urls, .. } => check_attributes(name, peer_urls, &[]),
            Self::Update { peer_urls, .. } | Self::Move { peer_urls, .. } => {
                check_attributes("", peer_urls, &[])
            }
            Self::Publish { name, client_urls, .. } => check_attributes(name, &[], client_urls),
            Self::Join { name, peer_urls, client_urls, .. } => check_attributes(name, peer_urls, client_urls),
            Self::Remove { .. }
            | Self::Promote { .. }
            | Self::Demote { .. }
            | Self::SkipEntry { .. }
            | Self::RecordIncarnation { .. } => Ok(()),
        }
    }
}

impl MemberList {
    /// Checks all limits, for a list that was not built by [`Self::apply`].
    pub fn check_limits(&self) -> Result<(), MembershipRejection> {
        check_counts(self.members.len(), self.removed.len())?;
        self.iter()
            .try_for_each(|member| check_attributes(&member.name, &member.peer_urls, &member.client_urls))
    }

    /// Checks that one more member fits. Removing a member is always possible, because its ID counts already.
    pub(super) fn check_capacity(&self) -> Result<(), MembershipRejection> {
        check_counts(self.members.len() + 1, self.removed.len())
    }
}

#[cfg(test)]
mod tests {
    use quorate_consensus::Membership;
    use quorate_ids::{Incarnation, MemberId};

    use super::*;
    use crate::membership::Member;
    use crate::pipeline::snapshot_meta::SnapshotMeta;

    /// Returns the request that adds the largest possible member.
    fn largest_join(id: u64) -> MembershipRequest {
        let url = |number| format!("{:x<len$}", format!("{id}.{number}."), len = URLS_BYTES_MAX / URLS_MAX);
        MembershipRequest::Join {
            id: MemberId(id),
            name: format!("{id:x<NAME_BYTES_MAX$}"),
            incarnation: Incarnation(1),
            peer_urls: (0..URLS_MAX).map(url).collect(),
            client_urls: (0..URLS_MAX).map(url).collect(),
            auto_promote: true,
        }
    }

    #[test]
    fn largest_list_fits_in_a_checkpoint_and_only_shrinks() {
        let (mut list, last) = (MemberList::default(), MEMBERS_MAX as u64);
        for id in 1..=last {
            assert_eq!(list.apply(&largest_join(id)), Ok(()));
        }
        assert_eq!(list.apply(&largest_join(last + 1)), Err(MembershipRejection::TooManyMembers));
        list.removed.extend((1000..).map(MemberId).take(MEMBER_IDS_MAX - MEMBERS_MAX));
        let membership =
            Membership::new([MemberId(1)], (2..=last).map(MemberId)).expect("the IDs are distinct");
        let meta = SnapshotMeta { members: list.clone(), membership, ..SnapshotMeta::default() };
        assert!(meta.encode().len() <= METADATA_BYTES_MAX);
        assert_eq!(SnapshotMeta::decode(&meta.encode()), Ok(meta));
        assert_eq!(list.apply(&MembershipRequest::Remove { id: MemberId(last) }), Ok(()));
        assert_eq!(list.apply(&largest_join(last + 1)), Err(MembershipRejection::TooManyRemoved));
    }

    #[test]
    fn committed_request_over_a_limit_changes_nothing() {
        use MembershipRejection::{NameTooLong, UrlsTooLong};
        use MembershipRequest::{Add, Join, Publish, Update};
        let (id, new) = (MemberId(1), MemberId(2));
        let long_name = || "n".repeat(NAME_BYTES_MAX + 1);
        let long_urls = || vec!["u".repeat(URLS_BYTES_MAX), "u".to_owned()];
        let join = |name, peer_urls, client_urls| Join {
            id: new,
            name,
            incarnation: Incarnation(1),
            peer_urls,
            client_urls,
            auto_promote: true,
        };
        let before = MemberList::from_initial_members([Member { id, ..Member::default() }]);
        for (request, rejection) in [
            (Add { id: new, name: long_name(), peer_urls: vec![], is_learner: false }, NameTooLong),
            (Add { id: new, name: String::new(), peer_urls: long_urls(), is_learner: false }, UrlsTooLong),
            (Update { id, peer_urls: long_urls() }, UrlsTooLong),
            (Update { id, peer_urls: vec![String::new(); URLS_MAX + 1] }, UrlsTooLong),
            (Publish { id, name: long_name(), client_urls: vec![] }, NameTooLong),
            (Publish { id, name: String::new(), client_urls: long_urls() }, UrlsTooLong),
            (join(long_name(), vec![], vec![]), NameTooLong),
            (join("n".to_owned(), long_urls(), vec![]), UrlsTooLong),
            (join("n".to_owned(), vec![], long_urls()), UrlsTooLong),
        ] {
            let mut list = before.clone();
            assert_eq!(list.apply(&request), Err(rejection));
            assert_eq!(list, before);
        }
        let from_peer =
            MemberList::from_initial_members([Member { id, name: long_name(), ..Member::default() }]);
        assert!(MemberList::decode(&from_peer.encode()).is_err());
    }
}
