//! The clients' part in the streams: what all members have in the end.

use quorate_models::streams;
use quorate_store::{MissingLeaf, Store, Tables};

use super::World;
use crate::oracle::{Checked, ensure};

/// Asks until all leaves are there; `None`: the disk does not give one back.
fn read<T>(store: &Store, ask: impl Fn(&Tables) -> Result<T, MissingLeaf>) -> Option<T> {
    loop {
        let asked = ask(&store.read());
        match asked {
            Ok(answer) => return Some(answer),
            Err(MissingLeaf(at)) => drop(store.load(at).ok()?),
        }
    }
}

impl World {
    /// All members stand at one index: each gives the events of each stream, as the log says, in their order.
    pub(super) fn compare_streams(&self) -> Checked {
        for member in 0..self.plan.members {
            let machine = &self.machines[member];
            let Some(running) = machine.running.as_ref().filter(|_| self.is_judged(member)) else {
                continue;
            };
            let store = &running.stages.store;
            let position = streams::last_position(&store.read());
            let expected = self.oracle.streams.position;
            ensure!(position == expected, "member {member} has {position} events, not {expected}");
            let (pieces, expected) =
                (store.read().len(streams::tables::EVENTS_CHUNKS), self.oracle.streams.pieces());
            ensure!(pieces == expected, "member {member} keeps {pieces} pieces of events, not {expected}");
            for (name, expected) in &self.oracle.streams.streams {
                let Some(row) = streams::stream(&store.read(), name) else {
                    ensure!(false, "member {member} has no stream {name:?}");
                    continue;
                };
                let found = read(store, |tables| streams::read_stream(tables, &row, 0, u64::MAX, false));
                let Some(found) = found else {
                    ensure!(machine.damaged || machine.errors, "member {member} can't read stream {name:?}");
                    continue;
                };
                for event in &found {
                    let position = event.position;
                    let expected = self.oracle.streams.uploaded.get(&position).map_or(&[][..], Vec::as_slice);
                    let is_right =
                        match event.chunks.iter().map(|at| store.load(*at)).collect::<Result<Vec<_>, _>>() {
                            Ok(pieces) => pieces == expected,
                            Err(_) => machine.damaged || machine.errors,
                        };
                    ensure!(is_right, "event {position} of member {member} does not say what was uploaded");
                }
                let found: Vec<_> = found.iter().map(|event| (event.row.id, event.position)).collect();
                let there = &expected.events[expected.freed as usize..];
                ensure!(
                    found == there,
                    "stream {name:?} of member {member} has the events\n  {found:?}\nbut the log says\n  {there:?}",
                );
            }
        }
        Ok(())
    }
}
