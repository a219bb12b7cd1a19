//! The file `replay-progress`, which detects that the process dies again and again in the same entry, for
//! example because the kernel kills it for lack of memory.
//!
//! The file exists only while the member replays the log that it found at startup. A start that finds it
//! therefore follows a death during replay, and only such a start records each entry before applying it. The
//! file is never synced: the page cache outlives a process, and a power loss is not the entry's fault.
//!
//! Invariants:
//!
//! - Entries that arrive after the start cause no I/O.
//! - A death counts against an entry only if it happened in that entry. Completing the entry resets the count.
//! - A pause removes the file, so the next start tries the entry again.
//! - I/O errors only disable the detection.

use std::io;
use std::sync::Arc;

use quorate_disk::{Disk, File, OpenMode};
use quorate_ids::LogIndex;

use crate::fields::{FieldDecoder, FieldWriter};
use crate::small_file;

/// The file name is part of the on-disk format.
const FILE: &str = "replay-progress";
const MAGIC: u32 = 0x5152_5050;
/// The number of recorded deaths in one entry after which a member pauses there.
pub(crate) const DEATHS_MAX: u32 = 3;

/// The contents of the file. An index of 0 means no entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    applying: LogIndex,
    /// The last entry in which a run died, and the number of runs that did.
    suspect: LogIndex,
    deaths: u32,
}

impl Progress {
    fn encode(self) -> Vec<u8> {
        let item = FieldWriter::default().u64(self.applying.0).u64(self.suspect.0).u32(self.deaths).finish();
        small_file::encode_with_checksum(MAGIC, 1, 1, &item)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = FieldDecoder::new(bytes.get(small_file::HEADER_BYTES..)?, ());
        let (applying, suspect) = (LogIndex(r.u64().ok()?), LogIndex(r.u64().ok()?));
        let progress = Self { applying, suspect, deaths: r.u32().ok()? };
        (progress.encode() == bytes).then_some(progress)
    }

    /// Accounts for the death of the run that wrote this record.
    fn after_death(self) -> Self {
        if self.applying == LogIndex::ZERO {
            return self;
        }
        let earlier_deaths = if self.applying == self.suspect { self.deaths } else { 0 };
        Self { applying: LogIndex::ZERO, suspect: self.applying, deaths: earlier_deaths.saturating_add(1) }
    }
}

/// Tracks the replay of the log after a start.
pub(crate) struct ReplayProgress {
    disk: Arc<dyn Disk>,
    /// The last entry in the log at startup.
    end: LogIndex,
    is_active: bool,
    /// Present if the previous run died during replay.
    progress: Option<Progress>,
    /// Open once this run has begun to replay.
    file: Option<Arc<dyn File>>,
}

impl ReplayProgress {
    /// Reads what the previous run left. Writes nothing, because a data directory is also opened to inspect it.
    pub fn open(disk: Arc<dyn Disk>, applied: LogIndex, end: LogIndex) -> Self {
        let found = small_file::read(disk.as_ref(), FILE).ok().flatten();
        let progress = found.map(|bytes| Progress::decode(&bytes).unwrap_or_default().after_death());
        Self { disk, end, is_active: applied < end || progress.is_some(), progress, file: None }
    }

    /// Returns whether no earlier run can have applied the entry at `index`. An entry is applied only after
    /// it is durable in the local log.
    pub fn is_first_attempt(&self, index: LogIndex) -> bool {
        index > self.end
    }

    /// Returns whether too many runs have died in the entry at `index` to try it again.
    pub fn is_fatal(&self, index: LogIndex) -> bool {
        self.progress.is_some_and(|progress| progress.suspect == index && progress.deaths >= DEATHS_MAX)
    }

    /// Returns whether [`Self::record`] may block on the disk.
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Returns whether each entry must be passed to [`Self::record`] before it is applied.
    pub fn records_each_entry(&self) -> bool {
        self.progress.is_some()
    }

    /// Returns whether the file describes an earlier state than that of a stage that has applied `applied`.
    pub fn is_outdated(&self, applied: LogIndex) -> bool {
        let is_complete = |progress: Progress| (LogIndex(1)..=applied).contains(&progress.applying);
        self.is_active && (applied >= self.end || self.progress.is_some_and(is_complete))
    }

    /// Records that the log is applied up to `applied`, and whether work on the next entry follows.
    pub fn record(&mut self, applied: LogIndex, is_applying: bool) {
        if !self.is_active {
            return;
        }
        if applied >= self.end {
            return self.finish();
        }
        if let Err(error) = self.write(applied, is_applying) {
            tracing::debug!(%error, "cannot record the progress of the replay");
            self.finish();
        }
    }

    fn write(&mut self, applied: LogIndex, is_applying: bool) -> io::Result<()> {
        if self.file.is_none() && is_applying {
            self.file = Some(self.disk.open(FILE, OpenMode { create: true, ..OpenMode::default() })?);
        }
        let (Some(file), Some(progress)) = (&self.file, &mut self.progress) else { return Ok(()) };
        let applying = if is_applying { applied.next() } else { LogIndex::ZERO };
        if progress.applying == applying {
            return Ok(());
        }
        if applied >= progress.suspect {
            *progress = Progress::default();
        }
        progress.applying = applying;
        file.write_at(&progress.encode(), 0)
    }

    /// Ends the tracking, because the replay is complete, the stage has paused or the member stops cleanly.
    pub fn finish(&mut self) {
        let had_file = self.file.take().is_some() | self.progress.take().is_some();
        self.is_active = false;
        if had_file && let Err(error) = self.disk.remove(FILE) {
            tracing::debug!(%error, "cannot remove the file {FILE}");
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_disk::MemoryDisk;

    use super::*;

    const END: LogIndex = LogIndex(10);

    /// Starts a run that replays the log and dies in the entry at `index`. Returns false if it pauses instead.
    fn dies_in(disk: &Arc<dyn Disk>, index: u64) -> bool {
        let mut progress = ReplayProgress::open(disk.clone(), LogIndex(1), END);
        for applied in (1..index).map(LogIndex) {
            progress.record(applied, true);
            if progress.is_fatal(applied.next()) {
                progress.finish();
                return false;
            }
        }
        true
    }

    #[test]
    fn repeated_deaths_in_one_entry_pause_one_start() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let runs: Vec<bool> = (0..6).map(|_| dies_in(&disk, 5)).collect();
        assert_eq!(runs, [true, true, true, true, false, true]);
    }

    #[test]
    fn deaths_in_different_entries_never_pause() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        assert!([5, 5, 5, 6, 5, 5, 4, 5, 5, 7, 7, 5].into_iter().all(|index| dies_in(&disk, index)));
    }

    #[test]
    fn deaths_between_entries_never_pause() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        for _ in 0..10 {
            let mut progress = ReplayProgress::open(disk.clone(), LogIndex(4), END);
            assert!(!progress.is_fatal(LogIndex(5)) && !progress.is_fatal(LogIndex(6)));
            progress.record(LogIndex(4), true);
            progress.record(LogIndex(5), false);
        }
    }

    #[test]
    fn completed_replay_leaves_no_file() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        assert!(dies_in(&disk, 5));
        let mut progress = ReplayProgress::open(disk.clone(), END, END);
        assert!(progress.is_outdated(END));
        progress.record(END, true);
        assert!(!progress.is_active() && disk.list("").expect("the directory can be listed").is_empty());
    }
}
