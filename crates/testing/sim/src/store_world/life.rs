//! Members of the world of the store begin, crash, come back, and are replaced.

use quorate_store::{OpenError, OpenedStore, StoreError};

use super::*;

impl StoreWorld {
    fn disk(&self, member: usize) -> Arc<dyn Disk> {
        Arc::new(self.machines[member].disk.clone())
    }

    pub(super) fn found(&mut self, member: usize) -> Checked {
        let created = Store::create(self.disk(member), self.config.clone(), identity(member), 0);
        let created = created.map_err(|error| Violation(format!("member {member} can't begin: {error}")))?;
        self.machines[member].store = Some(created);
        self.passes(member);
        Ok(())
    }

    /// The member dies at `at`, a time in its last step.
    pub(super) fn crash(&mut self, member: usize, at: u64) {
        let kind = if self.rng.one_in(2) { CrashKind::Power } else { CrashKind::Process };
        self.trace(|| format!("m{member} crashes ({kind:?})"));
        let machine = &mut self.machines[member];
        (machine.store, machine.frozen, machine.receiving) = (None, None, None);
        machine.disk.crash(at, kind);
        // What it was sending is cut off.
        self.machines[1 - member].receiving = None;
        let machine = &self.machines[member];
        self.now = self.now.max(machine.disk.quiet_at());
        self.count("member: crashed");
    }

    /// Opens the store, which must have a checkpoint no older than the last one that was complete.
    pub(super) fn start(&mut self, member: usize) -> Checked {
        let generation = self.machines[member].generation;
        let opened = Store::open(self.disk(member), self.config.clone(), identity(member), generation);
        match opened {
            Ok((store, OpenedStore { meta, hashes, .. })) => {
                let index = meta.applied_index.0;
                let durable = self.machines[member].durable;
                self.trace(|| format!("m{member} is up at {index}"));
                ensure!(index >= durable, "member {member} goes back from {durable} to {index}");
                if index > 0 {
                    let expected = self.log[index as usize - 1].hashes;
                    let found = TABLES.map(|table| hashes.get(&table).copied().unwrap_or(0));
                    ensure!(found == expected, "member {member} opens at {index} with other hashes");
                }
                let machine = &mut self.machines[member];
                (machine.store, machine.applied, machine.durable) = (Some(store), index, index);
                Ok(())
            }
            Err(error) => self.refused_to_start(member, &error),
        }
    }

    fn refused_to_start(&mut self, member: usize, error: &OpenError) -> Checked {
        self.trace(|| format!("m{member} does not start: {error}"));
        let machine = &self.machines[member];
        let is_passing =
            matches!(error, OpenError::Store(StoreError::Io { .. } | StoreError::NoSpace { .. }));
        ensure!(
            machine.damaged || machine.errors && is_passing,
            "member {member} does not start, and nothing is wrong with its disk: {error}"
        );
        if is_passing || machine.disk.faults().damage_budget > 0 {
            // The next try finds a disk that answers, or what it did to the store.
            self.heal(member);
            return Ok(());
        }
        self.count("member: damage found and named at a start");
        self.replace(member)
    }

    /// Nothing goes wrong with the disk from now on.
    pub(super) fn heal(&mut self, member: usize) {
        let disk = &self.machines[member].disk;
        disk.set_faults(DiskFaults::default());
        disk.set_capacity(u64::MAX);
    }

    /// The member gets a new disk, and a snapshot of the other one.
    pub(super) fn replace(&mut self, member: usize) -> Checked {
        self.trace(|| format!("m{member} is replaced"));
        self.count("member: replaced by a snapshot");
        let other = 1 - member;
        self.heal(member);
        self.bring_up(other)?;
        let machine = &mut self.machines[member];
        (machine.store, machine.frozen, machine.receiving) = (None, None, None);
        machine.disk.wipe();
        machine.damaged = false;
        machine.generation += 1;
        self.damaged = None;
        let generation = self.machines[member].generation;
        let export = self.machines[other].store.as_ref().expect("it was brought up").export();
        let incoming = IncomingCheckpoint::begin(self.disk(member), identity(member), generation, &export.manifest());
        let incoming = incoming.map_err(|error| Violation(format!("a snapshot is refused: {error}")))?;
        let mut receiving = Receiving::new(export, incoming, generation);
        while !self.receive(member, &mut receiving)? {}
        self.machines[member].durable = 0;
        self.start(member)
    }

    /// The member runs, and nothing goes wrong with its disk any more.
    pub(super) fn bring_up(&mut self, member: usize) -> Checked {
        self.heal(member);
        for _ in 0..3 {
            if self.machines[member].store.is_some() {
                return Ok(());
            }
            self.start(member)?;
        }
        Err(Violation(format!("member {member} does not come up again")))
    }

    /// Begins a snapshot of the other member, into a generation beside the one that is used.
    pub(super) fn begin_receiving(&mut self, member: usize) {
        let other = 1 - member;
        let Some(sender) = self.machines[other].store.clone() else { return };
        if self.machines[other].damaged || self.machines[other].durable == 0 {
            return;
        }
        let generation = self.machines[member].generation + 1;
        let export = sender.export();
        let begun = IncomingCheckpoint::begin(self.disk(member), identity(member), generation, &export.manifest());
        match begun {
            Ok(incoming) => {
                self.machines[member].receiving = Some(Receiving::new(export, incoming, generation));
            }
            Err(error) => self.trace(|| format!("m{member} can't receive: {error}")),
        }
    }
}
