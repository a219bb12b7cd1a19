//! The state machine with which a member of a running cluster (the host) admits a joining member. Given the
//! result of the previous action, it returns the next one. It has no I/O and no clock; a real member performs
//! the actions over sockets, and the simulator over its own network.
//!
//! Invariants:
//! - No member is admitted against the host's join policy, or while authentication forbids it, as of some
//!   point after the admission began.
//! - The joining member is notified of its membership only after that is committed.
//! - If an admission is interrupted, the current leader completes or reverts it.

use quorate_ids::{Incarnation, MemberId, MemberIdentity, Monotonic};

use super::{
    AdmittedMember, JoinError, JoinPolicy, JoinRejection, JoinRequest, JoinResponse, JoiningMember,
    MemberDescription, MembershipOffer, MergeRejection,
};
use crate::membership::{Member, MemberList, MembershipRequest, member_id};
use crate::mutants::planted;
use crate::pipeline::CurrentTime;
use crate::request::{MembershipRejection, RequestError};

/// The delay between retries after a transient failure.
const RETRY_NANOS: u64 = 50_000_000;
/// How long the host keeps sending the offer to an admitted member. After that, the leader takes over.
const OFFER_NANOS_MAX: u64 = 10_000_000_000;
/// How many election timeouts to keep retrying while the name's previous holder is reported alive. A dead
/// holder is detected two election timeouts after it dies or, if it was the leader, after a new leader is
/// elected. The wait therefore starts at the first such rejection, which only a leader can issue.
const NAME_HOLDER_WAIT_TIMEOUTS: u64 = 3;

/// The next action that the driver must perform.
#[derive(Debug)]
pub enum AdmissionAction {
    /// Wait until the local member list reflects all acknowledged changes, as for a linearizable read.
    ReadBarrier,
    /// Propose this membership change, and wait until it is applied locally.
    Change(MembershipRequest),
    /// Send this request to the peer port at `url`.
    Send { url: String, request: JoinRequest },
    /// Wait for `nanos`.
    Pause { nanos: u64 },
    /// The admission has ended with this outcome.
    Done(Result<AdmittedMember, JoinError>),
}

/// The result of an action.
#[derive(Debug)]
pub enum AdmissionInput {
    ReadBarrierPassed(Result<(), RequestError>),
    Changed(Result<(), RequestError>),
    /// The response, or the reason why there is none.
    Response(Result<JoinResponse, String>),
    Paused,
}

/// The host's state at the time of a result.
#[derive(Clone, Copy, Debug)]
pub struct HostView<'a> {
    pub identity: MemberIdentity,
    pub members: &'a [Member],
    pub now: CurrentTime,
    /// The host's join policy.
    pub join_policy: JoinPolicy,
    /// See [`JoinPolicy::is_open`].
    pub is_open: bool,
}

/// The host's timeouts.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionTimeouts {
    pub request_timeout_nanos: u64,
    pub election_timeout_nanos: u64,
}

/// The step that an admission has reached.
enum AdmissionPhase {
    /// Waiting for the member at the URL to identify itself. It must have this name.
    Identifying { name: String, auto_promote: bool },
    /// The member reports that it already belongs to this cluster.
    AlreadyInCluster { name: String, incarnation: Incarnation },
    /// Changing the member list until it contains the joining member.
    Admitting,
    /// The member has been admitted, and is being sent the offer.
    Offering { admitted: AdmittedMember, until: Monotonic },
    /// The member rejected the offer, and is being removed again.
    Reverting { rejection: JoinRejection },
}

/// The state machine of one admission.
pub struct Admission {
    timeouts: AdmissionTimeouts,
    phase: AdmissionPhase,
    /// The URL of a running member that must be sent an offer, or `None` if the member itself requested to
    /// join.
    url: Option<String>,
    joining_member: Option<(JoiningMember, MembershipRequest)>,
    started_at: Monotonic,
    /// When the leader first reported that the name's holder is alive.
    holder_alive_since: Option<Monotonic>,
}

impl Admission {
    /// Starts admitting a member that has no cluster and requested to join.
    #[must_use]
    pub fn for_request(
        joining_member: &JoiningMember,
        timeouts: AdmissionTimeouts,
        view: HostView<'_>,
    ) -> (Self, AdmissionAction) {
        let mut this = Self::new(timeouts, AdmissionPhase::Admitting, None, view.now);
        let action = this.admit(joining_member.clone(), view);
        (this, action)
    }

