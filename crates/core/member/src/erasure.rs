//! Requests erasures and observes their progress. An erasure removes from the files of every member whatever
//! the models have removed from their tables; see [`quorate_models::erasure`].

use std::time::Duration;

use quorate_models::erasure::{self, Erasures};
use quorate_replica::{Member, RequestError};

use crate::handle::MemberHandle;

/// The interval at which a waiting caller checks the reports.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A member of the cluster and the last erasure that it has reported.
#[derive(Clone, Debug)]
pub struct MemberErasure {
    pub member: Member,
    /// The number of that erasure, or 0.
    pub reported: u64,
}

impl MemberHandle {
    /// Requests the erasure of everything that has been removed so far, and returns its number. The members
    /// carry it out in the background, whatever happens to this one. It is safe to retry after any error.
    pub async fn request_erasure(&self) -> Result<u64, RequestError> {
        let applied = self.propose::<Erasures>(erasure::encode(&erasure::Command::Request)).await?;
        Ok(applied.reply.requested)
    }

    /// Returns the last report of each member, as far as this member has applied the log. An erasure is
    /// complete once no report has a lower number.
    #[must_use]
    pub fn erasure_reports(&self) -> Vec<MemberErasure> {
        let reports = |members: &[Member]| {
            let tables = self.store().read();
            let with_report = |member: &Member| MemberErasure {
                member: member.clone(),
                reported: erasure::report_of(&tables, member.id),
            };
            members.iter().map(with_report).collect()
        };
        reports(&self.members())
    }

    /// Waits until the erasure is complete on this member and on every member that it is connected to. Returns
    /// the members that have not reported it; they carry it out when they return. There is no timeout.
    pub async fn wait_for_erasure(&self, number: u64) -> Result<Vec<Member>, RequestError> {
        loop {
            self.check_serving()?;
            let pending = self.erasure_reports().into_iter().filter(|erasure| erasure.reported < number);
            let pending: Vec<Member> = pending.map(|erasure| erasure.member).collect();
            if !pending.iter().any(|member| self.is_connected(member.id)) {
                return Ok(pending);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
