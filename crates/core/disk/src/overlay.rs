//! A copy-on-write view of a disk, which lets recovery and replay run without changing any file.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::{Disk, File, FileInfo, OpenMode};

const PAGE_BYTES: u64 = 4096;

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The files that differ from the base disk or were opened for writing. `None` marks a removed file.
type ChangedFiles = BTreeMap<String, Option<Arc<OverlayFile>>>;

/// A disk that starts with the contents of another one, and keeps all changes in memory.
///
/// Invariant: the base disk is only listed, and its files are only opened for reading. A file that is opened
/// for reading before its first change does not show later changes, so its readers must not expect any.
pub struct OverlayDisk {
    base: Arc<dyn Disk>,
    changed: Mutex<ChangedFiles>,
}

impl OverlayDisk {
    #[must_use]
    pub fn new(base: Arc<dyn Disk>) -> Self {
        Self { base, changed: Mutex::default() }
    }

    /// Returns the file at `path`, or `None` if there is none.
    fn find(&self, changed: &ChangedFiles, path: &str) -> io::Result<Option<Arc<OverlayFile>>> {
        if let Some(file) = changed.get(path) {
            return Ok(file.clone());
        }
        let base = match self.base.open(path, OpenMode { read_only: true, ..OpenMode::default() }) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let len = base.len()?;
        let contents = OverlayContents { base: Some(base), base_len: len, len, pages: BTreeMap::new() };
        Ok(Some(Arc::new(OverlayFile(Mutex::new(contents)))))
    }

    /// Removes the file at `path` and returns it.
    fn take(&self, changed: &mut ChangedFiles, path: &str) -> io::Result<Arc<OverlayFile>> {
        let file = self.find(changed, path)?.ok_or_else(|| not_found(path))?;
        changed.insert(path.to_owned(), None);
        Ok(file)
    }
}

fn not_found(path: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{path}: no such file"))
}

impl Disk for OverlayDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut changed = locked(&self.changed);
        let file = match self.find(&changed, path)? {
            Some(_) if mode.create_new => return Err(io::ErrorKind::AlreadyExists.into()),
            Some(file) => file,
            None if mode.create || mode.create_new => Arc::default(),
            None => return Err(not_found(path)),
        };
        // Retaining the files that are only read would keep a descriptor open for each file of a large store.
        if !mode.read_only {
            changed.insert(path.to_owned(), Some(file.clone()));
        }
        Ok(file)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let changed = locked(&self.changed);
        let mut files = self.base.list(dir)?;
        files.retain(|file| !changed.contains_key(&file.path));
        for (path, file) in changed.iter() {
            if let Some(file) = file
                && path.rsplit_once('/').map_or("", |(parent, _)| parent) == dir
            {
                files.push(FileInfo { path: path.clone(), len: file.len()? });
            }
        }
        files.sort();
        Ok(files)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut changed = locked(&self.changed);
        let file = self.take(&mut changed, from)?;
        changed.insert(to.to_owned(), Some(file));
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.take(&mut locked(&self.changed), path).map(drop)
    }

    fn sync_dir(&self, _dir: &str) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

#[derive(Default)]
struct OverlayFile(Mutex<OverlayContents>);

/// A byte comes from its page if that was written, else from the base file if it is below `base_len`, and is
/// zero otherwise.
#[derive(Default)]
struct OverlayContents {
    base: Option<Arc<dyn File>>,
    base_len: u64,
    len: u64,
    /// The written pages, by offset.
    pages: BTreeMap<u64, Vec<u8>>,
}

/// The part of a read or write that falls into one page.
struct PageOverlap {
    in_page: Range<usize>,
    in_buffer: Range<usize>,
}

impl PageOverlap {
    fn new(page_offset: u64, bytes: &Range<u64>) -> Self {
        let (start, end) = (bytes.start.max(page_offset), bytes.end.min(page_offset + PAGE_BYTES));
        let relative_to = |origin: u64| (start - origin) as usize..(end - origin) as usize;
        Self { in_page: relative_to(page_offset), in_buffer: relative_to(bytes.start) }
    }
}

