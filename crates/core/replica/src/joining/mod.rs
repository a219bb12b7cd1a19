//! Joining a running cluster by request, including merging a freshly bootstrapped member into it.
//!
//! There are two ways to join, both meant for APIs that have no `member add`:
//!
//! - *The joining member asks.* A member without data starts with `Config::join`. It sends a request to the
//!   listed peers, any of which forwards it to its leader, and then starts as the learner that it was
//!   admitted as.
//! - *The host is given an address.* A running member (the *host*) receives the peer URL of another member
//!   through `Handle::merge`. That member is already running as the leader of its own single-member cluster,
//!   which holds nothing but its bootstrap state and which it abandons. Its `Running` ends with
//!   `Stopped::Merged`, and `Running::resume` continues in the host's cluster on the same ports.
//!
//! Both commit a [`crate::MembershipRequest::Join`]. The joining member becomes a learner with a member ID
//! that was never used before, and the leader promotes it once it has caught up, if it asked for that.
//! Requests are idempotent, because the same name and incarnation identify the same joining member. If a name
//! returns with a different incarnation (an empty data directory), it replaces the previous holder if that
//! one no longer responds, and is rejected otherwise.
//!
//! Both ways must be enabled by the member's [`JoinPolicy`], and are normally disabled while authentication
//! is enabled. Otherwise an authorized client must add the member first, which then starts with the identity
//! that was added.
//!
//! The current leader completes or reverts an interrupted admission. A joining member that has never
//! responded is sent its membership offer again, and is removed if it rejects the offer or stays unreachable
//! for [`crate::peering::JOIN_NANOS_MAX`].

mod admission;
mod attempt;
mod codec;
mod location;
mod peer_status;
mod policy;

use quorate_ids::{ClusterId, Incarnation, MemberId, MemberIdentity};

use crate::membership::{Member, MemberList};
use crate::peering::{DirectoryKey, PeerToken};
use crate::request::{MembershipRejection, RequestError};

pub use admission::{Admission, AdmissionAction, AdmissionInput, AdmissionTimeouts, HostView};
pub use attempt::{JoinAction, JoinAttempt, JoinAttemptError};
pub use location::{ClusterOfCopies, LocationReport, MoveRequest};
pub use peer_status::PeerStatus;
pub use policy::JoinPolicy;

/// The description of a member that wants to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoiningMember {
    /// The member's name, which must be unique in the cluster.
    pub name: String,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The URLs at which other members reach it.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach it. May be empty until it has started.
    pub client_urls: Vec<String>,
    /// Whether it should be promoted to voter once it has caught up. Otherwise it stays a learner.
    pub auto_promote: bool,
}

/// The result of a successful admission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmittedMember {
    /// The ID of the cluster that admitted the member.
    pub cluster: ClusterId,
    /// The member's ID in that cluster.
    pub member: MemberId,
    /// All members, including the new one.
    pub members: Vec<Member>,
}

/// The reason why a member could not join.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The join was rejected, and will be until an operator intervenes.
    #[error(transparent)]
    Rejected(#[from] JoinRejection),
    /// The joining member's peer port did not respond, or responded incorrectly. If it was already admitted,
    /// the cluster completes or reverts the admission automatically.
    #[error("no valid response from a member at {url}: {reason}")]
    Unreachable { url: String, reason: String },
    /// The host's cluster could not commit the change at this time.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// The reason why a joining member was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinRejection {
    /// The joining member has no name or no peer URL.
    #[error("a joining member needs a name and a peer URL")]
    MissingNameOrUrl,
    /// The member at the given address has an unexpected name.
    #[error("the member at this address is named {found:?}, not {expected:?}")]
    WrongName { expected: String, found: String },
    /// The member was asked to admit itself.
    #[error("a member cannot admit itself")]
    SelfJoin,
    /// The host's cluster rejected the join.
    #[error(transparent)]
    Cluster(#[from] MembershipRejection),
    /// The joining member, which runs its own cluster, rejected the merge.
    #[error(transparent)]
    Merge(#[from] MergeRejection),
}

/// The reason why a running member refuses to abandon its cluster and merge into another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MergeRejection {
    #[error(
        "the member holds user data, which would be lost; stop it, remove its data directory and start \
         it again before it joins"
    )]
    HasUserData,
    #[error(
        "the member's cluster has or had other members; stop it, remove its data directory and start it \
         again before it joins"
    )]
    HadOtherMembers,
    #[error("the member is currently admitting another member")]
    IsAdmitting,
    #[error("the member is already joining another cluster")]
    AlreadyMerging,
    #[error("the member was restarted with a new data directory in the meantime; retry")]
    IncarnationChanged,
    #[error("the member is not serving requests; see its log")]
    NotServing,
    #[error(
        "the member is not configured to join by request; add it to the cluster first (member add), then \
         start it with an empty data directory and initial-cluster-state existing"
    )]
    JoinNotAllowed,
}

