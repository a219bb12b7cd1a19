//! Detects a data directory of another format version before anything in it is created, repaired or
//! truncated.

use std::path::Path;

use quorate_disk::RealDisk;
use quorate_ids::UnsupportedFormat;
use quorate_store::Store;
use quorate_wal::Wal;

/// Checks the format versions of a member's WAL and store. It only reads, and needs no lock.
///
/// `wal_dir` is the directory of the WAL, if it has its own. Missing, unreadable and corrupt files pass this
/// check: opening the data reports or repairs them.
///
/// # Errors
/// Returns the first intact file whose format version this binary does not read.
pub fn check_data_format(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), UnsupportedFormat> {
    let wal_dir = wal_dir.unwrap_or(data_dir);
    if let Some(disk) = existing_disk(wal_dir) {
        Wal::check_format(&disk, &quorate_wal::Config::default()).map_err(with_full_path(wal_dir))?;
    }
    if let Some(disk) = existing_disk(data_dir) {
        for generation in store_generations(data_dir) {
            Store::check_format(&disk, generation).map_err(with_full_path(data_dir))?;
        }
    }
    Ok(())
}

/// Opens `dir` only if it exists, because [`RealDisk::new`] would create it.
fn existing_disk(dir: &Path) -> Option<RealDisk> {
    if dir.is_dir() { RealDisk::new(dir).ok() } else { None }
}

pub(super) fn store_generations(data_dir: &Path) -> impl Iterator<Item = u64> {
    let entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| u64::from_str_radix(entry.file_name().to_str()?.strip_prefix("store-")?, 16).ok())
}

fn with_full_path(dir: &Path) -> impl FnOnce(UnsupportedFormat) -> UnsupportedFormat {
    move |error| UnsupportedFormat { file: dir.join(&error.file).display().to_string(), ..error }
}
