//! Logs that the cluster has lost its quorum, whether or not a client notices.

use quorate_ids::Monotonic;

use crate::peering::MembershipState;
use crate::peering::quorums::quorum;

/// The number of election timeouts without a leader before the first warning. A failover takes fewer.
const FIRST_WARNING_ELECTION_TIMEOUTS: u64 = 4;
const WARNING_INTERVAL_NANOS: u64 = 30_000_000_000;
const SECOND_NANOS: u64 = 1_000_000_000;

struct Outage {
    since: Monotonic,
    next_warning_at: Monotonic,
    was_reported: bool,
}

/// Warns periodically while this member has no leader, and reports the end of each such outage.
pub(super) struct QuorumLossReporter {
    election_timeout_nanos: u64,
    outage: Option<Outage>,
}

impl QuorumLossReporter {
    pub fn new(election_timeout_nanos: u64) -> Self {
        Self { election_timeout_nanos, outage: None }
    }

    pub fn tick(&mut self, has_leader: bool, state: &MembershipState, now: Monotonic) {
        if has_leader || state.is_removed() {
            if let Some(outage) = self.outage.take().filter(|outage| outage.was_reported && has_leader) {
                tracing::info!(
                    outage_seconds = now.since(outage.since) / SECOND_NANOS,
                    "the quorum is restored"
                );
            }
            return;
        }
        let delay_nanos = FIRST_WARNING_ELECTION_TIMEOUTS * self.election_timeout_nanos;
        let next_warning_at = now.plus(delay_nanos);
        let outage = self.outage.get_or_insert(Outage { since: now, next_warning_at, was_reported: false });
        if now < outage.next_warning_at {
            return;
        }
        (outage.next_warning_at, outage.was_reported) = (now.plus(WARNING_INTERVAL_NANOS), true);
        let voters = state.members.iter().filter(|member| !member.is_learner).count();
        let silent: Vec<String> = state
            .others()
            .filter(|peer| !peer.is_learner && !state.joins.has_recent_contact(peer.id, now, delay_nanos))
            .map(|peer| if peer.name.is_empty() { peer.id.to_string() } else { peer.name.clone() })
            .collect();
        tracing::warn!(
            outage_seconds = now.since(outage.since) / SECOND_NANOS,
            voters,
            needed = quorum(voters),
            unreachable = silent.join(","),
            "no quorum: this member has no leader, so writes and linearizable reads fail. Start the \
             unreachable voters or repair the network; if they are lost permanently, follow the disaster \
             recovery guide"
        );
    }
}
