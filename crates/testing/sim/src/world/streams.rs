//! The final check of the streams model on all members.

use quorate_models::streams;
use quorate_store::{MissingLeaf, Store, Tables};

use super::World;
use crate::oracle::{CheckResult, ensure};

/// Runs a query, loading leaves from disk until it succeeds. Returns `None` if a leaf cannot be read.
fn query_loading_leaves<T>(store: &Store, query: impl Fn(&Tables) -> Result<T, MissingLeaf>) -> Option<T> {
    loop {
        let result = query(&store.read());
        match result {
            Ok(value) => return Some(value),
            Err(MissingLeaf(at)) => drop(store.load(at).ok()?),
        }
    }
}

impl World {
    /// Checks that each member returns the events of each stream in log order. All members must have applied
    /// the same index.
    pub(super) fn check_final_streams(&self) -> CheckResult {
        for member in 0..self.plan.members {
            let node = &self.nodes[member];
            let Some(running) = node.running.as_ref().filter(|_| self.is_checked(member)) else {
                continue;
            };
            let store = &running.stages.store;
            let position = streams::last_position(&store.read());
            let expected = self.oracle.streams.position;
            ensure!(position == expected, "member {member} has {position} events, expected {expected}");
            let (chunks, expected) =
                (store.read().len(streams::tables::EVENTS_CHUNKS), self.oracle.streams.chunk_count());
            ensure!(chunks == expected, "member {member} stores {chunks} event chunks, expected {expected}");
            for (name, expected) in &self.oracle.streams.streams {
                let actual = query_loading_leaves(store, |tables| {
                    let row = streams::stream(tables, name)?;
                    row.map(|row| streams::read_stream(tables, &row, 0, u64::MAX, false)).transpose()
                });
                let Some(actual) = actual else {
                    ensure!(
                        node.is_corrupted || node.has_io_errors,
                        "member {member} cannot read stream {name:?}"
                    );
                    continue;
                };
                let Some(actual) = actual else {
                    ensure!(false, "member {member} has no stream {name:?}");
                    continue;
                };
                for event in &actual {
                    let position = event.position;
                    let expected = self.oracle.streams.uploaded.get(&position).map_or(&[][..], Vec::as_slice);
                    let is_correct =
                        match event.chunks.iter().map(|at| store.load(*at)).collect::<Result<Vec<_>, _>>() {
                            Ok(chunks) => chunks == expected,
                            Err(_) => node.is_corrupted || node.has_io_errors,
                        };
                    ensure!(is_correct, "event {position} on member {member} differs from the uploaded data");
                }
                let actual: Vec<_> = actual.iter().map(|event| (event.row.id, event.position)).collect();
                let retained = &expected.events[expected.reclaimed_before as usize..];
                ensure!(
                    actual == retained,
                    "stream {name:?} on member {member} has the events\n  {actual:?}\nbut the log \
                     implies\n  {retained:?}",
                );
            }
            self.check_virtual_streams(member, store)?;
        }
        Ok(())
    }

    /// Checks that each revision of a virtual stream leads to the right event, even if that was reclaimed.
    fn check_virtual_streams(&self, member: usize, store: &Store) -> CheckResult {
        let node = &self.nodes[member];
        for (name, expected) in &self.oracle.streams.virtual_streams {
            let actual = query_loading_leaves(store, |tables| {
                let row = streams::stream(tables, name)?.unwrap_or_default();
                let events = streams::read_stream(tables, &row, 0, u64::MAX, false)?;
                let entries = events.iter().map(|event| (event.revision, event.position));
                Ok(row.count == expected.len() as u64 && entries.eq((0..).zip(expected.iter().copied())))
            });
            ensure!(
                actual.unwrap_or(node.is_corrupted || node.has_io_errors),
                "the virtual stream {name:?} on member {member} is unreadable or differs from the log"
            );
        }
        Ok(())
    }
}
