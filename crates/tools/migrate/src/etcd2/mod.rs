//! Reads the v2 store from the data directory of etcd 2.x or 3.x: `wal/SEQUENCE-INDEX.wal` and
//! `snap/TERM-INDEX.snap`.
//!
//! Client keys are stored under `/1`, the cluster's members under `/0`, and users and roles under `/2`.

mod apply;
pub(crate) mod in_use;
pub(crate) mod records;
mod snapshot;
pub(crate) mod wal;

use std::path::Path;

use self::apply::V2Applier;
use crate::error::Error;
use crate::replay::V2Store;
use crate::{EtcdVersion, ImportedTree, LogExtent};

const CLUSTER: &[u8] = b"/0";
const CLIENT_TREE: &[u8] = b"/1";
const AUTH: &[u8] = b"/2";
const FIXED_DIRS: [&[u8]; 2] = [CLUSTER, CLIENT_TREE];

/// Reads the directory that contains `wal` and `snap`. `wal` is the WAL directory, if it is elsewhere.
pub(crate) fn read(dir: &Path, wal: Option<&Path>) -> Result<ImportedTree, Error> {
    let mut notes = Vec::new();
    let default_wal = dir.join("wal");
    let wal = wal.unwrap_or(&default_wal);
    in_use::ensure_not_in_use(wal)?;
    let (store, extent) = replay(dir, wal, &mut notes)?;
    if store.descendants(AUTH).next().is_some() {
        notes.push("users and roles of the v2 API are not imported; create them again".to_owned());
    }
    let nodes = store.nodes(CLIENT_TREE, |_| false);
    Ok(ImportedTree { version: EtcdVersion::V2, nodes, index: store.index, log: extent, notes })
}

/// Returns the IDs of the members in the v2 store, or `None` if it has none or cannot be read.
pub(crate) fn member_ids(dir: &Path, wal: &Path) -> Option<Vec<u64>> {
    let (store, _) = replay(dir, wal, &mut Vec::new()).ok()?;
    let members = [CLUSTER, b"/members"].concat();
    let id =
        |path: &[u8]| u64::from_str_radix(std::str::from_utf8(&path[members.len() + 1..]).ok()?, 16).ok();
    Some(store.descendants(&members).filter_map(id).collect::<Vec<_>>()).filter(|ids| !ids.is_empty())
}

/// Loads the newest snapshot and applies the log that follows it.
fn replay(dir: &Path, wal: &Path, notes: &mut Vec<String>) -> Result<(V2Store, LogExtent), Error> {
    let loaded = snapshot::load_newest(&dir.join("snap"), notes)?;
    let (mut extent, store) = match loaded {
        None => (LogExtent::default(), V2Store::new(&FIXED_DIRS)),
        Some(loaded) => (
            LogExtent { snapshot: loaded.index, term: loaded.term, index: loaded.index, committed: 0 },
            loaded.store,
        ),
    };
    let log = wal::read(wal, extent.snapshot, notes)?;
    extent.committed = log.committed.max(extent.snapshot);
    let mut applier = V2Applier::new(store);
    applier.find_upcoming_version(log.entries.iter().filter(|entry| entry.index > extent.snapshot));
    let mut last = extent.snapshot;
    for entry in log.entries.iter().filter(|entry| entry.index > extent.snapshot) {
        if entry.index != last + 1 {
            let detail = format!(
                "entry {} in {} follows entry {last}, where the snapshot or the preceding log ends",
                entry.index,
                log.files[entry.file].display()
            );
            return Err(Error::Incomplete { what: "entries", detail });
        }
        applier.apply(entry).map_err(|fault| fault.at(&log.files[entry.file], entry.offset))?;
        last = entry.index;
        (extent.term, extent.index) = (entry.term, entry.index);
    }
    notes.extend(applier.notes());
    Ok((applier.store, extent))
}
