//! Injects faults and ends the fault phase.

use super::*;
use crate::disk::BitRotTarget;
use crate::nemesis::PartitionShape;

impl LogWorld {
    pub(super) fn inject_fault(&mut self, fault: Fault) {
        let now = self.events.now();
        self.trace(|| format!("fault: {fault:?}"));
        match fault {
            Fault::Crash { member, kind, down_nanos } => {
                if self.nodes[member].up {
                    self.crash(member, kind, down_nanos);
                }
            }
            Fault::CrashWhileWriting { member, kind, down_nanos } => {
                self.nodes[member].crash_on_write = Some((kind, down_nanos));
            }
            Fault::CrashAfterVote { member, kind, down_nanos } => {
                self.nodes[member].crash_on_vote = Some((kind, down_nanos));
            }
            Fault::Blackout { down_nanos } => {
                for member in 0..self.plan.members {
                    if self.nodes[member].up {
                        self.crash(member, CrashKind::Power, down_nanos);
                    }
                }
            }
            Fault::Partition { shape, nanos } => {
                shape.apply(&mut self.network, self.plan.members);
                self.events.schedule_after(nanos, LogWorldEvent::HealNetwork);
            }
            Fault::Pause { member, nanos, .. } => {
                self.nodes[member].paused_until = now + nanos;
                *self.counts.entry("member: paused").or_default() += 1;
            }
            Fault::SlowDisk { member, factor, stuck, nanos } => {
                let disk = &self.nodes[member].disk;
                disk.set_slow(factor, now + nanos);
                if stuck {
                    disk.set_stuck(now + nanos);
                }
            }
            Fault::Disk { member, faults, nanos } => {
                self.nodes[member].disk.set_faults(faults);
                self.nodes[member].has_io_errors = true;
                self.events.schedule_after(nanos, LogWorldEvent::HealDisk { member });
            }
            Fault::FullDisk { member, nanos } => {
                let disk = &self.nodes[member].disk;
                disk.set_faults(DiskFaults { capacity_bytes: disk.used_bytes(), ..DiskFaults::default() });
                self.events.schedule_after(nanos, LogWorldEvent::HealDisk { member });
            }
            Fault::Corruption { .. } => self.inject_corruption(),
            Fault::Transfer { to } => {
                for node in &mut self.nodes {
                    if let Some(replica) = &mut node.replica {
                        let _ = replica.consensus.transfer_leadership(member_id(to));
                    }
                }
            }
            Fault::VoteRace { hub, kind, delay_nanos, nanos } => {
                PartitionShape::Star { hub, delay_nanos }.apply(&mut self.network, self.plan.members);
                self.nodes[hub].vote_race = Some((kind, now + nanos));
                self.events.schedule_after(nanos, LogWorldEvent::HealNetwork);
                *self.counts.entry("network: race for a vote").or_default() += 1;
            }
            Fault::IsolatedLeader { nanos, .. } => {
                let leader_term = |node: &SimNode| {
                    let status = node.replica.as_ref()?.consensus.status();
                    (status.role == Role::Leader).then_some(status.term)
                };
                let terms =
                    self.nodes.iter().enumerate().filter_map(|(index, m)| Some((leader_term(m)?, index)));
                let Some((_, member)) = terms.max() else { return };
                PartitionShape::Isolated { member }.apply(&mut self.network, self.plan.members);
                self.events.schedule_after(nanos, LogWorldEvent::HealNetwork);
                *self.counts.entry("network: leader isolated").or_default() += 1;
            }
            Fault::Clock { .. } | Fault::InterruptSnapshot { .. } | Fault::CorruptSnapshot { .. } => {}
        }
    }

    /// Returns the single member of this run whose disk may be corrupted.
    fn choose_corruptible_member(&mut self) -> Option<usize> {
        let members = self.plan.members;
        (members >= 3)
            .then(|| *self.corruptible_member.get_or_insert_with(|| self.rng.below(members as u64) as usize))
    }

    /// Flips a stored bit.
    fn inject_corruption(&mut self) {
        let Some(member) = self.choose_corruptible_member() else { return };
        let node = &mut self.nodes[member];
        if !node.has_silent_fault {
            node.is_corrupted = true;
            node.disk.flip_random_bit(BitRotTarget::AnyByte, &|_| true);
        }
    }

    /// Arms a silent log fault on the corruptible member's disk, if that disk is otherwise healthy.
    pub(super) fn inject_silent_fault(&mut self, fault: SilentFault) {
        let Some(member) = self.choose_corruptible_member() else { return };
        let rng = self.rng.fork(4);
        let node = &mut self.nodes[member];
        if !self.in_fault_phase || node.is_corrupted || !node.disk.arm_silent_fault(fault, rng) {
            return;
        }
        (node.is_corrupted, node.has_silent_fault) = (true, true);
        self.trace(|| format!("m{member}: silent disk fault in the log: {fault:?}"));
        if fault.affects_reads() {
            self.schedule_crash_after_silent_fault(member, self.events.now(), fault);
        }
    }

    /// Schedules a crash of the member after a silent fault at `injected_at`. The member must detect the
    /// fault when it restarts.
    pub(super) fn schedule_crash_after_silent_fault(
        &mut self,
        member: usize,
        injected_at: u64,
        fault: SilentFault,
    ) {
        let at = injected_at + 1 + fault.crash_delay_nanos(&mut self.rng);
        let kind = if self.rng.one_in(2) { CrashKind::Power } else { CrashKind::Process };
        let epoch = self.nodes[member].epoch;
        self.events.schedule_at(at, LogWorldEvent::Crash { member, epoch, kind, down_nanos: 50_000_000 });
    }

    pub(super) fn end_fault_phase(&mut self) {
        self.trace(|| "the fault phase ends".to_owned());
        self.in_fault_phase = false;
        self.network.heal();
        self.network.faults = NetworkFaults::default();
        self.healed_from = self.committed.keys().next_back().copied().unwrap_or_default();
        let now = self.events.now();
        for node in &mut self.nodes {
            node.disk.set_faults(DiskFaults::default());
            node.disk.disarm_silent_faults();
            node.disk.set_slow(1, now);
            node.disk.set_stuck(now);
            node.paused_until = node.paused_until.min(now);
            node.crash_on_write = None;
            node.crash_on_vote = None;
            node.vote_race = None;
        }
        self.events.schedule_after(HEAL_NANOS_MAX, LogWorldEvent::Deadline);
    }

    /// Returns true if every replica that can run has committed new entries, and all agree.
    pub(super) fn is_healed(&self) -> bool {
        let last = self.committed.keys().next_back().copied().unwrap_or_default();
        let threshold = self.healed_from.0 + 20;
        last.0 > threshold
            && self.nodes.iter().all(|node| match &node.replica {
                Some(replica) => replica.applied.0 > threshold,
                None => node.is_corrupted && !node.up,
            })
    }
}
