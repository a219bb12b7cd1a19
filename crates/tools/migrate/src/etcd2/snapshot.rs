//! Reads etcd 2 and 3 snapshots: a CRC32C, the store as JSON, and the log index and term at which it was
//! taken.

use std::path::Path;

use prost::Message;

use super::FIXED_DIRS;
use super::records::{Snapshot, SnapshotFile};
use crate::error::{Corruption, Error};
use crate::json;
use crate::replay::LoadedSnapshot;

/// Loads the newest valid snapshot in `dir`. Like etcd, it falls back to the previous snapshot if a crash
/// truncated the newest. Reading the log later verifies that it continues from there.
pub(crate) fn load_newest(dir: &Path, notes: &mut Vec<String>) -> Result<Option<LoadedSnapshot>, Error> {
    let listed = match std::fs::read_dir(dir) {
        Ok(listed) => listed,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::io("listing", dir)(error)),
    };
    let mut files = Vec::new();
    for entry in listed {
        let path = entry.map_err(Error::io("listing", dir))?.path();
        // File names consist of the fixed-width term and index, so they sort chronologically.
        if path.extension().is_some_and(|extension| extension == "snap") {
            files.push(path);
        }
    }
    files.sort();
    for file in files.iter().rev() {
        match load(file) {
            Ok(loaded) => return Ok(Some(loaded)),
            Err(error @ Error::Corrupt { .. }) => {
                notes.push(format!("{error}; using the previous snapshot or the log instead"))
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

fn load(file: &Path) -> Result<LoadedSnapshot, Error> {
    let bytes = std::fs::read(file).map_err(Error::io("reading", file))?;
    let corrupt = |fault: Corruption| fault.at(file, 0);
    let malformed = |error: prost::DecodeError| corrupt(Corruption::malformed("the snapshot", error));
    let outer = SnapshotFile::decode(&bytes[..]).map_err(malformed)?;
    let data = outer.data.filter(|data| !data.is_empty() && outer.crc != 0);
    let Some(data) = data else { return Err(corrupt(Corruption::Truncated { what: "the snapshot" })) };
    let actual = crc32c::crc32c(&data);
    if actual != outer.crc {
        return Err(corrupt(Corruption::Checksum { actual, expected: outer.crc }));
    }
    let snapshot = Snapshot::decode(&data[..]).map_err(malformed)?;
    let metadata = snapshot.metadata.unwrap_or_default();
    let store = json::store(&snapshot.data.unwrap_or_default(), &FIXED_DIRS).map_err(corrupt)?;
    Ok(LoadedSnapshot { index: metadata.index, term: metadata.term, store })
}
