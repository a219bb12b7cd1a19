//! Drives an [`Admission`] on the admitting member by performing the I/O that it requests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_ids::MemberId;
use quorate_replica::joining::{
    Admission, AdmissionAction, AdmissionInput, AdmissionTimeouts, AdmittedMember, HostView, JoinError,
    JoiningMember,
};
use quorate_replica::membership::{Member, MembershipRequest};
use quorate_replica::{MembershipRejection, RequestError};

use crate::handle::{MemberHandle, SharedMemberState};
use crate::runtime::{Clock, nanos, send_request};

/// A guard that counts an admission while it runs. A member does not join another cluster while it is
/// admitting a member to its own.
struct AdmissionGuard<'a>(&'a SharedMemberState);

impl<'a> AdmissionGuard<'a> {
    fn begin(shared: &'a SharedMemberState) -> Self {
        shared.active_admissions.fetch_add(1, Ordering::AcqRel);
        Self(shared)
    }
}

impl Drop for AdmissionGuard<'_> {
    fn drop(&mut self) {
        self.0.active_admissions.fetch_sub(1, Ordering::AcqRel);
    }
}

impl MemberHandle {
    /// Admits a member that has no cluster yet. Returns once it has been added as a learner and may start.
    ///
    /// Any member accepts the request. If an earlier incarnation has the same name and is unresponsive, that
    /// incarnation is removed. Repeating the request for the same incarnation returns the same member.
    ///
    /// The call takes at most the request timeout plus the time needed to detect that an earlier incarnation
    /// has just failed.
    pub async fn join(&self, joining_member: &JoiningMember) -> Result<AdmittedMember, JoinError> {
        let clock = Clock::start();
        let members = self.members();
        let (admission, action) = Admission::for_request(
            joining_member,
            self.admission_timeouts(),
            self.host_view(&members, clock),
        );
        self.run_admission(admission, action, clock).await
    }

    /// Merges the member called `name`, which runs at `peer_url` and leads a cluster of its own, into this
    /// cluster.
    ///
    /// That member abandons its cluster and becomes a learner of this one. If `auto_promote` is set, it is
    /// promoted once it has caught up. It rejects the merge if its own cluster contains anything beyond the
    /// bootstrap state. Any member accepts the request, and repeating it is harmless.
    ///
    /// Returns once the joining member has durably switched clusters. Use [`Self::has_finished_joining`] to
    /// find out when it has become a voter.
    pub async fn merge(
        &self,
        name: &str,
        peer_url: &str,
        auto_promote: bool,
    ) -> Result<AdmittedMember, JoinError> {
        let clock = Clock::start();
        let (admission, action) =
            Admission::for_merge(name, peer_url, auto_promote, self.admission_timeouts(), clock.now());
        self.run_admission(admission, action, clock).await
    }

    async fn run_admission(
        &self,
        mut admission: Admission,
        mut action: AdmissionAction,
        clock: Clock,
    ) -> Result<AdmittedMember, JoinError> {
        let _guard = AdmissionGuard::begin(&self.shared);
        loop {
            let input = match action {
                AdmissionAction::ReadBarrier => {
                    AdmissionInput::ReadBarrierPassed(self.read_index().await.map(|_| ()))
                }
                AdmissionAction::Change(request) => {
                    AdmissionInput::Changed(self.change_membership(request).await.map(|_| ()))
                }
                AdmissionAction::Send { url, request: join_request } => {
                    let response = send_request(&url, self.shared.connector.as_deref(), &join_request).await;
                    AdmissionInput::Response(response.map_err(|error| error.to_string()))
                }
                AdmissionAction::Pause { nanos } => {
                    tokio::time::sleep(Duration::from_nanos(nanos)).await;
                    AdmissionInput::Paused
                }
                AdmissionAction::Done(outcome) => return outcome,
            };
            let members = self.members();
            action = admission.step(input, self.host_view(&members, clock));
        }
    }

    fn admission_timeouts(&self) -> AdmissionTimeouts {
        AdmissionTimeouts {
            request_timeout_nanos: nanos(self.shared.request_timeout),
            election_timeout_nanos: nanos(self.shared.election_timeout),
        }
    }

    fn host_view<'a>(&self, members: &'a [Member], clock: Clock) -> HostView<'a> {
        let is_open = self.shared.join_policy.is_open(&self.store().read());
        HostView {
            identity: self.identity(),
            members,
            now: clock.now(),
            join_policy: self.shared.join_policy,
            is_open,
        }
    }

    /// Removes the member called `name`. Returns the same results as [`Self::change_membership`], and
    /// [`MembershipRejection::NotFound`] if no member has that name.
    pub async fn remove_named(&self, name: &str) -> Result<Vec<Member>, RequestError> {
        self.read_index().await?;
        let id = self.members().iter().find(|member| !name.is_empty() && member.name == name).map(|m| m.id);
        let id = id.ok_or(RequestError::Rejected { reason: MembershipRejection::NotFound })?;
        self.change_membership(MembershipRequest::Remove { id }).await
    }

    /// Returns whether an admission is complete: the member has started, and has been promoted if it asked to
    /// be.
    #[must_use]
    pub fn has_finished_joining(&self, id: MemberId) -> bool {
        let members = self.members();
        members.iter().any(|member| member.id == id && !member.auto_promote && !member.is_joining)
    }
}
