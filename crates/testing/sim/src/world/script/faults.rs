//! What a script lets go wrong, and puts right.

use super::*;

impl Script {
    /// The member stays down until it is started.
    pub fn crash(&mut self, member: usize, kind: CrashKind) {
        self.world.crash(member, kind, FOR_GOOD_NANOS);
    }

    /// It dies in the middle of its next disk call.
    pub fn crash_while_writing(&mut self, member: usize, kind: CrashKind) -> Checked {
        self.world.machines[member].crash_on_write = Some((kind, FOR_GOOD_NANOS));
        self.until("it died while it wrote", |script| !script.runs(member))
    }

    #[must_use]
    pub fn runs(&self, member: usize) -> bool {
        self.world.machines[member].running.is_some()
    }

    /// Starts a member that is down, once the process that was killed is gone.
    pub fn start(&mut self, member: usize) -> Checked {
        let quiet_at = self.world.machines[member].disk.quiet_at();
        self.pass(quiet_at.saturating_sub(self.now()))?;
        self.world.machines[member].restart_pending = false;
        self.world.start(member)
    }

    /// Nothing of the member runs until it is resumed.
    pub fn pause(&mut self, member: usize) {
        self.say(|| format!("m{member} is paused"));
        self.world.machines[member].paused_until = self.now() + FOR_GOOD_NANOS;
    }

    /// The same, and its clock stands still, as that of a machine that sleeps.
    pub fn sleep(&mut self, member: usize) {
        self.pause(member);
        let now = self.now();
        self.world.machines[member].clock.stand_still(now, FOR_GOOD_NANOS);
    }

    pub fn resume(&mut self, member: usize) {
        let now = self.now();
        let machine = &mut self.world.machines[member];
        if machine.paused_until <= now {
            return;
        }
        machine.paused_until = now;
        machine.clock.goes_on(now);
        let epoch = machine.epoch;
        self.say(|| format!("m{member} is resumed"));
        Stage::ALL.into_iter().for_each(|stage| self.world.wake_at(member, epoch, stage, now));
    }

    /// Nothing is applied by the member until it is let go on, as if the thread that does it got no processor. All else of it
    /// goes on.
    pub fn stall_applying(&mut self, member: usize) {
        self.say(|| format!("m{member} applies nothing"));
        let until = self.now() + FOR_GOOD_NANOS;
        if let Some(running) = &mut self.world.machines[member].running {
            running.queue(Stage::Apply).busy_until = until;
        }
    }

    pub fn go_on_applying(&mut self, member: usize) {
        self.say(|| format!("m{member} applies again"));
        let now = self.now();
        let machine = &mut self.world.machines[member];
        let epoch = machine.epoch;
        if let Some(running) = &mut machine.running {
            running.queue(Stage::Apply).busy_until = now;
        }
        self.world.wake_at(member, epoch, Stage::Apply, now);
    }

    /// Puts this partition in place of what there was.
    pub fn partition(&mut self, shape: &Shape) {
        self.say(|| format!("{shape:?}"));
        shape.apply(&mut self.world.network, self.world.plan.members);
    }

    /// One member hears nobody, and is heard by none.
    pub fn cut_off(&mut self, member: usize) {
        self.partition(&Shape::Alone { member });
    }

    /// Nobody hears anybody.
    pub fn cut_all(&mut self) {
        self.say(|| "nobody hears anybody".to_owned());
        for from in 0..self.members() {
            (0..self.members()).filter(|to| *to != from).for_each(|to| self.world.network.cut(from, to));
        }
    }

    pub fn heal(&mut self) {
        self.say(|| "the network is whole".to_owned());
        self.world.network.heal();
    }

    /// Calls of this member's disk take so many times as long from now on.
    pub fn slow_disk(&mut self, member: usize, factor: u64) {
        let until = self.now() + FOR_GOOD_NANOS;
        self.world.machines[member].disk.set_slow(factor, until);
    }

    /// Each frame from one to the other takes so much longer.
    pub fn slow_link(&mut self, from: usize, to: usize, nanos: u64) {
        self.world.network.slow(from, to, nanos);
    }

    /// Has a member make a checkpoint that holds all that it has applied by now.
    pub fn checkpoint(&mut self, member: usize) -> Checked {
        let wanted = self.applied(member);
        let has = move |script: &Self| {
            let running = script.world.machines[member].running.as_ref();
            running.is_some_and(|running| {
                let busy_until = running.queues[Stage::Checkpoint as usize].busy_until;
                running.checkpoint >= wanted && busy_until <= script.now()
            })
        };
        if !has(self) {
            self.world.push(member, StageInput::Log(LogInput::Checkpoint))?;
        }
        self.until("a checkpoint", has)
    }

    /// What a member that runs has in its tables.
    #[must_use]
    pub fn store(&self, member: usize) -> Option<&Store> {
        self.world.machines[member].running.as_ref().map(|running| &running.stages.store)
    }

    /// Whether all that run have applied all that is committed.
    #[must_use]
    pub fn all_applied(&self) -> bool {
        let end = self.world.oracle.committed_index();
        let running = self.world.machines.iter().filter_map(|machine| machine.running.as_ref());
        running.into_iter().all(|running| running.stages.apply.applied_index() == end)
    }

    /// Whether a member has forgotten all that compaction allows to forget.
    #[must_use]
    pub fn is_compacted(&self, member: usize) -> bool {
        let running = self.world.machines[member].running.as_ref();
        running.is_some_and(|running| !running.stages.apply.has_background_work())
    }

    #[must_use]
    pub fn oracle(&self) -> &Oracle {
        &self.world.oracle
    }
}