    /// Starts merging the member `name` at `url`, which must abandon the cluster that it leads.
    #[must_use]
    pub fn for_merge(
        name: &str,
        url: &str,
        auto_promote: bool,
        timeouts: AdmissionTimeouts,
        now: CurrentTime,
    ) -> (Self, AdmissionAction) {
        let phase = AdmissionPhase::Identifying { name: name.to_owned(), auto_promote };
        let this = Self::new(timeouts, phase, Some(url.to_owned()), now);
        let action = AdmissionAction::Send { url: url.to_owned(), request: JoinRequest::Identify };
        (this, action)
    }

    fn new(
        timeouts: AdmissionTimeouts,
        phase: AdmissionPhase,
        url: Option<String>,
        now: CurrentTime,
    ) -> Self {
        Self {
            timeouts,
            phase,
            url,
            joining_member: None,
            started_at: now.monotonic,
            holder_alive_since: None,
        }
    }

    /// Processes the result of the previous action and returns the next one.
    pub fn step(&mut self, input: AdmissionInput, view: HostView<'_>) -> AdmissionAction {
        match (&self.phase, input) {
            (AdmissionPhase::Identifying { .. }, AdmissionInput::Response(response)) => {
                self.on_identity(response, view)
            }
            (
                AdmissionPhase::AlreadyInCluster { name, incarnation },
                AdmissionInput::ReadBarrierPassed(outcome),
            ) => AdmissionAction::Done(match (outcome, find_member_id(view.members, name, *incarnation)) {
                (Err(error), _) => Err(error.into()),
                (Ok(()), Some(member)) => Ok(admitted(member, view)),
                (Ok(()), None) => Err(JoinRejection::Merge(MergeRejection::NotServing).into()),
            }),
            (AdmissionPhase::Admitting, AdmissionInput::ReadBarrierPassed(outcome)) => {
                self.on_read_barrier(outcome, view)
            }
            (AdmissionPhase::Admitting, AdmissionInput::Changed(Err(error))) => self.on_error(error, view),
            (AdmissionPhase::Admitting, AdmissionInput::Changed(Ok(()))) => match self.admitted_as(view) {
                Some(member) => self.finish_or_offer(member, view),
                None => AdmissionAction::ReadBarrier,
            },
            (AdmissionPhase::Admitting, AdmissionInput::Paused) => AdmissionAction::ReadBarrier,
            (AdmissionPhase::Offering { .. }, AdmissionInput::Paused) => self.send_offer(),
            (AdmissionPhase::Offering { .. }, AdmissionInput::Response(response)) => {
                self.on_offer_response(response, view)
            }
            (AdmissionPhase::Reverting { rejection }, AdmissionInput::Changed(outcome)) => {
                if let Err(error) = outcome {
                    // The leader removes a member that rejects the offer when it repeats the offer itself.
                    tracing::warn!(%error, "could not revert an admission; the leader will do so later");
                }
                AdmissionAction::Done(Err(rejection.clone().into()))
            }
            (_, input) => unreachable!("{input:?} is not a result of the pending action"),
        }
    }

    fn on_identity(&mut self, response: Result<JoinResponse, String>, view: HostView<'_>) -> AdmissionAction {
        let description = match response {
            Ok(JoinResponse::Identity(identified)) => identified,
            Ok(_) => return self.unreachable("unexpected response"),
            Err(reason) => return self.unreachable(&reason),
        };
        let AdmissionPhase::Identifying { name, auto_promote } = &self.phase else {
            unreachable!("an identity request is pending")
        };
        let (name, auto_promote) = (name.clone(), *auto_promote);
        if description.incarnation == view.identity.incarnation {
            return AdmissionAction::Done(Err(JoinRejection::SelfJoin.into()));
        }
        if description.name != name {
            let rejection = JoinRejection::WrongName { expected: name, found: description.name };
            return AdmissionAction::Done(Err(rejection.into()));
        }
        if description.cluster == view.identity.cluster {
            self.phase = AdmissionPhase::AlreadyInCluster { name, incarnation: description.incarnation };
            return AdmissionAction::ReadBarrier;
        }
        if let Some(rejection) = description.merge_rejection {
            return AdmissionAction::Done(Err(JoinRejection::Merge(rejection).into()));
        }
        let joining_member = self.joining_member_from(description, auto_promote);
        self.admit(joining_member, view)
    }

