//! The work of a member in the store world: commands, checkpoints and the store's background tasks.

use quorate_ids::Term;
use quorate_store::{
    CheckpointMeta, CorruptRecord, FoldStep, MergeStep, ReceiveError, RewriteStep, StoreError, Unpaced,
};

use super::*;

impl StoreWorld {
    pub(super) fn run_random_task(&mut self, member: usize) -> CheckResult {
        match self.rng.below(24) {
            0..10 => {
                for _ in 0..self.rng.between(1, 12) {
                    // Admit no commands while the memtables are too large.
                    let store = self.nodes[member].store.as_ref();
                    let is_full = store
                        .is_some_and(|store| store.memtable_bytes() > 2 * self.config.memtable_bytes_max);
                    if is_full || !self.apply(member)? {
                        break;
                    }
                }
                Ok(())
            }
            10 => {
                self.freeze(member);
                Ok(())
            }
            11..14 => self.checkpoint(member),
            14..18 => self.fold(member),
            18 => self.merge(member),
            19..22 => self.rewrite(member),
            22 => self.collect_garbage(member),
            _ => self.advance_snapshot_transfer(member),
        }
    }

    pub(super) fn freeze(&mut self, member: usize) {
        let node = &mut self.nodes[member];
        let (Some(store), None) = (&node.store, &node.frozen) else { return };
        let meta = CheckpointMeta {
            applied_index: LogIndex(node.applied),
            applied_term: Term(1),
            metadata: Bytes::new(),
        };
        node.frozen = store.write().freeze(meta);
    }

    /// Writes the memtable that was frozen earlier or, if there is none, freezes and writes the current one.
    pub(super) fn checkpoint(&mut self, member: usize) -> CheckResult {
        self.freeze(member);
        let node = &self.nodes[member];
        let (Some(store), Some(frozen)) = (node.store.clone(), node.frozen.clone()) else {
            return Ok(());
        };
        match store.checkpoint(&frozen, &mut Unpaced) {
            Ok(durable) => {
                let node = &mut self.nodes[member];
                (node.frozen, node.durable) = (None, durable.meta.applied_index.0);
                let durable = node.durable;
                self.trace(|| format!("m{member}: a checkpoint at {durable}"));
                Ok(())
            }
            Err(error) => self.handle_background_error(member, &error),
        }
    }

    /// Handles an error of background work. The member waits out a full disk and crashes on an I/O error.
    fn handle_background_error(&mut self, member: usize, error: &StoreError) -> CheckResult {
        self.trace(|| format!("m{member}: {error}"));
        let node = &self.nodes[member];
        match error {
            StoreError::NoSpace { .. } => {
                ensure!(
                    node.disk.capacity() < u64::MAX,
                    "member {member} reported a full disk although it is not full: {error}"
                );
            }
            StoreError::Corrupt { .. } => {
                ensure!(
                    node.is_corrupted,
                    "member {member} reported corruption although its disk is intact: {error}"
                );
                if let Some(store) = &node.store {
                    store.mark_index_for_rebuild();
                }
            }
            StoreError::Io { .. } | StoreError::Stopped => {
                ensure!(
                    node.has_io_errors,
                    "member {member} reported an I/O error although none was injected: {error}"
                );
                let at = self.now.max(node.disk.busy_until());
                self.crash(member, at);
            }
            _ => return Err(Violation(format!("member {member}: {error}"))),
        }
        Ok(())
    }

    pub(super) fn fold(&mut self, member: usize) -> CheckResult {
        for _ in 0..self.rng.between(1, 30) {
            let Some(store) = self.nodes[member].store.clone() else { return Ok(()) };
            match store.fold_step() {
                Ok(FoldStep::More) => {}
                Ok(FoldStep::Idle | FoldStep::Full) => break,
                Ok(FoldStep::Corrupt(record)) => {
                    self.repair_all(member, vec![record])?;
                    break;
                }
                Err(error) => return self.handle_background_error(member, &error),
            }
        }
        Ok(())
    }

    pub(super) fn merge(&mut self, member: usize) -> CheckResult {
        let Some(store) = self.nodes[member].store.clone() else { return Ok(()) };
        let entries = self.rng.between(10, 3000);
        match store.merge_step(entries, &mut Unpaced).and_then(|_| store.reindex_step()) {
            Ok(MergeStep::Idle | MergeStep::More | MergeStep::Full | MergeStep::Done) => Ok(()),
            Err(error) => self.handle_background_error(member, &error),
        }
    }

