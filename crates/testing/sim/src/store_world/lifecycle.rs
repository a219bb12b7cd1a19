//! The lifecycle of members in the store world: creation, crash, restart and replacement.

use quorate_store::{OpenError, OpenedStore, StoreError};

use super::*;

impl StoreWorld {
    fn disk(&self, member: usize) -> Arc<dyn Disk> {
        Arc::new(self.nodes[member].disk.clone())
    }

    pub(super) fn create_store(&mut self, member: usize) -> CheckResult {
        let created = Store::create(self.disk(member), self.config.clone(), identity(member), 0);
        let created = created
            .map_err(|error| Violation(format!("member {member} cannot create its store: {error}")))?;
        self.nodes[member].store = Some(created);
        self.wait_for_disk(member);
        Ok(())
    }

    /// Crashes the member at time `at`, which is within its last step.
    pub(super) fn crash(&mut self, member: usize, at: u64) {
        let kind = if self.rng.one_in(2) { CrashKind::Power } else { CrashKind::Process };
        self.trace(|| format!("m{member} crashes ({kind:?})"));
        let node = &mut self.nodes[member];
        (node.store, node.frozen, node.receiving) = (None, None, None);
        node.disk.crash(at, kind);
        // Any snapshot that it was sending is interrupted.
        self.nodes[1 - member].receiving = None;
        let node = &self.nodes[member];
        self.now = self.now.max(node.disk.process_exits_at());
        self.count("member: crashed");
    }

    /// Opens the store, whose checkpoint must not be older than the last complete one.
    pub(super) fn start(&mut self, member: usize) -> CheckResult {
        let generation = self.nodes[member].generation;
        let opened = Store::open(self.disk(member), self.config.clone(), identity(member), generation);
        match opened {
            Ok((store, OpenedStore { meta, hashes, .. })) => {
                let index = meta.applied_index.0;
                let durable = self.nodes[member].durable;
                self.trace(|| format!("m{member} is up at {index}"));
                ensure!(index >= durable, "member {member} regressed from index {durable} to {index}");
                if index > 0 {
                    let expected = self.log[index as usize - 1].hashes;
                    let actual = TABLES.map(|table| hashes.get(&table).copied().unwrap_or(0));
                    ensure!(actual == expected, "member {member} opened at index {index} with wrong hashes");
                }
                let node = &mut self.nodes[member];
                (node.store, node.applied, node.durable) = (Some(store), index, index);
                Ok(())
            }
            Err(error) => self.handle_start_failure(member, &error),
        }
    }

    fn handle_start_failure(&mut self, member: usize, error: &OpenError) -> CheckResult {
        self.trace(|| format!("m{member} fails to start: {error}"));
        let node = &self.nodes[member];
        let is_transient =
            matches!(error, OpenError::Store(StoreError::Io { .. } | StoreError::NoSpace { .. }));
        ensure!(
            node.is_corrupted || node.has_io_errors && is_transient,
            "member {member} fails to start although its disk has no fault: {error}"
        );
        if is_transient || node.disk.faults().corruption_budget > 0 {
            // The next attempt runs on a working disk and either succeeds or finds the corruption that the
            // fault caused.
            self.heal(member);
            return Ok(());
        }
        self.count("member: corruption detected at startup");
        self.replace(member)
    }

    /// Clears all faults of the member's disk.
    pub(super) fn heal(&mut self, member: usize) {
        let disk = &self.nodes[member].disk;
        disk.set_faults(DiskFaults::default());
        disk.set_capacity(u64::MAX);
    }

    /// Gives the member an empty disk and a snapshot of the other member.
    pub(super) fn replace(&mut self, member: usize) -> CheckResult {
        self.trace(|| format!("m{member} is replaced"));
        self.count("member: replaced by a snapshot");
        let other = 1 - member;
        self.heal(member);
        self.ensure_running(other)?;
        let node = &mut self.nodes[member];
        (node.store, node.frozen, node.receiving) = (None, None, None);
        node.disk.wipe();
        node.is_corrupted = false;
        node.generation += 1;
        self.corrupted_member = None;
        let generation = self.nodes[member].generation;
        let export = self.nodes[other].store.as_ref().expect("the other member was just started").export();
        let incoming =
            IncomingCheckpoint::begin(self.disk(member), identity(member), generation, &export.manifest());
        let incoming = incoming.map_err(|error| Violation(format!("the snapshot was rejected: {error}")))?;
        let mut receiving = SnapshotTransferInProgress::new(export, incoming, generation);
        while !self.receive_chunk(member, &mut receiving)? {}
        self.nodes[member].durable = 0;
        self.start(member)
    }

    /// Clears the faults of the member's disk and starts the member if it is down.
    pub(super) fn ensure_running(&mut self, member: usize) -> CheckResult {
        self.heal(member);
        for _ in 0..3 {
            if self.nodes[member].store.is_some() {
                return Ok(());
            }
            self.start(member)?;
        }
        Err(Violation(format!("member {member} does not restart")))
    }

    /// Starts receiving a snapshot of the other member into a new generation next to the current one.
    pub(super) fn begin_receiving(&mut self, member: usize) {
        let other = 1 - member;
        let Some(sender) = self.nodes[other].store.clone() else { return };
        if self.nodes[other].is_corrupted || self.nodes[other].durable == 0 {
            return;
        }
        let generation = self.nodes[member].generation + 1;
        let export = sender.export();
        let result =
            IncomingCheckpoint::begin(self.disk(member), identity(member), generation, &export.manifest());
        match result {
            Ok(incoming) => {
                self.nodes[member].receiving =
                    Some(SnapshotTransferInProgress::new(export, incoming, generation));
            }
            Err(error) => self.trace(|| format!("m{member} cannot receive a snapshot: {error}")),
        }
    }
}
