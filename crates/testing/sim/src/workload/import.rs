//! The import workload. One client imports the contents of another store before any other client sends a
//! request, as `quorate restore` does.
//!
//! Invariant: each step is retried until it receives a response, so all steps are applied in order regardless
//! of message loss.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::keys::{
    Command, Import, ImportedChange, ImportedLease, ImportedPut, KeysError, KeysResult,
};

use crate::rng::Rng;

/// The maximum number of revisions in the imported store.
const REVISIONS_MAX: u64 = 150;
const CHANGES_PER_STEP_MAX: u64 = 6;
/// The first imported lease ID. It cannot collide with the clients' lease IDs, which have the client number
/// in their upper half.
const FIRST_LEASE: i64 = 1;
/// The number of lease IDs. A key version may refer to a lease that had already expired when the store was
/// copied.
const LEASES_MAX: i64 = 4;

/// The remaining steps of an import.
pub struct ImportWorkload {
    steps: VecDeque<Command>,
    /// Whether the import has started. From then on the cluster accepts no other commands.
    pub has_begun: bool,
}

impl ImportWorkload {
    /// Generates a store with a history over the keys `k000` to `k(keys - 1)`.
    #[must_use]
    pub fn generate(rng: &mut Rng, keys: u64) -> Self {
        let leases: Vec<ImportedLease> = (0..rng.below(LEASES_MAX as u64) as i64)
            .map(|at| ImportedLease { id: FIRST_LEASE + at, ttl_seconds: rng.between(1, 8) as i64 })
            .collect();
        let last = rng.between(2, REVISIONS_MAX);
        let compacted = Revision(if rng.one_in(3) { 0 } else { rng.below(last + 1) });
        let mut changes = history(rng, keys, last);
        compact(&mut changes, compacted);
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

    /// Returns the next command to send.
    #[must_use]
    pub fn next_command(&self) -> Command {
        self.steps.front().expect("the import has steps left").clone()
    }

    /// Handles a result and returns true if it was the last one. A step that is rejected as a duplicate was
    /// applied by an earlier attempt whose response was lost.
    pub fn on_result(&mut self, reply: &KeysResult) -> bool {
        let is_applied = match reply {
            KeysResult::Import { .. } => true,
            KeysResult::Rejected { error, .. } => matches!(
                error,
                KeysError::ImportOrder { .. }
                    | KeysError::ImportIntoUsedStore { .. }
                    | KeysError::LeaseExists { .. }
            ),
            _ => false,
        };
        if is_applied {
            self.has_begun = true;
            self.steps.pop_front();
        }
        self.steps.is_empty()
    }
}

/// Generates all changes up to revision `last`.
fn history(rng: &mut Rng, keys: u64, last: u64) -> Vec<ImportedChange> {
    let mut live: BTreeMap<Bytes, (Revision, u64)> = BTreeMap::new();
    let mut changes = Vec::new();
    for revision in (2..=last).map(Revision) {
        let key_numbers: BTreeSet<u64> = (0..rng.between(1, 3)).map(|_| rng.below(keys)).collect();
        for (sub, number) in (0..).zip(key_numbers) {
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

/// Compacts the changes: for each key, it keeps the version at `compacted` and all later ones.
fn compact(changes: &mut Vec<ImportedChange>, compacted: Revision) {
    let mut seen = BTreeSet::new();
    changes.reverse();
    changes.retain(|change| {
        change.revision > compacted || (seen.insert(change.key.clone()) && change.put.is_some())
    });
    changes.reverse();
}
