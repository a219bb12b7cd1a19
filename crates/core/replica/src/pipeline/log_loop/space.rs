//! Decides which writes to reject when disks fill up, so that the operations that free space can always run.

use std::collections::BTreeMap;

use quorate_consensus::{Consensus, Message, Role};
use quorate_ids::{LogIndex, MemberId, Monotonic};
use quorate_models::ModelId;

use super::backlog::ApplyBacklog;
use super::outbox::Outbox;
use super::{LogLoopConfig, envelope_of, is_leader};
use crate::frame::{DiskSpace, Frame, Priority, SnapshotId};
use crate::peering::quorums::quorum;
use crate::pipeline::ApplyInput;
use crate::pipeline::proposals::ProposalRequest;

/// A report about disk space expires after this many election timeouts.
const REPORT_LIFETIME_TIMEOUTS: u64 = 3;
/// The interval between checkpoints while a disk is full. It leaves time to rewrite segments.
const CHECKPOINT_INTERVAL_NANOS: u64 = 2_000_000_000;

/// The state of a disk, as it was reported to or by `peer`.
#[derive(Clone, Copy)]
struct SpaceReport {
    peer: MemberId,
    space: DiskSpace,
    at: Monotonic,
}

/// The free space of this member and, on the leader, of its followers.
///
/// Each member reports its free space to the leader. The leader rejects writes that consume space if its own
/// disk is full, or if a voter's disk is full and the voters with enough space are not a majority. One full
/// disk out of three therefore does not stop the cluster, while three disks that fill up together stop it
/// when each still has its reserve.
///
/// Invariant: a write that frees space is rejected only if nothing at all can be written.
#[derive(Default)]
pub(super) struct DiskSpaceTracker {
    local_id: MemberId,
    election_timeout_nanos: u64,
    wal: DiskSpace,
    store: DiskSpace,
    /// The batch in flight is waiting for space.
    wal_blocked: bool,
    /// A checkpoint is waiting for space.
    checkpoint_blocked: bool,
    /// A snapshot that this member needs and that does not fit on its disk.
    oversized_snapshot: Option<SnapshotId>,
    received: BTreeMap<MemberId, SpaceReport>,
    last_sent: Option<SpaceReport>,
    /// This member is the leader and rejects writes that consume space.
    rejects_writes: bool,
    /// When the leader last confirmed that it has a majority without this follower.
    exempted_at: Option<Monotonic>,
    /// The applied index and the time at which a checkpoint was last requested to free space.
    checkpoint_index: LogIndex,
    checkpoint_requested_at: Monotonic,
}

impl DiskSpaceTracker {
    pub fn new(config: &LogLoopConfig) -> Self {
        Self {
            local_id: config.identity.member,
            election_timeout_nanos: config.election_timeout_nanos,
            ..Self::default()
        }
    }

    pub fn set_wal_blocked(&mut self, is_blocked: bool) {
        self.wal_blocked = is_blocked;
    }

    pub fn set_checkpoint_blocked(&mut self, is_blocked: bool) {
        self.checkpoint_blocked = is_blocked;
    }

    pub fn set_wal_space(&mut self, space: DiskSpace) {
        self.set_disks(space, self.store);
    }

    pub fn set_store_space(&mut self, space: DiskSpace) {
        self.set_disks(self.wal, space);
    }

    fn set_disks(&mut self, wal: DiskSpace, store: DiskSpace) {
        let was_full = self.fullest_disk().is_full();
        (self.wal, self.store) = (wal, store);
        match (was_full, self.fullest_disk().is_full()) {
            (false, true) => tracing::warn!(
                "the disk is full and the reserve is in use; delete keys and compact, or add disk space"
            ),
            (true, false) => tracing::info!("the disk has space again"),
            _ => {}
        }
    }

