//! The small files beside log and store: each is written and read as a whole.

use std::io;

use quorate_disk::{Disk, OpenMode};

/// Puts `bytes` in the place of what `file` held. After a crash it is the old or the new whole; durable when this returns.
pub fn replace(disk: &dyn Disk, file: &str, bytes: &[u8]) -> io::Result<()> {
    let beside = next(file);
    let new = disk.open(&beside, OpenMode { create: true, ..OpenMode::default() })?;
    let written = new.truncate(0).and_then(|()| new.write_at(bytes, 0)).and_then(|()| new.sync_data());
    if let Err(error) = written.and_then(|()| disk.rename(&beside, file)) {
        // Nobody needs a part of it.
        let _ = disk.remove(&beside);
        return Err(error);
    }
    disk.sync_dir("")
}

/// The layout that the binary ones share: magic, version, a count, what is counted, and a checksum of all that.
pub fn sealed(magic: u32, version: u16, count: u32, items: &[u8]) -> Vec<u8> {
    let mut out = [&magic.to_le_bytes()[..], &version.to_le_bytes(), &count.to_le_bytes(), items].concat();
    out.extend(crc32c::crc32c(&out).to_le_bytes());
    out
}

/// What `file` holds; `None` where there is none. To be called at a start: what a crash left of the next one goes.
pub fn read(disk: &dyn Disk, file: &str) -> io::Result<Option<Vec<u8>>> {
    match disk.remove(&next(file)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let found = match disk.open(file, OpenMode { read_only: true, ..OpenMode::default() }) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let too_long = |_| io::Error::new(io::ErrorKind::InvalidData, format!("{file}: too long"));
    let mut bytes = vec![0; usize::try_from(found.len()?).map_err(too_long)?];
    found.read_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}

/// Where the next one is made before it takes the file's place.
fn next(file: &str) -> String {
    format!("{file}.new")
}

/// Removes `file`, where there is one; durable when this returns.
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
    fn what_a_crash_left_of_the_next_file_is_gone_after_a_start() {
        let disk = MemoryDisk::new();
        replace(&disk, "levels", b"whole").expect("written");
        let part = disk.open("levels.new", OpenMode { create: true, ..OpenMode::default() }).expect("a file");
        part.write_at(b"pa", 0).expect("written");
        assert_eq!(read(&disk, "levels").expect("read"), Some(b"whole".to_vec()));
        let files: Vec<String> =
            disk.list("").expect("a listing").into_iter().map(|file| file.path).collect();
        assert_eq!(files, ["levels"]);
    }
}
