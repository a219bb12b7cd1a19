//! Script operations that inject and heal faults.

use super::*;
use crate::world::PlantedFault;

impl Script {
    /// Crashes a member. It stays down until the script starts it.
    pub fn crash(&mut self, member: usize, kind: CrashKind) {
        self.world.crash(member, kind, FOREVER_NANOS);
    }

    /// Crashes a member in the middle of its next disk operation.
    pub fn crash_while_writing(&mut self, member: usize, kind: CrashKind) -> CheckResult {
        self.world.nodes[member].crash_on_write = Some((kind, FOREVER_NANOS));
        self.wait_until("the member has crashed during a write", |script| !script.is_running(member))
    }

    #[must_use]
    pub fn is_running(&self, member: usize) -> bool {
        self.world.nodes[member].running.is_some()
    }

    /// Starts a stopped member, after the disk operations of its previous process have finished.
    pub fn start(&mut self, member: usize) -> CheckResult {
        let quiet_at = self.world.nodes[member].disk.process_exits_at();
        self.advance(quiet_at.saturating_sub(self.now()))?;
        self.world.nodes[member].restart_pending = false;
        self.world.start(member)
    }

    /// Pauses all of the member's threads until it is resumed.
    pub fn pause(&mut self, member: usize) {
        self.trace(|| format!("m{member} is paused"));
        self.world.nodes[member].paused_until = self.now() + FOREVER_NANOS;
    }

    /// Pauses a member and also freezes its clock, as when a host is suspended.
    pub fn suspend(&mut self, member: usize) {
        self.pause(member);
        let now = self.now();
        self.world.nodes[member].clock.freeze(now, FOREVER_NANOS);
    }

    pub fn resume(&mut self, member: usize) {
        let now = self.now();
        let node = &mut self.world.nodes[member];
        if node.paused_until <= now {
            return;
        }
        node.paused_until = now;
        node.clock.unfreeze(now);
        let epoch = node.epoch;
        self.trace(|| format!("m{member} is resumed"));
        Stage::ALL.into_iter().for_each(|stage| self.world.wake_at(member, epoch, stage, now));
    }

    /// Stalls the member's apply stage until it is resumed, as if that thread got no CPU time. All other
    /// stages keep running.
    pub fn stall_applying(&mut self, member: usize) {
        self.trace(|| format!("m{member} stops applying"));
        let until = self.now() + FOREVER_NANOS;
        if let Some(running) = &mut self.world.nodes[member].running {
            running.queue(Stage::Apply).busy_until = until;
        }
    }

    pub fn resume_applying(&mut self, member: usize) {
        self.trace(|| format!("m{member} resumes applying"));
        let now = self.now();
        let node = &mut self.world.nodes[member];
        let epoch = node.epoch;
        if let Some(running) = &mut node.running {
            running.queue(Stage::Apply).busy_until = now;
        }
        self.world.wake_at(member, epoch, Stage::Apply, now);
    }

    /// Gives the member's binary a bug, which stays across restarts.
    pub fn plant_fault(&mut self, member: usize, fault: PlantedFault) {
        self.world.nodes[member].binary.set_fault(Some(fault));
    }

    pub fn fix_binary(&mut self, member: usize) {
        self.world.nodes[member].binary.set_fault(None);
    }

    /// Declares that the cluster will skip `command`, so that it must never have an effect.
    pub fn expect_skip(&mut self, command: &Command) {
        self.world.oracle.expect_skip(keys::encode(command));
    }

    /// Reports a stall or its end to the member's log loop, as the watchdog does.
    pub fn report_stall(&mut self, member: usize, is_stalled: bool) -> CheckResult {
        self.trace(|| format!("the watchdog of m{member} reports: stalled = {is_stalled}"));
        self.world.enqueue_input(member, StageInput::Log(LogInput::Stalled(is_stalled)))
    }

    /// Replaces the current network partition with `shape`.
    pub fn partition(&mut self, shape: &PartitionShape) {
        self.trace(|| format!("{shape:?}"));
        shape.apply(&mut self.world.network, self.world.plan.members);
    }

    /// Isolates one member from all others.
    pub fn isolate(&mut self, member: usize) {
        self.partition(&PartitionShape::Isolated { member });
    }

    /// Isolates every member from every other member.
    pub fn isolate_all(&mut self) {
        self.trace(|| "all members are isolated".to_owned());
        for from in 0..self.members() {
            (0..self.members()).filter(|to| *to != from).for_each(|to| self.world.network.cut(from, to));
        }
    }

    pub fn heal(&mut self) {
        self.trace(|| "the network is healed".to_owned());
        self.world.network.heal();
    }

    /// Multiplies the latency of the member's disk operations by `factor`.
    pub fn slow_disk(&mut self, member: usize, factor: u64) {
        let until = self.now() + FOREVER_NANOS;
        self.world.nodes[member].disk.set_slow(factor, until);
    }

    /// Adds `nanos` to the latency of each frame from `from` to `to`.
    pub fn slow_link(&mut self, from: usize, to: usize, nanos: u64) {
        self.world.network.set_extra_delay(from, to, nanos);
    }

    /// Requests a checkpoint without waiting for it.
    pub fn request_checkpoint(&mut self, member: usize) -> CheckResult {
        self.world.enqueue_input(member, StageInput::Log(LogInput::Checkpoint))
    }

    /// Makes a member write a checkpoint that covers everything it has applied so far.
    pub fn checkpoint(&mut self, member: usize) -> CheckResult {
        let target = self.applied(member);
        let is_durable = move |script: &Self| {
            let running = script.world.nodes[member].running.as_ref();
            running.is_some_and(|running| {
                let busy_until = running.queues[Stage::Checkpoint as usize].busy_until;
                running.checkpoint >= target && busy_until <= script.now()
            })
        };
        if !is_durable(self) {
            self.request_checkpoint(member)?;
        }
        self.wait_until("the checkpoint is durable", is_durable)
    }

    /// Returns the store of a member, if it is running.
    #[must_use]
    pub fn store(&self, member: usize) -> Option<&Store> {
        self.world.nodes[member].running.as_ref().map(|running| &running.stages.store)
    }

    /// Returns whether all running members have applied all committed entries.
    #[must_use]
    pub fn all_applied(&self) -> bool {
        let end = self.world.oracle.committed_index();
        let running = self.world.nodes.iter().filter_map(|node| node.running.as_ref());
        running.into_iter().all(|running| running.stages.apply.applied_index() == end)
    }

    /// Returns whether a member has removed all data that compaction allows it to remove.
    #[must_use]
    pub fn is_compacted(&self, member: usize) -> bool {
        let running = self.world.nodes[member].running.as_ref();
        running.is_some_and(|running| !running.stages.apply.has_background_work())
    }

    #[must_use]
    pub fn oracle(&self) -> &Oracle {
        &self.world.oracle
    }
}