impl OverlayContents {
    fn read(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let from_base = self.base_len.saturating_sub(offset).min(buf.len() as u64) as usize;
        if let Some(base) = self.base.as_ref().filter(|_| from_base > 0) {
            base.read_at(&mut buf[..from_base], offset)?;
        }
        buf[from_base..].fill(0);
        let bytes = offset..offset + buf.len() as u64;
        for (&page_offset, page) in self.pages.range(offset - offset % PAGE_BYTES..bytes.end) {
            let overlap = PageOverlap::new(page_offset, &bytes);
            buf[overlap.in_buffer].copy_from_slice(&page[overlap.in_page]);
        }
        Ok(())
    }
}

impl File for OverlayFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let contents = locked(&self.0);
        if offset.saturating_add(buf.len() as u64) > contents.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        contents.read(buf, offset)
    }

    fn try_read_at(&self, _buf: &mut [u8], _offset: u64) -> io::Result<bool> {
        Ok(false)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut contents = locked(&self.0);
        let bytes = offset..offset + data.len() as u64;
        for page_offset in (offset - offset % PAGE_BYTES..bytes.end).step_by(PAGE_BYTES as usize) {
            let mut page = vec![0; PAGE_BYTES as usize];
            contents.read(&mut page, page_offset)?;
            let overlap = PageOverlap::new(page_offset, &bytes);
            page[overlap.in_page].copy_from_slice(&data[overlap.in_buffer]);
            contents.pages.insert(page_offset, page);
        }
        contents.len = contents.len.max(bytes.end);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(locked(&self.0).len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let mut contents = locked(&self.0);
        contents.len = contents.len.max(len);
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let mut contents = locked(&self.0);
        (contents.len, contents.base_len) = (len, contents.base_len.min(len));
        contents.pages.retain(|&page_offset, _| page_offset < len);
        if let Some(page) = contents.pages.get_mut(&(len - len % PAGE_BYTES)) {
            page[(len % PAGE_BYTES) as usize..].fill(0);
        }
        Ok(())
    }

    fn is_direct(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDisk;

    fn create(disk: &dyn Disk, path: &str) -> Arc<dyn File> {
        disk.open(path, OpenMode { create: true, ..OpenMode::default() }).expect("the file opens")
    }

    fn filled_disk() -> MemoryDisk {
        let disk = MemoryDisk::new();
        for path in ["d/a", "d/b", "d/c", "top"] {
            let bytes: Vec<u8> = (0..20_000).map(|offset| (offset % 251) as u8).collect();
            create(&disk, path).write_at(&bytes, 0).expect("the write succeeds");
        }
        disk
    }

    fn contents(disk: &dyn Disk) -> BTreeMap<String, Vec<u8>> {
        let files = ["", "d"].into_iter().flat_map(|dir| disk.list(dir).expect("the directory is listed"));
        let read = |info: FileInfo| {
            let mut bytes = vec![1; info.len as usize];
            let file = disk.open(&info.path, OpenMode { read_only: true, ..OpenMode::default() });
            file.and_then(|file| file.read_at(&mut bytes, 0)).expect("the file is readable");
            (info.path, bytes)
        };
        files.map(read).collect()
    }

    #[test]
    fn changes_have_the_usual_effect_and_never_reach_the_base() {
        let (base, reference) = (filled_disk(), filled_disk());
        let overlay = OverlayDisk::new(Arc::new(base.clone()));
        let changes: [fn(&dyn Disk) -> io::Result<()>; 10] = [
            |disk| create(disk, "d/a").write_at(&[7; 9000], 4000),
            |disk| create(disk, "d/a").truncate(5000),
            |disk| create(disk, "d/a").preallocate(30_000),
            |disk| create(disk, "d/b").write_at(&[8; 10], 25_000),
            |disk| disk.rename("d/b", "d/c"),
            |disk| disk.remove("top"),
            |disk| disk.remove("top"),
            |disk| create(disk, "top").write_at(&[9], 1),
            |disk| disk.open("d/a", OpenMode { create_new: true, ..OpenMode::default() }).map(drop),
            |disk| create(disk, "top").read_at(&mut [0; 3], 0),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let outcome = |disk: &dyn Disk| change(disk).map_err(|error| error.kind());
            assert_eq!(outcome(&overlay), outcome(&reference), "change {number}");
            assert!(contents(&overlay) == contents(&reference), "change {number}");
        }
        assert!(contents(&base) == contents(&filled_disk()));
    }
}