    /// Records that the snapshot at `point` needs `bytes` and that only `free_bytes` bytes are free.
    pub fn record_oversized_snapshot(&mut self, point: SnapshotId, bytes: u64, free_bytes: u64) {
        if self.oversized_snapshot.replace(point).is_none() {
            tracing::warn!(
                index = %point.index, bytes, free_bytes,
                "a snapshot does not fit on the disk; add disk space, or delete keys and compact to \
                 shrink the snapshot"
            );
        }
    }

    pub fn record_peer_report(&mut self, peer: MemberId, space: DiskSpace, now: Monotonic) {
        self.received.insert(peer, SpaceReport { peer, space, at: now });
    }

    /// Records the leader's confirmation that it has a majority without this follower.
    pub fn record_exemption(&mut self, now: Monotonic) {
        self.exempted_at = Some(now);
    }

    /// Re-evaluates the state after a report or a tick. A leader decides whether to reject writes, and a
    /// follower reports to its leader.
    pub fn update(
        &mut self,
        consensus: &Consensus,
        voters: &[MemberId],
        backlog: &ApplyBacklog,
        now: Monotonic,
        out: &mut Outbox,
    ) {
        // The snapshot was installed after all, or the log caught up.
        self.oversized_snapshot.take_if(|point| point.index <= backlog.committed());
        let lifetime_nanos = self.report_lifetime_nanos();
        self.received.retain(|_, report| now.since(report.at) < lifetime_nanos);
        let (role, leader, _) = consensus.leadership();
        self.set_rejects_writes(role == Role::Leader && self.must_reject_writes(consensus, voters));
        if let (Role::Follower, Some(leader)) = (role, leader) {
            self.report_to(leader, now, out);
        }
        self.request_checkpoint_if_full(role == Role::Leader, backlog.applied(), now, out);
    }

    fn must_reject_writes(&self, consensus: &Consensus, voters: &[MemberId]) -> bool {
        self.is_full()
            || (self.full_members().any(|id| voters.contains(&id))
                && !self.majority_has_space(consensus, voters))
    }

    fn set_rejects_writes(&mut self, rejects: bool) {
        if std::mem::replace(&mut self.rejects_writes, rejects) == rejects {
            return;
        }
        if rejects {
            let full: Vec<String> = self.full_members().map(|member| member.to_string()).collect();
            tracing::warn!(
                ?full,
                "rejecting writes that use disk space because some members' disks are full"
            );
        } else {
            tracing::info!("accepting writes that use disk space again");
        }
    }

    fn report_to(&mut self, leader: MemberId, now: Monotonic, out: &mut Outbox) {
        let space = self.local_space();
        let must_report = match self.last_sent {
            Some(last) if last.peer == leader => {
                let is_due = now.since(last.at) >= self.election_timeout_nanos;
                last.space != space || (space != DiskSpace::Enough && is_due)
            }
            _ => space != DiskSpace::Enough,
        };
        if must_report {
            self.last_sent = Some(SpaceReport { peer: leader, space, at: now });
            out.send(leader, Priority::Control, &Frame::DiskSpace(space));
        }
    }

    /// Only a checkpoint frees the log and deleted data, so a full member does not wait for the usual write
    /// volume. The leader does the same for a full follower, which may have room for a smaller snapshot.
    fn request_checkpoint_if_full(
        &mut self,
        is_leader: bool,
        applied: LogIndex,
        now: Monotonic,
        out: &mut Outbox,
    ) {
        let is_due = now.since(self.checkpoint_requested_at) >= CHECKPOINT_INTERVAL_NANOS
            && applied > self.checkpoint_index;
        if is_due && (self.is_full() || (is_leader && self.full_members().next().is_some())) {
            (self.checkpoint_index, self.checkpoint_requested_at) = (applied, now);
            out.push(ApplyInput::CheckpointNow);
        }
    }

    /// On the leader, allows a follower that has used up its reserve to drop entries, if a majority has space
    /// without it.
    pub fn exempt_if_possible(
        &self,
        peer: MemberId,
        space: DiskSpace,
        consensus: &Consensus,
        out: &mut Outbox,
    ) {
        if space == DiskSpace::Critical && is_leader(consensus) && !self.rejects_writes {
            out.send(peer, Priority::Control, &Frame::NotNeededForQuorum { term: consensus.leadership().2 });
        }
    }

