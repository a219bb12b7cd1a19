//! Reads the data directory of etcd 0.3 and 0.4: `log`, `conf`, and `snapshot/TERM_INDEX.ss`.

mod commands;
mod log;
mod snapshot;

use std::path::Path;

use serde::Deserialize;

use self::commands::LegacyClusterConfig;
use crate::error::{Corruption, Error};
use crate::replay::V2Store;
use crate::{EtcdVersion, ImportedTree, LogExtent};

/// The directories in which the old cluster listed its machines. They are not imported, because the new
/// cluster has different members.
const MEMBERSHIP_DIRS: [&[u8]; 2] = [b"/_etcd/machines", b"/_etcd/standbys"];

#[derive(Deserialize)]
struct Conf {
    #[serde(rename = "commitIndex")]
    commit_index: u64,
}

pub(crate) fn read(dir: &Path) -> Result<ImportedTree, Error> {
    let mut notes = Vec::new();
    let loaded = snapshot::load_newest(&dir.join("snapshot"), &mut notes)?;
    let mut extent = LogExtent { committed: committed(&dir.join("conf"))?, ..LogExtent::default() };
    let mut store = match loaded {
        None => V2Store::new(&[]),
        Some(loaded) => {
            (extent.snapshot, extent.term, extent.index) = (loaded.index, loaded.term, loaded.index);
            loaded.store
        }
    };
    let file = dir.join("log");
    let entries = log::read(&file, &mut notes)?;
    if let Some(first) = entries.first().filter(|first| first.index > extent.snapshot + 1) {
        let detail = format!(
            "{} begins at entry {}, and the snapshot in {} ends at entry {}",
            file.display(),
            first.index,
            dir.join("snapshot").display(),
            extent.snapshot
        );
        return Err(Error::Incomplete { what: "its beginning", detail });
    }
    let mut legacy_config = LegacyClusterConfig::default();
    for entry in entries.into_iter().filter(|entry| entry.index > extent.snapshot) {
        commands::apply(&mut store, &mut legacy_config, &entry.name, &entry.command)
            .map_err(|fault| fault.at(&file, entry.offset))?;
        (extent.term, extent.index) = (entry.term, entry.index);
    }
    let is_membership = |path: &[u8]| {
        MEMBERSHIP_DIRS
            .iter()
            .any(|prefix| path.strip_prefix(*prefix).is_some_and(|rest| rest.is_empty() || rest[0] == b'/'))
    };
    let nodes = store.nodes(b"", is_membership);
    Ok(ImportedTree { version: EtcdVersion::V04, nodes, index: store.index, log: extent, notes })
}

/// Returns the commit index that the machine had recorded, which it did only occasionally.
fn committed(file: &Path) -> Result<u64, Error> {
    let text = match std::fs::read(file) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(Error::io("reading", file)(error)),
    };
    let conf: Conf = serde_json::from_slice(&text)
        .map_err(|error| Corruption::malformed("the file", error).at(file, 0))?;
    Ok(conf.commit_index)
}
