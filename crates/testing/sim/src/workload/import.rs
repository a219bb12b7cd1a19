//! What another store held, brought by a client before anybody else asks for anything: as `quorate restore` does it.
//!
//! Invariant: each step is asked for until it is answered, so that all of them arrive in order, whatever gets lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::keys::{Command, Import, ImportedChange, ImportedLease, ImportedPut, KeysError, KeysResult};

use crate::rng::Rng;

/// Revisions that the other store had, at most.
const REVISIONS_MAX: u64 = 150;
const CHANGES_PER_STEP_MAX: u64 = 6;
/// Leases of other clients have the client's number in their upper half.
const FIRST_LEASE: i64 = 1;
/// Versions may name a lease that had ended when the store was copied.
const LEASES_MAX: i64 = 4;

/// The steps that are left of an import.
pub struct Importing {
    steps: VecDeque<Command>,
    /// From then on the cluster takes nothing else.
    pub has_begun: bool,
}

impl Importing {
    /// A store with a history over the keys `k000` to `k(keys - 1)`.
    #[must_use]
    pub fn draw(rng: &mut Rng, keys: u64) -> Self {
        let leases: Vec<ImportedLease> = (0..rng.below(LEASES_MAX as u64) as i64)
            .map(|at| ImportedLease { id: FIRST_LEASE + at, ttl_seconds: rng.between(1, 8) as i64 })
            .collect();
        let last = rng.between(2, REVISIONS_MAX);
        let compacted = Revision(if rng.one_in(3) { 0 } else { rng.below(last + 1) });
        let mut changes = history(rng, keys, last);
        forget(&mut changes, compacted);
        let mut steps = VecDeque::from([Command::Import(Import { leases, changes: Vec::new() })]);
        while !changes.is_empty() {
            let rest = changes.split_off(changes.len().min(rng.between(1, CHANGES_PER_STEP_MAX) as usize));
            steps.push_back(Command::Import(Import { leases: Vec::new(), changes }));
            changes = rest;
        }
        let revision = Revision(last + if rng.one_in(2) { rng.below(20) } else { 0 });
        let compacted = if rng.one_in(4) { revision } else { compacted };
        steps.push_back(Command::EndImport { revision, compacted });
        Self { steps, has_begun: false }
    }

    /// What to ask for next.
    #[must_use]
    pub fn next(&self) -> Command {
        self.steps.front().expect("an import ends with its last step").clone()
    }

    /// Takes an answer; true once it was the last one. What is refused because it is there already arrived when its answer
    /// got lost.
    pub fn answered(&mut self, reply: &KeysResult) -> bool {
        let is_there = match reply {
            KeysResult::Import { .. } => true,
            KeysResult::Rejected { error, .. } => matches!(
                error,
                KeysError::ImportOrder { .. } | KeysError::ImportIntoUsedStore { .. } | KeysError::LeaseExists { .. }
            ),
            _ => false,
        };
        if is_there {
            self.has_begun = true;
            self.steps.pop_front();
        }
        self.steps.is_empty()
    }
}

/// All changes up to the revision `last`.
fn history(rng: &mut Rng, keys: u64, last: u64) -> Vec<ImportedChange> {
    let mut live: BTreeMap<Bytes, (Revision, u64)> = BTreeMap::new();
    let mut changes = Vec::new();
    for revision in (2..=last).map(Revision) {
        let wanted: BTreeSet<u64> = (0..rng.between(1, 3)).map(|_| rng.below(keys)).collect();
        for (sub, number) in (0..).zip(wanted) {
            let key = Bytes::from(format!("k{number:03}"));
            let put = if live.contains_key(&key) && rng.one_in(6) {
                live.remove(&key);
                None
            } else {
                let (create, version) = live.entry(key.clone()).or_insert((revision, 0));
                *version += 1;
                let lease = if rng.one_in(4) { FIRST_LEASE + rng.below(LEASES_MAX as u64) as i64 } else { 0 };
                let value = Bytes::from(format!("imported.{revision}.{sub}"));
                Some(ImportedPut { create_revision: *create, version: *version, lease, value })
            };
            changes.push(ImportedChange { revision, sub, key, put });
        }
    }
    changes
}

/// Leaves of each key what a compaction leaves: the version that it had then, and all later ones.
fn forget(changes: &mut Vec<ImportedChange>, compacted: Revision) {
    let mut seen = BTreeSet::new();
    changes.reverse();
    changes.retain(|change| {
        change.revision > compacted || (seen.insert(change.key.clone()) && change.put.is_some())
    });
    changes.reverse();
}
