//! The configuration of a consensus instance: timeouts in ticks, limits and the random seed.

use quorate_ids::MemberId;

use crate::{ENTRY_BYTES_MAX, MESSAGE_BYTES_MAX};

/// The consensus configuration of one member.
#[derive(Clone, Debug)]
pub struct Config {
    /// The ID of this member. Must not be 0.
    pub id: MemberId,
    /// The base number of ticks without a message from the leader before an election starts. The actual
    /// timeout is drawn from `[n, 2n)` for each election.
    pub election_timeout_ticks: usize,
    /// The number of ticks between a leader's heartbeats. Must be less than `election_timeout_ticks`.
    pub heartbeat_ticks: usize,
    /// The maximum size of the entries in one append message. A single larger entry is sent alone.
    pub message_bytes_max: usize,
    /// The maximum number of unacknowledged append messages per follower.
    pub inflight_messages_max: usize,
    /// The maximum size of the committed entries in one [`crate::Ready`]. A single larger entry is returned
    /// alone.
    pub committed_bytes_per_ready_max: usize,
    /// A leader rejects proposals while this many proposed bytes are uncommitted.
    pub uncommitted_bytes_max: usize,
    /// The maximum size of the in-memory log, which starts at the last compaction. Proposals and appends
    /// beyond it are rejected.
    pub log_bytes_max: usize,
    /// The maximum number of concurrent read rounds on a leader.
    pub reads_pending_max: usize,
    /// The seed for election timeouts, which is mixed with `id`. Members of a cluster should use different
    /// seeds to avoid split votes.
    pub seed: u64,
    /// Enables pre-vote: a candidate checks that it could win before it increases its term.
    pub pre_vote: bool,
    /// Enables the recording of events for [`crate::Consensus::take_observations`].
    pub observe: bool,
}

impl Config {
    /// Returns the default configuration for member `id`.
    #[must_use]
    pub fn new(id: MemberId, seed: u64) -> Self {
        Self {
            id,
            election_timeout_ticks: 10,
            heartbeat_ticks: 1,
            message_bytes_max: 256 * 1024,
            inflight_messages_max: 64,
            committed_bytes_per_ready_max: 1024 * 1024,
            uncommitted_bytes_max: 16 * 1024 * 1024,
            log_bytes_max: 64 * 1024 * 1024,
            reads_pending_max: 256,
            seed,
            pre_vote: true,
            observe: false,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        // Space for the headers of the message and its entries, in addition to their data.
        const HEADROOM_BYTES: usize = 64 * 1024;
        let invalid = |reason| Err(ConfigError { reason });
        if self.id == MemberId::ZERO {
            return invalid("the member ID must not be 0");
        }
        if self.heartbeat_ticks == 0 || self.election_timeout_ticks <= self.heartbeat_ticks {
            return invalid("heartbeat_ticks must be greater than 0 and less than election_timeout_ticks");
        }
        if self.message_bytes_max == 0 || self.message_bytes_max > MESSAGE_BYTES_MAX - HEADROOM_BYTES {
            return invalid("message_bytes_max must be between 1 and 8 MiB minus 64 KiB");
        }
        if self.inflight_messages_max == 0
            || self.reads_pending_max == 0
            || self.committed_bytes_per_ready_max == 0
        {
            return invalid(
                "inflight_messages_max, reads_pending_max and committed_bytes_per_ready_max must not be 0",
            );
        }
        if self.uncommitted_bytes_max < ENTRY_BYTES_MAX || self.uncommitted_bytes_max < self.message_bytes_max
        {
            return invalid(
                "uncommitted_bytes_max must be at least the maximum entry size (4 MiB) and at least \
                 message_bytes_max",
            );
        }
        if self.log_bytes_max < self.uncommitted_bytes_max {
            return invalid("log_bytes_max must be at least uncommitted_bytes_max");
        }
        Ok(())
    }
}

/// An invalid consensus configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid consensus configuration: {reason}")]
pub struct ConfigError {
    /// The rule that the configuration violates.
    pub reason: &'static str,
}
