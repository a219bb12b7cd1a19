//! Corruption of data at rest: which disk is corrupted, where, and what happens to a member that cannot
//! continue with it.
//!
//! Invariants:
//!
//! - Only one disk is corrupt at a time, and none is corrupted while another is lost or might be. The cluster
//!   therefore never loses more disks than it tolerates, and no data loss is acceptable.
//! - The log is corrupted only where later records prove that the data was durable. Corruption in the last
//!   write cannot be distinguished from a write torn by a crash.
//! - If a member can no longer start from its disk, the operator removes it and adds a replacement.

use std::ops::Range;

use quorate_ids::MemberId;
use quorate_replica::MembershipRequest;

use super::joiners::JoinMethod;
use super::{MILLI, World, WorldEvent};
use crate::disk::{BitLocation, BitRotTarget, CrashKind, DiskFaults, SilentFault};
use crate::nemesis::CorruptionKind;
use crate::rng::{Ppm, Rng};

/// The number of later durable batches that prove that a log record was written completely.
const BATCHES_TO_PROVE_DURABLE: u32 = 2;
/// Path prefixes that are exempt from random I/O corruption: the WAL, and the small files that are read and
/// written in one operation.
const EXEMPT_PATHS: &[&str] = &["wal/", "peers", "joining"];

/// A pending bit flip in the log. It is applied once later records prove that the target was durable.
#[derive(Clone, Debug)]
pub struct PendingLogBitFlip {
    location: BitLocation,
    batches: u32,
}

impl World {
    /// Corrupts the one disk that may be corrupted at this time. The member must detect the corruption
    /// whenever it reads the data, and must never serve it.
    pub(super) fn inject_corruption(&mut self, kind: CorruptionKind) {
        if let Some(member) = self.choose_disk_to_corrupt() {
            self.corrupt_disk_of(member, kind);
        }
    }

    pub(super) fn corrupt_disk_of(&mut self, member: usize, kind: CorruptionKind) {
        if kind == CorruptionKind::BitInLog && self.inject_silent_log_fault(member) {
            return;
        }
        if kind == CorruptionKind::BitInLog {
            let location = self.nodes[member]
                .disk
                .choose_bit(BitRotTarget::WrittenByte, &|path| path.starts_with("wal/"));
            self.nodes[member].log_rot = location.map(|location| PendingLogBitFlip { location, batches: 0 });
            self.corrupted_member = Some(member);
            self.nodes[member].is_corrupted = true;
            return;
        }
        if self.corrupted_member != Some(member) {
            self.count("disk: corrupted");
        }
        self.corrupted_member = Some(member);
        let dynamic_membership = self.operator.is_some();
        let times = self.rng.between(1, 40);
        let node = &mut self.nodes[member];
        node.is_corrupted = true;
        let disk = node.disk.clone();
        let chance = Ppm(10_000);
        let mut faults =
            DiskFaults { corruption_budget: 1, corruption_exempt: EXEMPT_PATHS, ..disk.faults() };
        match kind {
            CorruptionKind::AnyBit => {
                disk.flip_random_bit(BitRotTarget::AnyByte, &|path| {
                    path.starts_with("store-") || dynamic_membership && path == "peers"
                });
                return;
            }
            CorruptionKind::BitsInRecords => {
                for _ in 0..times {
                    disk.flip_random_bit(BitRotTarget::WrittenByte, &|path| path.contains("/segment-"));
                }
                return;
            }
            CorruptionKind::BitInIndex => {
                disk.flip_random_bit(BitRotTarget::WrittenByte, &|path| {
                    path.contains("/run-") || path.contains("/manifest")
                });
                return;
            }
            CorruptionKind::BitInLog => unreachable!("handled above"),
            CorruptionKind::Misdirect => {
                (faults.misdirected_write, faults.misdirected_read) = (chance, chance)
            }
            CorruptionKind::StaleRead => faults.stale_read = chance,
        }
        disk.set_faults(faults);
    }

    /// Makes the disk silently mishandle one log operation, if it has not done so yet. Returns false in one
    /// case out of five, so that bit flips in the log are tested too.
    fn inject_silent_log_fault(&mut self, member: usize) -> bool {
        // Use a separate generator, so that the rest of the seed's run is unchanged.
        let mut rng = Rng::new(self.options.seed ^ self.events.now());
        if rng.one_in(5) {
            return false;
        }
        let fault = *rng.pick(&SilentFault::ALL);
        let node = &mut self.nodes[member];
        if node.log_rot.is_some() || !node.disk.arm_silent_fault(fault, rng) {
            return false;
        }
        node.is_corrupted = true;
        self.corrupted_member = Some(member);
        self.trace(|| format!("m{member}: silent disk fault in the log: {fault:?}"));
        self.count("disk: silent WAL faults");
        if fault.affects_reads() {
            self.schedule_crash_after_silent_fault(member, self.events.now(), fault);
        }
        true
    }

