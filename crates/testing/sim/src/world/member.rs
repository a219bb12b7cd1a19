//! A simulated node: its disk, its clock and, while it runs, a member's stages with their queues.
//!
//! Invariants:
//!
//! - A stage runs one step at a time and is busy until its disk operations are complete.
//! - The outputs of a step are only passed on after that.
//! - Events from an earlier run of the member (an earlier `epoch`) are discarded.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_ids::{ClusterId, LogIndex, MemberId, Monotonic, WallTime};
use quorate_models::ChangeFeeds;
use quorate_replica::command_kinds::CommandKinds;
use quorate_replica::joining::{JoinAttempt, MembershipOffer};
use quorate_replica::opening::ReplicaStages;
use quorate_replica::peering::{PeerAddresses, PeerRegistry, PeerTokens};
use quorate_replica::pipeline::{CurrentTime, Stage, StageInput};
use quorate_replica::{Member, MemberIdentity, MemberList, ReplicaStatus, VisibleState};

use super::bootstrap::REBOOTSTRAPPED_CLUSTER;
use super::corruption::PendingLogBitFlip;
use super::monotonic_reads::ReadWatermark;
use super::planted_faults::SimBinary;
use crate::clock::SimClock;
use crate::disk::{CrashKind, SimDisk};

/// A stage's input queue and the time at which it can run next.
#[derive(Default)]
pub struct StageQueue {
    pub waiting: VecDeque<StageInput>,
    pub busy_until: u64,
    /// The time for which a wake-up is scheduled.
    pub wake_at: Option<u64>,
}

/// The in-memory state of a running member.
pub struct SimMember {
    pub stages: ReplicaStages,
    pub feeds: ChangeFeeds,
    pub run_id: u64,
    /// The command kinds that the member's binary supports.
    pub kinds: CommandKinds,
    pub queues: [StageQueue; 5],
    pub next_seq: u64,
    pub status: ReplicaStatus,
    /// The state that is visible to the member's readers.
    pub visible: VisibleState,
    /// The time since which the member has known no leader.
    pub leaderless_since: u64,
    /// Whether the member had no leader for so long that it may serve older data than it did before its
    /// restart.
    pub may_serve_older_data: bool,
    /// The log index of the member's latest checkpoint in this run.
    pub checkpoint: LogIndex,
    /// The member that sent the last snapshot.
    pub fetched_from: Option<MemberId>,
    /// The member's memory limit. It is recomputed whenever the member's usage exceeds it.
    pub memory_bytes_max: i64,
    /// The last index at which the hash of the tables was compared.
    pub last_hashed_index: LogIndex,
    pub last_unreachable: u64,
    /// The time at which the disk operations of startup are complete. The tables are not read before then.
    pub ready_at: u64,
    /// The arrival time of the last hand-off to each stage.
    pub last_hand_off_at: [u64; 5],
    /// The member list as this member sees it.
    pub members: Arc<MemberList>,
    /// The provisional peers, which may connect although they are not in the member list.
    pub provisional_peers: BTreeMap<MemberId, Member>,
    /// The peers that this member has met, in worlds with membership changes.
    pub peer_registry: Option<PeerRegistry>,
    /// The connections that completed a handshake, by node.
    pub connections: BTreeMap<usize, PeerConnection>,
    /// For each node that runs an older binary, the time at which this member first heard from it.
    pub older_peers_since: BTreeMap<usize, u64>,
    pub peer_tokens: PeerTokens,
    pub addresses: PeerAddresses,
    /// The time at which the log loop last submitted a write.
    pub last_write_at: u64,
}

/// A connection from another node that has completed its handshake.
#[derive(Clone, Copy)]
pub struct PeerConnection {
    /// The epoch of the other node.
    pub epoch: u64,
    /// The time at which the state that the handshake persists is durable.
    pub open_at: u64,
}

impl SimMember {
    pub fn queue(&mut self, stage: Stage) -> &mut StageQueue {
        &mut self.queues[stage as usize]
    }
}

