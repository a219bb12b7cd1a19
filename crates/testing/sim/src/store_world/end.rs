//! After the faults: both members hold what the log says, and nothing else.

use std::collections::BTreeSet;

use quorate_store::generation_dir;

use super::*;

/// Rounds of background work after which nothing may be left to do.
const ROUNDS_MAX: u32 = 400;

impl StoreWorld {
    pub(super) fn judge_the_end(&mut self) -> Checked {
        for member in 0..MEMBERS {
            self.bring_up(member)?;
            self.machines[member].receiving = None;
        }
        let last = self.log.len() as u64;
        for member in 0..MEMBERS {
            self.settle(member, last)?;
        }
        // What one member was replaced or mended for may have crashed the other: nothing goes wrong any more.
        for member in 0..MEMBERS {
            self.settle(member, last)?;
            self.judge(member)?;
            let at = self.now;
            self.crash(member, at);
            self.start(member)?;
            self.settle(member, last)?;
            self.judge(member)?;
        }
        Ok(())
    }

    /// Applies the whole log, reads all there is, and works in the background until nothing is left to do.
    fn settle(&mut self, member: usize, last: u64) -> Checked {
        for _ in 0..ROUNDS_MAX {
            self.bring_up(member)?;
            self.machines[member].disk.begin(self.now);
            while self.machines[member].applied < last {
                if !self.apply(member)? {
                    self.bring_up(member)?;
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
            self.collect(member)?;
            self.passes(member);
            let is_done = self.files(member) == before && self.is_idle(member)?;
            if is_done {
                return Ok(());
            }
        }
        Err(Violation(format!("member {member} has always more to do")))
    }

    fn files(&self, member: usize) -> Vec<(String, u64)> {
        self.machines[member].disk.listing()
    }

    fn is_idle(&mut self, member: usize) -> Checked<bool> {
        use quorate_store::{FoldStep, MergeStep, RewriteStep, Unpaced};
        let Some(store) = self.machines[member].store.clone() else { return Ok(false) };
        let idle = matches!(store.fold_step(), Ok(FoldStep::Idle))
            && matches!(store.reindex_step(), Ok(MergeStep::Idle))
            && matches!(store.merge_step(1, &mut Unpaced), Ok(MergeStep::Idle))
            && matches!(store.rewrite_step(1), Ok(RewriteStep::Idle))
            && !store.has_vacated_segments()
            && !store.needs_checkpoint();
        Ok(idle)
    }

    /// Reads every body; what is damaged is mended. False where the member had to be replaced.
    fn scrub(&mut self, member: usize) -> Checked<bool> {
        for table in TABLES {
            let mut from = Some(Vec::new());
            while let Some(start) = from.take() {
                let Some(store) = self.machines[member].store.clone() else { return Ok(false) };
                let Ok(rows) = store.rows(table, (&start, None), false, 50) else {
                    // Which leaf it is, a command is told.
                    if !self.find_cold(member, table)? {
                        return Ok(false);
                    }
                    from = Some(start);
                    continue;
                };
                for at in rows.iter().filter_map(|(_, row)| row.body) {
                    if let Err(error) = store.load(at)
                        && !self.unreadable(member, at, &error)?
                    {
                        return Ok(false);
                    }
                }
                from = rows.last().filter(|_| rows.len() == 50).map(|(key, _)| [&key[..], &[0]].concat());
            }
        }
        Ok(true)
    }

    /// Mends the first leaf of a table that can't be read.
    fn find_cold(&mut self, member: usize, table: quorate_store::TableId) -> Checked<bool> {
        let Some(store) = self.machines[member].store.clone() else { return Ok(false) };
        store.write().begin(LogIndex(self.machines[member].applied));
        for _ in 0..ASKS_MAX {
            let walked =
                store.read().walk(table, (b"", None), false, &mut |_, _| std::ops::ControlFlow::Continue(()));
            let Err(MissingLeaf(at)) = walked else { return Ok(true) };
            if let Err(error) = store.load(at) {
                return self.unreadable(member, at, &error);
            }
        }
        Err(Violation(format!("member {member} never has all leaves of {table:?}")))
    }

    fn judge(&mut self, member: usize) -> Checked {
        let store = self.machines[member].store.clone().expect("it was settled");
        for table in TABLES {
            let rows = store.rows(table, (b"", None), false, usize::MAX);
            let rows = rows.map_err(|error| Violation(format!("member {member} in the end: {error}")))?;
            let expected = &self.reference.rows[&table];
            let mut found = BTreeMap::new();
            for (key, row) in rows {
                let body = row.body.map(|at| store.load(at)).transpose();
                let body = body.map_err(|error| Violation(format!("member {member} in the end: {error}")))?;
                found.insert(key, (row.row.to_vec(), body));
            }
            ensure!(found == *expected, "member {member} has other rows in {table:?} than the log says");
            let tables = store.read();
            ensure!(
                tables.hash(table) == tables.rehash(table),
                "member {member}: the hash of {table:?} is off"
            );
            ensure!(
                tables.hash(table) == self.reference.twin.read().hash(table),
                "member {member} has another hash of {table:?} than the same rows in memory"
            );
        }
        store.write().begin(LogIndex(self.machines[member].applied));
        let memory = store.read().memory();
        ensure!(memory.leaves <= self.config.leaf_cache_bytes, "member {member} keeps {memory:?}");
        self.judge_files(member, &store)
    }

    /// The folder has what the manifest names.
    fn judge_files(&self, member: usize, store: &Store) -> Checked {
        let folder = generation_dir(self.machines[member].generation);
        let named = store.export().files().into_iter().map(|file| file.name);
        let named = named.chain(["manifest", "manifest.copy"].map(str::to_owned));
        let named: BTreeSet<String> = named.map(|name| format!("{folder}/{name}")).collect();
        let found =
            self.files(member).into_iter().map(|(path, _)| path).filter(|path| path.starts_with(&folder));
        let left: Vec<String> = found.filter(|path| !named.contains(path)).collect();
        ensure!(left.is_empty(), "member {member} leaves files behind: {left:?}");
        Ok(())
    }
}
