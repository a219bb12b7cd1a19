//! Files under a folder of the operating system.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::{Disk, File, Listed, Mode};

/// Makes a folder that only its owner may look into, and those above it that are missing. One that is there stays as it is.
pub fn private_folder(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// The folder tree under one root.
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: PathBuf,
    syncs: bool,
}

impl RealDisk {
    /// A disk rooted at `root`; the folder is made where missing, readable by its owner alone.
    pub fn new(root: impl AsRef<Path>) -> io::Result<Self> {
        let root = root.as_ref().to_owned();
        private_folder(&root)?;
        Ok(Self { root, syncs: true })
    }

    /// The same folder, without any of the promises about crashes that [`Disk`] asks for: everything goes through the system's
    /// cache, which writes when it likes.
    #[must_use]
    pub fn without_sync(self) -> Self {
        Self { syncs: false, ..self }
    }

    fn full(&self, path: &str) -> io::Result<PathBuf> {
        let plain = Path::new(path).components().all(|c| matches!(c, std::path::Component::Normal(_)));
        if !plain {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{path}: not a plain relative path"),
            ));
        }
        Ok(self.root.join(path))
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &str, mode: Mode) -> io::Result<Arc<dyn File>> {
        let full = self.full(path)?;
        let mode = if self.syncs { mode } else { Mode { sync: false, direct: false, ..mode } };
        if (mode.create || mode.create_new)
            && let Some(parent) = full.parent()
        {
            private_folder(parent)?;
        }
        let open = |mode: Mode| {
            let flag = |set: bool, flag| if set { flag } else { 0 };
            let file = fs::OpenOptions::new()
                .read(true)
                .write(!mode.read_only)
                .create(mode.create)
                .create_new(mode.create_new)
                .mode(0o600)
                .custom_flags(flag(mode.sync, libc::O_DSYNC) | flag(mode.direct, libc::O_DIRECT))
                .open(&full)?;
            io::Result::Ok(RealFile { file, direct: mode.direct, syncs: self.syncs })
        };
        Ok(Arc::new(match open(mode) {
            // tmpfs and some network file systems refuse O_DIRECT with EINVAL.
            Err(e) if mode.direct && e.raw_os_error() == Some(libc::EINVAL) => {
                let create = mode.create || mode.create_new;
                open(Mode { direct: false, create, create_new: false, ..mode })?
            }
            opened => opened?,
        }))
    }

    fn list(&self, folder: &str) -> io::Result<Vec<Listed>> {
        let full = if folder.is_empty() { self.root.clone() } else { self.full(folder)? };
        let entries = match fs::read_dir(&full) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(e) => return Err(e),
        };
        let mut listed = Vec::new();
        for entry in entries {
            let entry = entry?;
            let meta = entry.metadata()?;
            let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
            if meta.is_file() {
                let path = if folder.is_empty() { name } else { format!("{folder}/{name}") };
                listed.push(Listed { path, len: meta.len() });
            }
        }
        listed.sort();
        Ok(listed)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.full(from)?, self.full(to)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.full(path)?)
    }

    fn sync_dir(&self, folder: &str) -> io::Result<()> {
        let full = if folder.is_empty() { self.root.clone() } else { self.full(folder)? };
        if self.syncs { fs::File::open(full)?.sync_all() } else { Ok(()) }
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
    syncs: bool,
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
        // A short read, EAGAIN and "not supported here" all mean: a plain read must decide.
        Ok(usize::try_from(read).is_ok_and(|read| read == buf.len()))
    }

    fn prefetch(&self, offset: u32, len: u32) {
        // SAFETY: the descriptor is open for as long as `self` lives. A hint that fails does no harm.
        unsafe {
            libc::posix_fadvise(self.file.as_raw_fd(), offset.into(), len.into(), libc::POSIX_FADV_WILLNEED)
        };
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.syncs { self.file.sync_data() } else { Ok(()) }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let want = libc::off_t::try_from(len).map_err(|_| io::ErrorKind::InvalidInput)?;
        loop {
            // SAFETY: the descriptor is open for as long as `self` lives.
            let failed = unsafe { libc::posix_fallocate(self.file.as_raw_fd(), 0, want) };
            match failed {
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
