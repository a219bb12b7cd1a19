//! Reads the WAL of etcd 2 and 3: files of framed records with chained CRCs.
//!
//! A frame consists of an eight-byte header, the record, and padding. The low 56 bits of the header are the
//! record length; if the top bit is set, the high byte also holds the padding length. A length of 0 marks the
//! unused remainder of a file. The first record of a file holds the final CRC of the previous file.

use std::path::{Path, PathBuf};

use prost::Message;

use super::records::{self, HardState, Record};
use crate::error::{Corruption, Error};
use crate::etcd3::WalOwner;

const LENGTH_BYTES: usize = 8;
/// The unit that a disk writes atomically. A record with an all-zero sector was torn by a crash.
const SECTOR_BYTES: usize = 512;

mod kind {
    pub const METADATA: i64 = 1;
    pub const ENTRY: i64 = 2;
    pub const STATE: i64 = 3;
    pub const CRC: i64 = 4;
    pub const SNAPSHOT: i64 = 5;
}

/// A log entry and the location of its record.
#[derive(Clone, Debug)]
pub(crate) struct WalEntry {
    /// The index of its file in [`WalContents::files`].
    pub file: usize,
    pub offset: u64,
    pub index: u64,
    pub term: u64,
    pub kind: i32,
    pub data: Vec<u8>,
}

/// The contents of a WAL.
#[derive(Debug, Default)]
pub(crate) struct WalContents {
    pub files: Vec<PathBuf>,
    /// The entries without gaps. Entries that were overwritten are omitted.
    pub entries: Vec<WalEntry>,
    pub committed: u64,
    pub owner: Option<WalOwner>,
}

/// Returns the WAL files in order, as (sequence number, index of the first entry, path).
pub(crate) fn files(dir: &Path) -> Result<Vec<(u64, u64, PathBuf)>, Error> {
    let mut wal_files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(Error::io("listing", dir))? {
        let path = entry.map_err(Error::io("listing", dir))?.path();
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(".wal"));
        let numbers = name.and_then(|name| {
            let (sequence, index) = name.split_once('-')?;
            Some((u64::from_str_radix(sequence, 16).ok()?, u64::from_str_radix(index, 16).ok()?))
        });
        if let Some((sequence, index)) = numbers {
            wal_files.push((sequence, index, path));
        }
    }
    wal_files.sort();
    Ok(wal_files)
}

/// Reads the WAL files that hold the entries after index `from`. A torn record at the end is skipped, with a
/// warning in `notes`.
pub(crate) fn read(dir: &Path, from: u64, notes: &mut Vec<String>) -> Result<WalContents, Error> {
    let wal_files = files(dir)?;
    // Start at the newest file that begins at or before the entry after `from`.
    let first = wal_files.iter().rposition(|(_, index, _)| *index <= from + 1);
    let Some(first) = first else {
        let detail = match wal_files.first() {
            None => format!("{} contains no WAL file", dir.display()),
            Some((_, index, file)) => {
                format!("{} begins at entry {index}, after entry {from}", file.display())
            }
        };
        return Err(Error::Incomplete { what: "its beginning", detail });
    };
    let wal_files = &wal_files[first..];
    for pair in wal_files.windows(2) {
        if pair[1].0 != pair[0].0 + 1 {
            let detail = format!("{} does not directly follow {}", pair[1].2.display(), pair[0].2.display());
            return Err(Error::Incomplete { what: "a file", detail });
        }
    }
    let mut reader = WalReader { log: WalContents::default(), crc: 0 };
    for (file_index, (_, _, path)) in wal_files.iter().enumerate() {
        let bytes = std::fs::read(path).map_err(Error::io("reading", path))?;
        reader.log.files.push(path.clone());
        let is_last = file_index + 1 == wal_files.len();
        if let Some(position) = reader.read_file(&bytes, path, is_last)? {
            notes.push(format!(
                "the last record of {} is truncated at byte {position}: the member stopped while writing it",
                path.display()
            ));
        }
    }
    Ok(reader.log)
}

/// The state of reading a WAL across its files.
struct WalReader {
    log: WalContents,
    /// The running CRC of all data read so far.
    crc: u32,
}

/// The result of reading one frame.
enum WalFrame<'a> {
    Record {
        data: &'a [u8],
        end: usize,
    },
    /// The remainder of the file is unused.
    End,
    /// The file ends within the frame.
    Truncated,
}

fn read_frame(bytes: &[u8], position: usize) -> WalFrame<'_> {
    let Some(length) = bytes.get(position..position + LENGTH_BYTES) else {
        let rest = bytes.get(position..).unwrap_or_default();
        return if rest.iter().all(|byte| *byte == 0) { WalFrame::End } else { WalFrame::Truncated };
    };
    let length = u64::from_le_bytes(length.try_into().expect("the slice is eight bytes long"));
    if length == 0 {
        return WalFrame::End;
    }
    let padding = if length >> 63 == 1 { (length >> 56) & 7 } else { 0 };
    let start = position + LENGTH_BYTES;
    let len = usize::try_from(length & ((1 << 56) - 1)).unwrap_or(usize::MAX);
    let end = start.saturating_add(len);
    match (bytes.get(start..end), end.saturating_add(padding as usize)) {
        (Some(data), end) if end <= bytes.len() => WalFrame::Record { data, end },
        _ => WalFrame::Truncated,
    }
}

