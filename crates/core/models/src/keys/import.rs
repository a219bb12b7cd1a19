//! Imports the history of another store. The changes arrive in any number of commands and become visible with
//! the last one.
//!
//! Invariants:
//!
//! - Only a store that has never changed accepts an import.
//! - Until the import ends, no other command changes keys or leases, and readers see no keys.
//! - A rejected import command changes nothing.
//! - Changes arrive in revision order and keep their revisions.
//! - A version whose lease does not exist, because it ended before the other store was copied, is imported
//!   without a lease.

use std::collections::BTreeSet;

use quorate_ids::{ClusterTime, Revision};
use quorate_store::Tables;

use super::apply::Keys;
use super::command::{Command, Import, ImportedChange};
use super::leases;
use super::ops::{check_lengths, take_tombstone};
use super::result::{KeysError, KeysResult};
use super::rows::{
    HistoryRow, KeyRow, REVISION_FIRST, Rev, set_compacted_revision, set_current_revision,
    set_last_imported_change, write_rev,
};
use crate::ApplyStep;
use crate::keys::tables::{GRAVEYARD, KEYS};

impl Keys {
    /// Returns the result of a command that is blocked by an import in progress, or `None` if the command
    /// should be applied normally.
    pub(super) fn block_during_import(&self, command: &Command) -> Option<ApplyStep<KeysResult>> {
        self.importing?;
        match command {
            Command::Import(_) | Command::EndImport { .. } | Command::Alarm { .. } => None,
            // Expire nothing. The leader proposes the expiry again when the lease is next due.
            Command::LeaseExpire { .. } => Some(ApplyStep::Done(KeysResult::LeaseExpire {
                revision: self.revision,
                expired: Vec::new(),
            })),
            _ => Some(self.reject(KeysError::Importing)),
        }
    }

    pub(super) fn import(&mut self, tables: &mut Tables, import: &Import, now: ClusterTime) -> KeysResult {
        if let Err(error) = self.check_import(tables, import) {
            return KeysResult::Rejected { revision: self.revision, error };
        }
        for lease in &import.leases {
            self.grant(tables, lease.id, lease.ttl_seconds, now);
        }
        for change in &import.changes {
            self.import_change(tables, change);
        }
        let last = import.changes.last().map(ImportedChange::rev);
        let last = last.or(self.importing).unwrap_or(Rev { main: REVISION_FIRST.0, sub: 0 });
        set_last_imported_change(tables, Some(last), &mut self.scratch);
        self.importing = Some(last);
        KeysResult::Import { revision: self.revision }
    }

    fn check_import(&self, tables: &Tables, import: &Import) -> Result<(), KeysError> {
        if self.revision != REVISION_FIRST || self.compacted != Revision::ZERO {
            return Err(KeysError::ImportIntoUsedStore { revision: self.revision });
        }
        let mut granted = BTreeSet::new();
        for lease in &import.leases {
            if lease.id == 0 || !granted.insert(lease.id) || leases::exists(tables, lease.id) {
                return Err(KeysError::LeaseExists { id: lease.id });
            }
        }
        let mut last = self.importing.unwrap_or(Rev { main: REVISION_FIRST.0, sub: u32::MAX });
        for change in &import.changes {
            let rev = change.rev();
            let put = change.put.as_ref();
            check_lengths(&change.key, put.map_or(&[], |put| &put.value[..]))?;
            let is_in_order = rev > last && rev.main > REVISION_FIRST.0 && rev.main < u64::MAX;
            if !is_in_order || put.is_some_and(|put| put.create_revision.0 > rev.main || put.version == 0) {
                return Err(KeysError::ImportOrder { revision: change.revision, sub: change.sub });
            }
            last = rev;
        }
        Ok(())
    }

    fn import_change(&mut self, tables: &mut Tables, change: &ImportedChange) {
        let (key, rev) = (&change.key, change.rev());
        let old = tables.get(KEYS, key).map(|entry| KeyRow::decode(entry.row));
        let old_lease = old.map_or(0, |old| old.lease);
        let previous = old.map(|old| old.rev).or_else(|| take_tombstone(tables, key));
        let mut lease = 0;
        if let Some(put) = &change.put {
            if put.lease != 0 && leases::exists(tables, put.lease) {
                lease = put.lease;
            }
            let value_len = u32::try_from(put.value.len()).expect("checked against RECORD_BYTES_MAX");
            let row = KeyRow {
                rev,
                create_revision: put.create_revision.0,
                version: put.version,
                lease,
                value_len,
            };
            self.write_version(tables, key, &put.value, &row, previous);
        } else {
            self.put_history(tables, rev, HistoryRow::for_delete(previous, key), key, None);
            tables.remove(KEYS, key);
            write_rev(rev, &mut self.scratch);
            tables.put(GRAVEYARD, key, &self.scratch, None);
        }
        if lease != old_lease {
            leases::move_key(tables, key, old_lease, lease);
        }
    }

    pub(super) fn end_import(
        &mut self,
        tables: &mut Tables,
        revision: Revision,
        compacted: Revision,
    ) -> KeysResult {
        let reject = |error| KeysResult::Rejected { revision: self.revision, error };
        if self.revision != REVISION_FIRST || self.compacted != Revision::ZERO {
            return reject(KeysError::ImportIntoUsedStore { revision: self.revision });
        }
        let last = self.importing.map_or(REVISION_FIRST.0, |last| last.main);
        if revision.0 < last || revision.0 == u64::MAX || compacted > revision {
            return reject(KeysError::ImportOrder { revision, sub: 0 });
        }
        set_last_imported_change(tables, None, &mut self.scratch);
        self.importing = None;
        if revision > self.revision {
            self.revision = revision;
            set_current_revision(tables, revision, &mut self.scratch);
        }
        if compacted > self.compacted {
            self.compacted = compacted;
            set_compacted_revision(tables, compacted, &mut self.scratch);
        }
        KeysResult::Import { revision: self.revision }
    }
}
