//! The final check after the faults: both members hold exactly what the log implies.

use std::collections::BTreeSet;

use quorate_store::generation_dir;

use super::*;

/// The number of rounds after which all background work must be finished.
const ROUNDS_MAX: u32 = 400;

impl StoreWorld {
    pub(super) fn check_final_state(&mut self) -> CheckResult {
        for member in 0..MEMBERS {
            self.ensure_running(member)?;
            self.nodes[member].receiving = None;
        }
        let last = self.log.len() as u64;
        for member in 0..MEMBERS {
            self.settle(member, last)?;
        }
        // Replacing or repairing one member may have crashed the other, so settle again. No new faults occur
        // from here on.
        for member in 0..MEMBERS {
            self.settle(member, last)?;
            self.check_member(member)?;
            let at = self.now;
            self.crash(member, at);
            self.start(member)?;
            self.settle(member, last)?;
            self.check_member(member)?;
        }
        Ok(())
    }

    /// Applies the whole log, reads all data, and runs background work until none is left.
    fn settle(&mut self, member: usize, last: u64) -> CheckResult {
        for _ in 0..ROUNDS_MAX {
            self.ensure_running(member)?;
            self.nodes[member].disk.begin_step(self.now);
            while self.nodes[member].applied < last {
                if !self.apply(member)? {
                    self.ensure_running(member)?;
                }
            }
            if !self.scrub(member)? {
                continue;
            }
            let before = self.files(member);
            self.fold(member)?;
            self.merge(member)?;
            self.rewrite(member)?;
            self.checkpoint(member)?;
            self.collect_garbage(member)?;
            self.wait_for_disk(member);
            let is_done = self.files(member) == before && self.is_idle(member)?;
            if is_done {
                return Ok(());
            }
        }
        Err(Violation(format!("member {member} never finishes its background work")))
    }

    fn files(&self, member: usize) -> Vec<(String, u64)> {
        self.nodes[member].disk.listing()
    }

    fn is_idle(&mut self, member: usize) -> CheckResult<bool> {
        use quorate_store::{FoldStep, MergeStep, RewriteStep, Unpaced};
        let Some(store) = self.nodes[member].store.clone() else { return Ok(false) };
        let idle = matches!(store.fold_step(), Ok(FoldStep::Idle))
            && matches!(store.reindex_step(), Ok(MergeStep::Idle))
            && matches!(store.merge_step(1, &mut Unpaced), Ok(MergeStep::Idle))
            && matches!(store.rewrite_step(1), Ok(RewriteStep::Idle))
            && !store.has_vacated_segments()
            && !store.needs_checkpoint();
        Ok(idle)
    }

    /// Reads every body and repairs the corrupt ones. Returns false if the member had to be replaced.
    fn scrub(&mut self, member: usize) -> CheckResult<bool> {
        for table in TABLES {
            let mut from = Some(Vec::new());
            while let Some(start) = from.take() {
                let Some(store) = self.nodes[member].store.clone() else { return Ok(false) };
                let Ok(rows) = store.rows(table, (&start, None), false, 50) else {
                    // Only a command's table walk reports which leaf is unreadable.
                    if !self.repair_first_unreadable_leaf(member, table)? {
                        return Ok(false);
                    }
                    from = Some(start);
                    continue;
                };
                for at in rows.iter().filter_map(|(_, row)| row.body) {
                    if let Err(error) = store.load(at)
                        && !self.handle_unreadable(member, at, &error)?
                    {
                        return Ok(false);
                    }
                }
                from = rows.last().filter(|_| rows.len() == 50).map(|(key, _)| [&key[..], &[0]].concat());
            }
        }
        Ok(true)
    }

    /// Repairs the first unreadable leaf of a table.
    fn repair_first_unreadable_leaf(
        &mut self,
        member: usize,
        table: quorate_store::TableId,
    ) -> CheckResult<bool> {
        let Some(store) = self.nodes[member].store.clone() else { return Ok(false) };
        store.write().begin_command(LogIndex(self.nodes[member].applied));
        for _ in 0..LEAF_REQUESTS_MAX {
            let walked =
                store.read().walk(table, (b"", None), false, &mut |_, _| std::ops::ControlFlow::Continue(()));
            let Err(MissingLeaf(at)) = walked else { return Ok(true) };
            if let Err(error) = store.load(at) {
                return self.handle_unreadable(member, at, &error);
            }
        }
        Err(Violation(format!("member {member} never loads all leaves of {table:?}")))
    }

    fn check_member(&mut self, member: usize) -> CheckResult {
        let store = self.nodes[member].store.clone().expect("the member has settled");
        for table in TABLES {
            let rows = store.rows(table, (b"", None), false, usize::MAX);
            let rows = rows
                .map_err(|error| Violation(format!("member {member} failed in the final check: {error}")))?;
            let expected = &self.reference.rows[&table];
            let mut actual = BTreeMap::new();
            for (key, row) in rows {
                let body = row.body.map(|at| store.load(at)).transpose();
                let body = body.map_err(|error| {
                    Violation(format!("member {member} failed in the final check: {error}"))
                })?;
                actual.insert(key, (row.row.to_vec(), body));
            }
            ensure!(
                actual == *expected,
                "the rows of {table:?} on member {member} differ from those that the log implies"
            );
            let tables = store.read();
            ensure!(
                tables.hash(table) == tables.rehash(table),
                "member {member}: the stored hash of {table:?} differs from the recomputed one"
            );
            ensure!(
                tables.hash(table) == self.reference.in_memory_store.read().hash(table),
                "the hash of {table:?} on member {member} differs from that of the same rows in memory"
            );
        }
        store.write().begin_command(LogIndex(self.nodes[member].applied));
        let memory = store.read().memory();
        ensure!(
            memory.leaves <= self.config.leaf_cache_bytes,
            "member {member} exceeds its leaf cache limit: {memory:?}"
        );
        self.check_files(member, &store)
    }

    /// Checks that the store directory contains only the files that the manifest lists.
    fn check_files(&self, member: usize, store: &Store) -> CheckResult {
        let dir = generation_dir(self.nodes[member].generation);
        let listed = store.export().files().into_iter().map(|file| file.name);
        let listed = listed.chain(["manifest", "manifest.copy"].map(str::to_owned));
        let listed: BTreeSet<String> = listed.map(|name| format!("{dir}/{name}")).collect();
        let actual =
            self.files(member).into_iter().map(|(path, _)| path).filter(|path| path.starts_with(&dir));
        let leaked: Vec<String> = actual.filter(|path| !listed.contains(path)).collect();
        ensure!(leaked.is_empty(), "member {member} leaked files: {leaked:?}");
        Ok(())
    }
}
