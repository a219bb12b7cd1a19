//! What a member does: commands, checkpoints, and all that its store does in the background.

use quorate_ids::Term;
use quorate_store::{
    CheckpointMeta, CorruptRecord, FoldStep, ReceiveError, MergeStep, RewriteStep, StoreError, Unpaced,
};

use super::*;

impl StoreWorld {
    pub(super) fn work(&mut self, member: usize) -> Checked {
        match self.rng.below(24) {
            0..10 => {
                for _ in 0..self.rng.between(1, 12) {
                    // Where too much waits in memory nothing is admitted.
                    let store = self.machines[member].store.as_ref();
                    let is_full =
                        store.is_some_and(|store| store.memtable_bytes() > 2 * self.config.memtable_bytes_max);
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
            22 => self.collect(member),
            _ => self.transfer(member),
        }
    }

    pub(super) fn freeze(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let (Some(store), None) = (&machine.store, &machine.frozen) else { return };
        let meta = CheckpointMeta {
            applied_index: LogIndex(machine.applied),
            applied_term: Term(1),
            metadata: Bytes::new(),
        };
        machine.frozen = store.write().freeze(meta);
    }

    /// Writes the front that was frozen some time ago, or one of now.
    pub(super) fn checkpoint(&mut self, member: usize) -> Checked {
        self.freeze(member);
        let machine = &self.machines[member];
        let (Some(store), Some(frozen)) = (machine.store.clone(), machine.frozen.clone()) else {
            return Ok(());
        };
        match store.checkpoint(&frozen, &mut Unpaced) {
            Ok(durable) => {
                let machine = &mut self.machines[member];
                (machine.frozen, machine.durable) = (None, durable.meta.applied_index.0);
                let durable = machine.durable;
                self.trace(|| format!("m{member}: a checkpoint at {durable}"));
                Ok(())
            }
            Err(error) => self.failed(member, &error),
        }
    }

    /// What an error of background work means: a full disk is waited for, a failing one ends the process.
    fn failed(&mut self, member: usize, error: &StoreError) -> Checked {
        self.trace(|| format!("m{member}: {error}"));
        let machine = &self.machines[member];
        match error {
            StoreError::NoSpace { .. } => {
                ensure!(
                    machine.disk.capacity() < u64::MAX,
                    "member {member}, whose disk is not full: {error}"
                );
            }
            StoreError::Corrupt { .. } => {
                ensure!(machine.damaged, "member {member}, whose disk is sound: {error}");
                if let Some(store) = &machine.store {
                    store.mark_index_for_rebuild();
                }
            }
            StoreError::Io { .. } | StoreError::Stopped => {
                ensure!(machine.errors, "member {member}, whose disk does not fail: {error}");
                let at = self.now.max(machine.disk.busy_until());
                self.crash(member, at);
            }
            _ => return Err(Violation(format!("member {member}: {error}"))),
        }
        Ok(())
    }

    pub(super) fn fold(&mut self, member: usize) -> Checked {
        for _ in 0..self.rng.between(1, 30) {
            let Some(store) = self.machines[member].store.clone() else { return Ok(()) };
            match store.fold_step() {
                Ok(FoldStep::More) => {}
                Ok(FoldStep::Idle | FoldStep::Full) => break,
                Ok(FoldStep::Corrupt(record)) => {
                    self.mend_all(member, vec![record])?;
                    break;
                }
                Err(error) => return self.failed(member, &error),
            }
        }
        Ok(())
    }

    pub(super) fn merge(&mut self, member: usize) -> Checked {
        let Some(store) = self.machines[member].store.clone() else { return Ok(()) };
        let entries = self.rng.between(10, 3000);
        match store.merge_step(entries, &mut Unpaced).and_then(|_| store.reindex_step()) {
            Ok(MergeStep::Idle | MergeStep::More | MergeStep::Full | MergeStep::Done) => Ok(()),
            Err(error) => self.failed(member, &error),
        }
    }

    pub(super) fn rewrite(&mut self, member: usize) -> Checked {
        for _ in 0..self.rng.between(1, 8) {
            let Some(store) = self.machines[member].store.clone() else { return Ok(()) };
            match store.rewrite_step(16 << 10) {
                Ok(RewriteStep::More | RewriteStep::Vacated { .. }) => {}
                Ok(RewriteStep::Idle | RewriteStep::Full) => break,
                Ok(RewriteStep::Corrupt { records, .. }) => {
                    self.mend_all(member, records)?;
                    break;
                }
                Err(error) => return self.failed(member, &error),
            }
        }
        Ok(())
    }

    fn mend_all(&mut self, member: usize, records: Vec<CorruptRecord>) -> Checked {
        for record in records {
            let store = self.machines[member].store.clone();
            // Read once more: some disks answer wrongly only once.
            let Some(store) = store else { return Ok(()) };
            match store.load(record.at) {
                Ok(_) | Err(BodyError::SegmentDeleted { .. }) => store.mark_resolved(record.at),
                Err(error) if !self.unreadable(member, record.at, &error)? => return Ok(()),
                Err(_) => store.mark_resolved(record.at),
            }
        }
        Ok(())
    }

    pub(super) fn collect(&mut self, member: usize) -> Checked {
        let Some(store) = self.machines[member].store.clone() else { return Ok(()) };
        store.collect_garbage().or_else(|error| self.failed(member, &error))
    }

    fn transfer(&mut self, member: usize) -> Checked {
        let Some(mut receiving) = self.machines[member].receiving.take() else {
            self.begin_receiving(member);
            return Ok(());
        };
        for _ in 0..self.rng.between(1, 40) {
            if self.receive(member, &mut receiving)? {
                return self.install(member, receiving.generation);
            }
        }
        self.machines[member].receiving = Some(receiving);
        Ok(())
    }

    /// Takes the next chunk of a snapshot; true once all of it is there and durable.
    pub(super) fn receive(&mut self, member: usize, receiving: &mut Receiving) -> Checked<bool> {
        let Receiving { export, incoming, resumed, .. } = receiving;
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
            let machine = &self.machines[member];
            let sender = &self.machines[1 - member];
            if *resumed && matches!(error, ReceiveError::CorruptFile { .. }) {
                return Ok(false);
            }
            let is_full = error.is_no_space() && machine.disk.capacity() < u64::MAX;
            ensure!(
                is_full || machine.damaged || machine.errors || sender.errors,
                "member {member} can't take a snapshot, and nothing is wrong: {error}"
            );
            Ok(false)
        })
    }

    /// Another generation takes the store's place.
    fn install(&mut self, member: usize, generation: u64) -> Checked {
        let Some(store) = self.machines[member].store.clone() else { return Ok(()) };
        let before = self.machines[member].generation;
        match store.replace_with(generation) {
            Ok(opened) => {
                let index = opened.meta.applied_index.0;
                let machine = &mut self.machines[member];
                (machine.generation, machine.applied, machine.durable) = (generation, index, index);
                machine.frozen = None;
                self.count("member: took a snapshot");
                self.trace(|| format!("m{member}: a snapshot of {index}"));
                // Whether it goes now or later changes nothing.
                store.remove_generation(before).map(|_| ()).or_else(|error| self.failed(member, &error))
            }
            Err(error) => {
                let machine = &self.machines[member];
                let is_known = machine.damaged || machine.errors || machine.disk.capacity() < u64::MAX;
                ensure!(is_known, "member {member} can't use a snapshot: {error}");
                let at = self.now.max(machine.disk.busy_until());
                self.crash(member, at);
                Ok(())
            }
        }
    }
}
