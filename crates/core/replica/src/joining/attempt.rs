//! The state machine with which a member without data asks the peers of a running cluster to admit it. It has
//! no I/O and no clock.

use quorate_ids::Monotonic;

use super::{JoinRejection, JoinRequest, JoinResponse, JoiningMember, MembershipOffer};
use crate::request::MembershipRejection;

/// The pause between two rounds over all peers.
const ROUND_PAUSE_NANOS: u64 = 500_000_000;

/// The next action that the driver must perform.
#[derive(Debug)]
pub enum JoinAction {
    /// Send this request to `url`, then call [`JoinAttempt::on_response`].
    Send { url: String, request: JoinRequest },
    /// Wait for `nanos`, then call [`JoinAttempt::on_pause_elapsed`].
    Pause { nanos: u64 },
    /// The attempt has ended. On success, the offer takes effect once it has been recorded durably.
    Done(Result<MembershipOffer, JoinAttemptError>),
}

/// The reason why a join attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinAttemptError {
    /// The cluster at `url` rejected the member.
    Rejected { url: String, rejection: JoinRejection },
    /// No peer admitted the member before the deadline. `last_error` describes the last failure.
    NoPeers { last_error: String },
}

/// The state machine of a member that requests admission.
pub struct JoinAttempt {
    joining_member: JoiningMember,
    peers: Vec<String>,
    /// The position of the peer that is being asked or will be asked next.
    peer_index: usize,
    deadline: Monotonic,
    last_error: String,
}

impl JoinAttempt {
    /// Starts asking each of `peers` in turn, except the member's own URLs, until `deadline`.
    #[must_use]
    pub fn begin(joining_member: JoiningMember, peers: &[String], deadline: Monotonic) -> (Self, JoinAction) {
        let own_urls = &joining_member.peer_urls;
        let peers: Vec<String> = peers.iter().filter(|url| !own_urls.contains(url)).cloned().collect();
        let last_error = "the peer list contains only this member".to_owned();
        let this = Self { joining_member, peers, peer_index: 0, deadline, last_error };
        let action = if this.peers.is_empty() { this.give_up() } else { this.send_request() };
        (this, action)
    }

    fn send_request(&self) -> JoinAction {
        JoinAction::Send {
            url: self.peers[self.peer_index].clone(),
            request: JoinRequest::Admit(self.joining_member.clone()),
        }
    }

    fn give_up(&self) -> JoinAction {
        JoinAction::Done(Err(JoinAttemptError::NoPeers { last_error: self.last_error.clone() }))
    }

    /// Processes the current peer's response, or the reason why there was none.
    pub fn on_response(&mut self, response: Result<JoinResponse, String>, now: Monotonic) -> JoinAction {
        let url = &self.peers[self.peer_index];
        let failure = match response {
            Ok(JoinResponse::Admitted { cluster, member, members }) => {
                tracing::info!(%url, %cluster, %member, "admitted by a running cluster");
                let incarnation = self.joining_member.incarnation;
                return JoinAction::Done(Ok(MembershipOffer { cluster, member, incarnation, members }));
            }
            Ok(JoinResponse::Rejected(rejection)) if !is_transient(&rejection) => {
                return JoinAction::Done(Err(JoinAttemptError::Rejected { url: url.clone(), rejection }));
            }
            Ok(JoinResponse::Rejected(rejection)) => rejection.to_string(),
            Ok(JoinResponse::RetryLater { reason }) | Err(reason) => reason,
            Ok(_) => "unexpected response".to_owned(),
        };
        self.last_error = format!("{url}: {failure}");
        self.peer_index += 1;
        if self.peer_index < self.peers.len() {
            return self.send_request();
        }
        self.peer_index = 0;
        if now >= self.deadline {
            return self.give_up();
        }
        JoinAction::Pause { nanos: ROUND_PAUSE_NANOS.min(self.deadline.since(now)) }
    }

    /// Continues after the pause between two rounds.
    pub fn on_pause_elapsed(&mut self) -> JoinAction {
        self.send_request()
    }
}

/// Returns whether a rejection is transient.
fn is_transient(rejection: &JoinRejection) -> bool {
    matches!(
        rejection,
        JoinRejection::Cluster(
            MembershipRejection::InProgress
                | MembershipRejection::AlreadyJoined
                | MembershipRejection::TooManyJoining
                | MembershipRejection::Unhealthy
        )
    )
}