impl MergeRejection {
    const ALL: [Self; 7] = [
        Self::HasUserData,
        Self::HadOtherMembers,
        Self::IsAdmitting,
        Self::AlreadyMerging,
        Self::IncarnationChanged,
        Self::NotServing,
        Self::JoinNotAllowed,
    ];

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }
}

/// A request of the join protocol, sent to a member's peer port. The receiver may belong to another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinRequest {
    /// Asks the receiver to identify itself and to report whether it would merge into another cluster.
    Identify,
    /// Asks the receiver's cluster to admit the sender.
    Admit(JoiningMember),
    /// Notifies the receiver that it was admitted and should abandon its own cluster.
    Merge(MembershipOffer),
    /// Asks for the receiver's durable member list.
    Members,
    /// Asks the receiver to confirm that a connection to `requester`, which claims the receiver's identity
    /// and presented this token, is really its own.
    VerifyToken { requester: MemberId, token: PeerToken },
    /// Asks for the receiver's status on behalf of `requester`, which authenticates with its token.
    Status { requester: MemberId, token: PeerToken },
    /// Asks the receiver who and where it is.
    Locate,
    /// Asks the receiver's cluster to reach the sender at a new address.
    Move(MoveRequest),
}

/// A membership that is offered to a running member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipOffer {
    pub cluster: ClusterId,
    pub member: MemberId,
    /// The incarnation that the offer is for. It does not apply to a member that has since restarted with a
    /// new one.
    pub incarnation: Incarnation,
    pub members: MemberList,
}

/// A member's description of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDescription {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub incarnation: Incarnation,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// The reason why it would currently refuse to merge into another cluster, if any.
    pub merge_rejection: Option<MergeRejection>,
}

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinResponse {
    /// The responder's identity.
    Identity(MemberDescription),
    /// The requester was admitted as `member`.
    Admitted { cluster: ClusterId, member: MemberId, members: MemberList },
    /// The responder's durable member list.
    Members(MemberListReport),
    /// The responder accepted the offer and is a member of the offering cluster.
    Merged,
    /// The responder's directory key for the requester, or `None` if the token is not the responder's.
    TokenVerified(Option<DirectoryKey>),
    /// The responder's identity and addresses.
    Location(LocationReport),
    /// The responder reaches the requester at its new address.
    Moved,
    /// The responder's status.
    Status(PeerStatus),
    /// The join was rejected.
    Rejected(JoinRejection),
    /// The request cannot be served at this time and should be retried.
    RetryLater { reason: String },
}

/// Converts the outcome of an admission into the host's response.
impl From<Result<AdmittedMember, JoinError>> for JoinResponse {
    fn from(outcome: Result<AdmittedMember, JoinError>) -> Self {
        match outcome {
            Ok(AdmittedMember { cluster, member, members }) => {
                Self::Admitted { cluster, member, members: MemberList::from_initial_members(members) }
            }
            Err(JoinError::Rejected(rejection)) => Self::Rejected(rejection),
            Err(error) => Self::RetryLater { reason: error.to_string() },
        }
    }
}

/// One member's report of its cluster's member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberListReport {
    pub cluster: ClusterId,
    /// The reporting member.
    pub reporter: MemberId,
    pub members: MemberList,
}

/// Returns the report that a joining member can trust, if any. That is the newest report, provided that a
/// majority of its voters, excluding the joining member at `peer_urls`, have reported.
///
/// A single report is not enough. A member that lost its disk, was removed or has just reconnected reports a
/// stale list, in which the joining member's address may belong to a different member.
#[must_use]
pub fn select_trusted_report<'a>(
    reports: &'a [MemberListReport],
    peer_urls: &[String],
) -> Option<&'a MemberListReport> {
    let newest = reports
        .iter()
        .reduce(|best, next| if next.members.is_no_older_than(&best.members) { next } else { best })?;
    let others = || {
        newest.members.iter().filter(|member| {
            !member.is_learner && !member.peer_urls.iter().any(|url| peer_urls.contains(url))
        })
    };
    let reported = others()
        .filter(|voter| {
            reports.iter().any(|report| report.reporter == voter.id && report.cluster == newest.cluster)
        })
        .count();
    (reported > others().count() / 2).then_some(newest)
}

