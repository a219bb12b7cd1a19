//! Reads etcd 0.4 snapshots: a CRC32 as eight hexadecimal digits, a newline, and a JSON object that contains
//! the store's JSON.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::log::parse_hex_line;
use crate::error::{Corruption, Error};
use crate::json;
use crate::replay::LoadedSnapshot;

#[derive(Deserialize)]
struct SnapshotJson {
    #[serde(rename = "lastIndex")]
    last_index: u64,
    #[serde(rename = "lastTerm")]
    last_term: u64,
    /// The store as base64-encoded JSON.
    state: Option<String>,
}

const CHECKSUM_BYTES: usize = 9;

/// Loads the newest valid snapshot in `dir`. It is an error if snapshots exist but none is valid, because the
/// log before them may have been deleted.
pub(crate) fn load_newest(dir: &Path, notes: &mut Vec<String>) -> Result<Option<LoadedSnapshot>, Error> {
    let listed = match std::fs::read_dir(dir) {
        Ok(listed) => listed,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::io("listing", dir)(error)),
    };
    let mut files = Vec::new();
    for entry in listed {
        let entry = entry.map_err(Error::io("listing", dir))?;
        let name = entry.file_name();
        let position = name.to_str().and_then(|name| name.strip_suffix(".ss")).and_then(|name| {
            let (term, index) = name.split_once('_')?;
            Some((term.parse::<u64>().ok()?, index.parse::<u64>().ok()?))
        });
        match position {
            Some(position) => files.push((position, entry.path())),
            None => notes
                .push(format!("skipped {}, whose name is not that of a snapshot", entry.path().display())),
        }
    }
    files.sort();
    let mut first_error = None;
    for (_, file) in files.iter().rev() {
        match load(file) {
            Ok(loaded) => return Ok(Some(loaded)),
            // The previous snapshot may still exist if the machine stopped before removing it.
            Err(error @ Error::Corrupt { .. }) => {
                notes.push(format!("{error}; falling back to the previous snapshot"));
                first_error.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
    }
    first_error.map_or(Ok(None), Err)
}

fn load(file: &Path) -> Result<LoadedSnapshot, Error> {
    let bytes = std::fs::read(file).map_err(Error::io("reading", file))?;
    let corrupt_at = |offset: usize| move |fault: Corruption| fault.at(file, offset as u64);
    let Some((checksum, json)) = bytes.split_at_checked(CHECKSUM_BYTES) else {
        return Err(corrupt_at(0)(Corruption::Truncated { what: "the snapshot" }));
    };
    let expected = parse_hex_line(checksum, "the checksum").map_err(corrupt_at(0))?;
    let actual = crc32fast::hash(json);
    if actual != expected {
        return Err(corrupt_at(CHECKSUM_BYTES)(Corruption::Checksum { actual, expected }));
    }
    let corrupt_body = corrupt_at(CHECKSUM_BYTES);
    let saved: SnapshotJson = serde_json::from_slice(json)
        .map_err(|error| corrupt_body(Corruption::malformed("the snapshot", error)))?;
    let state = STANDARD
        .decode(saved.state.unwrap_or_default())
        .map_err(|error| corrupt_body(Corruption::malformed("the snapshot's state", error)))?;
    let store = json::store(&state, &[]).map_err(corrupt_body)?;
    Ok(LoadedSnapshot { index: saved.last_index, term: saved.last_term, store })
}
