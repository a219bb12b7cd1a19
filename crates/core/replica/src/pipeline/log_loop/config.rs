//! The limits and timeouts of the log loop (the stage that runs Raft), and the queue lengths that they bound.

use quorate_ids::{MemberIdentity, RequestOrigin};

use crate::command_kinds::CommandKinds;
use crate::joining::JoinPolicy;

/// The limits and timeouts of the log loop.
#[derive(Clone, Debug)]
pub struct LogLoopConfig {
    pub identity: MemberIdentity,
    /// Identifies this run of the member. It changes at every start.
    pub run_id: u64,
    pub tick_nanos: u64,
    pub election_timeout_nanos: u64,
    /// How long a message may be delayed in case a later one supersedes it. A request waits up to three times
    /// as long for a batch.
    pub linger_nanos: u64,
    /// Commit notices (appends that only carry a new commit index) are delayed only after this many batches
    /// in quick succession, so that a client that writes a little and then reads from a follower sees no
    /// delay.
    pub linger_after_batches: u32,
    /// After this many ticks with nothing but heartbeats, up to three ticks are processed together, with one
    /// heartbeat.
    pub idle_after_ticks: u32,
    /// The limit on requests from this member's clients whose outcome is not known yet.
    pub proposals_max: usize,
    pub proposal_bytes_max: usize,
    pub reads_max: usize,
    /// A request fails after this long. Its client has stopped waiting by then.
    pub request_timeout_nanos: u64,
    /// The number of committed entries that may wait for the apply stage before the member applies
    /// backpressure.
    pub apply_lag_entries_max: u64,
    pub apply_lag_bytes_max: usize,
    /// Bytes of log that are retained for lagging followers, in memory and on disk, although a checkpoint
    /// covers them.
    pub log_retained_bytes: usize,
    pub join_policy: JoinPolicy,
    pub learners_max: usize,
    /// Promote every learner once it has caught up. A learner that asked to join as a voter is always
    /// promoted.
    pub promote_learners: bool,
    /// Start the first election before a whole election timeout has passed. This requires pre-vote.
    pub early_first_election: bool,
    /// Reject membership changes that would leave too few started members.
    pub strict_membership: bool,
    /// Give initial members that this member has never met a chance to report that the cluster is already
    /// bootstrapped. See `peering/initial_members.rs`.
    pub verify_bootstrap: bool,
    /// The kinds of log entries that this binary supports.
    pub kinds: CommandKinds,
}

impl LogLoopConfig {
    /// Returns the origin of request `seq` in this run. Sequence number 0 marks a request that no client
    /// waits for.
    pub(super) fn origin(&self, seq: u64) -> RequestOrigin {
        RequestOrigin { member: self.identity.member, run_id: self.run_id, seq }
    }
}

/// The lengths of the log loop's queues. [`LogLoopConfig`] bounds each of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueLengths {
    /// Requests from this member's clients whose outcome is not known: at most `proposals_max`.
    pub requests: usize,
    /// Slots in the queue of requests to send: at most twice `proposals_max`.
    pub requests_to_send: usize,
    /// Reads that wait for a quorum, in the current round and the next: at most twice `reads_max`.
    pub reads: usize,
    /// Commands for deadlines that have passed, such as those of leases, that this leader has yet to propose.
    pub expiries: usize,
    /// Committed entries that are not applied yet, and their size. Only entries that were already in flight
    /// can take these beyond `apply_lag_entries_max` and `apply_lag_bytes_max`.
    pub applying: usize,
    pub applying_bytes: usize,
    /// The committed entries that are waiting for a snapshot's member list.
    pub deferred_entries: usize,
    /// The size of the in-memory log.
    pub log_bytes: usize,
}