/// Returns whether the reports come from a majority of a running cluster that expects `identity` at one of
/// `peer_urls`. If this member forced a new cluster, it would tell those members at that address that they
/// had been removed.
#[must_use]
pub fn running_majority_lists_member(
    reports: &[MemberListReport],
    identity: MemberIdentity,
    peer_urls: &[String],
) -> bool {
    let others = || {
        reports
            .iter()
            .filter(|report| report.cluster == identity.cluster && report.reporter != identity.member)
    };
    others().any(|MemberListReport { members, .. }| {
        let voters = || members.iter().filter(|member| !member.is_learner);
        let running = voters().filter(|voter| others().any(|report| report.reporter == voter.id)).count();
        let has_this_address = |own: &Member| own.peer_urls.iter().any(|url| peer_urls.contains(url));
        running > voters().count() / 2 && members.get(identity.member).is_some_and(has_this_address)
    })
}

/// An error from decoding a join request or response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid join request or response, or one of an unknown version")]
pub struct JoinDecodeError;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MembershipRequest;

    fn report(by: u64, members: &MemberList) -> MemberListReport {
        MemberListReport { cluster: ClusterId(1), reporter: MemberId(by), members: members.clone() }
    }

    #[test]
    fn only_majority_expecting_same_address_blocks_force_new_cluster() {
        let identity =
            MemberIdentity { cluster: ClusterId(1), member: MemberId(3), incarnation: Incarnation(1) };
        let expects = |by: &[u64], identity, url: &str| {
            let reports: Vec<_> = by.iter().map(|by| report(*by, &initial_members())).collect();
            running_majority_lists_member(&reports, identity, &[url.to_owned()])
        };
        assert!(expects(&[1, 2], identity, "http://m3"));
        assert!(!expects(&[1, 1, 3], identity, "http://m3"));
        assert!(!expects(&[1, 2], identity, "http://elsewhere"));
        assert!(!expects(&[1, 2], MemberIdentity { cluster: ClusterId(2), ..identity }, "http://m3"));
    }

    fn initial_members() -> MemberList {
        MemberList::from_initial_members((1..=3).map(|id| Member {
            id: MemberId(id),
            peer_urls: vec![format!("http://m{id}")],
            ..Member::default()
        }))
    }

    #[test]
    fn joining_member_does_not_trust_stale_report() {
        // The joining member runs at member 1's address. Member 3 was wiped or has been down since bootstrap,
        // so it knows only the initial list.
        let own_urls = ["http://m1".to_owned()];
        let mut current = initial_members();
        current.apply(&MembershipRequest::Remove { id: MemberId(1) }).expect("member 1 can be removed");
        let add = MembershipRequest::Add {
            id: MemberId(9),
            name: String::new(),
            peer_urls: own_urls.to_vec(),
            is_learner: false,
        };
        current.apply(&add).expect("the new member can be added");
        let stale = report(3, &initial_members());
        assert_eq!(select_trusted_report(std::slice::from_ref(&stale), &own_urls), None);
        let fresh = report(2, &current);
        assert_eq!(select_trusted_report(std::slice::from_ref(&fresh), &own_urls), None);
        assert_eq!(select_trusted_report(&[stale.clone(), fresh.clone()], &own_urls), Some(&fresh));
        assert_eq!(select_trusted_report(&[fresh.clone(), stale], &own_urls), Some(&fresh));
    }

    #[test]
    fn sole_voter_is_trusted_even_if_quorum_needs_joining_member() {
        let mut two = MemberList::from_initial_members([Member { id: MemberId(1), ..Member::default() }]);
        let own_urls = ["http://new".to_owned()];
        let add = MembershipRequest::Add {
            id: MemberId(2),
            name: String::new(),
            peer_urls: own_urls.to_vec(),
            is_learner: false,
        };
        two.apply(&add).expect("the new member can be added");
        let alone = report(1, &two);
        assert_eq!(select_trusted_report(std::slice::from_ref(&alone), &own_urls), Some(&alone));
    }
}
