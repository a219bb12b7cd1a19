//! Writes a backup from the data directory of a stopped member.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::anyhow;
use quorate_ids::LogIndex;
use quorate_member::StoppedMember;
use quorate_replica::opening::ReplayError;
use quorate_store::CHUNK_BYTES;

/// The stopped member to back up.
pub(crate) struct OfflineSource<'a> {
    pub data_dir: &'a Path,
    pub wal_dir: Option<&'a Path>,
    /// The first entry to leave out, with all later ones.
    pub before_index: Option<u64>,
}

/// Writes the backup to `file`, and returns notes for the operator about what it contains.
pub(crate) fn write_backup(source: &OfflineSource<'_>, file: &mut File) -> anyhow::Result<Vec<String>> {
    let member = StoppedMember::open(source.data_dir, source.wal_dir)?;
    let (committed, log_end) = member.log().map(|log| (log.committed, log.last))?;
    let last = source.before_index.map_or(log_end, |index| LogIndex(index.saturating_sub(1)));
    let export = member.replay(last).map_err(|error| match &error {
        ReplayError::Entry { index, .. } => {
            anyhow!("{error}. To back up the state before that entry, add --before-index {index}")
        }
        _ => error.into(),
    })?;
    file.write_all(&export.backup_header())?;
    for stored in export.files() {
        for offset in (0..stored.len).step_by(CHUNK_BYTES) {
            file.write_all(&export.read_chunk(&stored.name, offset, CHUNK_BYTES)?.bytes)?;
        }
    }
    file.sync_all()?;
    let last = export.meta().applied_index;
    let mut notes = Vec::new();
    if last > committed {
        notes.push(format!(
            "the member had not recorded entries {} to {last} as committed; they are included, because \
             clients may have seen them succeed",
            committed.next()
        ));
    }
    if last < log_end {
        notes.push(format!("entries {} to {log_end} are left out, with any writes in them", last.next()));
    }
    Ok(notes)
}
