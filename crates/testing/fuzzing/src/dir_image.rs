//! Encodes a directory of files as a single fuzz input.
//!
//! Each file consists of the name length (one byte), the name, the file length and the stored length (four
//! bytes each, little-endian), and the stored bytes. The rest of the file is zeros.

use quorate_disk::{Disk, MemoryDisk, OpenMode};

/// The maximum file size that an input may declare. The fuzzer looks for excessive allocations in the code
/// under test, so the harness must not make any itself.
const FILE_BYTES_MAX: usize = 64 * 1024;
const FILES_MAX: usize = 16;

/// The name and contents of a file.
pub type NamedFile = (String, Vec<u8>);

/// Decodes a directory. Returns `None` if the input is not a valid encoding.
pub fn read(mut input: &[u8]) -> Option<Vec<NamedFile>> {
    let mut files = Vec::new();
    while !input.is_empty() {
        let (name_len, rest) = input.split_first()?;
        let (name, rest) = rest.split_at_checked(usize::from(*name_len))?;
        let (lengths, rest) = rest.split_at_checked(8)?;
        let u32_at =
            |offset: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| lengths[offset + byte])) as usize;
        let (len, stored) = (u32_at(0), u32_at(4));
        let (stored, rest) = rest.split_at_checked(stored)?;
        if len > FILE_BYTES_MAX || stored.len() > len || files.len() == FILES_MAX {
            return None;
        }
        let mut bytes = stored.to_vec();
        bytes.resize(len, 0);
        files.push((std::str::from_utf8(name).ok()?.to_owned(), bytes));
        input = rest;
    }
    Some(files)
}

/// Encodes the files in the format that [`read`] decodes.
pub fn write(files: &[NamedFile]) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, bytes) in files {
        let stored = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        out.push(u8::try_from(name.len()).expect("the name is shorter than 256 bytes"));
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        out.extend_from_slice(&(stored as u32).to_le_bytes());
        out.extend_from_slice(&bytes[..stored]);
    }
    out
}

/// Returns an in-memory disk that contains the files.
pub fn to_disk(files: &[NamedFile]) -> MemoryDisk {
    let disk = MemoryDisk::new();
    for (name, bytes) in files {
        let file = disk
            .open(name, OpenMode { create: true, ..OpenMode::default() })
            .expect("the memory disk accepts any name");
        file.write_at(bytes, 0).expect("the memory disk accepts any write");
    }
    disk
}

/// Returns the files in a directory of the disk.
pub fn from_disk(disk: &MemoryDisk, dir: &str) -> Vec<NamedFile> {
    let listing = disk.list(dir).expect("the directory can be listed");
    let read = |path: &str, len: u64| {
        let file = disk
            .open(path, OpenMode { read_only: true, ..OpenMode::default() })
            .expect("a listed file can be opened");
        let mut bytes = vec![0; len as usize];
        file.read_at(&mut bytes, 0).expect("the file can be read");
        bytes
    };
    listing.into_iter().map(|listing| (listing.path.clone(), read(&listing.path, listing.len))).collect()
}