    /// Describes the joining member. The URL at which the host reached it is the one that the other members
    /// will use.
    fn joining_member_from(&self, description: MemberDescription, auto_promote: bool) -> JoiningMember {
        let url = self.url.clone().unwrap_or_default();
        let reached = description.peer_urls.contains(&url);
        let peer_urls = if reached { description.peer_urls } else { vec![url] };
        let (name, incarnation, client_urls) =
            (description.name, description.incarnation, description.client_urls);
        JoiningMember { name, incarnation, peer_urls, client_urls, auto_promote }
    }

    /// Starts changing the member list, and continues until the member is in it or is rejected. The leader
    /// validates each change.
    fn admit(&mut self, joining_member: JoiningMember, view: HostView<'_>) -> AdmissionAction {
        if joining_member.name.is_empty() || joining_member.peer_urls.is_empty() {
            return AdmissionAction::Done(Err(JoinRejection::MissingNameOrUrl.into()));
        }
        // A member that asks on its own behalf was not named by a client, so it needs the more permissive
        // policy.
        let required_policy = if self.url.is_some() { JoinPolicy::Named } else { JoinPolicy::Anyone };
        if let Err(rejection) = view.join_policy.allows(required_policy) {
            return AdmissionAction::Done(Err(JoinRejection::Cluster(rejection).into()));
        }
        let request = join_request(&joining_member, view.now);
        self.joining_member = Some((joining_member, request));
        self.started_at = view.now.monotonic;
        self.phase = AdmissionPhase::Admitting;
        AdmissionAction::ReadBarrier
    }

    fn admitted_as(&self, view: HostView<'_>) -> Option<MemberId> {
        let (joining_member, _) = self.joining_member.as_ref()?;
        find_member_id(view.members, &joining_member.name, joining_member.incarnation)
    }

    /// Proposes one change once the local list is up to date, unless the list already contains the joining
    /// member. The change either admits the member or removes the one that it replaces.
    fn on_read_barrier(&mut self, outcome: Result<(), RequestError>, view: HostView<'_>) -> AdmissionAction {
        if let Err(error) = outcome {
            return self.on_error(error, view);
        }
        if !view.is_open && !planted!(AdmitEveryJoin) {
            return AdmissionAction::Done(Err(
                JoinRejection::Cluster(MembershipRejection::JoinNotAllowed).into()
            ));
        }
        match (self.admitted_as(view), &self.joining_member) {
            (Some(member), _) => self.finish_or_offer(member, view),
            (None, Some((_, request))) => AdmissionAction::Change(request.clone()),
            (None, None) => unreachable!("the joining member is known in this phase"),
        }
    }

    fn on_error(&mut self, error: RequestError, view: HostView<'_>) -> AdmissionAction {
        let until = match &error {
            RequestError::Rejected { reason: MembershipRejection::NameHolderIsAlive } => {
                let since = *self.holder_alive_since.get_or_insert(view.now.monotonic);
                since.plus(NAME_HOLDER_WAIT_TIMEOUTS * self.timeouts.election_timeout_nanos)
            }
            RequestError::Rejected {
                reason: MembershipRejection::InProgress | MembershipRejection::AlreadyJoined,
            }
            | RequestError::NoLeader
            | RequestError::LeaderChanged
            | RequestError::Overloaded => self.started_at.plus(self.timeouts.request_timeout_nanos),
            _ => view.now.monotonic,
        };
        if view.now.monotonic < until {
            return AdmissionAction::Pause { nanos: RETRY_NANOS };
        }
        AdmissionAction::Done(Err(match error {
            RequestError::Rejected { reason } => JoinRejection::Cluster(reason).into(),
            other => other.into(),
        }))
    }

    /// Completes the admission. A member that runs its own cluster is first sent an offer.
    fn finish_or_offer(&mut self, member: MemberId, view: HostView<'_>) -> AdmissionAction {
        let admitted = admitted(member, view);
        if self.url.is_none() {
            return AdmissionAction::Done(Ok(admitted));
        }
        let until = view.now.monotonic.plus(OFFER_NANOS_MAX);
        self.phase = AdmissionPhase::Offering { admitted, until };
        self.send_offer()
    }

    fn send_offer(&self) -> AdmissionAction {
        let (AdmissionPhase::Offering { admitted, .. }, Some((joining_member, _)), Some(url)) =
            (&self.phase, &self.joining_member, &self.url)
        else {
            unreachable!("an offer is pending")
        };
        let offer = MembershipOffer {
            cluster: admitted.cluster,
            member: admitted.member,
            incarnation: joining_member.incarnation,
            members: MemberList::from_initial_members(admitted.members.iter().cloned()),
        };
        AdmissionAction::Send { url: url.clone(), request: JoinRequest::Merge(offer) }
    }