/// Returns whether a crash could explain a frame that extends past the end of the file. It cannot if the file
/// has preallocated space after its records.
fn may_be_truncated(bytes: &[u8]) -> bool {
    bytes.last_chunk::<LENGTH_BYTES>() != Some(&[0; LENGTH_BYTES])
}

/// Returns whether the record at offset `start` could be a torn write, with a sector that was never written.
/// If the missing sector is the record's first, the record fails to decode instead of failing its checksum.
fn may_be_torn(data: &[u8], start: usize, fault: &Corruption) -> bool {
    let is_zeros = |sector: &[u8]| sector.iter().all(|byte| *byte == 0);
    let (first, rest) = data.split_at(data.len().min(SECTOR_BYTES - start % SECTOR_BYTES));
    match fault {
        Corruption::Checksum { .. } => {
            !data.is_empty() && (is_zeros(first) || rest.chunks(SECTOR_BYTES).any(is_zeros))
        }
        _ => is_zeros(first),
    }
}

/// Returns the length of a record as etcd encodes it, which includes integer fields that are 0.
fn record_len(record: &Record) -> usize {
    use prost::encoding::encoded_len_varint as len;
    let data = record.data.as_ref().map_or(0, |data| 1 + len(data.len() as u64) + data.len());
    2 + len(record.kind as u64) + len(u64::from(record.crc)) + data
}

/// Returns whether two consecutive records with a valid CRC chain follow `from`, in which case the invalid
/// data is not the end of the log.
fn has_later_records(bytes: &[u8], from: usize) -> bool {
    let record = |position: usize| match read_frame(bytes, position) {
        WalFrame::Record { data, end } => Record::decode(data).ok().map(|record| (record, end)),
        WalFrame::End | WalFrame::Truncated => None,
    };
    // Padding aligns every record to eight bytes.
    (from.next_multiple_of(8)..bytes.len()).step_by(8).any(|position| {
        let Some((first, next)) = record(position).filter(|(first, _)| first.data.is_some()) else {
            return false;
        };
        record(next).is_some_and(|(second, _)| {
            let data = second.data.unwrap_or_default();
            !data.is_empty() && crc32c::crc32c_append(first.crc, &data) == second.crc
        })
    })
}

impl WalReader {
    /// Reads one file. Returns the offset of a torn final record, if there is one.
    fn read_file(&mut self, bytes: &[u8], path: &Path, is_last: bool) -> Result<Option<usize>, Error> {
        let mut position = 0;
        loop {
            let corrupt = |fault: Corruption| fault.at(path, position as u64);
            let (fault, may_be_torn) = match read_frame(bytes, position) {
                WalFrame::End => return Ok(None),
                WalFrame::Truncated => (Corruption::Truncated { what: "a record" }, may_be_truncated(bytes)),
                WalFrame::Record { data, end } => match self.read_record(data, position) {
                    Ok(()) => {
                        position = end;
                        continue;
                    }
                    Err(fault) => {
                        let may_be_torn = may_be_torn(data, position + LENGTH_BYTES, &fault);
                        (fault, may_be_torn)
                    }
                },
            };
            let is_torn = is_last && may_be_torn && !has_later_records(bytes, position + LENGTH_BYTES);
            return if is_torn { Ok(Some(position)) } else { Err(corrupt(fault)) };
        }
    }

    fn read_record(&mut self, bytes: &[u8], position: usize) -> Result<(), Corruption> {
        let record = Record::decode(bytes).map_err(|error| Corruption::malformed("a record", error))?;
        if record_len(&record) != bytes.len() {
            return Err(Corruption::malformed("a record", "its length does not match its frame"));
        }
        let data = record.data.unwrap_or_default();
        if record.kind == kind::CRC {
            if self.crc != 0 && self.crc != record.crc {
                return Err(Corruption::Checksum { actual: self.crc, expected: record.crc });
            }
            self.crc = record.crc;
            return Ok(());
        }
        let crc = crc32c::crc32c_append(self.crc, &data);
        if crc != record.crc {
            return Err(Corruption::Checksum { actual: crc, expected: record.crc });
        }
        self.crc = crc;
        match record.kind {
            kind::ENTRY => self.read_entry(&data, position),
            kind::STATE => {
                let state = HardState::decode(&data[..])
                    .map_err(|error| Corruption::malformed("a hard state record", error))?;
                self.log.committed = state.commit;
                Ok(())
            }
            kind::METADATA => {
                let owner = WalOwner::decode(&data[..])
                    .map_err(|error| Corruption::malformed("a metadata record", error))?;
                self.log.owner = Some(owner);
                Ok(())
            }
            kind::SNAPSHOT => Ok(()),
            other => Err(Corruption::malformed("a record", format!("unknown type {other}"))),
        }
    }

    fn read_entry(&mut self, data: &[u8], position: usize) -> Result<(), Corruption> {
        let entry = records::Entry::decode(data).map_err(|error| Corruption::malformed("an entry", error))?;
        let entries = &mut self.log.entries;
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            if entry.index > last.index + 1 {
                return Err(Corruption::Gap { last: last.index, actual: entry.index });
            }
            // A new leader's entries replace the uncommitted entries of an earlier leader.
            let retained = entry.index.saturating_sub(first.index);
            entries.truncate(usize::try_from(retained).unwrap_or(usize::MAX));
        }
        entries.push(WalEntry {
            file: self.log.files.len() - 1,
            offset: position as u64,
            index: entry.index,
            term: entry.term,
            kind: entry.kind,
            data: entry.data.unwrap_or_default(),
        });
        Ok(())
    }
}