/// A simulated host, which runs at most one member at a time.
pub struct SimNode {
    /// The identity of the member that the node runs or ran last.
    pub identity: MemberIdentity,
    /// Whether the member was added to an existing cluster.
    pub joined_existing_cluster: bool,
    /// The identity in the single-member cluster that the node is configured to bootstrap.
    pub own_cluster: Option<MemberIdentity>,
    /// The offer that the member reported to have accepted when it moved to another cluster.
    pub accepted_offer: Option<MembershipOffer>,
    /// The configured member name, if it differs from the node's default name.
    pub configured_name: Option<String>,
    /// The offered member ID that the member reported to have declined.
    pub declined_id: Option<MemberId>,
    /// Whether the node requests admission whenever it has no member.
    pub requests_admission: bool,
    /// The admission request in progress, while the node has no member.
    pub admission_request: Option<JoinAttempt>,
    /// Whether the node bootstrapped the cluster a second time, unaware of the first bootstrap.
    pub bootstrapped_again: bool,
    /// Whether the disk was wiped since the member first started.
    pub wiped: bool,
    /// The latest member list that the member has persisted.
    pub durable_members: Arc<MemberList>,
    /// The highest index that the member's log has ever reached.
    pub log_end: LogIndex,
    /// The time at which the peer registry is durable.
    pub registry_durable_at: u64,
    pub disk: SimDisk,
    pub clock: SimClock,
    pub epoch: u64,
    pub running: Option<Box<SimMember>>,
    /// Whether the member will never start again because it reported that its disk is corrupt.
    pub failed_permanently: bool,
    /// Whether the next start uses force-new-cluster.
    pub force_new_cluster: bool,
    pub restart_pending: bool,
    pub paused_until: u64,
    pub crash_on_write: Option<(CrashKind, u64)>,
    /// The highest term that was passed to the log writer.
    pub written_term: u64,
    pub crash_on_vote: Option<(CrashKind, u64)>,
    /// Until this time, the member crashes after each vote and restarts within milliseconds.
    pub vote_race: Option<(CrashKind, u64)>,
    /// Whether the simulator corrupted this disk. If so, the member may refuse to continue, provided that it
    /// reports why.
    pub is_corrupted: bool,
    /// The time at which the marker that the member has lost acknowledged entries is durable.
    pub lost_log_marker_at: u64,
    /// A bit flip that is scheduled for the member's log.
    pub log_rot: Option<PendingLogBitFlip>,
    /// Whether the simulator injected I/O errors. If so, the member may stop and restart.
    pub has_io_errors: bool,
    pub binary: Arc<SimBinary>,
    pub failures: u32,
    /// The number of client operations that this member has served since the faults ended.
    pub served: u64,
    pub read_watermark: ReadWatermark,
}

impl SimNode {
    /// Returns the member's state if it is running and has finished starting up.
    pub fn serving(&self, at: u64) -> Option<&SimMember> {
        self.running.as_deref().filter(|running| running.ready_at <= at)
    }

    /// Returns whether the member, starting with this member list, was removed and requests admission again.
    pub fn requests_readmission(&self, list: &MemberList) -> bool {
        self.joined_existing_cluster
            && self.own_cluster.is_none()
            && self.requests_admission
            && list.was_removed(self.identity.member)
    }

    /// Returns the cluster against whose log, membership and tables the member is checked. A second bootstrap
    /// of the same cluster counts as a different cluster.
    pub fn oracle_cluster(&self) -> ClusterId {
        if self.bootstrapped_again { REBOOTSTRAPPED_CLUSTER } else { self.identity.cluster }
    }

    /// Returns the time on the member's own clock.
    pub fn now(&self, at: u64) -> CurrentTime {
        CurrentTime { monotonic: Monotonic(self.clock.monotonic(at)), wall: WallTime(self.clock.wall(at)) }
    }
}