    fn on_offer_response(
        &mut self,
        response: Result<JoinResponse, String>,
        view: HostView<'_>,
    ) -> AdmissionAction {
        let AdmissionPhase::Offering { admitted, until } = &self.phase else {
            unreachable!("an offer is pending")
        };
        let reason = match response {
            Ok(JoinResponse::Merged) => return AdmissionAction::Done(Ok(admitted.clone())),
            Ok(JoinResponse::Rejected(rejection)) => {
                let remove = MembershipRequest::Remove { id: admitted.member };
                self.phase = AdmissionPhase::Reverting { rejection };
                return AdmissionAction::Change(remove);
            }
            Ok(JoinResponse::RetryLater { reason }) | Err(reason) => reason,
            Ok(_) => "unexpected response".to_owned(),
        };
        if view.now.monotonic < *until {
            return AdmissionAction::Pause { nanos: RETRY_NANOS };
        }
        self.unreachable(&reason)
    }

    fn unreachable(&self, reason: &str) -> AdmissionAction {
        let url = self.url.clone().unwrap_or_default();
        AdmissionAction::Done(Err(JoinError::Unreachable { url, reason: reason.to_owned() }))
    }
}

fn find_member_id(members: &[Member], name: &str, incarnation: Incarnation) -> Option<MemberId> {
    let matching = members.iter().find(|member| member.name == name && member.incarnation == incarnation);
    matching.map(|member| member.id)
}

fn admitted(member: MemberId, view: HostView<'_>) -> AdmittedMember {
    AdmittedMember { cluster: view.identity.cluster, member, members: view.members.to_vec() }
}

fn join_request(joining_member: &JoiningMember, now: CurrentTime) -> MembershipRequest {
    let (seconds, nanos) = (now.wall.0 / 1_000_000_000, now.wall.0 % 1_000_000_000);
    // The salt makes the ID unique even if this incarnation was a member before and was removed.
    let salt = format!("{}-{nanos}", joining_member.incarnation);
    MembershipRequest::Join {
        id: member_id(&joining_member.peer_urls, &salt, Some(seconds)),
        name: joining_member.name.clone(),
        incarnation: joining_member.incarnation,
        peer_urls: joining_member.peer_urls.clone(),
        client_urls: joining_member.client_urls.clone(),
        auto_promote: joining_member.auto_promote,
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::{ClusterId, WallTime};

    use super::*;

    const TIMEOUT: u64 = 1_000;

    #[test]
    fn wait_for_dead_name_holder_starts_after_election() {
        let identity =
            MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };
        let view = |elapsed_timeouts: u64| HostView {
            identity,
            members: &[],
            now: CurrentTime { monotonic: Monotonic(elapsed_timeouts * TIMEOUT), wall: WallTime::default() },
            join_policy: JoinPolicy::Anyone,
            is_open: true,
        };
        let joining_member = JoiningMember {
            name: "n".to_owned(),
            incarnation: Incarnation(2),
            peer_urls: vec!["http://n:1".to_owned()],
            client_urls: Vec::new(),
            auto_promote: true,
        };
        let timeouts =
            AdmissionTimeouts { request_timeout_nanos: 10 * TIMEOUT, election_timeout_nanos: TIMEOUT };
        let (mut admission, action) = Admission::for_request(&joining_member, timeouts, view(0));
        assert!(matches!(action, AdmissionAction::ReadBarrier), "{action:?}");
        // The cluster had no leader for this many election timeouts.
        let elected = 4;
        let mut retries_at = |elapsed_timeouts| {
            let action = admission.step(AdmissionInput::ReadBarrierPassed(Ok(())), view(elapsed_timeouts));
            assert!(matches!(action, AdmissionAction::Change(_)), "{action:?}");
            let rejection = RequestError::Rejected { reason: MembershipRejection::NameHolderIsAlive };
            match admission.step(AdmissionInput::Changed(Err(rejection)), view(elapsed_timeouts)) {
                AdmissionAction::Pause { .. } => true,
                AdmissionAction::Done(Err(_)) => false,
                other => panic!("{other:?}"),
            }
        };
        assert!(retries_at(elected) && retries_at(elected + 2));
        assert!(!retries_at(elected + NAME_HOLDER_WAIT_TIMEOUTS));
    }
}
