//! Reads a backup from the data directory of a stopped member.

use std::io::{self, Read};
use std::path::Path;

use anyhow::anyhow;
use bytes::{Buf as _, Bytes};
use quorate_ids::LogIndex;
use quorate_member::StoppedMember;
use quorate_replica::opening::ReplayError;
use quorate_store::{CHUNK_BYTES, CheckpointExport, ExportFile};

use crate::backup::BackupSource;
use crate::file::BackupDescription;

/// The stopped member to back up.
pub(crate) struct OfflineSource<'a> {
    pub data_dir: &'a Path,
    pub wal_dir: Option<&'a Path>,
    /// The first entry to leave out, with all later ones.
    pub before_index: Option<u64>,
}

/// Replays the member's log, and returns the backup of the result.
pub(crate) fn open(source: &OfflineSource<'_>) -> anyhow::Result<BackupSource> {
    let member = StoppedMember::open(source.data_dir, source.wal_dir)?;
    let (committed, log_end) = member.log().map(|log| (log.committed, log.last))?;
    let last = source.before_index.map_or(log_end, |index| LogIndex(index.saturating_sub(1)));
    let export = member.replay(last).map_err(|error| match &error {
        ReplayError::Entry { index, .. } => {
            anyhow!("{error}. To back up the state before that entry, add --before-index {index}")
        }
        _ => error.into(),
    })?;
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
    let (header, files) = (export.backup_header(), export.files());
    Ok(BackupSource {
        name: source.data_dir.display().to_string(),
        len: Some(header.len() as u64 + files.iter().map(|file| file.len).sum::<u64>()),
        reader: Box::new(ExportReader { export, files, unread: header, file: 0, offset: 0, _member: member }),
        description: BackupDescription::default(),
        notes,
    })
}

/// Reads the files of a checkpoint one after another.
struct ExportReader {
    export: CheckpointExport,
    files: Vec<ExportFile>,
    unread: Bytes,
    /// The index of the file with the next chunk, and the offset of that chunk.
    file: usize,
    offset: u64,
    /// Keeps a member from starting on the directory.
    _member: StoppedMember,
}

impl Read for ExportReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Some(file) = self.files.get(self.file) else { return Ok(0) };
            if self.offset == file.len {
                (self.file, self.offset) = (self.file + 1, 0);
                continue;
            }
            self.unread =
                self.export.read_chunk(&file.name, self.offset, CHUNK_BYTES).map_err(io::Error::other)?.bytes;
            self.offset += self.unread.len() as u64;
        }
        let len = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}
