//! Helpers for the small files next to the WAL and the store, which are always written and read in full.

use std::io;

use quorate_disk::{Disk, OpenMode};

/// The size of the magic number, version and item count that [`encode_with_checksum`] writes.
pub const HEADER_BYTES: usize = 4 + 2 + 4;

/// Atomically replaces the contents of `file` with `bytes`. The new contents are durable when this returns.
pub fn replace(disk: &dyn Disk, file: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_path(file);
    let new = disk.open(&temporary, OpenMode { create: true, ..OpenMode::default() })?;
    let written = new.truncate(0).and_then(|()| new.write_at(bytes, 0)).and_then(|()| new.sync_data());
    if let Err(error) = written.and_then(|()| disk.rename(&temporary, file)) {
        // A partial temporary file is useless.
        let _ = disk.remove(&temporary);
        return Err(error);
    }
    disk.sync_dir("")
}

/// Encodes the layout that the binary files share: magic number, version, item count, items, and a checksum
/// of all of these.
pub fn encode_with_checksum(magic: u32, version: u16, count: u32, items: &[u8]) -> Vec<u8> {
    let mut out = [&magic.to_le_bytes()[..], &version.to_le_bytes(), &count.to_le_bytes(), items].concat();
    out.extend(crc32c::crc32c(&out).to_le_bytes());
    out
}

/// Reads `file`, or returns `None` if it does not exist. Call it at startup, because it also deletes any
/// temporary file left by a crash.
pub fn read(disk: &dyn Disk, file: &str) -> io::Result<Option<Vec<u8>>> {
    match disk.remove(&temporary_path(file)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let handle = match disk.open(file, OpenMode { read_only: true, ..OpenMode::default() }) {
        Ok(handle) => handle,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let too_long = |_| io::Error::new(io::ErrorKind::InvalidData, format!("{file}: the file is too large"));
    let mut bytes = vec![0; usize::try_from(handle.len()?).map_err(too_long)?];
    handle.read_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}

/// Returns the path of the temporary file that replaces `file`.
fn temporary_path(file: &str) -> String {
    format!("{file}.new")
}

/// Removes `file` if it exists. The removal is durable when this returns.
pub fn remove(disk: &dyn Disk, file: &str) -> io::Result<()> {
    match disk.remove(file) {
        Ok(()) => disk.sync_dir(""),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use quorate_disk::MemoryDisk;

    use super::*;

    #[test]
    fn read_removes_temporary_file_left_by_crash() {
        let disk = MemoryDisk::new();
        replace(&disk, "feature-versions", b"whole").expect("the file can be replaced");
        let part = disk
            .open("feature-versions.new", OpenMode { create: true, ..OpenMode::default() })
            .expect("the file is created");
        part.write_at(b"pa", 0).expect("the temporary file can be written");
        assert_eq!(read(&disk, "feature-versions").expect("the file can be read"), Some(b"whole".to_vec()));
        let files: Vec<String> =
            disk.list("").expect("the directory can be listed").into_iter().map(|file| file.path).collect();
        assert_eq!(files, ["feature-versions"]);
    }
}