    /// Schedules a crash of the member after a silent disk fault at `injected_at`. The member must detect the
    /// fault when it restarts.
    pub(super) fn schedule_crash_after_silent_fault(
        &mut self,
        member: usize,
        injected_at: u64,
        fault: SilentFault,
    ) {
        let mut rng = Rng::new(self.options.seed ^ injected_at);
        let (at, down_nanos) =
            (injected_at + 1 + fault.crash_delay_nanos(&mut rng), rng.between(1, 500) * MILLI);
        let kind = if rng.one_in(2) { CrashKind::Power } else { CrashKind::Process };
        let epoch = self.nodes[member].epoch;
        self.events.schedule_at(at, WorldEvent::Crash { member, epoch, kind, down_nanos });
    }

    fn choose_disk_to_corrupt(&mut self) -> Option<usize> {
        if let Some(member) = self.currently_corrupted() {
            return Some(member);
        }
        // Prefer the leader: it sends snapshots, so its corruption could spread.
        let leader = if self.rng.one_in(2) { self.leader() } else { None };
        let any = self.rng.below(self.plan.members as u64) as usize;
        let member = leader.unwrap_or(any);
        self.can_lose_disk(member).then_some(member)
    }

    fn currently_corrupted(&self) -> Option<usize> {
        self.corrupted_member.filter(|member| self.operator.is_none() || self.is_corrupted_member(*member))
    }

    /// Returns whether this member's disk may be corrupted now.
    pub(super) fn may_corrupt(&self, member: usize) -> bool {
        self.currently_corrupted().map_or_else(|| self.can_lose_disk(member), |corrupted| corrupted == member)
    }

    /// Returns whether the cluster can lose this disk without losing data or availability.
    fn can_lose_disk(&self, member: usize) -> bool {
        if self.operator.is_none() {
            return self.plan.members >= 3;
        }
        let now = self.events.now();
        let settled = self.operator.as_ref().is_some_and(|operator| operator.is_settled(now));
        let joined = self.joiners.as_ref().is_none_or(|joiners| joiners.is_membership_stable(now));
        let contested = self.nodes.iter().any(|node| node.configured_name.is_some());
        self.is_member(member)
            && self.nodes[member].serving(now).is_some()
            && self.oracle.members.voters().len() >= 3
            && self.unhealthy_member_count() == 0
            && settled
            && joined
            && !contested
            && self.all_can_reconnect_without(self.id_of(member))
    }

    /// Returns whether the node is a current member whose disk is or was corrupt.
    pub(super) fn is_corrupted_member(&self, member: usize) -> bool {
        self.nodes[member].is_corrupted && self.is_member(member)
    }

    /// Returns the current member with a corrupt disk, if there is one.
    pub(super) fn corrupted_member(&self) -> Option<usize> {
        self.corrupted_member.filter(|member| self.operator.is_some() && self.is_corrupted_member(*member))
    }

    /// Counts the members whose disks are wiped or corrupt, or that have not started yet.
    pub(super) fn unhealthy_member_count(&self) -> usize {
        let members = &self.oracle.members;
        let is_healthy = |id: &MemberId| {
            let at = self.node_by_member_id.get(id).copied().filter(|at| self.id_of(*at) == *id);
            at.is_some_and(|at| !self.nodes[at].is_corrupted && !self.nodes[at].wiped)
        };
        [members.voters(), members.learners()].concat().iter().filter(|id| !is_healthy(id)).count()
    }

    /// Returns whether, without member `id`, every remaining member still knows another member with an intact
    /// disk through which it can reconnect.
    pub(super) fn all_can_reconnect_without(&self, id: MemberId) -> bool {
        let remaining: Vec<MemberId> =
            [self.oracle.members.voters(), self.oracle.members.learners()].concat();
        let remaining: Vec<MemberId> = remaining.into_iter().filter(|other| *other != id).collect();
        let corrupted_member = self.corrupted_member().map(|member| self.id_of(member));
        (0..self.plan.members).all(|member| {
            let me = self.id_of(member);
            let known_members = &self.nodes[member].durable_members;
            let knows = |id: &MemberId| {
                *id != me && Some(*id) != corrupted_member && known_members.get(*id).is_some()
            };
            let is_new = known_members.iter().next().is_none();
            let alone = remaining == [me];
            !remaining.contains(&me) || is_new || alone || remaining.iter().any(knows)
        })
    }