    /// Returns the worst local state, because a write consumes space on both disks.
    ///
    /// A member that can't store the snapshot it needs also counts as full. The others continue without it,
    /// but they do not fill up while deleting data could still help it.
    fn local_space(&self) -> DiskSpace {
        self.fullest_disk().max(if self.oversized_snapshot.is_some() {
            DiskSpace::Full
        } else {
            DiskSpace::Enough
        })
    }

    fn fullest_disk(&self) -> DiskSpace {
        self.wal.max(self.store)
    }

    fn report_lifetime_nanos(&self) -> u64 {
        REPORT_LIFETIME_TIMEOUTS * self.election_timeout_nanos
    }

    fn full_members(&self) -> impl Iterator<Item = MemberId> + '_ {
        let peers = self.received.values().filter(|report| report.space.is_full());
        self.is_full().then_some(self.local_id).into_iter().chain(peers.map(|report| report.peer))
    }

    pub fn is_full(&self) -> bool {
        self.local_space().is_full()
    }

    /// Returns whether nothing can be written: the WAL can't grow, or a checkpoint can't and the memtables
    /// are full.
    pub fn is_exhausted(&self, backlog: &ApplyBacklog) -> bool {
        self.wal_blocked || (self.checkpoint_blocked && backlog.are_memtables_full())
    }

    /// Returns whether `member` has enough space. A peer without a current report is assumed to have enough.
    pub fn has_enough(&self, member: MemberId) -> bool {
        let reported = self.received.get(&member).map_or(DiskSpace::Enough, |report| report.space);
        let space = if member == self.local_id { self.local_space() } else { reported };
        space == DiskSpace::Enough
    }

    pub fn majority_has_space(&self, consensus: &Consensus, voters: &[MemberId]) -> bool {
        let status = consensus.status();
        let is_active = |id: MemberId| {
            id == self.local_id || status.progress.get(&id).is_some_and(|follower| follower.recent_active)
        };
        voters.iter().filter(|id| is_active(**id) && self.has_enough(**id)).count() >= quorum(voters.len())
    }

    /// Returns whether to retain log entries for lagging followers. A full disk has no room for them, and a
    /// follower that drops entries for lack of space can catch up only from a snapshot.
    pub fn may_retain_log(&self, is_leader: bool) -> bool {
        let has_exhausted_follower =
            is_leader && self.received.values().any(|report| report.space == DiskSpace::Critical);
        !self.is_full() && !has_exhausted_follower
    }

    /// Returns whether `request` must be rejected for lack of space.
    pub fn rejects(&self, request: &ProposalRequest, backlog: &ApplyBacklog) -> bool {
        // A member that has used up its reserve might not be able to apply the write.
        let rejects_growth = self.rejects_writes || self.local_space() == DiskSpace::Critical;
        self.is_exhausted(backlog) || (rejects_growth && consumes_space(request))
    }

    /// Returns whether this follower drops the entries in `message`. It does so if the leader has a majority
    /// without it, to save the rest of its reserve for votes and for writes that free space.
    pub fn drops_entries_of(&self, message: &Message, now: Monotonic) -> bool {
        self.exempted_at.is_some_and(|at| now.since(at) < self.report_lifetime_nanos())
            && self.local_space() == DiskSpace::Critical
            && message.entries().any(|entry| match envelope_of(&entry) {
                Some(Ok(envelope)) if envelope.model != ModelId::MEMBER => {
                    consumes_space(&ProposalRequest::Command {
                        model: envelope.model,
                        share: envelope.share,
                        command: envelope.command,
                    })
                }
                _ => false,
            })
    }
}

fn consumes_space(request: &ProposalRequest) -> bool {
    match request {
        ProposalRequest::Command { model, command, .. } => {
            quorate_models::Command::decode(*model, command).is_ok_and(|command| command.needs_disk_space())
        }
        ProposalRequest::Membership(_) => false,
    }
}
