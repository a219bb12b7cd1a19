//! Reads etcd 0.4's `log` file. Each entry is preceded by its length, as eight hexadecimal digits and a
//! newline.

use std::path::Path;

use prost::Message;

use crate::error::{Corruption, Error};

/// A log entry and its offset in the file.
#[derive(Clone, Debug)]
pub(crate) struct Etcd04Entry {
    pub offset: u64,
    pub index: u64,
    pub term: u64,
    pub name: String,
    /// The command as JSON.
    pub command: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct LogEntry {
    #[prost(uint64, required, tag = "1")]
    index: u64,
    #[prost(uint64, required, tag = "2")]
    term: u64,
    #[prost(string, required, tag = "3")]
    command_name: String,
    #[prost(bytes = "vec", optional, tag = "4")]
    command: Option<Vec<u8>>,
}

/// The size of a length prefix, including its newline.
const LENGTH_BYTES: usize = 9;

/// Reads the entire log. A final entry that a crash truncated is skipped, with a warning in `notes`.
pub(crate) fn read(file: &Path, notes: &mut Vec<String>) -> Result<Vec<Etcd04Entry>, Error> {
    let bytes = match std::fs::read(file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(Error::io("reading", file)(error)),
    };
    let mut entries: Vec<Etcd04Entry> = Vec::new();
    let mut position = 0;
    while position < bytes.len() {
        let corrupt = |fault: Corruption| fault.at(file, position as u64);
        let rest = &bytes[position..];
        let Some(data) = complete_entry(rest).map_err(corrupt)? else {
            if has_later_entry(rest, entries.last().map_or(0, |last| last.index)) {
                return Err(corrupt(Corruption::Truncated { what: "an entry" }));
            }
            notes.push(format!(
                "the last entry of {} is truncated at byte {position}: the machine stopped while writing it",
                file.display()
            ));
            break;
        };
        let entry =
            LogEntry::decode(data).map_err(|error| corrupt(Corruption::malformed("an entry", error)))?;
        if let Some(last) = entries.last().filter(|last| entry.index != last.index + 1) {
            return Err(corrupt(Corruption::Gap { last: last.index, actual: entry.index }));
        }
        entries.push(Etcd04Entry {
            offset: position as u64,
            index: entry.index,
            term: entry.term,
            name: entry.command_name,
            command: entry.command.unwrap_or_default(),
        });
        position += LENGTH_BYTES + data.len();
    }
    Ok(entries)
}

/// Returns the data of the entry at the start of `rest`, or `None` if the file ends within that entry.
fn complete_entry(rest: &[u8]) -> Result<Option<&[u8]>, Corruption> {
    let Some((length, rest)) = rest.split_at_checked(LENGTH_BYTES) else { return Ok(None) };
    Ok(rest.get(..parse_hex_line(length, "an entry's length")? as usize))
}

/// Parses a number written as eight hexadecimal digits and a newline.
pub(super) fn parse_hex_line(line: &[u8], what: &'static str) -> Result<u32, Corruption> {
    let digits = std::str::from_utf8(line).ok().and_then(|text| text.strip_suffix('\n'));
    let number = digits.and_then(|digits| u32::from_str_radix(digits.trim_start(), 16).ok());
    number.ok_or_else(|| Corruption::malformed(what, "expected eight hexadecimal digits and a newline"))
}

/// Returns whether `rest` contains an entry with an index greater than `last`, in which case the invalid data
/// is not the end of the log.
fn has_later_entry(rest: &[u8], last: u64) -> bool {
    let newlines = rest
        .iter()
        .enumerate()
        .skip(LENGTH_BYTES)
        .filter(|(_, byte)| **byte == b'\n')
        .map(|(position, _)| position);
    newlines.map(|position| &rest[position + 1 - LENGTH_BYTES..]).any(|rest| {
        let data = complete_entry(rest).ok().flatten().filter(|data| !data.is_empty());
        data.and_then(|data| LogEntry::decode(data).ok()).is_some_and(|entry| entry.index > last)
    })
}