    /// Called when a log batch becomes durable. Applies the pending bit flip once it cannot be mistaken for a
    /// torn tail.
    pub(super) fn apply_pending_log_bit_flip(&mut self, member: usize, appended: bool) {
        let node = &mut self.nodes[member];
        let Some(rot) = &mut node.log_rot else { return };
        rot.batches += u32::from(appended);
        if rot.batches <= BATCHES_TO_PROVE_DURABLE {
            return;
        }
        let location = node.log_rot.take().map(|rot| rot.location);
        if location.is_some_and(|location| node.disk.flip(&location)) {
            self.count("disk: bit of the log flipped");
            self.trace(|| format!("m{member}: a bit of its log is flipped"));
        }
    }

    /// Occasionally returns the location of the last log records, if they have a tail copy and the disk is
    /// otherwise healthy. A bit may be flipped there while the member is down, and the member must recover
    /// from it fully.
    pub(super) fn tail_copy_to_corrupt(&self, member: usize) -> Option<(String, Range<u64>, Rng)> {
        let now = self.events.now();
        let node = &self.nodes[member];
        let (path, bytes) = node.running.as_ref()?.stages.log_writer.tail_copy_range()?;
        // Use a separate generator, so that the rest of the seed's run is unchanged.
        let mut rng = Rng::new(self.options.seed ^ now ^ member as u64);
        let is_quiet = node.disk.writes_in_flight().iter().all(|(_, durable_at)| *durable_at <= now);
        let is_healthy = !node.is_corrupted && !node.has_io_errors && is_quiet;
        (is_healthy && rng.one_in(3)).then(|| (path.to_owned(), bytes, rng))
    }

    /// Clears the corruption state after the node has received a new disk.
    pub(super) fn clear_corruption(&mut self, member: usize) {
        let node = &mut self.nodes[member];
        if !node.is_corrupted {
            return;
        }
        node.is_corrupted = false;
        node.failures = 0;
        node.log_rot = None;
        node.disk.set_faults(DiskFaults::default());
        if self.corrupted_member == Some(member) {
            self.corrupted_member = None;
        }
    }

    /// Records a failed start. Returns true if the node has a corrupt disk and has failed so often that the
    /// operator gives up on it.
    pub(super) fn record_failed_start(&mut self, member: usize) -> bool {
        let node = &mut self.nodes[member];
        node.failures += u32::from(node.is_corrupted);
        node.failed_permanently = node.is_corrupted && node.failures >= FAILURES_MAX;
        if node.failed_permanently {
            self.count("member: corruption detected and reported");
        }
        self.nodes[member].failed_permanently
    }

    /// Wipes and restarts a node that has failed permanently with a corrupt disk. Used in worlds where nodes
    /// join by request.
    pub(super) fn wipe_failed_node(&mut self) {
        let Some(member) = self.corrupted_member().filter(|member| self.nodes[*member].failed_permanently)
        else {
            return;
        };
        if self.faults_active && !self.joiners_rng().one_in(8) {
            return;
        }
        self.count("joins: node with a corrupt disk wiped");
        self.trace(|| format!("m{member} can no longer start and is wiped"));
        self.nodes[member].disk.wipe();
        self.clear_corruption(member);
        self.set_up_joiner(member);
        let wait = self.joiners_rng().between(1, 1_500) * super::MILLI;
        self.restart_after(member, wait);
    }

    /// Returns whether joining nodes must use their own names, and may not take over another node's name.
    pub(super) fn forbids_name_takeover(&self) -> bool {
        self.joiners.as_ref().is_none_or(|joiners| joiners.method == JoinMethod::Merge)
            || self.corrupted_member().is_some()
    }
}

/// Returns whether a membership change that the leader makes on its own keeps enough healthy voters while the
/// disk of `corrupted` is corrupt.
pub(super) fn is_safe_for(corrupted: Option<MemberId>, request: &MembershipRequest) -> bool {
    match request {
        MembershipRequest::Demote { id, .. } | MembershipRequest::Remove { id } => {
            corrupted.is_none_or(|corrupted| corrupted == *id)
        }
        _ => true,
    }
}

/// The number of failures after which a member with a corrupt disk stays down.
const FAILURES_MAX: u32 = 5;
