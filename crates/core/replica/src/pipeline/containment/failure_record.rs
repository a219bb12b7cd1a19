//! The file `failed-entry`, which records that this member failed on its first attempt to apply an entry.
//!
//! Once the member has reported that failure, the leader may have the entry skipped at any time. The file
//! keeps a later run, perhaps of a binary without the bug, from applying the entry in the meantime.

use std::io;
use std::sync::Arc;

use quorate_disk::Disk;
use quorate_ids::{Incarnation, LogIndex};

use crate::fields::{FieldDecoder, FieldWriter};
use crate::small_file;

/// The file name is part of the on-disk format.
const FILE: &str = "failed-entry";
const MAGIC: u32 = 0x5146_4149;

/// A failure on the first attempt to apply the entry at `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FirstFailure {
    pub index: LogIndex,
    pub reason: String,
}

/// The file and its contents.
pub(crate) struct FailureRecord {
    disk: Arc<dyn Disk>,
    incarnation: Incarnation,
    failure: Option<FirstFailure>,
}

impl FailureRecord {
    /// Reads the record. One that another incarnation wrote refers to another log, and is ignored. A
    /// corrupt one is removed if the log is empty, as it is after `--discard-data`.
    pub fn open(disk: Arc<dyn Disk>, incarnation: Incarnation, is_log_empty: bool) -> io::Result<Self> {
        let mut record = Self { disk, incarnation, failure: None };
        if let Some(bytes) = small_file::read(record.disk.as_ref(), FILE)? {
            if is_log_empty && decode(&bytes).is_none() {
                return small_file::remove(record.disk.as_ref(), FILE).map(|()| record);
            }
            let advice =
                "replace this member with --discard-data, or delete the file if it is the only member";
            let corrupt =
                || io::Error::new(io::ErrorKind::InvalidData, format!("{FILE} is corrupt; {advice}"));
            let (writer, failure) = decode(&bytes).ok_or_else(corrupt)?;
            record.failure = (writer == incarnation).then_some(failure);
        }
        Ok(record)
    }

    pub fn failure(&self) -> Option<&FirstFailure> {
        self.failure.as_ref()
    }

    /// Records a failure durably, and returns whether that succeeded.
    pub fn save(&mut self, index: LogIndex, reason: &str) -> bool {
        let failure = FirstFailure { index, reason: reason.to_owned() };
        if self.failure.as_ref() == Some(&failure) {
            return true;
        }
        if let Err(error) = small_file::replace(self.disk.as_ref(), FILE, &encode(self.incarnation, &failure))
        {
            tracing::warn!(%error, %index, "cannot record the failed entry; it will not be skipped automatically");
            return false;
        }
        self.failure = Some(failure);
        true
    }

    /// Removes the record, because the entry was skipped or a snapshot covers it.
    pub fn clear(&mut self) {
        self.failure = None;
        // A record that remains is harmless, because the WAL holds the outcome.
        if let Err(error) = small_file::remove(self.disk.as_ref(), FILE) {
            tracing::debug!(%error, "cannot remove the file {FILE}");
        }
    }
}

fn encode(incarnation: Incarnation, failure: &FirstFailure) -> Vec<u8> {
    let item = FieldWriter::default().u64(incarnation.0).u64(failure.index.0).bytes(&failure.reason).finish();
    small_file::encode_with_checksum(MAGIC, 1, 1, &item)
}

fn decode(bytes: &[u8]) -> Option<(Incarnation, FirstFailure)> {
    let mut r = FieldDecoder::new(bytes.get(small_file::HEADER_BYTES..)?, ());
    let incarnation = Incarnation(r.u64().ok()?);
    let failure = FirstFailure { index: LogIndex(r.u64().ok()?), reason: r.string().ok()? };
    (encode(incarnation, &failure) == bytes).then_some((incarnation, failure))
}

#[cfg(test)]
mod tests {
    use quorate_disk::MemoryDisk;

    use super::*;

    #[test]
    fn record_binds_only_the_incarnation_that_wrote_it() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let open = |incarnation| FailureRecord::open(disk.clone(), Incarnation(incarnation), false);
        let failure_of = |incarnation| open(incarnation).expect("the record is valid").failure;
        assert!(open(1).expect("the record is optional").save(LogIndex(7), "bug"));
        assert_eq!(failure_of(1), Some(FirstFailure { index: LogIndex(7), reason: "bug".to_owned() }));
        assert_eq!(failure_of(2), None);
        open(1).expect("the record is valid").clear();
        assert_eq!(failure_of(1), None);
        small_file::replace(disk.as_ref(), FILE, b"something else").expect("the file can be written");
        assert!(open(1).is_err());
        assert!(FailureRecord::open(disk.clone(), Incarnation(2), true).is_ok(), "the log was discarded");
        assert_eq!(failure_of(2), None);
    }
}
