//! A [`Disk`] backed by a directory of the local file system.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::{Disk, File, FileInfo, OpenMode};

/// Creates a directory and any missing parents with permissions for the owner only. An existing directory is
/// left unchanged.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// A directory tree of the local file system.
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: PathBuf,
    sync_enabled: bool,
}

impl RealDisk {
    /// Returns a disk rooted at `root`. If the directory is missing, it is created with permissions for the
    /// owner only.
    pub fn new(root: impl AsRef<Path>) -> io::Result<Self> {
        let root = root.as_ref().to_owned();
        create_private_dir(&root)?;
        Ok(Self { root, sync_enabled: true })
    }

    /// Disables all syncing, and with it the crash guarantees that [`Disk`] requires. All writes go to the
    /// page cache, which the kernel flushes at its discretion.
    #[must_use]
    pub fn without_sync(self) -> Self {
        Self { sync_enabled: false, ..self }
    }

    fn resolve_path(&self, path: &str) -> io::Result<PathBuf> {
        let is_normal = Path::new(path).components().all(|c| matches!(c, std::path::Component::Normal(_)));
        if !is_normal {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{path}: path must be relative and must not contain '.' or '..'"),
            ));
        }
        Ok(self.root.join(path))
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let full_path = self.resolve_path(path)?;
        let mode = if self.sync_enabled { mode } else { OpenMode { sync: false, direct: false, ..mode } };
        if (mode.create || mode.create_new)
            && let Some(parent) = full_path.parent()
        {
            create_private_dir(parent)?;
        }
        let open = |mode: OpenMode| {
            let flag = |set: bool, flag| if set { flag } else { 0 };
            let file = fs::OpenOptions::new()
                .read(true)
                .write(!mode.read_only)
                .create(mode.create)
                .create_new(mode.create_new)
                .mode(0o600)
                .custom_flags(flag(mode.sync, libc::O_DSYNC) | flag(mode.direct, libc::O_DIRECT))
                .open(&full_path)?;
            io::Result::Ok(RealFile { file, direct: mode.direct, sync_enabled: self.sync_enabled })
        };
        Ok(Arc::new(match open(mode) {
            // tmpfs and some network file systems reject `O_DIRECT` with `EINVAL`.
            Err(e) if mode.direct && e.raw_os_error() == Some(libc::EINVAL) => {
                let create = mode.create || mode.create_new;
                open(OpenMode { direct: false, create, create_new: false, ..mode })?
            }
            opened => opened?,
        }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let full_path = if dir.is_empty() { self.root.clone() } else { self.resolve_path(dir)? };
        let entries = match fs::read_dir(&full_path) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(e) => return Err(e),
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            let meta = entry.metadata()?;
            let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
            if meta.is_file() {
                let path = if dir.is_empty() { name } else { format!("{dir}/{name}") };
                files.push(FileInfo { path, len: meta.len() });
            }
        }
        files.sort();
        Ok(files)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.resolve_path(from)?, self.resolve_path(to)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.resolve_path(path)?)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let full_path = if dir.is_empty() { self.root.clone() } else { self.resolve_path(dir)? };
        if self.sync_enabled { fs::File::open(full_path)?.sync_all() } else { Ok(()) }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        use std::os::unix::ffi::OsStrExt;
        let path = std::ffi::CString::new(self.root.as_os_str().as_bytes())?;
        // SAFETY: an all-zero statvfs is a valid value for the kernel to overwrite.
        let mut stat: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: `path` is NUL-terminated and `stat` outlives the call.
        if unsafe { libc::statvfs(path.as_ptr(), &mut stat) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

struct RealFile {
    file: fs::File,
    direct: bool,
    sync_enabled: bool,
}

impl File for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        let iov = libc::iovec { iov_base: buf.as_mut_ptr().cast(), iov_len: buf.len() };
        let offset = libc::off_t::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
        // SAFETY: `iov` points at `buf`, which is live and writable for the whole call.
        let read = unsafe { libc::preadv2(self.file.as_raw_fd(), &iov, 1, offset, libc::RWF_NOWAIT) };
        // After a short read, `EAGAIN` or "not supported", the caller must fall back to a blocking read.
        Ok(usize::try_from(read).is_ok_and(|read| read == buf.len()))
    }

    fn prefetch(&self, offset: u32, len: u32) {
        // SAFETY: the descriptor is open for as long as `self` lives. A failed hint is harmless.
        unsafe {
            libc::posix_fadvise(self.file.as_raw_fd(), offset.into(), len.into(), libc::POSIX_FADV_WILLNEED)
        };
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.sync_enabled { self.file.sync_data() } else { Ok(()) }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let target_len = libc::off_t::try_from(len).map_err(|_| io::ErrorKind::InvalidInput)?;
        loop {
            // SAFETY: the descriptor is open for as long as `self` lives.
            let status = unsafe { libc::posix_fallocate(self.file.as_raw_fd(), 0, target_len) };
            match status {
                0 => return Ok(()),
                libc::EINTR => {}
                error => return Err(io::Error::from_raw_os_error(error)),
            }
        }
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn is_direct(&self) -> bool {
        self.direct
    }
}