    pub(super) fn rewrite(&mut self, member: usize) -> CheckResult {
        for _ in 0..self.rng.between(1, 8) {
            let Some(store) = self.nodes[member].store.clone() else { return Ok(()) };
            match store.rewrite_step(16 << 10) {
                Ok(RewriteStep::More | RewriteStep::Vacated { .. }) => {}
                Ok(RewriteStep::Idle | RewriteStep::Full) => break,
                Ok(RewriteStep::Corrupt { records, .. }) => {
                    self.repair_all(member, records)?;
                    break;
                }
                Err(error) => return self.handle_background_error(member, &error),
            }
        }
        Ok(())
    }

    fn repair_all(&mut self, member: usize, records: Vec<CorruptRecord>) -> CheckResult {
        for record in records {
            let store = self.nodes[member].store.clone();
            // Read the record again, because some disk faults return wrong data only once.
            let Some(store) = store else { return Ok(()) };
            match store.load(record.at) {
                Ok(_) | Err(BodyError::SegmentDeleted { .. }) => store.mark_resolved(record.at),
                Err(error) if !self.handle_unreadable(member, record.at, &error)? => return Ok(()),
                Err(_) => store.mark_resolved(record.at),
            }
        }
        Ok(())
    }

    pub(super) fn collect_garbage(&mut self, member: usize) -> CheckResult {
        let Some(store) = self.nodes[member].store.clone() else { return Ok(()) };
        store.collect_garbage().or_else(|error| self.handle_background_error(member, &error))
    }

    fn advance_snapshot_transfer(&mut self, member: usize) -> CheckResult {
        let Some(mut receiving) = self.nodes[member].receiving.take() else {
            self.begin_receiving(member);
            return Ok(());
        };
        for _ in 0..self.rng.between(1, 40) {
            if self.receive_chunk(member, &mut receiving)? {
                return self.install(member, receiving.generation);
            }
        }
        self.nodes[member].receiving = Some(receiving);
        Ok(())
    }

    /// Receives the next chunk of a snapshot. Returns true once the snapshot is complete and durable.
    pub(super) fn receive_chunk(
        &mut self,
        member: usize,
        receiving: &mut SnapshotTransferInProgress,
    ) -> CheckResult<bool> {
        let SnapshotTransferInProgress { export, incoming, resumed, .. } = receiving;
        let (offset, missing) = incoming.missing();
        let result = match missing.first() {
            None => incoming.finish().map(|()| true),
            Some(file) => export
                .read_chunk(&file.name, offset, 30_000)
                .map_err(ReceiveError::from)
                .and_then(|chunk| incoming.write_chunk(&file.name, &chunk, &mut Unpaced))
                .map(|()| false),
        };
        result.or_else(|error| {
            let node = &self.nodes[member];
            let sender = &self.nodes[1 - member];
            if *resumed && matches!(error, ReceiveError::CorruptFile { .. }) {
                return Ok(false);
            }
            let is_full = error.is_no_space() && node.disk.capacity() < u64::MAX;
            ensure!(
                is_full || node.is_corrupted || node.has_io_errors || sender.has_io_errors,
                "member {member} cannot receive a snapshot although no fault was injected: {error}"
            );
            Ok(false)
        })
    }

    /// Replaces the store with the received generation.
    fn install(&mut self, member: usize, generation: u64) -> CheckResult {
        let Some(store) = self.nodes[member].store.clone() else { return Ok(()) };
        let before = self.nodes[member].generation;
        match store.replace_with(generation) {
            Ok(opened) => {
                let index = opened.meta.applied_index.0;
                let node = &mut self.nodes[member];
                (node.generation, node.applied, node.durable) = (generation, index, index);
                node.frozen = None;
                self.count("member: snapshot installed");
                self.trace(|| format!("m{member}: installed a snapshot at {index}"));
                // It does not matter whether the old generation is removed now or later.
                store
                    .remove_generation(before)
                    .map(|_| ())
                    .or_else(|error| self.handle_background_error(member, &error))
            }
            Err(error) => {
                let node = &self.nodes[member];
                let is_expected = node.is_corrupted || node.has_io_errors || node.disk.capacity() < u64::MAX;
                ensure!(is_expected, "member {member} cannot install a snapshot: {error}");
                let at = self.now.max(node.disk.busy_until());
                self.crash(member, at);
                Ok(())
            }
        }
    }
}
